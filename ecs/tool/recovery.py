"""A cluster that has lost most of its voters, or its logs, too: `just recover`. docs/recovery.md says what a recovery does."""

import re

from . import aws, services, stacks, tasks
from .aws import Lacking, say

# What the daily task calls its snapshots. Reports of experiments lie beside them.
SNAPSHOT = re.compile(r"\d{4}-\d\d-\d\dT\d{6}Z")

# Where a snapshot is for nodes, on their file system.
FILE = "/data/snapshot"

# So many are listed.
SHOWN = 10

# Nodes on demand, as the template has it.
VOTERS = 3


def found_anew(env, *more, is_dry=False):
    """Runs a node that founds the cluster, and waits until it serves."""
    command = ["cluster", "recover", "--data-dir", "/data", "--id", "from-task-metadata", *more]
    if is_dry:
        tasks.run(env, "node", [*command, "--dry-run"], group="NodeGroup")
        return
    task = tasks.run(env, "node", command, group="NodeGroup", stays=True)
    stop = f"./justw ecs-local stop-task {task}" if env == "local" else f"aws ecs stop-task --cluster gcache-{env} --task {task}"
    say(f"the recovery task is serving; when './justw operator {env} cluster status' shows three other voters, stop it:\n  {stop}")


def choose(env, wanted):
    """The address in S3 of a snapshot, or of the latest one."""
    bucket = (stacks.outputs(env, "monitoring") or {}).get("Snapshots")
    if not bucket:
        raise Lacking(f"environment {env} has no monitoring stack, whose bucket stores the snapshots; run './justw deploy {env}' first")
    objects = aws.call("s3api", "list-objects-v2", "--bucket", bucket).get("Contents", [])
    names = sorted((each["Key"] for each in objects if SNAPSHOT.fullmatch(each["Key"])), reverse=True)
    newest = "".join(f"\n  {name}" for name in names[:SHOWN]) or " none"
    if wanted == "latest" and names:
        say(f"newest snapshots (using the first):{newest}")
        return f"s3://{bucket}/{names[0]}"
    if wanted not in names:
        raise Lacking(f"s3://{bucket} has no snapshot {wanted!r}; the newest are:{newest}")
    return f"s3://{bucket}/{wanted}"


def restore(env, wanted, is_dry, is_sure):
    """Founds the cluster from a snapshot. Whatever runs is of the one that it replaces, and ends first."""
    snapshot = choose(env, wanted)
    running = sum(len(services.tasks(env, each)) for each in ("nodes", "spot-nodes"))
    say(f"plan: stop {running} nodes, bootstrap a new cluster from {snapshot}, then start nodes to join it")
    if is_dry:
        say("dry run: nothing was changed")
        return
    if not is_sure and input(f"requests will fail for several minutes; type {env} to continue: ") != env:
        raise Lacking("not confirmed; nothing was changed")
    tasks.run(env, "download", ["s3", "cp", "--no-progress", snapshot, FILE])
    spot = stacks.held(env, "nodes")["SpotNodes"]
    try:
        services.stop(env, "nodes", "spot-nodes")
        # It may be of another environment, whose name it has.
        found_anew(env, "--from", FILE, "--cluster-name", env)
    finally:
        services.want(env, "nodes", VOTERS)
        services.want(env, "spot-nodes", spot)
