"""A day of deployments on the local ECS, by `just deploy` itself and under load: the stacks are made, the daily snapshot is
taken, nothing changes, another image replaces all tasks, a node is killed, a broken image rolls back, an older one comes back,
everything goes.
"""

import os
import sys
import time

from local.ask import call

from . import harness
from .harness import directory, image, local_ecs, run
from .load import GROUPS, Load, tasks
from .week import is_whole, kept, until

RATE = 200


def refused():
    """Invalid parameters are reported with their remedies."""
    run("tool", "deploy", "dev", code=2, says=["DomainName: is required", "HostedZoneId: is required"])
    given = ["DomainName=cache.example.com", "GrafanaCidr=10.0.0.0/8", "CertificateArn=arn:aws:acm:us-east-1:000000000000:certificate/1"]
    for access in ("Access=open", "Access=delete"):
        run("tool", "deploy", "dev", *given, access, code=2, says=["anyone on the internet read every cached row"])
    run("tool", "deploy", "dev", "Sizes=large", code=2, says=["unknown parameter 'Sizes'"])
    run("tool", "deploy", "dev", "large", code=2, says=["expected PARAMETER=VALUE"])


def day(gcache):
    """All of it, with one load from the second deployment to the broken one."""

    def tool(*arguments, **expected):
        return harness.tool(gcache, *arguments, **expected)

    first, second, broken = image(gcache, "first"), image(gcache, "second"), image("/bin/false", "broken")
    tool("deploy", "local", f"Image={first}", "--groups", str(GROUPS), says=["creating CAs", "task: database-role", "applied: revision 1", "returned 200"])
    run("local", "status", says=["gcache-local-replica-1"])
    code, snapshot = call("due")
    if code:
        sys.exit(snapshot)
    before = tasks("nodes", "frontends", "monitoring")
    again = tool("deploy", "local", f"Image={first}")
    if "creating CAs" in again or tasks("nodes", "frontends", "monitoring") != before:
        sys.exit("the same deployment once more has changed something")
    print("ok: daily snapshot in S3 (name, bytes):", *kept(snapshot), flush=True)
    tool("deploy", "local", f"Image={first}", "FrontendCpu=1024", "FrontendMemory=2048", "--dry-run", says=["nodes: no change", "frontends: modify Task"])
    load = Load(gcache, RATE)
    try:
        load.warm()
        begun = time.time()
        tool("deploy", "local", f"Image={second}")
        if set(before) & set(tasks("nodes", "frontends", "monitoring")):
            sys.exit("another image has not replaced all tasks")
        victim = next(iter(tasks("nodes")))
        run("local", "kill-task", victim)
        until("another node has its place", lambda: is_whole(3, [victim]))
        served = tasks("nodes")
        tool("deploy", "local", f"Image={broken}", code=1, says=["circuit breaker"])
        if tasks("nodes") != served:
            sys.exit("a broken image has replaced nodes")
        judged = load.judge(begun)
    finally:
        report = load.end()
    print(judged, report["verification"], flush=True)
    if judged["failed"] or not report["verification"]["keys_compared"] or report["verification"]["keys_different"]:
        sys.exit("requests failed, or were answered with what the database has not")
    tool("rollback", "local", says=[f"to   {first}"])
    tool("scale", "local", "nodes=99", code=2, says=["nodes=3 to 12"])
    tool("status", "local", says=["frontends", first])
    tool("task-definitions", "local", says=["gcache-local-spot-node", first])
    tool("destroy", "local", "--yes", code=2, says=["--delete-database"])
    tool("destroy", "local", "--yes", "--delete-database", says=["deleting stack gcache-local-network"])


def main():
    with directory():
        run("local.launch", "status", "local", code=2, says=["./justw ecs-local up"])
        with local_ecs():
            refused()
            day(os.path.abspath(sys.argv[1]))


main()
