"""Updates an environment that the previous release deployed, rebuilds its nodes stack, and restores an old snapshot."""

import os
import subprocess
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

from tool import aws, stacks

from .harness import ECS, TIMEOUT, ask, directory, image, interrupt, local_ecs, report, require, run, tool
from .load import GROUPS, Load, secret, tasks
from .week import UNASKED, Rows, kept, until

ROOT = ECS.parent

# Requests per second.
RATE = 100

# The resources that hold data or credentials.
STATEFUL = ("AWS::RDS::DBInstance", "AWS::EFS::FileSystem", "AWS::EFS::AccessPoint", "AWS::SecretsManager::Secret")

# The nodes stack and those that depend on it, in the order of deletion.
FROM_NODES = ["monitoring", "snapshots", "frontends", "nodes"]


def deploy_previous_release(folder: Path) -> None:
    """Deploys with that release's own tool, templates and executable."""
    commit = (ROOT / "tests/data/previous-release").read_text().strip()
    gcache = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "previous-release" / commit / "gcache"
    require(gcache.exists(), f"{gcache} not found; build it with './justw previous-release'")
    archive = subprocess.run(["git", "archive", commit, "ecs"], cwd=ROOT, stdout=subprocess.PIPE, check=True)
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
    deploy = ["deploy", "local", f"Image={image(str(gcache), 'previous')}", "--groups", str(GROUPS)]
    run("tool", "--gcache", str(gcache), *deploy, cwd=folder / "ecs")


def identities() -> dict[str, Any]:
    """What an update in place keeps: physical IDs, the ARNs and values of secrets, and exports."""
    found = {each["Name"]: each["Value"] for each in aws.call("cloudformation", "list-exports")["Exports"]}
    for stack in ("network", "cluster", "data"):
        listed = aws.call("cloudformation", "list-stack-resources", "--stack-name", stacks.name("local", stack))
        for each in listed["StackResourceSummaries"]:
            if stack == "network" or each["ResourceType"] in STATEFUL:
                found[f"{stack}/{each['LogicalResourceId']}"] = each["PhysicalResourceId"]
    # A replaced database or secret keeps its name, which is its physical ID here.
    for each in aws.call("rds", "describe-db-instances")["DBInstances"]:
        found[each["DBInstanceIdentifier"]] = each["DbiResourceId"]
    for each in aws.call("secretsmanager", "list-secrets")["SecretList"]:
        found[each["Name"]] = each["ARN"], secret(each["Name"].removeprefix("gcache/local/"))
    return found


def update_in_place(gcache: str, deploy: list[str]) -> None:
    before, replaced = identities(), tasks("nodes", "frontends")
    load = Load(gcache, RATE)
    try:
        until("the load runs", load.is_running)
        began = time.time()
        tool(gcache, *deploy)
        judged = load.judge(began)
    finally:
        verification = load.end()["verification"]
    report(f"{judged} {verification}")
    require(judged["requests"] and not judged["failed"], "reads failed during the update")
    require(verification["keys_compared"] and not verification["keys_different"], "responses differ from the rows")
    require(not replaced.keys() & tasks("nodes", "frontends"), "the update kept old tasks")
    after = identities()
    changed = [name for name in before if after.get(name) != before[name]]
    require(not changed, f"the update replaced or removed {changed}")
    report(f"ok: {len(before)} physical IDs, secrets and exports are unchanged")


def rebuild_nodes_stack(gcache: str, deploy: list[str]) -> None:
    """The file system outlives the nodes stack, and with it a cluster whose members are all gone."""
    for stack in FROM_NODES:
        name = ["--stack-name", stacks.name("local", stack)]
        aws.call("cloudformation", "delete-stack", *name)
        aws.call("cloudformation", "wait", "stack-delete-complete", *name)
    interrupt(gcache, *deploy, at=r"Voters.*CREATE_")
    tool(gcache, *deploy)
    rows = Rows()
    until("the old cluster's group is served", lambda: rows.answers(UNASKED))
    require(len(tasks("nodes")) == 3 and not tasks("spot-nodes"), "expected three voters and no Spot node")


def require_fail_open() -> None:
    """Without nodes no frontend is healthy, and an ALB then sends requests to all of them."""
    group = stacks.output("local", "cluster", "FrontendTargets")

    def states() -> set[str]:
        targets = aws.call("elbv2", "describe-target-health", "--target-group-arn", group)["TargetHealthDescriptions"]
        return {each["TargetHealth"]["State"] for each in targets}

    until("no frontend is healthy", lambda: states() == {"unhealthy"})
    rows = Rows()
    try:
        urllib.request.urlopen(f"{rows.url}1", timeout=TIMEOUT, context=rows.trust).close()
        status = 200
    except urllib.error.HTTPError as error:
        status = error.code
    # Only a frontend asks for a token.
    require(status == 401, f"with no healthy frontend, a request without a token returned {status}")


def scenario(gcache: str, folder: Path) -> None:
    deploy_previous_release(folder)
    snapshot, _ = kept(ask("due"))
    deploy = ["deploy", "local", f"Image={image(gcache, 'current')}"]
    update_in_place(gcache, deploy)
    rebuild_nodes_stack(gcache, deploy)
    ask("lose-files")
    require_fail_open()
    tool(gcache, "recover", "local", "--from", snapshot, "--yes")
    rows = Rows()
    until("the snapshot's group is served", lambda: rows.answers(UNASKED + 1))
    report(f"ok: restored {snapshot}, which the previous release saved")


if __name__ == "__main__":
    with directory() as temporary, local_ecs():
        scenario(os.path.abspath(sys.argv[1]), temporary)
