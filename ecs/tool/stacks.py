"""The seven stacks of an environment: their parameters, and how they are made and changed."""

import json
import pathlib
import re

from local import where

from . import aws, services
from .aws import Failed, Lacking, say

ECS = pathlib.Path(__file__).resolve().parent.parent

# In the order in which one needs the other.
ORDER = ["registry", "network", "cluster", "data", "nodes", "frontends", "monitoring"]

# What is left of a stack that could not be made, or was only planned: a name.
EMPTY = ["ROLLBACK_COMPLETE", "REVIEW_IN_PROGRESS"]


def parameters_of(stack):
    """The names of a template's parameters, and whether each has a default."""
    text = (ECS / f"{stack}.yaml").read_text()
    block = re.search(r"^Parameters:\n((?:  .*\n|\n)*)", text, re.M)
    lines = block.group(1).splitlines() if block else []
    found = {}
    for line in lines:
        if named := re.match(r"  (\w+):", line):
            found[named.group(1)] = "Default:" in line
        elif "Default:" in line:
            found[next(reversed(found))] = True
    return found


def settings(env, given):
    """What ecs/env/ENV.json says, and what was given beside it, which is stronger."""
    file = ECS / "env" / f"{env}.json"
    if not re.fullmatch(r"[a-z][a-z0-9-]{0,15}", env):
        raise Lacking(f"invalid environment name {env!r}; expected 1 to 16 lowercase letters, digits or hyphens, starting with a letter")
    if not file.exists():
        raise Lacking(f"environment file {file} not found; copy ecs/env/small.json or large.json")
    values = {**json.loads(file.read_text()), "Env": env}
    if env == "local" and (found := where.ports()):
        values["DomainName"] = f"localhost:{found['alb']}"
    known = {name for stack in ORDER for name in parameters_of(stack)}
    for each in given:
        name, has_value, value = each.partition("=")
        if not has_value or name not in known:
            raise Lacking(f"invalid parameter {each!r}; expected PARAMETER=VALUE with one of {', '.join(sorted(known))}")
        values[name] = value
    if unknown := sorted(set(values) - known):
        raise Lacking(f"{file} has unknown parameters: {', '.join(unknown)}")
    return values


def check(values):
    """What a template cannot refuse before its stack is made."""
    lacking = []
    if not values.get("DomainName"):
        lacking.append("DomainName=cache.example.com: the host name that clients connect to")
    if not values.get("HostedZoneId") and not values.get("CertificateArn"):
        lacking.append("HostedZoneId=Z…: the Route 53 hosted zone of DomainName, or CertificateArn=arn:aws:acm:… if you manage DNS yourself")
    values.setdefault("Scheme", "internet-facing")
    if values["Scheme"] == "internet-facing":
        if values.get("Access", "all") == "open":
            lacking.append("Access=all or delete: Access=open would let anyone on the internet read and invalidate keys")
        if not values.get("GrafanaCidr"):
            lacking.append("GrafanaCidr=203.0.113.0/24: the address range allowed to open Grafana")
    if lacking:
        raise Lacking(aws.message(lacking) + "\nset them on the command line or in the environment file")


def name(env, stack):
    """Images are for all environments."""
    return "gcache-registry" if stack == "registry" else f"gcache-{env}-{stack}"


def describe(env, stack):
    """What CloudFormation tells of a stack; none if it does not exist."""
    found = aws.find("cloudformation", "describe-stacks", "--stack-name", name(env, stack))
    return found["Stacks"][0] if found and found["Stacks"] else None


def outputs(env, stack):
    """What a stack tells; none if it does not exist."""
    found = describe(env, stack)
    if not found or found["StackStatus"] in EMPTY:
        return None
    return {each["OutputKey"]: each["OutputValue"] for each in found.get("Outputs", [])}


def held(env, stack):
    """The parameters that a stack has now; empty if it does not exist."""
    found = describe(env, stack)
    if not found or found["StackStatus"] in EMPTY:
        return {}
    return {each["ParameterKey"]: each["ParameterValue"] for each in found.get("Parameters", [])}


def images(env):
    """What runs now, by the parameters that name it."""
    found = {**held(env, "monitoring"), **held(env, "nodes")}
    return {name: value for name, value in found.items() if name.endswith("Image")}


def of_nodes(env):
    """What the environment itself says of its nodes: where the replicas are, and how one on Spot is replaced at a time."""
    urls = (outputs(env, "data") or {}).get("Replicas", "none")
    spot = services.describe(env, "spot-nodes")
    return {"ReplicaUrls": "" if urls == "none" else urls, "SpotPercent": str(services.one_more(spot["desiredCount"] if spot else 0))}


def keep(env, values):
    """Writes parameters to the environment's file."""
    file = ECS / "env" / f"{env}.json"
    file.write_text(json.dumps({**json.loads(file.read_text()), **values}, indent=2) + "\n")
    say(f"updated {file.relative_to(ECS.parent)}; commit this change")


def deploy(env, stack, values, dry_run=False):
    """Makes or changes one stack, and waits until that is done or rolled back."""
    wanted = parameters_of(stack)
    lacking = [each for each, has_default in wanted.items() if not has_default and each not in values]
    if lacking:
        raise Lacking(f"stack {stack} is missing parameters: {', '.join(lacking)}")
    given = [f"{each}={values[each]}" for each in wanted if each in values]
    command = [
        "cloudformation", "deploy", "--no-fail-on-empty-changeset",
        "--stack-name", name(env, stack),
        "--template-file", str(ECS / f"{stack}.yaml"),
        "--capabilities", "CAPABILITY_IAM",
        "--tags", f"gcache:environment={env}",
    ]  # fmt: skip
    if given:
        command += ["--parameter-overrides", *given]
    if dry_run:
        return changes(env, stack, command)
    say(f"{stack}: deploying stack {name(env, stack)}")
    clear(env, stack)
    try:
        # It speaks to people, whatever --output says.
        aws.run_quietly(command)
    except Failed as failed:
        raise Failed(f"{failed}\n{why(env, stack)}fix the cause, check that the stack has finished rolling back, then run the command again") from None
    return None


def clear(env, stack):
    """Deletes what is left of a stack that could not be made: it cannot be changed."""
    found = describe(env, stack)
    if found and found["StackStatus"] == "ROLLBACK_COMPLETE":
        say(f"{stack}: deleting the stack left by a failed creation")
        delete(env, stack)


def delete(env, stack):
    """Deletes a stack and waits for that."""
    aws.call("cloudformation", "delete-stack", "--stack-name", name(env, stack))
    aws.run_quietly(["cloudformation", "wait", "stack-delete-complete", "--stack-name", name(env, stack)])


def changes(env, stack, command):
    """Prints what a deployment would change. A plan for a stack that does not exist would leave an empty one."""
    if outputs(env, stack) is None:
        say(f"{stack}: would be created")
        return
    said = aws.run_quietly([*command, "--no-execute-changeset"])
    found = re.search(r"arn:\S+changeSet/\S+", said)
    if not found:
        say(f"{stack}: no change")
        return
    described = aws.call("cloudformation", "describe-change-set", "--change-set-name", found.group(0))
    for each in described["Changes"]:
        change = each["ResourceChange"]
        replaced = ", replaced" if change.get("Replacement") == "True" else ""
        say(f"{stack}: {change['Action'].lower()} {change['LogicalResourceId']} ({change['ResourceType']}{replaced})")
    aws.call("cloudformation", "delete-change-set", "--change-set-name", found.group(0))


def why(env, stack):
    """The first reasons that CloudFormation gives for a failure."""
    events = aws.find("cloudformation", "describe-stack-events", "--stack-name", name(env, stack)) or {"StackEvents": []}
    failed = [each for each in events["StackEvents"] if each["ResourceStatus"].endswith("FAILED")]
    told = [f"  {each['LogicalResourceId']}: {each.get('ResourceStatusReason', '')}\n" for each in failed]
    return "".join(told[-3:])
