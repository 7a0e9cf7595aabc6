"""Rules for who can reach rows, administration and dashboards."""

from collections.abc import Iterator

from .resolve import Stack
from .rules import of

Stacks = dict[str, Stack]

# The only ports that admit an address range. Each asks for a credential. The rest admit security groups.
ENTRANCES = {
    ("network.EndpointGroup", 443),
    ("cluster.AlbGroup", 443),
    ("data.DatabaseGroup", 5432),
    ("frontends.NlbGroup", 9379),
}


def processes(stacks: Stacks) -> Iterator[str]:
    """Clients need the token, and the gRPC and Raft ports need a certificate unless they are on loopback."""
    for name, task in of(stacks, "AWS::ECS::TaskDefinition"):
        for container in task["ContainerDefinitions"]:
            command = " ".join(container.get("Command", []))
            role = command.partition(" ")[0]
            variables = {each["Name"]: each["Value"] for each in container.get("Environment", [])}
            if role == "frontend" and variables.get("GCACHE__FRONTEND__ACCESS") != "all":
                yield f"{name}: serves reads without the token"
            is_remote = role in ("node", "frontend") and "--host 127.0.0.1" not in command
            if is_remote and variables.get("GCACHE__TLS__MODE") != "required":
                yield f"{name}: does not require mTLS"


def ports(stacks: Stacks) -> Iterator[str]:
    rules = of(stacks, "AWS::EC2::SecurityGroupIngress")
    for name, group in of(stacks, "AWS::EC2::SecurityGroup"):
        rules += [(name, rule) for rule in group.get("SecurityGroupIngress", [])]
    for name, rule in rules:
        port = rule.get("FromPort")
        is_entrance = (name, port) in ENTRANCES and rule["ToPort"] == port
        if "SourceSecurityGroupId" not in rule and not is_entrance:
            yield f"{name}: admits an address range to port {port}"


def grafana(monitoring: Stack) -> Iterator[str]:
    containers = monitoring.resources["Task"]["Properties"]["ContainerDefinitions"]
    secrets = {secret["Name"] for each in containers for secret in each.get("Secrets", [])}
    if "GF_SECURITY_ADMIN_PASSWORD" not in secrets:
        yield "monitoring.Task: Grafana has its default password"
    conditions = monitoring.resources["GrafanaRule"]["Properties"]["Conditions"]
    if {"Field": "source-ip", "SourceIpConfig": {"Values": [monitoring.values["GrafanaCidr"]]}} not in conditions:
        yield "monitoring.GrafanaRule: is not limited to GrafanaCidr"


def check(stacks: Stacks) -> list[str]:
    """The violations of all rules in this file."""
    found = [*processes(stacks), *ports(stacks)]
    return found + (list(grafana(stacks["monitoring"])) if "monitoring" in stacks else [])
