"""What AWS refuses or gcache cannot live with, and cfn-lint does not know. `mistakes.py` has a mistake for each."""

import re

from .resolve import ECS

FARGATE = {
    256: [512, 1024, 2048],
    512: range(1024, 4097, 1024),
    1024: range(2048, 8193, 1024),
    2048: range(4096, 16385, 1024),
    4096: range(8192, 30721, 1024),
    8192: range(16384, 61441, 4096),
}
HEALTH = {"Interval": (5, 300), "Timeout": (2, 60), "Retries": (1, 10), "StartPeriod": (0, 300)}
TARGETS = {
    "deregistration_delay.timeout_seconds", "load_balancing.algorithm.type", "stickiness.enabled", "stickiness.type",
    "slow_start.duration_seconds", "load_balancing.cross_zone.enabled", "target_group_health.dns_failover.minimum_healthy_targets.count",
}  # fmt: skip
NLB_TARGETS = {
    "deregistration_delay.timeout_seconds", "deregistration_delay.connection_termination.enabled", "preserve_client_ip.enabled",
    "target_health_state.unhealthy.connection_termination.enabled",
}  # fmt: skip
NLB = {"load_balancing.cross_zone.enabled", "dns_record.client_routing_policy", "zonal_shift.config.enabled", "deletion_protection.enabled"}
BALANCER = {"idle_timeout.timeout_seconds", "client_keep_alive.seconds", "routing.http.drop_invalid_header_fields.enabled", "zonal_shift.config.enabled", "deletion_protection.enabled"}
TLS = {"ELBSecurityPolicy-TLS13-1-2-2021-06", "ELBSecurityPolicy-TLS13-1-3-2021-06"}

# frontend.idle_timeout: the load balancer closes first.
FRONTEND_IDLE = 75


def of(stacks, kind):
    return [(f"{stack.name}.{key}", each["Properties"]) for stack in stacks.values() for key, each in stack.resources.items() if each["Type"] == kind]


def attributes(pairs):
    return {each["Key"]: each["Value"] for each in pairs}


def listed(value):
    return value if isinstance(value, list) else [value]


def statements(role):
    """The statements of a role's inline policies."""
    return [statement for policy in role.get("Policies", []) for statement in policy["PolicyDocument"]["Statement"]]


def task_definitions(stacks):
    """Sizes, images, volumes and health checks that Fargate takes."""
    for name, task in of(stacks, "AWS::ECS::TaskDefinition"):
        cpu, memory = int(task["Cpu"]), int(task["Memory"])
        if memory not in FARGATE.get(cpu, []):
            yield f"{name}: {cpu} units of CPU do not go with {memory} MiB"
        volumes = {each["Name"] for each in task.get("Volumes", [])}
        for volume in task.get("Volumes", []):
            efs = volume.get("EFSVolumeConfiguration", {})
            if efs.get("AuthorizationConfig", {}).get("IAM") == "ENABLED" and efs.get("TransitEncryption") != "ENABLED":
                yield f"{name}: IAM on EFS needs encryption in transit"
        names = {each["Name"] for each in task["ContainerDefinitions"]}
        for container in task["ContainerDefinitions"]:
            at = f"{name}.{container['Name']}"
            yield from check_container(at, container, volumes, names)
            needs_role = container.get("Secrets") or container.get("LogConfiguration", {}).get("LogDriver") == "awslogs"
            if needs_role and "ExecutionRoleArn" not in task:
                yield f"{at}: needs an execution role"


def check_container(at, container, volumes, names):
    if container.get("StopTimeout", 30) > 120:
        yield f"{at}: StopTimeout is above 120 s"
    health = container.get("HealthCheck")
    if health:
        if health["Timeout"] >= health["Interval"]:
            yield f"{at}: a health check takes longer than its interval"
        for key, (low, high) in HEALTH.items():
            if not low <= health[key] <= high:
                yield f"{at}: {key} {health[key]} is not in {low}..{high}"
    for mount in container.get("MountPoints", []):
        if mount["SourceVolume"] not in volumes:
            yield f"{at}: there is no volume {mount['SourceVolume']}"
    for each in container.get("DependsOn", []):
        if each["ContainerName"] not in names:
            yield f"{at}: there is no container {each['ContainerName']}"
    for limit in container.get("Ulimits", []):
        if limit["Name"] != "nofile":
            yield f"{at}: Fargate takes no limit {limit['Name']}"
    if container.get("LinuxParameters", {}).get("Capabilities", {}).get("Add"):
        yield f"{at}: Fargate adds no capabilities"
    for secret in container.get("Secrets", []):
        of_json = re.search(r"<data\.(Master|Reader)>(.*)", secret["ValueFrom"])
        if of_json and not re.fullmatch(r":\w+::", of_json[2]):
            yield f"{at}: the secret {secret['Name']} is not ARN:KEY::"
    if "@sha256:" not in container["Image"]:
        yield f"{at}: the image is not named by its digest"


def services(stacks):
    """Deployments that go on, and that stop one voter at a time."""
    tasks = {f"<{name}>": task for name, task in of(stacks, "AWS::ECS::TaskDefinition")}
    targets = {f"<{name}>": target for name, target in of(stacks, "AWS::ElasticLoadBalancingV2::TargetGroup")}
    for name, service in of(stacks, "AWS::ECS::Service"):
        containers = {each["Name"]: each for each in tasks[service["TaskDefinition"]]["ContainerDefinitions"]}
        strategy = service.get("CapacityProviderStrategy", [])
        if "LaunchType" in service and strategy:
            yield f"{name}: a launch type and capacity providers exclude each other"
        if any(each["CapacityProvider"] not in ("FARGATE", "FARGATE_SPOT") for each in strategy):
            yield f"{name}: there is no such capacity provider"
        if sum("Base" in each for each in strategy) > 1:
            yield f"{name}: two providers have a base"
        if strategy and not any(each.get("Weight", 0) for each in strategy):
            yield f"{name}: all weights are 0"
        for balancer in service.get("LoadBalancers", []):
            container = containers.get(balancer["ContainerName"])
            ports = [each["ContainerPort"] for each in container["PortMappings"]] if container else []
            if balancer["ContainerPort"] not in ports:
                yield f"{name}: no container {balancer['ContainerName']} has the port {balancer['ContainerPort']}"
            if targets[balancer["TargetGroupArn"]].get("TargetType") != "ip":
                yield f"{name}: awsvpc needs targets of the type ip"
        yield from check_deployment(name, service)
        if service.get("EnableExecuteCommand") and any(each.get("ReadonlyRootFilesystem") for each in containers.values()):
            yield f"{name}: ECS Exec needs a root that can be written"
        if service.get("ServiceRegistries") and not all(each.get("HealthCheck") for each in containers.values()):
            yield f"{name}: in Cloud Map a container without a health check is always healthy"


def check_deployment(name, service):
    deployment, wanted = service["DeploymentConfiguration"], int(service.get("DesiredCount", 2))
    most = wanted * deployment["MaximumPercent"] // 100
    least = -(-wanted * deployment["MinimumHealthyPercent"] // 100)
    if wanted and most <= least:
        yield f"{name}: a deployment can neither start nor stop a task"
    if deployment["MaximumPercent"] <= 100 and service.get("AvailabilityZoneRebalancing") != "DISABLED":
        yield f"{name}: rebalancing, which is the default, needs a MaximumPercent above 100"
    if name.endswith(".Voters") and wanted:
        if most != wanted + 1 or least != wanted:
            yield f"{name}: voters are not replaced one at a time"
        if service.get("AvailabilityZoneRebalancing") != "ENABLED":
            yield f"{name}: without rebalancing, two voters stay in one zone after an outage"


def spot_nodes(stacks):
    """The two kinds of nodes differ in nothing but what Spot takes."""
    nodes = stacks["nodes"].resources
    plain, spot = (nodes[key]["Properties"] for key in ("Task", "SpotTask"))
    own = {"GCACHE__RAFT__MAY_VOTE": "false", "GCACHE__PROCESS__CAPACITY": "spot"}
    held = {each["Name"]: each["Value"] for each in spot["ContainerDefinitions"][0]["Environment"]}
    if any(held.get(key) != value for key, value in own.items()):
        yield "nodes.SpotTask: Spot nodes must not vote"

    def rest(task):
        container = dict(task["ContainerDefinitions"][0])
        container["Environment"] = [each for each in container["Environment"] if each["Name"] not in own]
        container.pop("LogConfiguration")
        return {**task, "Family": "", "ContainerDefinitions": [container]}

    if rest(plain) != rest(spot):
        yield "nodes: Task and SpotTask differ in more than that"


def balancers(stacks):
    """Time-outs that fit together, and attributes that exist."""
    for name, target in of(stacks, "AWS::ElasticLoadBalancingV2::TargetGroup"):
        held = attributes(target.get("TargetGroupAttributes", []))
        yield from (f"{name}: targets have no attribute {key}" for key in held if key not in (NLB_TARGETS if target["Protocol"] == "TCP" else TARGETS))
        if held.get("load_balancing.algorithm.type", "round_robin") != "round_robin" and int(held.get("slow_start.duration_seconds", 0)):
            yield f"{name}: a slow start goes with round_robin alone"
        if target.get("HealthCheckTimeoutSeconds", 5) >= target.get("HealthCheckIntervalSeconds", 30):
            yield f"{name}: the ALB's health check takes longer than its interval"
    for name, balancer in of(stacks, "AWS::ElasticLoadBalancingV2::LoadBalancer"):
        held = attributes(balancer["LoadBalancerAttributes"])
        yield from (f"{name}: load balancers have no attribute {key}" for key in held if key not in (NLB if balancer.get("Type") == "network" else BALANCER))
        if not 1 <= int(held.get("idle_timeout.timeout_seconds", 60)) < FRONTEND_IDLE:
            yield f"{name}: the idle time is not below frontend.idle_timeout"
    for name, listener in of(stacks, "AWS::ElasticLoadBalancingV2::Listener"):
        if listener["Protocol"] != "TCP" and listener["SslPolicy"] not in TLS:
            yield f"{name}: {listener['SslPolicy']} is no policy of today"


def others(stacks):
    """A database that can have replicas."""
    for name, database in of(stacks, "AWS::RDS::DBInstance"):
        if "SourceDBInstanceIdentifier" not in database and not int(database["BackupRetentionPeriod"]):
            yield f"{name}: a replica needs backups of its primary"


def dashboards(stacks):
    """The lines of the dashboard "ECS" are where the policies are."""
    text = (ECS.parent / "grafana/panels/ecs.toml").read_text()
    frontends = stacks["frontends"].resources
    cpu = frontends["Cpu70"]["Properties"]["TargetTrackingScalingPolicyConfiguration"]["TargetValue"]
    slow = frontends["Slow"]["Properties"]["TargetTrackingScalingPolicyConfiguration"]["TargetValue"]
    for title, line in (("CPU scaling policy", cpu), ("Response time scaling policy", slow)):
        panel = text.partition(f'title = "{title}"')[2].split("[[row.panel]]")[0]
        if f'"{line} red"' not in panel:
            yield f"frontends: the panel '{title}' has its line elsewhere than at {line}"


def experiments(stacks):
    """Who may run experiments runs and stops what has the tag of the load generator, and nothing else."""
    if "monitoring" not in stacks:
        return
    tags = attributes(stacks["nodes"].resources["Loadgen"]["Properties"]["Tags"])
    wanted = {f"aws:ResourceTag/{key}": value for key, value in tags.items()}
    for statement in stacks["monitoring"].resources["Experimenters"]["Properties"]["PolicyDocument"]["Statement"]:
        asked = statement.get("Condition", {}).get("StringEquals", {})
        if statement["Action"] in ("ecs:RunTask", "ecs:StopTask") and not wanted.items() <= asked.items():
            yield f"monitoring.Experimenters: {statement['Action']} is not limited to the load generator"


def secret_access(stacks):
    """A task starts only if its execution role can read all of its secrets."""
    roles = {f"<{name}.Arn>": role for name, role in of(stacks, "AWS::IAM::Role")}
    for name, task in of(stacks, "AWS::ECS::TaskDefinition"):
        granted = statements(roles.get(task.get("ExecutionRoleArn"), {}))
        readable = {arn for each in granted if "secretsmanager:GetSecretValue" in listed(each["Action"]) for arn in listed(each["Resource"])}
        for secret in [secret for container in task["ContainerDefinitions"] for secret in container.get("Secrets", [])]:
            if re.sub(r":\w+::$", "", secret["ValueFrom"]) not in readable:
                yield f"{name}: the execution role cannot read the secret {secret['Name']}"


RULES = [task_definitions, services, spot_nodes, balancers, others, dashboards, experiments, secret_access]


def check(stacks):
    return [found for rule in RULES for found in rule(stacks)]
