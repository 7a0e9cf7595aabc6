"""A day of deployments on the local ECS, by `just deploy` itself and under load: the stacks are made, the daily snapshot is
taken, nothing changes, another image replaces all tasks, a node is killed, a broken image rolls back, an older one comes back,
everything goes.
"""

import os
import pathlib
import subprocess
import sys
import tempfile
import time

from local import where
from local.ask import call
from tool import aws

from .load import GROUPS, Load, tasks
from .week import is_whole, kept, until

ECS = pathlib.Path(__file__).resolve().parent.parent

# For one command; the longest takes a minute.
PATIENCE = 300

RATE = 200

# Health checks follow each other five times as fast.
MINUTE = 12


def run(program, *arguments, code=0, says=()):
    """Runs one command; fails unless it ends with `code` and says these words."""
    begun = time.monotonic()
    command = [sys.executable, "-m", program, *arguments]
    done = subprocess.run(command, cwd=ECS, capture_output=True, text=True, timeout=PATIENCE, check=False)
    said = done.stdout + done.stderr
    missing = [word for word in says if word not in said]
    if done.returncode != code or missing:
        sys.exit(f"{' '.join(arguments)}: exit {done.returncode} and not {code}, without {missing}:\n{said}")
    words = [each for each in arguments if each not in ("--gcache", os.path.abspath(sys.argv[1]))]
    print(f"ok: {' '.join(words)[:70]} ({time.monotonic() - begun:.0f} s)", flush=True)
    return said


def image(executable, name):
    """An image of an executable, under a name of its own."""
    code, said = call("image", executable)
    if code:
        sys.exit(said)
    return said.replace("gcache@", f"{name}@")


def refused():
    """What is wrongly asked needs no AWS to be told."""
    run("tool", "deploy", "dev", code=2, says=["DomainName=", "HostedZoneId="])
    given = ["DomainName=cache.example.com", "GrafanaCidr=10.0.0.0/8", "CertificateArn=arn:aws:acm:us-east-1:000000000000:certificate/1"]
    run("tool", "deploy", "dev", *given, "Access=open", code=2, says=["anyone on the internet read and invalidate keys"])
    run("tool", "deploy", "dev", "Sizes=large", code=2, says=["expected PARAMETER=VALUE"])
    run("tool", "status", "local", code=2, says=["./justw ecs-local up"])


def day(gcache):
    """All of it, with one load from the second deployment to the broken one."""

    def tool(*arguments, **expected):
        return run("tool", "--gcache", gcache, *arguments, **expected)

    first, second, broken = image(gcache, "first"), image(gcache, "second"), image("/bin/false", "broken")
    tool("deploy", "local", f"Image={first}", "--groups", str(GROUPS), says=["creating CAs", "task: database-role", "applied: revision 1", "returned 200"])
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
    tool("destroy", "local", "--yes", says=["deleting stack gcache-local-network"])


def main():
    gcache = os.path.abspath(sys.argv[1])
    with tempfile.TemporaryDirectory(prefix="gcache-ecs-") as folder:
        # PostgreSQL's user has to get through.
        os.chmod(folder, 0o711)
        # Beside that of whoever works here.
        os.environ["GCACHE_ECS_LOCAL"] = f"{folder}/local"
        refused()
        try:
            run("local", "up", "--minute", str(MINUTE))
            aws.use_local()
            day(gcache)
        finally:
            if where.folder().exists():
                run("local", "down")


main()
