"""Deploy and operate gcache on AWS ECS.

Every command can be repeated after a failure or an interruption, and continues where it stopped.
"""

import argparse
import json
import os
import re
import signal
import subprocess
import sys

from . import aws, certificates, database, deployment, experiment, parameters, polling, private_certificate, records, recovery
from . import services, snapshots, stack_states, stacks, tasks, teardown, updates
from .aws import Lacking, say
from .groups import grant_and_apply

# What ECS tells of a task definition, and takes back from nobody.
TOLD = ["taskDefinitionArn", "revision", "status", "requiresAttributes", "compatibilities", "registeredAt", "registeredBy", "deregisteredAt"]


def deploy(args):
    """Create or update all stacks of an environment."""
    options = deployment.Options(
        env=args.env,
        parameters=args.parameter,
        image_folder=args.image,
        gcache=args.gcache,
        groups_file=args.groups,
        keep_images=args.keep_images,
        dry_run=args.dry_run,
        check_only=args.check,
    )
    deployment.deploy(options)


def rollback(args):
    """Roll nodes and frontends back to the previous image."""
    updates.rollback(args.env)


def scale(args):
    """Change the number or size of nodes."""
    updates.scale(args.env, args.change)


def groups(args):
    """Apply a groups file and grant nodes read access to new tables, or print the SQL for an existing database."""
    grant_and_apply(args.env, args.file)


def reader_sql(args):
    """Print the SQL that creates the nodes' read-only role in an existing database."""
    print(database.reader_sql(parameters.load(args.env, []), args.groups, args.role), end="")


def client_ca(args):
    """Print the CA certificate that clients of an environment without a domain must trust."""
    aws.need()
    print(private_certificate.ca(args.env).rstrip())


def certs(args):
    """Rotate the mTLS certificate authorities without downtime."""
    aws.need()
    certificates.rotate(args.env, args.gcache)


def snapshot(args):
    """Save a snapshot of the cluster state to S3."""
    aws.need()
    snapshots.take(args.env)


def recover(args):
    """Recover from a lost quorum, using the Raft logs or a snapshot."""
    aws.need()
    recovery.recover(args.env, args.source, is_dry=args.dry_run, is_confirmed=args.yes)


def carry_out(args):
    """Run an experiment from a task in the VPC and write its report to experiment-NAME."""
    flags = [each for each in args.more if each != "--"]
    experiment.run(args.env, args.name, flags, args.yes, args.gcache)


def status(args):
    """Show the ECS services, the deployed image and the cluster status."""
    aws.need()
    for each in filter(None, (stacks.describe(args.env, stack) for stack in stacks.ORDER)):
        if each["StackStatus"] not in stack_states.SUCCEEDED:
            say(f"stack        {each['StackName']} is {each['StackStatus']}")
    found = [services.describe(args.env, each) for each in services.ALL]
    for each in filter(None, found):
        rollout = each.get("deployments", [{}])[0].get("rolloutState", "")
        say(f"{each['serviceName']:<12} {each['runningCount']} of {each['desiredCount']} running  {rollout}")
    for image in records.images(args.env)[:1]:
        say(f"image        {image}")
    tasks.run(args.env, tasks.Launch("operator", ["cluster", "status"]))


def operator(args):
    """Run a gcache command as a one-off task in the VPC."""
    aws.need()
    tasks.run(args.env, tasks.Launch("operator", args.command))


def logs(args):
    """Follow the logs of all tasks."""
    aws.need()
    if "aws-cli/1" in aws.run_quietly(["--version"]):
        raise Lacking("following logs requires AWS CLI version 2")
    subprocess.run(["aws", "logs", "tail", f"/gcache/{args.env}", "--follow", "--since", "10m", *args.more], check=False)


def destroy(args):
    """Delete what gcache created for an environment, keeping EFS, the snapshot bucket and a final RDS snapshot."""
    teardown.destroy(args.env, args.yes, args.delete_database)


def task_definitions(args):
    """Print the ECS task definitions as JSON, for use with other deployment tools."""
    aws.need()
    found = [aws.find("ecs", "describe-task-definition", "--include", "TAGS", "--task-definition", f"gcache-{args.env}-{family}") for family in services.FAMILIES]
    print(json.dumps([registrable(each) for each in found if each], indent=2))


def registrable(found):
    """A task definition as `aws ecs register-task-definition --cli-input-json` takes it."""
    definition = {name: value for name, value in found["taskDefinition"].items() if name not in TOLD}
    # Others are CloudFormation's own.
    tags = [each for each in found.get("tags", []) if not each["key"].startswith("aws:")]
    return {**definition, **({"tags": tags} if tags else {})}


def run(args, argv):
    if not re.fullmatch(r"[a-z][a-z0-9-]{0,15}", args.env):
        raise Lacking(f"invalid environment name {args.env!r}; expected 1 to 16 lowercase letters, digits or hyphens, starting with a letter")
    if experiment.is_local(args.env) and not os.environ.get("AWS_ENDPOINT_URL"):
        # These names never reach an AWS account. The launcher sets the endpoint and runs this tool again.
        path = os.pathsep.join(filter(None, [str(stacks.ECS), os.environ.get("PYTHONPATH")]))
        os.execve(sys.executable, [sys.executable, "-m", "local.launch", *argv], {**os.environ, "PYTHONPATH": path})
    # An invalid GCACHE_DEPLOY_POLL must fail before anything starts.
    polling.interval()
    args.run(args)


def make_parser():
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
    made = command(reader_sql, "reader-sql")
    made.add_argument("--groups", help="groups file whose tables the role may read (default: all tables in the schema public)")
    made.add_argument("--role", default=database.DEFAULT_ROLE, help="name of the role (default: %(default)s)")
    command(client_ca, "client-ca")
    command(certs)
    command(snapshot)
    made = command(recover)
    made.add_argument("--from", dest="source", metavar="SNAPSHOT", help="name of a snapshot, 'latest' or s3://BUCKET/KEY (default: recover from the Raft logs)")
    made.add_argument("--dry-run", action="store_true", help="list the Raft logs or snapshots and print the recovery plan")
    made.add_argument("--yes", action="store_true", help="stop nodes without asking for confirmation")
    made = command(carry_out, "experiment")
    made.add_argument("name", help="scaling, stampede, fault or cost")
    made.add_argument("--yes", action="store_true", help="allow the experiment to stop tasks and change task counts")
    made.add_argument("more", nargs=argparse.REMAINDER, help="extra flags for gcache loadgen, after --")
    command(logs).add_argument("more", nargs=argparse.REMAINDER, help="extra flags for aws logs tail")
    made = command(destroy)
    made.add_argument("--yes", action="store_true", help="do not ask for confirmation")
    made.add_argument("--delete-database", action="store_true", help="with --yes, confirm deleting a database that gcache created")
    command(task_definitions, "task-definitions")
    return parser


def main(argv):
    parser = make_parser()
    args, rest = parser.parse_known_args(argv)
    # argparse leaves over the positional arguments that follow a flag.
    if rest and (args.run is not deploy or not all(re.match(r"\w+=", word) for word in rest)):
        parser.error(f"unrecognized arguments: {' '.join(rest)}")
    if rest:
        args.parameter = [*args.parameter, *rest]
    aws.end(lambda: run(args, argv))


if __name__ == "__main__":
    # A cancelled CI job cleans up like Ctrl-C.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    main(sys.argv[1:])
