"""Checks of the values alone, and against the deployed values. They perform no I/O beyond reading the templates."""

import ipaddress
import re
from collections.abc import Iterator

from .. import database, nlb, parameters, private_certificate, stacks
from ..parameters import Parameter
from .context import Context
from .domain import dns_name
from .network import ZONE_COUNT

# Fargate's memory sizes in MiB, by CPU units.
FARGATE_MEMORY = {
    256: [512, 1024, 2048],
    512: list(range(1024, 4096 + 1, 1024)),
    1024: list(range(2048, 8192 + 1, 1024)),
    2048: list(range(4096, 16384 + 1, 1024)),
    4096: list(range(8192, 30720 + 1, 1024)),
    8192: list(range(16384, 61440 + 1, 4096)),
}

LOG_DAYS = "1 3 5 7 14 30 60 90 120 150 180 365 400 545 731 1096 1827 2192 2557 2922 3288 3653".split()

# CloudFormation's limit for a parameter's value.
MAX_VALUE_BYTES = 4096

# The parameter that selects an existing resource, those that it requires, and those that it allows.
EXISTING = {
    "ExistingVpcId": (["ExistingPrivateSubnets"], ["ExistingPublicSubnets"]),
    "DatabaseEndpoint": (
        ["DatabaseName", "DatabaseSecretArn"],
        ["DatabaseSecretKmsKeyArn", "DatabaseSecurityGroupId", "DatabaseReplicaEndpoints"],
    ),
}

# What to enter, for parameters whose pattern is not self-explanatory.
EXPECTED = {
    "Env": "a name without a double or final hyphen, which RDS and the load balancer refuse; rename the file",
    "ExistingVpcId": "the ID of your VPC, such as vpc-0123456789abcdef0",
    "ExistingPrivateSubnets": "the IDs of three private subnets in three zones, as subnet-A,subnet-B,subnet-C",
    "ExistingPublicSubnets": "the IDs of public subnets in the private subnets' zones, as subnet-A,subnet-B,subnet-C",
    "Cidr": "a /16 or /17 range such as 10.20.0.0/16, which holds six /20 subnets",
    "Zones": "three zones, such as eu-central-1a,eu-central-1b,eu-central-1c",
    "DatabaseEndpoint": "the host name of your PostgreSQL primary",
    "DatabaseName": "the name of your database, in letters, digits and _.$-",
    "DatabaseSecretArn": "the ARN of the reader's secret, from 'aws secretsmanager describe-secret --secret-id NAME'",
    "DatabaseSecretKmsKeyArn": "the ARN of a key, not of an alias; leave it empty to have it looked up",
    "DatabaseSecurityGroupId": "the ID of one security group, such as sg-0123456789abcdef0",
    "HostedZoneId": "the ID of a Route 53 hosted zone, such as Z0123456789ABC",
    "CertificateArn": "the ARN of an ACM certificate",
    "RespCertificateArn": "the ARN of an ACM certificate",
    "AlarmTopic": "the ARN of a standard SNS topic",
    "DomainName": "a host name such as cache.example.com, without https:// or a port",
    "DatabaseClass": "an RDS instance class, such as db.t4g.medium",
    "DatabaseVersion": "a PostgreSQL major version from 15 on, such as 17",
    "ClientCidr": "one IPv4 range that starts at its first address, such as 203.0.113.0/24 or 203.0.113.7/32",
    "GrafanaCidr": "one IPv4 range that starts at its first address, such as 203.0.113.0/24 or 203.0.113.7/32",
    "RespClientCidr": "one IPv4 range that starts at its first address, such as 10.0.0.0/8, or nothing for the VPC's",
    "LogDays": f"one of {', '.join(LOG_DAYS)}",
}

CERTIFICATE_ARN = r"arn:[a-z-]+:(acm:[a-z0-9-]+:\d{12}:certificate|iam::\d{12}:server-certificate)/[\w+=,.@/-]+"

# Formats that the services require, in addition to the templates' constraints.
FORMATS = {
    "HostedZoneId": r"[A-Z0-9]{1,32}",
    "CertificateArn": CERTIFICATE_ARN,
    "RespCertificateArn": CERTIFICATE_ARN,
    "AlarmTopic": r"arn:[a-z-]+:sns:[a-z0-9-]+:\d{12}:[\w-]{1,256}",
    "DomainName": r"(?=.{1,253}$)((?!-)[a-z0-9-]{1,63}(?<!-)\.)+[a-z][a-z0-9-]{1,62}|localhost(:\d+)?",
}

# Parameters that a deployed stack cannot change, and why.
FIXED = {
    "ExistingVpcId": ("network", "an environment cannot move to another VPC"),
    "ExistingPrivateSubnets": ("network", "the file system and the load balancer are in those subnets"),
    "ExistingPublicSubnets": ("network", "other stacks import those subnets"),
    "Cidr": ("network", "that would replace the VPC"),
    "Zones": ("network", "that would replace the subnets"),
    "Scheme": ("cluster", "that would replace the load balancer"),
    "DatabaseVersion": ("data", "the stack does not upgrade the major version"),
}


def normalize(context: Context) -> None:
    """Rewrites given values from the forms in which consoles and other tools print them."""
    given = context.given
    if "HostedZoneId" in given:
        given["HostedZoneId"] = given["HostedZoneId"].removeprefix("/hostedzone/")
    if given.get("DatabaseEndpoint"):
        normalize_primary(context)
    replicas = []
    for number, text in enumerate(parameters.split(given.get("DatabaseReplicaEndpoints", "")), 1):
        try:
            replica = database.parse_endpoint(text)
            replicas.append(f"{replica.host}:{replica.port}".removesuffix(":"))
        except ValueError as error:
            context.refuse("DatabaseReplicaEndpoints", f"replica {number}: {error}")
    if replicas:
        given["DatabaseReplicaEndpoints"] = ",".join(dict.fromkeys(replicas))


def normalize_primary(context: Context) -> None:
    given, declared = context.given, dict(parameters.declarations())
    try:
        primary = database.parse_endpoint(given["DatabaseEndpoint"])
    except ValueError as error:
        context.refuse("DatabaseEndpoint", str(error))
        return
    given["DatabaseEndpoint"] = primary.host
    parts = {"DatabasePort": primary.port, "DatabaseName": primary.name, "DatabaseSslMode": primary.ssl_mode}
    for name, part in parts.items():
        # The preset spells out the default port, which is no choice of the user's.
        is_unset = not given.get(name) or (name == "DatabasePort" and given[name] == declared[name].default)
        if part and is_unset:
            given[name] = part
        elif part and given[name] != part:
            context.refuse(name, f"{given[name]!r} differs from {part!r} in DatabaseEndpoint; remove one of them")


def merge(context: Context) -> None:
    """Sets the effective values. A given one overrides a deployed one, which overrides the default."""
    declared, given = dict(parameters.declarations()), context.given
    own = {name: each for name, each in declared.items() if not each.is_set_by_deploy and name != "DatabaseCaFile"}
    defaults = {name: each.default for name, each in own.items() if each.default is not None}
    # Later stacks repeat parameters of earlier ones, and lag behind them after an interrupted deployment.
    held = {
        name: value for stack in reversed(stacks.ORDER) for name, value in context.held(stack).items() if name in own
    }
    for selector, (required, optional) in EXISTING.items():
        if given.get(selector) == "" and selector in held:
            # The file is still the unfilled preset, and the deployed values came from the command line.
            for name in [selector, *required, *optional, "DatabasePort"]:
                if given.get(name) == defaults[name]:
                    del given[name]
    for name in ("Zones", "DatabaseSecretKmsKeyArn"):
        if given.get(name) == "":
            del given[name]
    private_name = private_certificate.domain(context.env)
    if held.get("DomainName") == private_name and dns_name(given.get("DomainName", "")) not in ("", private_name):
        # That certificate was imported for the private name.
        held.pop("CertificateArn", None)
    if held.get("Replicas") == "0" and not context.held("nodes"):
        # The data stack is created without replicas, and this first deployment has not added them yet.
        del held["Replicas"]
    context.values = {**defaults, **context.recorded, **held, **given}
    context.values["DomainName"] = dns_name(context.values["DomainName"])


def warn_about_kept(context: Context) -> None:
    """A value given to one deployment stays. Resetting it unasked could, for example, reopen ClientCidr."""
    declared, derived = dict(parameters.declarations()), {"Zones", "DatabaseSecretKmsKeyArn"}
    if context.values["DomainName"] == private_certificate.domain(context.env):
        derived |= {"DomainName", "CertificateArn"}
    kept = [
        f"{name}={value}"
        for name, value in context.values.items()
        if name not in {*context.given, *derived} and value != declared[name].default
    ]
    if kept:
        context.warnings.append(
            f"keeping deployed values that are neither in {context.env}.json nor the default: "
            f"{' '.join(sorted(kept))}; add them to the file, or pass another value"
        )


def violations(parameter: Parameter, value: str) -> Iterator[str]:
    """What a value would have to be to satisfy its declaration, for each constraint that it violates."""
    limits = parameter.limits
    if len(value.encode(errors="replace")) > MAX_VALUE_BYTES or not value.isprintable():
        yield f"at most {MAX_VALUE_BYTES} bytes of printable characters"
    elif parameter.allowed and value not in parameter.allowed:
        yield f"one of {', '.join(parameter.allowed)}"
    elif parameter.is_number and not re.fullmatch(r"-?(0|[1-9][0-9]{0,17})", value):
        yield "a whole number"
    elif parameter.pattern and not re.fullmatch(parameter.pattern, value):
        yield parameter.constraint or f"a value that matches {parameter.pattern}"
    else:
        kind, unit, size = ("Value", "", int(value)) if parameter.is_number else ("Length", " characters", len(value))
        if size < limits.get(f"Min{kind}", size):
            yield f"at least {limits[f'Min{kind}']}{unit}"
        if size > limits.get(f"Max{kind}", size):
            yield f"at most {limits[f'Max{kind}']}{unit}"


def refuse_value(context: Context, name: str, expected: str = "") -> None:
    # People paste the secret itself where its ARN belongs.
    shown = "value" if name.startswith("DatabaseSecret") else f"value {context.values[name][:100]!r}"
    context.refuse(name, f"invalid {shown}; expected {EXPECTED.get(name, expected)}")


def check_constraints(context: Context) -> None:
    """The templates' own constraints, which CloudFormation would enforce only when it reaches each stack."""
    for name, parameter in parameters.declarations():
        if name in context.values and context.is_valid(name):
            for expected in violations(parameter, context.values[name]):
                refuse_value(context, name, expected)


def check_formats(context: Context) -> None:
    values = context.values
    for name, pattern in FORMATS.items():
        if context.usable(name) and not re.fullmatch(pattern, values[name], re.ASCII):
            refuse_value(context, name)
    # AWS has accepted a deployed value, and some of these cannot be changed.
    deployed = {each for stack in stacks.ORDER for each in context.held(stack).items()}
    for name, is_right in (
        ("DatabaseClass", re.compile(r"db\.[a-z0-9-]+\.[a-z0-9.-]+").fullmatch),
        ("DatabaseVersion", re.compile(r"1[5-9]|[2-9][0-9]").fullmatch),
        ("LogDays", LOG_DAYS.count),
        ("Cidr", is_cidr),
        ("ClientCidr", is_cidr),
        ("GrafanaCidr", is_cidr),
        ("RespClientCidr", lambda text: not text or is_cidr(text)),
    ):
        if context.is_valid(name) and (name, values[name]) not in deployed and not is_right(values[name]):
            refuse_value(context, name)
    for name in ("ExistingPrivateSubnets", "ExistingPublicSubnets", "Zones"):
        listed = parameters.split(context.usable(name))
        if len(set(listed)) < len(listed):
            context.refuse(name, f"has a duplicate; expected {EXPECTED[name]}")


def is_cidr(text: str) -> bool:
    try:
        return str(ipaddress.IPv4Network(text)) == text
    except ValueError:
        return False


def check_sizes(context: Context) -> None:
    values = context.values
    for cpu, memory in (("Cpu", "Memory"), ("FrontendCpu", "FrontendMemory")):
        if context.is_valid(cpu, memory):
            sizes = FARGATE_MEMORY[int(values[cpu])]
            if values[memory] not in map(str, sizes):
                steps = f"between {sizes[0]} and {sizes[-1]} in steps of {sizes[1] - sizes[0]}"
                expected = "to " + " or ".join(map(str, sizes)) if len(sizes) < 5 else steps
                problem = f"Fargate has no task with {cpu}={values[cpu]} and {memory}={values[memory]}"
                context.refuse(memory, f"{problem}; set {memory} (MiB) {expected}")
    for low, high in (("SpotNodes", "SpotNodesMax"), ("FrontendsMin", "FrontendsMax")):
        if context.is_valid(low, high) and int(values[low]) > int(values[high]):
            context.refuse(high, f"{values[high]} is below {low}={values[low]}; raise it or lower {low}")


def check_existing(context: Context) -> None:
    """An empty selector is an unfilled preset. It must not be read as a request for a new VPC or database."""
    values = context.values
    for selector, (required, optional) in EXISTING.items():
        what = "VPC" if selector == "ExistingVpcId" else "database"
        if context.given.get(selector) == "":
            context.refuse(selector, f"is empty; set it to {EXPECTED[selector]}, or remove it to create a new {what}")
        if values[selector] or selector in context.given:
            for name in required:
                if not values[name]:
                    context.refuse(name, f"is required with {selector}; set it to {EXPECTED[name]}")
        else:
            for name in [*required, *optional]:
                if values[name]:
                    context.refuse(name, f"requires {selector}; set that too, or remove this to create a new {what}")
    if values["ExistingVpcId"] and values["Scheme"] == "internet-facing" and not values["ExistingPublicSubnets"]:
        context.refuse("ExistingPublicSubnets", "is required for an internet-facing ALB; set it, or Scheme=internal")


def check_exposure(context: Context) -> None:
    values = context.values
    private_name = private_certificate.domain(context.env)
    if values["Scheme"] == "internal" and values["DomainName"] in ("", private_name):
        values["DomainName"] = private_name
        if values["HostedZoneId"]:
            context.refuse("DomainName", "is required with HostedZoneId; set it, or clear both to use a private name")
    elif context.is_valid("Scheme"):
        if not values["DomainName"]:
            context.refuse("DomainName", "is required; set the host name for clients, or Scheme=internal to need none")
        if not values["HostedZoneId"] and not values["CertificateArn"]:
            context.refuse(
                "HostedZoneId", "is required; set the zone of DomainName, or CertificateArn if you manage DNS"
            )
    has_grafana_range = "GrafanaCidr" in {*context.given, *context.held("monitoring")}
    if values["Scheme"] == "internet-facing" and context.has_monitoring and not has_grafana_range:
        context.refuse("GrafanaCidr", "is required; set the range that may open Grafana, such as 203.0.113.0/24")


def check_access(context: Context) -> None:
    if not context.is_valid("Access", "Scheme"):
        return
    access, token = context.values["Access"], f"the token in the secret gcache/{context.env}/token"
    remedy = f"have clients send {token}, and set Access=all"
    if access == "all":
        if context.held("frontends").get("Access", access) != access:
            context.warnings.append(f"Access=all refuses reads without {token}")
    elif context.values["Scheme"] == "internet-facing":
        context.refuse("Access", f"{access} would let anyone on the internet read every cached row; {remedy}")
    else:
        context.warnings.append(f"Access={access} lets anyone reaching a load balancer read every cached row; {remedy}")


def check_nlb(context: Context) -> None:
    values = context.values
    if not context.is_valid("Resp"):
        return
    if not nlb.is_enabled(values):
        if nlb.is_enabled(context.held("frontends")):
            context.warnings.append("Resp=off deletes the NLB; a later one will have another NlbName and RespEndpoints")
        return
    if context.is_valid("FrontendsMin") and int(values["FrontendsMin"]) < ZONE_COUNT:
        reason = "each zone of the NLB uses only its own frontends"
        context.refuse("FrontendsMin", f"must be at least {ZONE_COUNT} with Resp={values['Resp']}, because {reason}")
    has_certificate = values["RespCertificateArn"] or values["CertificateArn"] or private_certificate.is_needed(values)
    if values["Resp"] == "tls" and not has_certificate:
        remedy = "set it to the ARN of an ACM certificate for the NLB"
        context.refuse("RespCertificateArn", f"is required with Resp=tls when CertificateArn is empty; {remedy}")


def check_logical_replication(context: Context) -> None:
    if not context.is_valid("LogicalReplication"):
        return
    wanted, data = context.values["LogicalReplication"], context.held("data")
    if database.is_existing(context.values):
        if wanted == "true":
            remedy = "set rds.logical_replication=1 or wal_level=logical in yours, and remove this parameter"
            context.refuse("LogicalReplication", f"applies only to a new database; {remedy}")
    elif data and data.get("LogicalReplication", "false") != wanted:
        effect = "; groups with follow stop following changes then" if wanted == "false" else ""
        context.warnings.append(f"LogicalReplication={wanted} requires a reboot of the database{effect}")


def check_changes(context: Context) -> None:
    """Refuses what a deployed environment cannot take, and warns about changes that remove something."""
    values, data = context.values, context.held("data")
    unused = {"Cidr", "Zones"} if values["ExistingVpcId"] else set()
    unused |= {"DatabaseVersion"} if database.is_existing(values) else set()
    for name, (stack, reason) in FIXED.items():
        held = context.held(stack)
        before = held.get(name, parameters.of(stack)[name].default or "")
        if not held or not context.is_valid(name):
            continue
        if name in unused or sorted(parameters.split(before)) == sorted(parameters.split(values[name])):
            # The order of a list decides which resource is in which zone.
            values[name] = before
        else:
            remedy = f"keep {name}={before}" if before else "remove it"
            context.refuse(name, f"cannot be changed: {reason}; {remedy}, or destroy the environment first")
    if data and database.is_existing(data) != database.is_existing(values):
        before = "an existing database" if database.is_existing(data) else "a database that gcache created"
        context.refuse("DatabaseEndpoint", f"cannot be changed: {context.env} uses {before}; deploy a new environment")
    elif data.get("DatabaseGiB") and not database.is_existing(values) and context.is_valid("DatabaseGiB"):
        old, new = int(data["DatabaseGiB"]), int(values["DatabaseGiB"])
        if new < old:
            context.refuse("DatabaseGiB", f"RDS cannot shrink storage from {old} to {new} GiB; set at least {old}")
        elif old < new < (minimum := -(-old * 11 // 10)):
            context.refuse("DatabaseGiB", f"RDS grows storage by at least 10%; keep {old}, or set at least {minimum}")
    if data.get("DatabaseSecurityGroupId") and not values["DatabaseSecurityGroupId"]:
        context.warnings.append(f"the nodes' ingress rule will be removed from {data['DatabaseSecurityGroupId']}")
    if context.held("monitoring") and not context.has_monitoring:
        context.warnings.append("Monitoring=false deletes the monitoring stack, with its metrics and alerts")


def final_values(context: Context) -> parameters.Values:
    values = dict(context.values)
    # RDS requires the baseline IOPS to modify gp3 storage of 400 GiB or more, and refuses them for less.
    values["DatabaseIops"] = "12000" if int(values["DatabaseGiB"]) >= 400 else "0"
    # Another spelling of the same name would replace the certificate and the DNS record.
    if dns_name(held := context.held("cluster").get("DomainName", "")) == values["DomainName"]:
        values["DomainName"] = held
    return values
