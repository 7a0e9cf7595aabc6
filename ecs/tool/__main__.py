"""Deploy and operate gcache on AWS ECS.

Each step says what it does. Whatever fails can be asked for again: what is done already is left alone.
"""

import argparse
import json
import pathlib
import subprocess
import sys
import urllib.error
import urllib.request

from . import aws, certificates, experiment, images, recovery, services, stacks, tasks
from .aws import Lacking, say

# The images that were deployed, the last one first, in the parameter store.
KEPT_IMAGES = 10

# What ECS tells of a task definition, and takes back from nobody.
TOLD = ["taskDefinitionArn", "revision", "status", "requiresAttributes", "compatibilities", "registeredAt", "registeredBy", "deregisteredAt"]


def apply_groups(env, file):
    """Has the cluster take over a groups file."""
    secret = f"gcache/{env}/groups"
    held = aws.call("secretsmanager", "get-secret-value", "--secret-id", secret)["SecretString"]
    if file:
        text = pathlib.Path(file).read_text()
        if text != held:
            aws.call("secretsmanager", "put-secret-value", "--secret-id", secret, "--secret-string", f"file://{file}")
        tasks.run(env, "operator", ["group", "apply", "env:GCACHE_GROUPS"])
    elif "[groups." not in held:
        say(f"groups: none defined; run './justw groups {env} FILE' to apply a groups file")


def history(env):
    """The images that nodes were deployed with, the last one first."""
    found = aws.find("ssm", "get-parameter", "--name", f"/gcache/{env}/images")
    return json.loads(found["Parameter"]["Value"]) if found else []


def remember(env, image):
    """Notes what nodes run, for `rollback`."""
    kept = [image, *(each for each in history(env) if each != image)]
    value = json.dumps(kept[:KEPT_IMAGES])
    aws.call("ssm", "put-parameter", "--name", f"/gcache/{env}/images", "--type", "String", "--overwrite", "--value", value)


def answers(url):
    """Waits until clients are answered."""
    try:
        with urllib.request.urlopen(f"{url}/readyz", timeout=10) as answer:
            say(f"smoke test: {url}/readyz returned {answer.status}")
    except urllib.error.URLError as error:
        say(f"smoke test: {url}/readyz failed ({error.reason}); check that the name resolves and that this machine can reach the load balancer")


def deploy(args):
    """Create or update all stacks of an environment."""
    values = stacks.settings(args.env, args.parameter)
    stacks.check(values)
    if args.groups and not pathlib.Path(args.groups).exists():
        raise Lacking(f"groups file {args.groups} not found")
    is_mirrored = all(values.get(name) for name in ["Image", *images.OTHERS])
    aws.need(*([] if is_mirrored or args.dry_run or args.keep_images else ["skopeo"]))
    if args.keep_images:
        values = {**stacks.images(args.env), **values}
    if not (values.get("Image") or args.dry_run):
        images.check_machine()
    held = stacks.held(args.env, "cluster")
    if held.get("Scheme", values["Scheme"]) != values["Scheme"]:
        raise Lacking(f"cannot change Scheme from {held['Scheme']}: that would replace the load balancer")
    if args.check:
        return None
    if args.dry_run:
        return plan(args.env, values)
    stacks.deploy(args.env, "registry", values)
    repository = stacks.outputs(args.env, "registry")["Repository"]
    values = {**values, **images.of_others(repository, values)}
    values["Image"] = values.get("Image") or images.of_ours(args.image, repository)
    for stack in ("network", "cluster"):
        stacks.deploy(args.env, stack, values)
    certificates.fill(args.env, args.gcache)
    stacks.deploy(args.env, "data", values)
    values |= stacks.of_nodes(args.env)
    is_new = stacks.outputs(args.env, "nodes") is None
    stacks.deploy(args.env, "nodes", values)
    remember(args.env, values["Image"])
    if is_new:
        # The template leaves that to autoscaling, which takes none away.
        services.want(args.env, "spot-nodes", values["SpotNodes"])
    tasks.run(args.env, "database-role")
    for stack in ("frontends", "monitoring"):
        stacks.deploy(args.env, stack, values)
    apply_groups(args.env, args.groups)
    answers(f"https://{values['DomainName']}")
    return None


def plan(env, values):
    """Prints what a deployment would change, with the images that run now."""
    if "Image" not in values:
        say("images: would build a new image and roll it out to all nodes and frontends")
    none = {name: "none@sha256:" + "0" * 64 for name in ["Image", *images.OTHERS]}
    values = {**none, **stacks.images(env), **values, **stacks.of_nodes(env)}
    for stack in stacks.ORDER:
        stacks.deploy(env, stack, values, dry_run=True)


def rollback(args):
    """Roll nodes and frontends back to the previous image."""
    aws.need()
    present = stacks.held(args.env, "nodes").get("Image")
    before = [each for each in history(args.env) if each != present]
    if not present or not before:
        raise Lacking(f"environment {args.env} has no previous image to roll back to")
    say(f"from {present}\nto   {before[0]}")
    for stack in ("nodes", "frontends"):
        change(args.env, stack, {"Image": before[0]})
    remember(args.env, before[0])


def change(env, stack, values):
    """Changes some parameters of a stack that is there, and leaves the others as they are."""
    held = stacks.held(env, stack)
    if not held:
        raise Lacking(f"environment {env} has no {stack} stack; run './justw deploy {env}' first")
    own = stacks.of_nodes(env) if stack == "nodes" else {}
    stacks.deploy(env, stack, {**held, **values, **own})


def scale(args):
    """Change the number or size of nodes."""
    words = {"cpu": "Cpu", "memory": "Memory"}
    values = {}
    for each in args.change:
        name, _, value = each.partition("=")
        if name == "nodes" and value.isdigit() and 3 <= int(value) <= 12:
            values["SpotNodes"] = str(int(value) - 3)
        elif name in words and value.isdigit():
            values[words[name]] = value
        else:
            raise Lacking(f"invalid change {each!r}; expected nodes=3 to 12, cpu=UNITS or memory=MIB")
    aws.need()
    if "SpotNodes" in values:
        most = stacks.held(args.env, "nodes").get("SpotNodesMax", "0")
        values["SpotNodesMax"] = str(max(int(most), int(values["SpotNodes"])))
        spot = services.describe(args.env, "spot-nodes")
        if spot and int(values["SpotNodes"]) < spot["desiredCount"]:
            # Who goes need not be replaced before.
            services.want(args.env, "spot-nodes", values["SpotNodes"])
    change(args.env, "nodes", values)
    if "SpotNodes" in values:
        services.want(args.env, "spot-nodes", values["SpotNodes"])
    # Else the next deployment would undo it.
    stacks.keep(args.env, values)


def groups(args):
    """Apply a groups file and grant nodes read access to new tables."""
    if not pathlib.Path(args.file).exists():
        raise Lacking(f"groups file {args.file} not found")
    aws.need()
    tasks.run(args.env, "database-role")
    apply_groups(args.env, args.file)


def certs(args):
    """Rotate the mTLS certificate authorities without downtime."""
    aws.need()
    certificates.rotate(args.env, args.gcache)


def snapshot(args):
    """Save a snapshot of the cluster state to S3."""
    aws.need()
    tasks.run(args.env, "snapshot")


def recover(args):
    """Recover from a lost quorum, using the Raft logs or a snapshot."""
    aws.need()
    if args.source:
        recovery.restore(args.env, args.source, args.dry_run, args.yes)
    else:
        recovery.found_anew(args.env, is_dry=args.dry_run)


def carry_out(args):
    """Run an experiment from a task in the VPC and write its report to experiment-NAME."""
    flags = [each for each in args.more if each != "--"]
    experiment.run(args.env, args.name, flags, args.yes, args.gcache)


def status(args):
    """Show the ECS services, the deployed image and the cluster status."""
    aws.need()
    found = [services.describe(args.env, each) for each in ("nodes", "spot-nodes", "frontends", "monitoring")]
    for each in filter(None, found):
        rollout = each.get("deployments", [{}])[0].get("rolloutState", "")
        say(f"{each['serviceName']:<12} {each['runningCount']} of {each['desiredCount']} running  {rollout}")
    for image in history(args.env)[:1]:
        say(f"image        {image}")
    tasks.run(args.env, "operator", ["cluster", "status"])


def operator(args):
    """Run a gcache command as a one-off task in the VPC."""
    aws.need()
    tasks.run(args.env, "operator", args.command)


def logs(args):
    """Follow the logs of all tasks."""
    aws.need()
    if args.env == "local":
        subprocess.run([sys.executable, "-m", "local", "logs"], cwd=stacks.ECS, check=False)
        return
    if "aws-cli/1" in aws.run_quietly(["--version"]):
        raise Lacking("following logs requires AWS CLI version 2")
    subprocess.run(["aws", "logs", "tail", f"/gcache/{args.env}", "--follow", "--since", "10m", *args.more], check=False)


def destroy(args):
    """Delete an environment, keeping EFS, the snapshot bucket and a final RDS snapshot."""
    aws.need()
    if not args.yes and input(f"type {args.env} to confirm deleting the environment: ") != args.env:
        raise Lacking("not confirmed; nothing was deleted")
    if stacks.outputs(args.env, "data") is not None:
        say("data: disabling deletion protection on the database")
        aws.find("rds", "modify-db-instance", "--db-instance-identifier", f"gcache-{args.env}", "--no-deletion-protection", "--apply-immediately")
    for stack in reversed(stacks.ORDER[1:]):
        if stacks.describe(args.env, stack):
            say(f"{stack}: deleting stack {stacks.name(args.env, stack)}")
            stacks.delete(args.env, stack)
    aws.find("ssm", "delete-parameter", "--name", f"/gcache/{args.env}/images")


def task_definitions(args):
    """Print the ECS task definitions as JSON, for use with other deployment tools."""
    aws.need()
    families = ["node", "spot-node", "frontend", "monitoring", "operator", "database-role", "loadgen", "snapshot", "download"]
    found = [aws.find("ecs", "describe-task-definition", "--include", "TAGS", "--task-definition", f"gcache-{args.env}-{family}") for family in families]
    print(json.dumps([registrable(each) for each in found if each], indent=2))


def registrable(found):
    """A task definition as `aws ecs register-task-definition --cli-input-json` takes it."""
    definition = {name: value for name, value in found["taskDefinition"].items() if name not in TOLD}
    # Others are CloudFormation's own.
    tags = [each for each in found.get("tags", []) if not each["key"].startswith("aws:")]
    return {**definition, **({"tags": tags} if tags else {})}


def main():
    parser = argparse.ArgumentParser(prog="deploy", description=__doc__.splitlines()[0])
    parser.add_argument("--image", default="target/image", help="output directory of `./justw image` (default: %(default)s)")
    parser.add_argument("--gcache", default="target/release/gcache", help="gcache executable, used for certificates and reports (default: %(default)s)")
    commands = parser.add_subparsers(required=True, metavar="COMMAND")

    def command(run, name=None, default=None):
        made = commands.add_parser(name or run.__name__, help=run.__doc__.splitlines()[0], description=run.__doc__.splitlines()[0])
        made.set_defaults(run=run)
        made.add_argument("env", help="environment name, as in ecs/env/ENV.json" + (f" (default: {default})" if default else ""), **({"nargs": "?", "default": default} if default else {}))
        return made

    made = command(deploy, default="dev")
    made.add_argument("parameter", nargs="*", help="stack parameter as PARAMETER=VALUE; overrides the environment file")
    made.add_argument("--dry-run", action="store_true", help="print the changes without applying them")
    made.add_argument("--keep-images", action="store_true", help="keep the deployed images and update only parameters")
    made.add_argument("--groups", help="groups file to apply")
    made.add_argument("--check", action="store_true", help="only check the prerequisites")
    command(rollback)
    command(scale).add_argument("change", nargs="+", help="nodes=COUNT (3 to 12), cpu=UNITS or memory=MIB, for example: cpu=4096 memory=8192")
    command(status)
    command(operator).add_argument("command", nargs=argparse.REMAINDER, help="gcache command, for example: cluster status")
    command(groups).add_argument("file", help="groups file to apply")
    command(certs)
    command(snapshot)
    made = command(recover)
    made.add_argument("--from", dest="source", metavar="SNAPSHOT", help="name of a snapshot in S3, or 'latest' (default: recover from the Raft logs)")
    made.add_argument("--dry-run", action="store_true", help="list the Raft logs or snapshots and print the recovery plan")
    made.add_argument("--yes", action="store_true", help="stop nodes without asking for confirmation")
    made = command(carry_out, "experiment")
    made.add_argument("name", help="scaling, stampede, fault or cost")
    made.add_argument("--yes", action="store_true", help="allow the experiment to stop tasks and change task counts")
    made.add_argument("more", nargs=argparse.REMAINDER, help="extra flags for gcache loadgen, after --")
    command(logs).add_argument("more", nargs=argparse.REMAINDER, help="extra flags for aws logs tail")
    command(destroy).add_argument("--yes", action="store_true", help="do not ask for confirmation")
    command(task_definitions, "task-definitions")
    args = parser.parse_args()

    def run():
        if args.env == "local":
            aws.use_local()
        args.run(args)

    aws.end(run)


main()
