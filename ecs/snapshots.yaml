AWSTemplateFormatVersion: "2010-09-09"
Description: "gcache 7/8: daily snapshots of the cluster state in S3"

Parameters:
  Env: {Type: String, Description: "Environment name, used in resource names"}
  Image: {Type: String, Description: "gcache image, as REPOSITORY@sha256:DIGEST. Set by deploy"}
  AwsCliImage: {Type: String, Description: "AWS CLI image, for snapshots. Set by deploy"}
  AlarmTopic: {Type: String, Default: "", Description: "ARN of an SNS topic for CloudWatch alarms and gcache alerts. If empty, no notifications are sent"}
  SnapshotDays: {Type: Number, Default: 30, MinValue: 1, Description: "Retention of cluster snapshots in days. The latest snapshot never expires"}

Conditions:
  HasTopic: !Not [!Equals [!Ref AlarmTopic, ""]]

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
            Statement: [{Effect: Allow, Action: "secretsmanager:GetSecretValue", Resource: {"Fn::ImportValue": !Sub "gcache-${Env}-OperatorBundle"}}]

  # Snapshots of the cluster state (groups, settings, members) and experiment reports. See docs/aws.md.
  Snapshots:
    Type: AWS::S3::Bucket
    DeletionPolicy: RetainExceptOnCreate
    UpdateReplacePolicy: Retain
    Properties:
      BucketEncryption: {ServerSideEncryptionConfiguration: [{ServerSideEncryptionByDefault: {SSEAlgorithm: AES256}}]}
      PublicAccessBlockConfiguration: {BlockPublicAcls: true, BlockPublicPolicy: true, IgnorePublicAcls: true, RestrictPublicBuckets: true}
      # No rule matches the key `latest`, so one snapshot outlives any run of failures and the environment itself.
      LifecycleConfiguration:
        Rules:
          - {Id: snapshots, Prefix: "2", Status: Enabled, ExpirationInDays: !Ref SnapshotDays} # keys start with the year
          - {Id: restore, Prefix: restore/, Status: Enabled, ExpirationInDays: !Ref SnapshotDays}
          - {Id: experiments, Prefix: experiments/, Status: Enabled, ExpirationInDays: !Ref SnapshotDays}
  SnapshotRole:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement: [{Effect: Allow, Principal: {Service: ecs-tasks.amazonaws.com}, Action: sts:AssumeRole, Condition: {StringEquals: {"aws:SourceAccount": !Ref AWS::AccountId}}}]
      Policies:
        - PolicyName: snapshot
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - {Effect: Allow, Action: "s3:PutObject", Resource: !Sub "${Snapshots.Arn}/*"}
              - {Effect: Allow, Action: "cloudwatch:PutMetricData", Resource: "*", Condition: {StringEquals: {"cloudwatch:namespace": gcache}}}
              - {Effect: Allow, Action: ["servicediscovery:DiscoverInstances", "servicediscovery:DiscoverInstancesRevision"], Resource: "*"}
  Snapshot:
    Type: AWS::ECS::TaskDefinition
    Properties:
      Family: !Sub "gcache-${Env}-snapshot"
      RequiresCompatibilities: [FARGATE]
      NetworkMode: awsvpc
      Cpu: "256"
      Memory: "512"
      RuntimePlatform: {CpuArchitecture: X86_64, OperatingSystemFamily: LINUX}
      ExecutionRoleArn: !GetAtt ExecutionRole.Arn
      TaskRoleArn: !GetAtt SnapshotRole.Arn
      Volumes: [{Name: files}]
      ContainerDefinitions:
        - Name: snapshot
          Image: !Ref Image
          Essential: false
          Command: [cluster, snapshot, /monitoring/snapshot]
          User: "65532:65532"
          ReadonlyRootFilesystem: true
          MountPoints: [{SourceVolume: files, ContainerPath: /monitoring}]
          Environment:
            - {Name: GCACHE_SEEDS, Value: !Sub "cloudmap:gcache-${Env}.internal/nodes"}
            - {Name: GCACHE_CLUSTER_NAME, Value: !Ref Env}
          Secrets: [{Name: GCACHE_TLS_BUNDLE, ValueFrom: {"Fn::ImportValue": !Sub "gcache-${Env}-OperatorBundle"}}]
          LogConfiguration:
            LogDriver: awslogs
            Options: {awslogs-group: {"Fn::ImportValue": !Sub "gcache-${Env}-Logs"}, awslogs-region: !Ref AWS::Region, awslogs-stream-prefix: snapshot, mode: non-blocking, max-buffer-size: 4m}
        - Name: upload
          Image: !Ref AwsCliImage
          Essential: true
          EntryPoint: [sh, -c]
          Command:
            - !Sub >-
              aws s3 cp /monitoring/snapshot s3://${Snapshots}/$(date -u +%Y-%m-%dT%H%M%SZ)
              && aws s3 cp /monitoring/snapshot s3://${Snapshots}/latest
              && aws cloudwatch put-metric-data --namespace gcache --metric-name SnapshotsSaved --dimensions Environment=${Env} --value 1
          DependsOn: [{ContainerName: snapshot, Condition: SUCCESS}]
          MountPoints: [{SourceVolume: files, ContainerPath: /monitoring, ReadOnly: true}]
          LogConfiguration:
            LogDriver: awslogs
            Options: {awslogs-group: {"Fn::ImportValue": !Sub "gcache-${Env}-Logs"}, awslogs-region: !Ref AWS::Region, awslogs-stream-prefix: snapshot, mode: non-blocking, max-buffer-size: 4m}
  ScheduleRole:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement: [{Effect: Allow, Principal: {Service: events.amazonaws.com}, Action: sts:AssumeRole}]
      Policies:
        - PolicyName: run
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - {Effect: Allow, Action: "ecs:RunTask", Resource: !Ref Snapshot}
              - {Effect: Allow, Action: "iam:PassRole", Resource: [!GetAtt ExecutionRole.Arn, !GetAtt SnapshotRole.Arn]}
  Schedule:
    Type: AWS::Events::Rule
    Properties:
      Description: Daily snapshot of the gcache cluster state
      ScheduleExpression: "cron(17 3 * * ? *)"
      Targets:
        - Id: snapshot
          Arn: !Sub ["arn:${AWS::Partition}:ecs:${AWS::Region}:${AWS::AccountId}:cluster/${Cluster}", {Cluster: {"Fn::ImportValue": !Sub "gcache-${Env}-Cluster"}}]
          RoleArn: !GetAtt ScheduleRole.Arn
          EcsParameters:
            TaskDefinitionArn: !Ref Snapshot
            LaunchType: FARGATE
            NetworkConfiguration:
              AwsVpcConfiguration:
                AssignPublicIp: DISABLED
                SecurityGroups: [{"Fn::ImportValue": !Sub "gcache-${Env}-OperatorGroup"}]
                Subnets: !Split [",", {"Fn::ImportValue": !Sub "gcache-${Env}-PrivateSubnets"}]
  # A scheduled task can fail to launch without any event, so the alarm watches for missing successes.
  SnapshotMissing:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: !Sub "No snapshot of gcache-${Env} was saved in 26 hours. Run './justw snapshot ${Env}' to see the cause."
      Namespace: gcache
      MetricName: SnapshotsSaved
      Dimensions: [{Name: Environment, Value: !Ref Env}]
      Statistic: Sum
      Period: 3600
      EvaluationPeriods: 26
      Threshold: 1
      ComparisonOperator: LessThanThreshold
      TreatMissingData: breaching
      AlarmActions: !If [HasTopic, [!Ref AlarmTopic], !Ref AWS::NoValue]
      OKActions: !If [HasTopic, [!Ref AlarmTopic], !Ref AWS::NoValue]

  # Copies a snapshot to the nodes' file system for `./justw recover ENV --from NAME`.
  DownloadRole:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement: [{Effect: Allow, Principal: {Service: ecs-tasks.amazonaws.com}, Action: sts:AssumeRole, Condition: {StringEquals: {"aws:SourceAccount": !Ref AWS::AccountId}}}]
      Policies:
        - PolicyName: download
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - {Effect: Allow, Action: "s3:GetObject", Resource: !Sub "${Snapshots.Arn}/*"}
              - Effect: Allow
                Action: ["elasticfilesystem:ClientMount", "elasticfilesystem:ClientWrite"]
                Resource: {"Fn::ImportValue": !Sub "gcache-${Env}-RaftArn"}
                Condition: {StringEquals: {"elasticfilesystem:AccessPointArn": {"Fn::ImportValue": !Sub "gcache-${Env}-RaftAccessArn"}}}
  Download:
    Type: AWS::ECS::TaskDefinition
    Properties:
      Family: !Sub "gcache-${Env}-download"
      RequiresCompatibilities: [FARGATE]
      NetworkMode: awsvpc
      Cpu: "256"
      Memory: "512"
      RuntimePlatform: {CpuArchitecture: X86_64, OperatingSystemFamily: LINUX}
      ExecutionRoleArn: !GetAtt ExecutionRole.Arn
      TaskRoleArn: !GetAtt DownloadRole.Arn
      Volumes:
        - Name: raft
          EFSVolumeConfiguration:
            FilesystemId: {"Fn::ImportValue": !Sub "gcache-${Env}-Raft"}
            TransitEncryption: ENABLED
            AuthorizationConfig: {AccessPointId: {"Fn::ImportValue": !Sub "gcache-${Env}-RaftAccess"}, IAM: ENABLED}
      ContainerDefinitions:
        - Name: download
          Image: !Ref AwsCliImage
          Essential: true
          EntryPoint: [aws]
          Command: [--version]
          MountPoints: [{SourceVolume: raft, ContainerPath: /data}]
          LogConfiguration:
            LogDriver: awslogs
            Options: {awslogs-group: {"Fn::ImportValue": !Sub "gcache-${Env}-Logs"}, awslogs-region: !Ref AWS::Region, awslogs-stream-prefix: download, mode: non-blocking, max-buffer-size: 4m}

Outputs:
  Snapshots: {Value: !Ref Snapshots, Export: {Name: !Sub "gcache-${Env}-Snapshots"}}
