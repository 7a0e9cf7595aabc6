AWSTemplateFormatVersion: "2010-09-09"
Description: "gcache 2/7: VPC across three availability zones, with private subnets for all tasks and databases"

Parameters:
  Env: {Type: String, AllowedPattern: "[a-z][a-z0-9-]{0,15}", Description: "Environment name, used in resource names"}
  Cidr: {Type: String, Default: 10.20.0.0/16, Description: "Address range of the VPC, /16 or /17. Cannot be changed later"}
  Egress:
    Type: String
    Default: endpoints
    AllowedValues: [endpoints, nat]
    Description: "Route to AWS APIs: one NAT gateway in a single zone, or interface endpoints (no internet access, six times the price)"
  AlarmTopic: {Type: String, Default: "", Description: "ARN of an SNS topic for CloudWatch alarms and gcache alerts. If empty, no notifications are sent"}

Conditions:
  Endpoints: !Equals [!Ref Egress, endpoints]
  Nat: !Equals [!Ref Egress, nat]
  AlertsByEndpoint: !And [!Condition Endpoints, !Not [!Equals [!Ref AlarmTopic, ""]]]

Resources:
  Vpc:
    Type: AWS::EC2::VPC
    Properties:
      CidrBlock: !Ref Cidr
      EnableDnsSupport: true
      EnableDnsHostnames: true
      Tags: [{Key: Name, Value: !Sub "gcache-${Env}"}]
  Gateway:
    Type: AWS::EC2::InternetGateway
  GatewayAttachment:
    Type: AWS::EC2::VPCGatewayAttachment
    Properties: {VpcId: !Ref Vpc, InternetGatewayId: !Ref Gateway}

  PublicA:
    Type: AWS::EC2::Subnet
    Properties: {VpcId: !Ref Vpc, AvailabilityZone: !Select [0, !GetAZs ""], CidrBlock: !Select [0, !Cidr [!Ref Cidr, 6, 12]], Tags: [{Key: Name, Value: !Sub "gcache-${Env}-public-a"}]}
  PublicB:
    Type: AWS::EC2::Subnet
    Properties: {VpcId: !Ref Vpc, AvailabilityZone: !Select [1, !GetAZs ""], CidrBlock: !Select [1, !Cidr [!Ref Cidr, 6, 12]], Tags: [{Key: Name, Value: !Sub "gcache-${Env}-public-b"}]}
  PublicC:
    Type: AWS::EC2::Subnet
    Properties: {VpcId: !Ref Vpc, AvailabilityZone: !Select [2, !GetAZs ""], CidrBlock: !Select [2, !Cidr [!Ref Cidr, 6, 12]], Tags: [{Key: Name, Value: !Sub "gcache-${Env}-public-c"}]}
  PrivateA:
    Type: AWS::EC2::Subnet
    Properties: {VpcId: !Ref Vpc, AvailabilityZone: !Select [0, !GetAZs ""], CidrBlock: !Select [3, !Cidr [!Ref Cidr, 6, 12]], Tags: [{Key: Name, Value: !Sub "gcache-${Env}-private-a"}]}
  PrivateB:
    Type: AWS::EC2::Subnet
    Properties: {VpcId: !Ref Vpc, AvailabilityZone: !Select [1, !GetAZs ""], CidrBlock: !Select [4, !Cidr [!Ref Cidr, 6, 12]], Tags: [{Key: Name, Value: !Sub "gcache-${Env}-private-b"}]}
  PrivateC:
    Type: AWS::EC2::Subnet
    Properties: {VpcId: !Ref Vpc, AvailabilityZone: !Select [2, !GetAZs ""], CidrBlock: !Select [5, !Cidr [!Ref Cidr, 6, 12]], Tags: [{Key: Name, Value: !Sub "gcache-${Env}-private-c"}]}

  PublicRoutes:
    Type: AWS::EC2::RouteTable
    Properties: {VpcId: !Ref Vpc}
  PublicDefault:
    Type: AWS::EC2::Route
    DependsOn: GatewayAttachment
    Properties: {RouteTableId: !Ref PublicRoutes, DestinationCidrBlock: 0.0.0.0/0, GatewayId: !Ref Gateway}
  PublicRoutesA:
    Type: AWS::EC2::SubnetRouteTableAssociation
    Properties: {SubnetId: !Ref PublicA, RouteTableId: !Ref PublicRoutes}
  PublicRoutesB:
    Type: AWS::EC2::SubnetRouteTableAssociation
    Properties: {SubnetId: !Ref PublicB, RouteTableId: !Ref PublicRoutes}
  PublicRoutesC:
    Type: AWS::EC2::SubnetRouteTableAssociation
    Properties: {SubnetId: !Ref PublicC, RouteTableId: !Ref PublicRoutes}
  PrivateRoutes:
    Type: AWS::EC2::RouteTable
    Properties: {VpcId: !Ref Vpc}
  PrivateRoutesA:
    Type: AWS::EC2::SubnetRouteTableAssociation
    Properties: {SubnetId: !Ref PrivateA, RouteTableId: !Ref PrivateRoutes}
  PrivateRoutesB:
    Type: AWS::EC2::SubnetRouteTableAssociation
    Properties: {SubnetId: !Ref PrivateB, RouteTableId: !Ref PrivateRoutes}
  PrivateRoutesC:
    Type: AWS::EC2::SubnetRouteTableAssociation
    Properties: {SubnetId: !Ref PrivateC, RouteTableId: !Ref PrivateRoutes}

  NatAddress:
    Type: AWS::EC2::EIP
    Condition: Nat
    DependsOn: GatewayAttachment
    Properties: {Domain: vpc}
  NatGateway:
    Type: AWS::EC2::NatGateway
    Condition: Nat
    Properties: {SubnetId: !Ref PublicA, AllocationId: !GetAtt NatAddress.AllocationId}
  PrivateDefault:
    Type: AWS::EC2::Route
    Condition: Nat
    Properties: {RouteTableId: !Ref PrivateRoutes, DestinationCidrBlock: 0.0.0.0/0, NatGatewayId: !Ref NatGateway}

  # Image layers come from S3.
  S3Endpoint:
    Type: AWS::EC2::VPCEndpoint
    Properties:
      VpcId: !Ref Vpc
      VpcEndpointType: Gateway
      ServiceName: !Sub "com.amazonaws.${AWS::Region}.s3"
      RouteTableIds: [!Ref PrivateRoutes]
  EndpointGroup:
    Type: AWS::EC2::SecurityGroup
    Condition: Endpoints
    Properties:
      GroupDescription: interface endpoints, from inside the VPC
      VpcId: !Ref Vpc
      SecurityGroupIngress: [{IpProtocol: tcp, FromPort: 443, ToPort: 443, CidrIp: !Ref Cidr, Description: tasks}]
  EcrApiEndpoint:
    Type: AWS::EC2::VPCEndpoint
    Condition: Endpoints
    Properties:
      VpcId: !Ref Vpc
      VpcEndpointType: Interface
      PrivateDnsEnabled: true
      SubnetIds: [!Ref PrivateA, !Ref PrivateB, !Ref PrivateC]
      SecurityGroupIds: [!Ref EndpointGroup]
      ServiceName: !Sub "com.amazonaws.${AWS::Region}.ecr.api"
  EcrDkrEndpoint:
    Type: AWS::EC2::VPCEndpoint
    Condition: Endpoints
    Properties:
      VpcId: !Ref Vpc
      VpcEndpointType: Interface
      PrivateDnsEnabled: true
      SubnetIds: [!Ref PrivateA, !Ref PrivateB, !Ref PrivateC]
      SecurityGroupIds: [!Ref EndpointGroup]
      ServiceName: !Sub "com.amazonaws.${AWS::Region}.ecr.dkr"
  LogsEndpoint:
    Type: AWS::EC2::VPCEndpoint
    Condition: Endpoints
    Properties:
      VpcId: !Ref Vpc
      VpcEndpointType: Interface
      PrivateDnsEnabled: true
      SubnetIds: [!Ref PrivateA, !Ref PrivateB, !Ref PrivateC]
      SecurityGroupIds: [!Ref EndpointGroup]
      ServiceName: !Sub "com.amazonaws.${AWS::Region}.logs"
  SecretsEndpoint:
    Type: AWS::EC2::VPCEndpoint
    Condition: Endpoints
    Properties:
      VpcId: !Ref Vpc
      VpcEndpointType: Interface
      PrivateDnsEnabled: true
      SubnetIds: [!Ref PrivateA, !Ref PrivateB, !Ref PrivateC]
      SecurityGroupIds: [!Ref EndpointGroup]
      ServiceName: !Sub "com.amazonaws.${AWS::Region}.secretsmanager"
  SsmEndpoint:
    Type: AWS::EC2::VPCEndpoint
    Condition: Endpoints
    Properties:
      VpcId: !Ref Vpc
      VpcEndpointType: Interface
      PrivateDnsEnabled: true
      SubnetIds: [!Ref PrivateA, !Ref PrivateB, !Ref PrivateC]
      SecurityGroupIds: [!Ref EndpointGroup]
      ServiceName: !Sub "com.amazonaws.${AWS::Region}.ssm"
  CloudMapEndpoint:
    Type: AWS::EC2::VPCEndpoint
    Condition: Endpoints
    Properties:
      VpcId: !Ref Vpc
      VpcEndpointType: Interface
      PrivateDnsEnabled: true
      SubnetIds: [!Ref PrivateA, !Ref PrivateB, !Ref PrivateC]
      SecurityGroupIds: [!Ref EndpointGroup]
      ServiceName: !Sub "com.amazonaws.${AWS::Region}.data-servicediscovery"
  # The next three: the exporter of CloudWatch's metrics.
  MonitoringEndpoint:
    Type: AWS::EC2::VPCEndpoint
    Condition: Endpoints
    Properties:
      VpcId: !Ref Vpc
      VpcEndpointType: Interface
      PrivateDnsEnabled: true
      SubnetIds: [!Ref PrivateA, !Ref PrivateB, !Ref PrivateC]
      SecurityGroupIds: [!Ref EndpointGroup]
      ServiceName: !Sub "com.amazonaws.${AWS::Region}.monitoring"
  TaggingEndpoint:
    Type: AWS::EC2::VPCEndpoint
    Condition: Endpoints
    Properties:
      VpcId: !Ref Vpc
      VpcEndpointType: Interface
      PrivateDnsEnabled: true
      SubnetIds: [!Ref PrivateA, !Ref PrivateB, !Ref PrivateC]
      SecurityGroupIds: [!Ref EndpointGroup]
      ServiceName: !Sub "com.amazonaws.${AWS::Region}.tagging"
  StsEndpoint:
    Type: AWS::EC2::VPCEndpoint
    Condition: Endpoints
    Properties:
      VpcId: !Ref Vpc
      VpcEndpointType: Interface
      PrivateDnsEnabled: true
      SubnetIds: [!Ref PrivateA, !Ref PrivateB, !Ref PrivateC]
      SecurityGroupIds: [!Ref EndpointGroup]
      ServiceName: !Sub "com.amazonaws.${AWS::Region}.sts"
  SnsEndpoint:
    Type: AWS::EC2::VPCEndpoint
    Condition: AlertsByEndpoint
    Properties:
      VpcId: !Ref Vpc
      VpcEndpointType: Interface
      PrivateDnsEnabled: true
      SubnetIds: [!Ref PrivateA, !Ref PrivateB, !Ref PrivateC]
      SecurityGroupIds: [!Ref EndpointGroup]
      ServiceName: !Sub "com.amazonaws.${AWS::Region}.sns"

Outputs:
  Vpc: {Value: !Ref Vpc, Export: {Name: !Sub "gcache-${Env}-Vpc"}}
  Cidr: {Value: !Ref Cidr, Export: {Name: !Sub "gcache-${Env}-Cidr"}}
  PublicSubnets: {Value: !Join [",", [!Ref PublicA, !Ref PublicB, !Ref PublicC]], Export: {Name: !Sub "gcache-${Env}-PublicSubnets"}}
  PrivateSubnets: {Value: !Join [",", [!Ref PrivateA, !Ref PrivateB, !Ref PrivateC]], Export: {Name: !Sub "gcache-${Env}-PrivateSubnets"}}
