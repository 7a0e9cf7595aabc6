AWSTemplateFormatVersion: "2010-09-09"
Description: "gcache 7/7: Prometheus, Grafana at /grafana/, CloudWatch exporter, alerts, alarms and daily cluster snapshots"

Parameters:
  Env: {Type: String, Description: "Environment name, used in resource names"}
  DomainName: {Type: String, Description: "Host name that clients connect to, such as cache.example.com"}
  Image: {Type: String, Description: "gcache image, as REPOSITORY@sha256:DIGEST. Set by deploy"}
  PrometheusImage: {Type: String, Description: "Prometheus image. Set by deploy"}
  GrafanaImage: {Type: String, Description: "Grafana image. Set by deploy"}
  ExporterImage: {Type: String, Description: "CloudWatch exporter image. Set by deploy"}
  AlertmanagerImage: {Type: String, Description: "Alertmanager image. Set by deploy"}
  AwsCliImage: {Type: String, Description: "AWS CLI image, for snapshots. Set by deploy"}
  GrafanaCidr: {Type: String, Default: 10.0.0.0/8, Description: "Address range allowed to open Grafana"}
  AlarmTopic: {Type: String, Default: "", Description: "ARN of an SNS topic for CloudWatch alarms and gcache alerts. If empty, no notifications are sent"}
  SnapshotDays: {Type: Number, Default: 30, MinValue: 1, Description: "Retention of cluster snapshots in days"}

Conditions:
  Heard: !Not [!Equals [!Ref AlarmTopic, ""]]

Resources:
  GrafanaPassword:
    Type: AWS::SecretsManager::Secret
    Properties: {Name: !Sub "gcache/${Env}/grafana", Description: password of Grafana's admin, GenerateSecretString: {PasswordLength: 24, ExcludePunctuation: true}}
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
            Statement: [{Effect: Allow, Action: "secretsmanager:GetSecretValue", Resource: [!Ref GrafanaPassword, {"Fn::ImportValue": !Sub "gcache-${Env}-OperatorBundle"}]}]
  TaskRole:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement: [{Effect: Allow, Principal: {Service: ecs-tasks.amazonaws.com}, Action: sts:AssumeRole, Condition: {StringEquals: {"aws:SourceAccount": !Ref AWS::AccountId}}}]
      Policies:
        - PolicyName: read
          PolicyDocument:
            Version: "2012-10-17"
            Statement: [{Effect: Allow, Action: ["cloudwatch:GetMetricData", "cloudwatch:GetMetricStatistics", "cloudwatch:ListMetrics", "tag:GetResources"], Resource: "*"}]
        - !If
          - Heard
          - PolicyName: alert
            PolicyDocument:
              Version: "2012-10-17"
              Statement: [{Effect: Allow, Action: "sns:Publish", Resource: !Ref AlarmTopic}]
          - !Ref AWS::NoValue

  Task:
    Type: AWS::ECS::TaskDefinition
    Properties:
      Family: !Sub "gcache-${Env}-monitoring"
      RequiresCompatibilities: [FARGATE]
      NetworkMode: awsvpc
      Cpu: "1024"
      Memory: "4096"
      RuntimePlatform: {CpuArchitecture: X86_64, OperatingSystemFamily: LINUX}
      EphemeralStorage: {SizeInGiB: 50}
      ExecutionRoleArn: !GetAtt ExecutionRole.Arn
      TaskRoleArn: !GetAtt TaskRole.Arn
      Volumes: [{Name: files}, {Name: prometheus}, {Name: alertmanager}]
      ContainerDefinitions:
        # Writes what the others read, as this release has it, and ends.
        - Name: files
          Image: !Ref Image
          Essential: false
          Command: [monitoring, /monitoring, --targets, !Sub "http://nodes.gcache-${Env}.internal:2112/targets", --environment, !Ref Env]
          User: "65532:65532"
          ReadonlyRootFilesystem: true
          MountPoints: [{SourceVolume: files, ContainerPath: /monitoring}]
          LogConfiguration:
            LogDriver: awslogs
            Options: {awslogs-group: {"Fn::ImportValue": !Sub "gcache-${Env}-Logs"}, awslogs-region: !Ref AWS::Region, awslogs-stream-prefix: monitoring, mode: non-blocking, max-buffer-size: 4m}
        - Name: prometheus
          Image: !Ref PrometheusImage
          Essential: true
          Command: [--config.file=/monitoring/prometheus/prometheus.yml, --storage.tsdb.path=/prometheus, --storage.tsdb.retention.time=15d, --storage.tsdb.retention.size=40GB]
          DependsOn: [{ContainerName: files, Condition: SUCCESS}]
          MountPoints: [{SourceVolume: files, ContainerPath: /monitoring, ReadOnly: true}, {SourceVolume: prometheus, ContainerPath: /prometheus}]
          PortMappings: [{ContainerPort: 9090}]
          StopTimeout: 60
          LogConfiguration:
            LogDriver: awslogs
            Options: {awslogs-group: {"Fn::ImportValue": !Sub "gcache-${Env}-Logs"}, awslogs-region: !Ref AWS::Region, awslogs-stream-prefix: prometheus, mode: non-blocking, max-buffer-size: 4m}
        - Name: exporter
          Image: !Ref ExporterImage
          Essential: false
          Command: [--config.file=/monitoring/exporter/yace.yml]
          DependsOn: [{ContainerName: files, Condition: SUCCESS}]
          MountPoints: [{SourceVolume: files, ContainerPath: /monitoring, ReadOnly: true}]
          PortMappings: [{ContainerPort: 5000}]
          LogConfiguration:
            LogDriver: awslogs
            Options: {awslogs-group: {"Fn::ImportValue": !Sub "gcache-${Env}-Logs"}, awslogs-region: !Ref AWS::Region, awslogs-stream-prefix: exporter, mode: non-blocking, max-buffer-size: 4m}
        - Name: grafana
          Image: !Ref GrafanaImage
          Essential: true
          DependsOn: [{ContainerName: files, Condition: SUCCESS}]
          MountPoints: [{SourceVolume: files, ContainerPath: /monitoring, ReadOnly: true}]
          PortMappings: [{ContainerPort: 3000}]
          Environment:
            - {Name: GF_PATHS_PROVISIONING, Value: /monitoring/provisioning}
            - {Name: GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH, Value: /monitoring/dashboards/overview.json}
            - {Name: GF_SERVER_ROOT_URL, Value: !Sub "https://${DomainName}/grafana/"}
            - {Name: GF_SERVER_SERVE_FROM_SUB_PATH, Value: "true"}
          Secrets: [{Name: GF_SECURITY_ADMIN_PASSWORD, ValueFrom: !Ref GrafanaPassword}]
          LogConfiguration:
            LogDriver: awslogs
            Options: {awslogs-group: {"Fn::ImportValue": !Sub "gcache-${Env}-Logs"}, awslogs-region: !Ref AWS::Region, awslogs-stream-prefix: grafana, mode: non-blocking, max-buffer-size: 4m}
        - !If
          - Heard
          - Name: alertmanager
            Image: !Ref AlertmanagerImage
            Essential: false
            EntryPoint: [sh, -c]
            Command: ['cd /alertmanager && printf %s "$CONFIG" >config.yml && exec alertmanager --config.file=config.yml --storage.path=data --cluster.listen-address=']
            MountPoints: [{SourceVolume: alertmanager, ContainerPath: /alertmanager}]
            PortMappings: [{ContainerPort: 9093}]
            Environment:
              # As grafana/prometheus/alertmanager.example.yml, with one receiver. Subscribers can go by the attribute `severity`: page or ticket.
              - Name: CONFIG
                Value: !Sub |
                  route:
                    receiver: topic
                    group_by: [cluster, alertname, severity]
                    group_wait: 10s
                    group_interval: 5m
                    repeat_interval: 12h
                    routes: [{matchers: ['severity="page"'], repeat_interval: 1h}]
                  inhibit_rules:
                    - source_matchers: [alertname="GcacheNoLeader"]
                      target_matchers: [alertname=~"Gcache(QuorumAtRisk|NodeIsolated|EpochBehind|NodeKeptOut)"]
                      equal: [cluster]
                  receivers:
                    - name: topic
                      sns_configs:
                        - topic_arn: ${AlarmTopic}
                          sigv4: {region: ${AWS::Region}}
                          attributes: {severity: '{{ .CommonLabels.severity }}'}
            LogConfiguration:
              LogDriver: awslogs
              Options: {awslogs-group: {"Fn::ImportValue": !Sub "gcache-${Env}-Logs"}, awslogs-region: !Ref AWS::Region, awslogs-stream-prefix: alertmanager, mode: non-blocking, max-buffer-size: 4m}
          - !Ref AWS::NoValue
  GrafanaTargets:
    Type: AWS::ElasticLoadBalancingV2::TargetGroup
    Properties: {VpcId: {"Fn::ImportValue": !Sub "gcache-${Env}-Vpc"}, TargetType: ip, Protocol: HTTP, Port: 3000, HealthCheckPath: /api/health, HealthCheckIntervalSeconds: 10, HealthyThresholdCount: 2}
  GrafanaRule:
    Type: AWS::ElasticLoadBalancingV2::ListenerRule
    Properties:
      ListenerArn: {"Fn::ImportValue": !Sub "gcache-${Env}-Listener"}
      Priority: 10
      Conditions:
        - {Field: path-pattern, PathPatternConfig: {Values: ["/grafana", "/grafana/*"]}}
        - {Field: source-ip, SourceIpConfig: {Values: [!Ref GrafanaCidr]}}
      Actions: [{Type: forward, TargetGroupArn: !Ref GrafanaTargets}]
  Service:
    Type: AWS::ECS::Service
    DependsOn: GrafanaRule
    Properties:
      ServiceName: monitoring
      Cluster: {"Fn::ImportValue": !Sub "gcache-${Env}-Cluster"}
      TaskDefinition: !Ref Task
      DesiredCount: 1
      LaunchType: FARGATE
      HealthCheckGracePeriodSeconds: 120
      DeploymentConfiguration: {MinimumHealthyPercent: 0, MaximumPercent: 100, DeploymentCircuitBreaker: {Enable: true, Rollback: true}}
      LoadBalancers: [{ContainerName: grafana, ContainerPort: 3000, TargetGroupArn: !Ref GrafanaTargets}]
      NetworkConfiguration:
        AwsvpcConfiguration:
          AssignPublicIp: DISABLED
          SecurityGroups: [{"Fn::ImportValue": !Sub "gcache-${Env}-MonitoringGroup"}]
          Subnets: !Split [",", {"Fn::ImportValue": !Sub "gcache-${Env}-PrivateSubnets"}]

  # A day's state of the cluster: groups, settings, members. docs/recovery.md says how it comes back.
  Snapshots:
    Type: AWS::S3::Bucket
    DeletionPolicy: Retain
    UpdateReplacePolicy: Retain
    Properties:
      BucketEncryption: {ServerSideEncryptionConfiguration: [{ServerSideEncryptionByDefault: {SSEAlgorithm: AES256}}]}
      PublicAccessBlockConfiguration: {BlockPublicAcls: true, BlockPublicPolicy: true, IgnorePublicAcls: true, RestrictPublicBuckets: true}
      LifecycleConfiguration: {Rules: [{Id: old, Status: Enabled, ExpirationInDays: !Ref SnapshotDays}]}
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
          Command: [!Sub "aws s3 cp /monitoring/snapshot s3://${Snapshots}/$(date -u +%Y-%m-%dT%H%M%SZ)"]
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
      Description: a snapshot of the cluster's state, daily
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

  # Brings a snapshot to the file system of the nodes, of which one founds a cluster from it: `just recover ENV --from NAME`.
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

  # For people who run experiments and nothing else: tasks of this environment that have the tag, and what `just experiment` reads.
  Experimenters:
    Type: AWS::IAM::ManagedPolicy
    Properties:
      Description: !Sub "run and stop experiments on gcache-${Env}"
      PolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Action: "ecs:RunTask"
            Resource: !Sub "arn:${AWS::Partition}:ecs:${AWS::Region}:${AWS::AccountId}:task-definition/gcache-${Env}-*"
            Condition:
              StringEquals: {"aws:ResourceTag/gcache:purpose": experiment}
              ArnEquals: {"ecs:cluster": !Sub "arn:${AWS::Partition}:ecs:${AWS::Region}:${AWS::AccountId}:cluster/gcache-${Env}"}
          # Tasks have the tag from their definition.
          - Effect: Allow
            Action: "ecs:TagResource"
            Resource: !Sub "arn:${AWS::Partition}:ecs:${AWS::Region}:${AWS::AccountId}:task/gcache-${Env}/*"
            Condition: {StringEquals: {"ecs:CreateAction": RunTask}}
          - Effect: Allow
            Action: "ecs:StopTask"
            Resource: !Sub "arn:${AWS::Partition}:ecs:${AWS::Region}:${AWS::AccountId}:task/gcache-${Env}/*"
            Condition: {StringEquals: {"aws:ResourceTag/gcache:purpose": experiment}}
          - Effect: Allow
            Action: "iam:PassRole"
            Resource: [{"Fn::ImportValue": !Sub "gcache-${Env}-OperatorExecutionRole"}, {"Fn::ImportValue": !Sub "gcache-${Env}-OperatorRole"}]
            Condition: {StringEquals: {"iam:PassedToService": ecs-tasks.amazonaws.com}}
          - Effect: Allow
            Action: ["ecs:DescribeTasks", "ecs:DescribeServices"]
            Resource: [!Sub "arn:${AWS::Partition}:ecs:${AWS::Region}:${AWS::AccountId}:task/gcache-${Env}/*", !Sub "arn:${AWS::Partition}:ecs:${AWS::Region}:${AWS::AccountId}:service/gcache-${Env}/*"]
          - {Effect: Allow, Action: "cloudformation:DescribeStacks", Resource: !Sub "arn:${AWS::Partition}:cloudformation:${AWS::Region}:${AWS::AccountId}:stack/gcache-${Env}-*"}
          - {Effect: Allow, Action: "logs:GetLogEvents", Resource: !Sub "arn:${AWS::Partition}:logs:${AWS::Region}:${AWS::AccountId}:log-group:/gcache/${Env}:log-stream:loadgen/*"}
          - {Effect: Allow, Action: ["s3:GetObject", "s3:PutObject"], Resource: !Sub "${Snapshots.Arn}/experiments/*"}

  # What CloudWatch sees and Prometheus may not live to tell.
  NoFrontend:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: fewer than two frontends are healthy
      Namespace: AWS/ApplicationELB
      MetricName: HealthyHostCount
      Dimensions:
        - {Name: LoadBalancer, Value: {"Fn::ImportValue": !Sub "gcache-${Env}-Alb"}}
        - {Name: TargetGroup, Value: {"Fn::ImportValue": !Sub "gcache-${Env}-FrontendTargetsName"}}
      Statistic: Minimum
      Period: 60
      EvaluationPeriods: 3
      Threshold: 2
      ComparisonOperator: LessThanThreshold
      TreatMissingData: breaching
      AlarmActions: !If [Heard, [!Ref AlarmTopic], !Ref AWS::NoValue]
      OKActions: !If [Heard, [!Ref AlarmTopic], !Ref AWS::NoValue]
  Errors:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: the ALB has answered 5xx by itself
      Namespace: AWS/ApplicationELB
      MetricName: HTTPCode_ELB_5XX_Count
      Dimensions:
        - {Name: LoadBalancer, Value: {"Fn::ImportValue": !Sub "gcache-${Env}-Alb"}}
      Statistic: Sum
      Period: 60
      EvaluationPeriods: 3
      Threshold: 10
      ComparisonOperator: GreaterThanThreshold
      TreatMissingData: notBreaching
      AlarmActions: !If [Heard, [!Ref AlarmTopic], !Ref AWS::NoValue]
      OKActions: !If [Heard, [!Ref AlarmTopic], !Ref AWS::NoValue]
  DatabaseBusy:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: the database has little left for misses
      Namespace: AWS/RDS
      MetricName: CPUUtilization
      Dimensions:
        - {Name: DBInstanceIdentifier, Value: !Sub "gcache-${Env}"}
      Statistic: Average
      Period: 60
      EvaluationPeriods: 10
      Threshold: 85
      ComparisonOperator: GreaterThanThreshold
      TreatMissingData: notBreaching
      AlarmActions: !If [Heard, [!Ref AlarmTopic], !Ref AWS::NoValue]
      OKActions: !If [Heard, [!Ref AlarmTopic], !Ref AWS::NoValue]
  DatabaseFull:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: less than 5 GB are left
      Namespace: AWS/RDS
      MetricName: FreeStorageSpace
      Dimensions:
        - {Name: DBInstanceIdentifier, Value: !Sub "gcache-${Env}"}
      Statistic: Minimum
      Period: 60
      EvaluationPeriods: 3
      Threshold: 5000000000
      ComparisonOperator: LessThanThreshold
      TreatMissingData: notBreaching
      AlarmActions: !If [Heard, [!Ref AlarmTopic], !Ref AWS::NoValue]
      OKActions: !If [Heard, [!Ref AlarmTopic], !Ref AWS::NoValue]
Outputs:
  Snapshots: {Value: !Ref Snapshots}
  Experimenters: {Value: !Ref Experimenters}
