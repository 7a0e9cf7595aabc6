AWSTemplateFormatVersion: "2010-09-09"
Description: "gcache 6/8: autoscaled frontends behind the ALB (2 to 10 by default), and an optional NLB for the Redis protocol"

Parameters:
  Env: {Type: String, Description: "Environment name, used in resource names"}
  Image: {Type: String, Description: "gcache image, as REPOSITORY@sha256:DIGEST. Set by deploy"}
  Scheme: {Type: String, Default: internet-facing, AllowedValues: [internet-facing, internal], Description: "ALB scheme. Cannot be changed later"}
  Access: {Type: String, Default: all, AllowedValues: [all, delete, open], Description: "Requests that require the client token. Without all, anyone who reaches a load balancer can read every cached row. An internet-facing ALB requires all"}
  FrontendCpu: {Type: String, Default: "512", AllowedValues: ["256", "512", "1024", "2048", "4096"], Description: "CPU units per frontend (1024 is one vCPU)"}
  FrontendMemory: {Type: String, Default: "1024", Description: "Memory per frontend in MiB"}
  FrontendsMin: {Type: Number, Default: 2, MinValue: 2, Description: "Minimum number of frontends. Three put one in every zone"}
  FrontendsMax: {Type: Number, Default: 10, MinValue: 2, MaxValue: 100, Description: "Maximum number of frontends"}
  Algorithm: {Type: String, Default: round_robin, AllowedValues: [round_robin, least_outstanding_requests], Description: "ALB routing algorithm. Only least_outstanding_requests avoids a partitioned zone before health checks do"}
  FaultInjection: {Type: String, Default: "false", AllowedValues: ["true", "false"], Description: "Enable ECS fault injection on tasks, for experiments"}
  Resp: {Type: String, Default: "off", AllowedValues: ["off", tcp, tls], Description: "Serve the Redis protocol on port 9379 of an internal NLB, in plain text or with TLS. Requires FrontendsMin of 3 or more"}
  RespClientCidr: {Type: String, Default: "", Description: "Address range allowed to reach the NLB. If empty, the primary range of the VPC"}
  RespCertificateArn: {Type: String, Default: "", Description: "ACM certificate of the NLB with Resp=tls. If empty, CertificateArn or the certificate of the private name"}
  RespConnectionSeconds: {Type: Number, Default: 600, MinValue: 0, MaxValue: 86400, Description: "Maximum age of a Redis connection, so that new frontends receive load. 0 is unlimited"}
  CertificateArn: {Type: String, Default: "", Description: "ACM certificate for DomainName. If empty, one is created and renewed automatically"}
  # The default has three items, so that Fn::Select is valid without the NLB too.
  NlbZones: {Type: String, Default: "none,none,none", Description: "Availability zones of the private subnets, for the zonal names of the NLB. Set by deploy"}

Conditions:
  LeastOutstanding: !Equals [!Ref Algorithm, least_outstanding_requests]
  HasNlb: !Not [!Equals [!Ref Resp, "off"]]
  NlbTls: !Equals [!Ref Resp, tls]
  HasRespClientCidr: !Not [!Equals [!Ref RespClientCidr, ""]]
  HasRespCertificate: !Not [!Equals [!Ref RespCertificateArn, ""]]

Rules:
  Access:
    RuleCondition: !Equals [!Ref Scheme, internet-facing]
    Assertions:
      - Assert: !Equals [!Ref Access, all]
        AssertDescription: "Access must be all when the ALB is internet-facing; otherwise anyone could read every cached row"
  NlbZones:
    RuleCondition: !Not [!Equals [!Ref Resp, "off"]]
    Assertions:
      - Assert: !Not [!Equals [!Ref FrontendsMin, "2"]]
        AssertDescription: Resp requires FrontendsMin of 3 or more, because each zone of the NLB uses only its own frontends
      - Assert: !Not [!Equals [!Ref NlbZones, "none,none,none"]]
        AssertDescription: Resp requires NlbZones
  NlbCertificate:
    RuleCondition: !Equals [!Ref Resp, tls]
    Assertions:
      - Assert: !Or [!Not [!Equals [!Ref RespCertificateArn, ""]], !Not [!Equals [!Ref CertificateArn, ""]]]
        AssertDescription: Resp=tls requires RespCertificateArn or CertificateArn

Resources:
  ExecutionRole:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement: [{Effect: Allow, Principal: {Service: ecs-tasks.amazonaws.com}, Action: sts:AssumeRole, Condition: {StringEquals: {"aws:SourceAccount": !Ref AWS::AccountId}}}]
      ManagedPolicyArns: [!Sub "arn:${AWS::Partition}:iam::aws:policy/service-role/AmazonECSTaskExecutionRolePolicy"]
      Policies:
        - PolicyName: secrets
          PolicyDocument:
            Version: "2012-10-17"
            Statement: [{Effect: Allow, Action: "secretsmanager:GetSecretValue", Resource: [{"Fn::ImportValue": !Sub "gcache-${Env}-FrontendBundle"}, {"Fn::ImportValue": !Sub "gcache-${Env}-Token"}]}]
  TaskRole:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement: [{Effect: Allow, Principal: {Service: ecs-tasks.amazonaws.com}, Action: sts:AssumeRole, Condition: {StringEquals: {"aws:SourceAccount": !Ref AWS::AccountId}}}]
      Policies:
        - PolicyName: frontend
          PolicyDocument:
            Version: "2012-10-17"
            Statement: [{Effect: Allow, Action: ["servicediscovery:DiscoverInstances", "servicediscovery:DiscoverInstancesRevision"], Resource: "*"}]

  Task:
    Type: AWS::ECS::TaskDefinition
    Properties:
      Family: !Sub "gcache-${Env}-frontend"
      RequiresCompatibilities: [FARGATE]
      NetworkMode: awsvpc
      Cpu: !Ref FrontendCpu
      Memory: !Ref FrontendMemory
      RuntimePlatform: {CpuArchitecture: X86_64, OperatingSystemFamily: LINUX}
      ExecutionRoleArn: !GetAtt ExecutionRole.Arn
      TaskRoleArn: !GetAtt TaskRole.Arn
      EnableFaultInjection: !Ref FaultInjection
      ContainerDefinitions:
        - Name: frontend
          # A flag, so that an image without RESP fails to start and the deployment rolls back.
          Command: !If [HasNlb, [frontend, --port, "9999", --resp-port, "9379"], [frontend, --port, "9999"]]
          Image: !Ref Image
          Essential: true
          User: "65532:65532"
          ReadonlyRootFilesystem: true
          LinuxParameters: {Capabilities: {Drop: [ALL]}}
          Ulimits: [{Name: nofile, SoftLimit: 65536, HardLimit: 65536}]
          PortMappings:
            - {ContainerPort: 9999, Name: http, AppProtocol: http}
            - {ContainerPort: 2112, Name: metrics}
            - !If [HasNlb, {ContainerPort: 9379, Name: resp}, !Ref AWS::NoValue]
          Environment:
            - {Name: GCACHE_SEEDS, Value: !Sub "cloudmap:gcache-${Env}.internal/nodes"}
            - {Name: GCACHE__CLUSTER__NAME, Value: !Ref Env}
            - {Name: GCACHE__TLS__MODE, Value: required}
            - {Name: GCACHE__PROCESS__ID, Value: from-task-metadata}
            - {Name: GCACHE__FRONTEND__ACCESS, Value: !Ref Access}
            - {Name: GCACHE__FRONTEND__TOKENS, Value: "name=clients;env=TOKEN"}
            # An isolated frontend looks busy only while it holds requests, and the ALB needs up to 11 s to remove it.
            - !If [LeastOutstanding, {Name: GCACHE__FRONTEND__DEADLINE, Value: 11500ms}, !Ref AWS::NoValue]
            - !If [HasNlb, {Name: GCACHE__RESP__MAX_CONNECTION_AGE, Value: !Sub "${RespConnectionSeconds}s"}, !Ref AWS::NoValue]
          Secrets:
            - {Name: GCACHE__TLS__BUNDLE, ValueFrom: {"Fn::ImportValue": !Sub "gcache-${Env}-FrontendBundle"}}
            - {Name: TOKEN, ValueFrom: {"Fn::ImportValue": !Sub "gcache-${Env}-Token"}}
          HealthCheck: {Command: [CMD, /gcache, healthcheck, --started, --timeout, 3s], Interval: 5, Timeout: 4, Retries: 3, StartPeriod: 300}
          StopTimeout: 60 # above frontend.drain_delay, 15 s, and frontend.deadline, at most 11.5 s
          LogConfiguration:
            LogDriver: awslogs
            Options: {awslogs-group: {"Fn::ImportValue": !Sub "gcache-${Env}-Logs"}, awslogs-region: !Ref AWS::Region, awslogs-stream-prefix: frontend, mode: non-blocking, max-buffer-size: 4m}
  Service:
    Type: AWS::ECS::Service
    # DependsOn cannot be conditional. ECS refuses a target group without a load balancer, and health checks need their rule.
    Metadata: {After: !If [HasNlb, [!Ref NlbListener, !Ref NlbToFrontends, !Ref NlbHealthChecks], none]}
    Properties:
      ServiceName: frontends
      Cluster: {"Fn::ImportValue": !Sub "gcache-${Env}-Cluster"}
      TaskDefinition: !Ref Task
      # No DesiredCount: an update keeps the count that autoscaling has set.
      CapacityProviderStrategy: [{CapacityProvider: FARGATE, Base: 2, Weight: 1}]
      PlatformVersion: 1.4.0
      AvailabilityZoneRebalancing: ENABLED
      # The ALB checks readiness, and ECS replaces a task that fails it. This lets a new frontend wait for the nodes.
      HealthCheckGracePeriodSeconds: 300
      DeploymentConfiguration:
        MinimumHealthyPercent: 100
        MaximumPercent: 200
        DeploymentCircuitBreaker: {Enable: true, Rollback: true}
      LoadBalancers:
        - {ContainerName: frontend, ContainerPort: 9999, TargetGroupArn: {"Fn::ImportValue": !Sub "gcache-${Env}-FrontendTargets"}}
        - !If [HasNlb, {ContainerName: frontend, ContainerPort: 9379, TargetGroupArn: !Ref NlbTargets}, !Ref AWS::NoValue]
      ServiceRegistries: [{RegistryArn: {"Fn::ImportValue": !Sub "gcache-${Env}-FrontendsRegistry"}}]
      NetworkConfiguration:
        AwsvpcConfiguration:
          AssignPublicIp: DISABLED
          SecurityGroups: [{"Fn::ImportValue": !Sub "gcache-${Env}-FrontendGroup"}]
          Subnets: !Split [",", {"Fn::ImportValue": !Sub "gcache-${Env}-PrivateSubnets"}]
      PropagateTags: SERVICE
      EnableECSManagedTags: true
  Scaling:
    Type: AWS::ApplicationAutoScaling::ScalableTarget
    Properties:
      ServiceNamespace: ecs
      ScalableDimension: ecs:service:DesiredCount
      ResourceId: !Sub ["service/${Cluster}/${Service.Name}", {Cluster: {"Fn::ImportValue": !Sub "gcache-${Env}-Cluster"}}]
      MinCapacity: !Ref FrontendsMin
      MaxCapacity: !Ref FrontendsMax
  Cpu70:
    Type: AWS::ApplicationAutoScaling::ScalingPolicy
    Properties:
      PolicyName: cpu
      PolicyType: TargetTrackingScaling
      ScalingTargetId: !Ref Scaling
      TargetTrackingScalingPolicyConfiguration:
        TargetValue: 70
        ScaleOutCooldown: 30
        ScaleInCooldown: 300
        PredefinedMetricSpecification: {PredefinedMetricType: ECSServiceAverageCPUUtilization}
  # A slow database also raises the response time, although more frontends do not help then. With two target tracking policies,
  # the service scales in only when both agree; with step scaling, low CPU usage would undo a scale-out for latency.
  Slow:
    Type: AWS::ApplicationAutoScaling::ScalingPolicy
    Properties:
      PolicyName: p95
      PolicyType: TargetTrackingScaling
      ScalingTargetId: !Ref Scaling
      TargetTrackingScalingPolicyConfiguration:
        TargetValue: 0.2 # seconds
        ScaleOutCooldown: 120
        ScaleInCooldown: 300
        CustomizedMetricSpecification:
          Metrics:
            # Without requests there is no response time, and a policy without data blocks scale-in. This is 0 for such minutes.
            # FILL(p95, 0) would also fill the latest minute, whose data arrives late, and so could block scale-out.
            - {Id: latency, Expression: "IF(hosts, p95, 0)", ReturnData: true}
            - Id: hosts
              ReturnData: false
              MetricStat:
                Stat: Maximum
                Metric:
                  Namespace: AWS/ApplicationELB
                  MetricName: HealthyHostCount
                  Dimensions:
                    - {Name: LoadBalancer, Value: {"Fn::ImportValue": !Sub "gcache-${Env}-Alb"}}
                    - {Name: TargetGroup, Value: {"Fn::ImportValue": !Sub "gcache-${Env}-FrontendTargetsName"}}
            - Id: p95
              ReturnData: false
              MetricStat:
                Stat: p95
                Metric:
                  Namespace: AWS/ApplicationELB
                  MetricName: TargetResponseTime
                  Dimensions:
                    - {Name: LoadBalancer, Value: {"Fn::ImportValue": !Sub "gcache-${Env}-Alb"}}
                    - {Name: TargetGroup, Value: {"Fn::ImportValue": !Sub "gcache-${Env}-FrontendTargetsName"}}

  # The NLB is in this stack because an export cannot be removed while it is imported, so Resp could not be turned off.
  NlbGroup:
    Type: AWS::EC2::SecurityGroup
    Condition: HasNlb
    Properties:
      GroupDescription: NLB
      VpcId: {"Fn::ImportValue": !Sub "gcache-${Env}-Vpc"}
      SecurityGroupIngress:
        - IpProtocol: tcp
          FromPort: 9379
          ToPort: 9379
          CidrIp: !If [HasRespClientCidr, !Ref RespClientCidr, {"Fn::ImportValue": !Sub "gcache-${Env}-Cidr"}]
          Description: Redis clients
  NlbToFrontends:
    Type: AWS::EC2::SecurityGroupIngress
    Condition: HasNlb
    Properties: {GroupId: {"Fn::ImportValue": !Sub "gcache-${Env}-FrontendGroup"}, IpProtocol: tcp, FromPort: 9379, ToPort: 9379, SourceSecurityGroupId: !GetAtt NlbGroup.GroupId, Description: RESP from the NLB}
  NlbHealthChecks:
    Type: AWS::EC2::SecurityGroupIngress
    Condition: HasNlb
    Properties: {GroupId: {"Fn::ImportValue": !Sub "gcache-${Env}-FrontendGroup"}, IpProtocol: tcp, FromPort: 9999, ToPort: 9999, SourceSecurityGroupId: !GetAtt NlbGroup.GroupId, Description: health checks of the NLB}
  Nlb:
    Type: AWS::ElasticLoadBalancingV2::LoadBalancer
    Condition: HasNlb
    Properties:
      Type: network
      Scheme: internal
      SecurityGroups: [!GetAtt NlbGroup.GroupId]
      Subnets: !Split [",", {"Fn::ImportValue": !Sub "gcache-${Env}-PrivateSubnets"}]
      LoadBalancerAttributes:
        # Each zonal name then fails only with its own zone, and clients can switch to another.
        - {Key: load_balancing.cross_zone.enabled, Value: "false"}
        - {Key: zonal_shift.config.enabled, Value: "true"}
  NlbTargets:
    Type: AWS::ElasticLoadBalancingV2::TargetGroup
    Condition: HasNlb
    Properties:
      VpcId: {"Fn::ImportValue": !Sub "gcache-${Env}-Vpc"}
      TargetType: ip
      Protocol: TCP
      Port: 9379
      HealthCheckProtocol: HTTP
      HealthCheckPort: "9999"
      HealthCheckPath: /health
      HealthCheckIntervalSeconds: 5
      HealthCheckTimeoutSeconds: 2
      HealthyThresholdCount: 2
      UnhealthyThresholdCount: 2
      Matcher: {HttpCode: "200"}
      TargetGroupAttributes:
        # The minimum that AWS recommends for an NLB. Open connections outlast it: ECS then sends SIGTERM, and the frontend
        # closes each one between commands, within frontend.drain_delay.
        - {Key: deregistration_delay.timeout_seconds, Value: "120"}
        - {Key: deregistration_delay.connection_termination.enabled, Value: "false"}
        # Resets the connections to a silent frontend, on which clients without a timeout would wait.
        - {Key: target_health_state.unhealthy.connection_termination.enabled, Value: "true"}
  NlbListener:
    Type: AWS::ElasticLoadBalancingV2::Listener
    Condition: HasNlb
    Properties:
      LoadBalancerArn: !Ref Nlb
      Port: 9379
      Protocol: !If [NlbTls, TLS, TCP]
      SslPolicy: !If [NlbTls, ELBSecurityPolicy-TLS13-1-2-2021-06, !Ref AWS::NoValue]
      Certificates: !If [NlbTls, [{CertificateArn: !If [HasRespCertificate, !Ref RespCertificateArn, !Ref CertificateArn]}], !Ref AWS::NoValue]
      DefaultActions: [{Type: forward, TargetGroupArn: !Ref NlbTargets}]

  # redis.gcache-ENV.internal and redis-ZONE.gcache-ENV.internal, which the private certificate covers. An alias record
  # cannot point at a zonal name, and Cloud Map creates CNAME records only with weighted routing.
  RespName:
    Type: AWS::ServiceDiscovery::Service
    Condition: HasNlb
    Properties:
      Name: redis
      NamespaceId: {"Fn::ImportValue": !Sub "gcache-${Env}-Namespace"}
      DnsConfig: {RoutingPolicy: WEIGHTED, DnsRecords: [{Type: CNAME, TTL: 60}]}
  RespAlias:
    Type: AWS::ServiceDiscovery::Instance
    Condition: HasNlb
    Properties:
      ServiceId: !Ref RespName
      InstanceId: nlb
      InstanceAttributes: {AWS_INSTANCE_CNAME: !GetAtt Nlb.DNSName}
  RespNameA:
    Type: AWS::ServiceDiscovery::Service
    Condition: HasNlb
    Properties:
      Name: !Sub ["redis-${Zone}", {Zone: !Select [0, !Split [",", !Ref NlbZones]]}]
      NamespaceId: {"Fn::ImportValue": !Sub "gcache-${Env}-Namespace"}
      DnsConfig: {RoutingPolicy: WEIGHTED, DnsRecords: [{Type: CNAME, TTL: 60}]}
  RespAliasA:
    Type: AWS::ServiceDiscovery::Instance
    Condition: HasNlb
    Properties:
      ServiceId: !Ref RespNameA
      InstanceId: nlb
      InstanceAttributes: {AWS_INSTANCE_CNAME: !Sub ["${Zone}.${Nlb.DNSName}", {Zone: !Select [0, !Split [",", !Ref NlbZones]]}]}
  RespNameB:
    Type: AWS::ServiceDiscovery::Service
    Condition: HasNlb
    Properties:
      Name: !Sub ["redis-${Zone}", {Zone: !Select [1, !Split [",", !Ref NlbZones]]}]
      NamespaceId: {"Fn::ImportValue": !Sub "gcache-${Env}-Namespace"}
      DnsConfig: {RoutingPolicy: WEIGHTED, DnsRecords: [{Type: CNAME, TTL: 60}]}
  RespAliasB:
    Type: AWS::ServiceDiscovery::Instance
    Condition: HasNlb
    Properties:
      ServiceId: !Ref RespNameB
      InstanceId: nlb
      InstanceAttributes: {AWS_INSTANCE_CNAME: !Sub ["${Zone}.${Nlb.DNSName}", {Zone: !Select [1, !Split [",", !Ref NlbZones]]}]}
  RespNameC:
    Type: AWS::ServiceDiscovery::Service
    Condition: HasNlb
    Properties:
      Name: !Sub ["redis-${Zone}", {Zone: !Select [2, !Split [",", !Ref NlbZones]]}]
      NamespaceId: {"Fn::ImportValue": !Sub "gcache-${Env}-Namespace"}
      DnsConfig: {RoutingPolicy: WEIGHTED, DnsRecords: [{Type: CNAME, TTL: 60}]}
  RespAliasC:
    Type: AWS::ServiceDiscovery::Instance
    Condition: HasNlb
    Properties:
      ServiceId: !Ref RespNameC
      InstanceId: nlb
      InstanceAttributes: {AWS_INSTANCE_CNAME: !Sub ["${Zone}.${Nlb.DNSName}", {Zone: !Select [2, !Split [",", !Ref NlbZones]]}]}

Outputs:
  NlbName: {Condition: HasNlb, Description: DNS name of the NLB in all healthy zones, Value: !GetAtt Nlb.DNSName}
  RespEndpoints:
    Condition: HasNlb
    Description: HOST:PORT of the NLB in each zone, comma-separated
    Value: !Sub
      - "${A}.${Nlb.DNSName}:9379,${B}.${Nlb.DNSName}:9379,${C}.${Nlb.DNSName}:9379"
      - A: !Select [0, !Split [",", !Ref NlbZones]]
        B: !Select [1, !Split [",", !Ref NlbZones]]
        C: !Select [2, !Split [",", !Ref NlbZones]]
  PrivateNlbName: {Condition: HasNlb, Description: Name of NlbName inside the VPC, Value: !Sub "redis.gcache-${Env}.internal"}
  PrivateRespEndpoints:
    Condition: HasNlb
    Description: Names of RespEndpoints inside the VPC
    Value: !Sub
      - "redis-${A}.gcache-${Env}.internal:9379,redis-${B}.gcache-${Env}.internal:9379,redis-${C}.gcache-${Env}.internal:9379"
      - A: !Select [0, !Split [",", !Ref NlbZones]]
        B: !Select [1, !Split [",", !Ref NlbZones]]
        C: !Select [2, !Split [",", !Ref NlbZones]]
  NlbTargets: {Condition: HasNlb, Value: !Ref NlbTargets}
