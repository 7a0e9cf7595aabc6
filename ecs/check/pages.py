"""The tables of docs/ that are made from the stacks and the price file: `just infra-check --bless` writes them."""

import json
import re

import yaml

from .resolve import ECS, Loader, environment, resolve, texts
from .rules import of
from .parameter_sets import SCENARIOS

ROOT = ECS.parent
PRICES = "grafana/prometheus/prices.yml"
SIZES = ["existing", "small", "large"]

# Parameters that only the deployment tool reads.
TOOL_PARAMETERS = {
    "Monitoring": {"Description": "Deploy the monitoring stack: Prometheus, Grafana, alerts and alarms. Snapshots do not depend on it", "AllowedValues": ["true", "false"], "Default": "true"},
    "DatabaseCaFile": {"Description": "Local PEM file with the CA certificates of the database, for a self-managed server or a region that the image's RDS bundle lacks"},
}

# Of a month.
HOURS = 730

# More than the Raft logs take, in GiB.
LOGS = 1


def table(head, rows):
    lines = [f"| {' | '.join(map(str, row))} |\n" for row in [head, *rows]]
    return "".join([lines[0], "|---" * len(head) + "|\n", *lines[1:]])


def values(about):
    """What a parameter may be."""
    if "AllowedValues" in about:
        return ", ".join(about["AllowedValues"])
    least, most = about.get("MinValue"), about.get("MaxValue")
    return "" if least is None else f"{least} or more" if most is None else f"{least} to {most}"


def parameters():
    """The parameters of the stacks that a user sets, and their values in ecs/env/."""
    sizes = [json.loads((ECS / "env" / f"{size}.json").read_text()) for size in SIZES]
    found = {}
    for text in texts().values():
        for name, about in yaml.load(text, Loader).get("Parameters", {}).items():
            if "Description" not in about or found.setdefault(name, about)["Description"] != about["Description"]:
                raise ValueError(f"the parameter {name} has no description, or its descriptions differ between stacks")
    del found["Env"]
    found = {name: about for name, about in found.items() if "Set by deploy" not in about["Description"]} | TOOL_PARAMETERS
    rows = [[f"`{name}`", about["Description"], values(about), about.get("Default", ""), *(size.get(name, "") for size in sizes)] for name, about in found.items()]
    return table(["Parameter", "Description", "Values", "Default", *SIZES], rows)


def prices():
    """What the price file says, by the labels of each price."""
    rules = [rule for group in yaml.safe_load((ROOT / PRICES).read_text())["groups"] for rule in group["rules"] if rule["record"] == "gcache_price_usd"]
    return {" ".join(rule["labels"].values()): float(re.fullmatch(r"vector\((.*)\)", rule["expr"])[1]) for rule in rules}


def month(price, given, spot="spot"):
    """What an environment costs a month without traffic, by what is paid for."""
    stacks, _ = resolve(given)
    del stacks["trial"]  # exists for minutes
    resources = {f"{stack.name}.{key}": each["Properties"] for stack in stacks.values() for key, each in stack.resources.items()}

    def tasks(name, count, capacity="on-demand"):
        size = resources[name]
        each = price[f"vcpu_hour {capacity}"] * int(size["Cpu"]) / 1024 + price[f"gib_hour {capacity}"] * int(size["Memory"]) / 1024
        return HOURS * int(count) * each

    databases = [(each, 2 if each.get("MultiAZ") else 1) for _, each in of(stacks, "AWS::RDS::DBInstance")]
    storage = int(stacks["data"].values["DatabaseGiB"]) * price["database_gib_month"]
    # One of the ALB in each zone, if it has any, and that of the way out.
    addresses = 3 * (given["Scheme"] == "internet-facing") + len(of(stacks, "AWS::EC2::EIP"))
    return {
        "Three on-demand nodes": tasks("nodes.Task", resources["nodes.Voters"]["DesiredCount"]),
        "Spot nodes": tasks("nodes.SpotTask", given["SpotNodes"], spot),
        "Frontends (minimum count)": tasks("frontends.Task", given["FrontendsMin"]),
        "Prometheus and Grafana": tasks("monitoring.Task", 1) if "monitoring" in stacks else 0,
        "PostgreSQL: primary, Multi-AZ standby, replicas": sum(count * (HOURS * price[f"instance_hour {each['DBInstanceClass']}"] + storage) for each, count in databases),
        "Load balancer (ALB)": HOURS * price["alb_hour"],
        "NAT gateways": HOURS * price["nat_hour"] * len(of(stacks, "AWS::EC2::NatGateway")),
        "Public IPv4 addresses": HOURS * price["address_hour"] * addresses,
        "EFS for the Raft logs": LOGS * price["efs_gib_month"],
        "Secrets Manager": price["secret_month"] * len(of(stacks, "AWS::SecretsManager::Secret")),
    }


def costs():
    """What the sizes cost a month, and what Spot saves of that."""
    price = prices()
    columns = {"existing": SCENARIOS["existing"], "small": environment("small"), "small, six nodes": {**environment("small"), "SpotNodes": "3"}, "large": environment("large")}
    bills = [month(price, given) for given in columns.values()]
    totals = [sum(bill.values()) for bill in bills]
    steady = [sum(month(price, given, "on-demand").values()) for given in columns.values()]

    def dollars(amount):
        return f"{amount:,.0f}" if amount >= 1 or not amount else "below 1"

    rows = [[item, *(dollars(bill[item]) for bill in bills)] for item in bills[0]]
    rows.append(["**Total**", *(f"**{dollars(total)}**" for total in totals)])
    rows.append(["Total without Spot", *(dollars(each) for each in steady)])
    rows.append(["Savings from Spot", *(f"{100 * (1 - total / each):.0f}%" for total, each in zip(totals, steady))])
    return table(["USD per month", *columns], rows)


# The page, what a table is made from, and how.
TABLES = [("docs/aws.md", PRICES, costs), ("docs/reference/aws-parameters.md", "ecs/*.yaml", parameters)]


def check(blesses):
    """Compares the pages with what they would be, or writes them."""
    for path, source, make in TABLES:
        file = ROOT / path
        begin, end = f"<!-- made from {source} -->\n", "<!-- made until here -->\n"
        before, _, rest = file.read_text().partition(begin)
        now, mark, after = rest.partition(end)
        if not mark:
            yield f"{path} lacks the markers around the table generated from {source}"
        elif blesses:
            file.write_text(f"{before}{begin}\n{make()}\n{end}{after}")
        elif now != f"\n{make()}\n":
            yield f"{path}: the table generated from {source} is out of date; run './justw infra-check --bless'"
