"""Recovers a cluster that has lost its quorum or its Raft logs; see docs/aws.md.

A recovery task bootstraps a new cluster, serves until the node services have joined it, and is then stopped. An
unfinished recovery shows in ECS itself: the recovery task is running, or the nodes' desired count is 0.
"""

import contextlib
import hashlib
import re
import time

from . import autoscaling, aws, diagnostics, polling, rollouts, services, snapshots, stacks, tasks, verification
from .aws import Expired, Failed, Json, Lacking, say
from .tasks import Launch, NotStarted, TaskFailed

COMMAND = ["cluster", "recover", "--data-dir", "/data", "--id", "from-task-metadata"]

# Succeeds only if a leader confirms the state.
MEMBERS = Launch("operator", ["cluster", "members", "--json"])

NODE_FAMILIES = ["node", "spot-node"]

SNAPSHOT_PATH = "/data/snapshot"

# The startedBy of a recovery task: this prefix, then its source.
LABEL = "gcache-recover-"

# How long EFS may hold the lock of a stopped task, and how long the nodes may take to join, in seconds.
LOCK_TIMEOUT = 600
JOIN_TIMEOUT = 900

# Errors of `gcache cluster recover`.
LOCKED = re.compile(r"log .* is in use")
NO_CLUSTER = re.compile(r"is not a data directory|no usable Raft log")


def reports(error: TaskFailed, pattern: re.Pattern[str]) -> bool:
    return any(pattern.search(line) for line in error.lines)


def running_task(env: str, label: str = LABEL) -> str | None:
    """The ID of a running recovery task whose label starts with `label`."""
    found = (task for task in services.cluster_tasks(env) if task.get("startedBy", "").startswith(label))
    return next(map(services.task_id, found), None)


def wait_until_serving(env: str, task: str) -> None:
    def print_report(line: str) -> None:
        # The node that follows the report logs JSON records.
        if not line.startswith("{"):
            tasks.print_line(line)

    watcher = tasks.Watcher(env, "node", task, print_report)
    try:
        found = watcher.wait(tasks.TIMEOUT, until_healthy=True)
    except tasks.TimedOut:
        # The next attempt starts a new task instead of waiting for this one.
        services.stop_task(env, task)
        raise
    if found["lastStatus"] == "STOPPED":
        watcher.finish(found)
        raise Failed("the recovery task was stopped; run the command again")


def adopt(env: str, label: str = LABEL) -> str | None:
    """The ID of an earlier run's recovery task, once it serves. None if there is none, or it fails."""
    task = running_task(env, label)
    if task:
        say(f"recovery: continuing the recovery that task {task} began")
        try:
            wait_until_serving(env, task)
        except TaskFailed:
            return None
    return task


def bootstrap(env: str, launch: Launch, lock_timeout: float) -> str:
    """Starts recovery tasks until one serves, and returns its ID."""
    deadline = time.monotonic() + lock_timeout
    while True:
        task = tasks.start(env, launch)
        try:
            wait_until_serving(env, task)
            return task
        except TaskFailed as error:
            if not reports(error, LOCKED) or time.monotonic() >= deadline:
                raise
        say("recovery: waiting for EFS to release the lock of a stopped node")
        polling.pause()


def are_stopped(env: str) -> bool:
    nodes = services.describe(env, "nodes")
    return nodes is not None and nodes["desiredCount"] == 0


def has_quorum(env: str) -> bool:
    """Whether the node services are known to have a working cluster. A node that waits to join is never healthy."""
    if are_stopped(env) or all(task.get("healthStatus") != "HEALTHY" for task in services.tasks(env, "nodes")):
        return False
    try:
        tasks.run(env, MEMBERS, on_line=lambda _: None)
    except (TaskFailed, NotStarted):
        return False
    return True


def stop_nodes(env: str) -> None:
    say("recovery: stopping all nodes")
    services.want(env, "nodes", 0)
    autoscaling.set_suspended(env, "spot-nodes", True)
    services.want(env, "spot-nodes", 0)
    services.stop_families(env, NODE_FAMILIES)


def start_nodes(env: str) -> None:
    """Undoes `stop_nodes`. The voters' count comes last, because it marks the nodes as stopped."""
    if are_stopped(env):
        say("recovery: starting the nodes")
        services.want(env, "spot-nodes", stacks.held(env, "nodes")["SpotNodes"])
        autoscaling.set_suspended(env, "spot-nodes", False)
        services.want(env, "nodes", services.VOTERS)


def can_leave(members: list[Json], task: str) -> bool:
    """Whether the cluster has its voters, and enough other members to replace the recovery task's vote."""
    up = [each for each in members if each["status"] == "up"]
    voters = [each for each in up if each["role"] == "voter"]
    return len(voters) >= services.VOTERS and len([each for each in up if each["name"] != task]) >= services.VOTERS


def hand_over(env: str, task: str) -> None:
    """Waits until the nodes have joined the recovery task's cluster, then stops the task."""
    say("recovery: the recovery task is serving; waiting for the nodes to join it")
    since, details = time.time(), []
    stop_command = f"  aws ecs stop-task --cluster gcache-{env} --task {task}"
    for _ in polling.until(JOIN_TIMEOUT):
        running = services.cluster_tasks(env)
        if task not in map(services.task_id, running):
            raise Failed(f"the recovery task stopped before the nodes had joined; run './justw recover {env}'")
        nodes = [each for each in running if each.get("group") == "service:nodes"]
        if sum(each.get("healthStatus") == "HEALTHY" for each in nodes) < services.VOTERS:
            continue
        try:
            members = tasks.query(env, MEMBERS)["members"]
        except NotStarted as error:
            # The recovery task itself can take the last vCPUs of the quota.
            raise Failed(
                f"{services.VOTERS} nodes are healthy, but their votes were not checked: {error}\n"
                f"run the same command again, or finish without that check:\n{stop_command}"
            ) from None
        except TaskFailed as error:
            details = [str(error)]
            continue
        if can_leave(members, task):
            services.stop_task(env, task)
            tasks.Watcher(env, "node", task, lambda _: None).wait(services.STOP_TIMEOUT)
            say("recovery: complete; the nodes have joined, and the recovery task has stopped")
            return
    details += diagnostics.explain(env, services.NODES, since)
    raise Failed(
        "\n  ".join([f"the nodes did not join the recovery task within {JOIN_TIMEOUT} s", *details])
        + "\nfix the cause, then run the same command again; to start over, first run:\n"
        + stop_command
    )


def revive(env: str) -> None:
    """Before the nodes of a new stack start: recovers the cluster that earlier nodes left on EFS, if there is one.

    Without this, the nodes would wait forever to join it. Call `finish` once they have been started.
    """
    if adopt(env):
        return
    if are_stopped(env):
        # A node with scale-in protection can outlive the rollback that stopped the others.
        services.stop_families(env, NODE_FAMILIES)
    elif services.tasks(env, "nodes"):
        return
    say("nodes: checking EFS for the cluster of an earlier deployment")
    try:
        bootstrap(env, Launch("node", COMMAND, started_by=f"{LABEL}logs"), LOCK_TIMEOUT)
    except TaskFailed as error:
        if not reports(error, NO_CLUSTER):
            raise
        say("nodes: EFS holds no Raft log, so the nodes will bootstrap a new cluster")
        if not any("data directory" in line for line in error.lines):
            say(f"nodes: if they wait for the old cluster instead, run './justw recover {env} --from latest'")


def finish(env: str) -> None:
    """Completes a recovery whose task is running."""
    if task := adopt(env):
        start_nodes(env)
        hand_over(env, task)


def replace_nodes(env: str, launch: Launch) -> str:
    """Stops all nodes and bootstraps the new cluster. The nodes restart even if that fails."""
    try:
        stop_nodes(env)
        return bootstrap(env, launch, LOCK_TIMEOUT)
    except (Failed, KeyboardInterrupt):
        with contextlib.suppress(Failed, Expired):
            start_nodes(env)
        say("recovery: not finished; nodes that were stopped cannot serve until a recovery succeeds")
        raise


def confirm(env: str, is_confirmed: bool) -> None:
    if not is_confirmed:
        aws.confirm(env, f"requests will fail for several minutes; type {env} to continue: ")


def from_logs(env: str, is_confirmed: bool) -> str:
    launch = Launch("node", COMMAND, started_by=f"{LABEL}logs")
    if are_stopped(env):
        return replace_nodes(env, launch)
    try:
        return bootstrap(env, launch, lock_timeout=0)
    except TaskFailed as error:
        if reports(error, NO_CLUSTER):
            raise Failed(f"EFS holds no usable Raft log; run:\n  ./justw recover {env} --from latest") from None
        if not reports(error, LOCKED):
            raise
    say("plan: stop all nodes, because one holds its Raft log, then recover and start nodes to join the new cluster")
    confirm(env, is_confirmed)
    return replace_nodes(env, launch)


def print_plan(env: str, snapshot: snapshots.Snapshot) -> None:
    count = sum(len(services.tasks(env, each)) for each in services.NODES)
    say(f"plan: stop {count} nodes, bootstrap a new cluster from {snapshot.url}, then start nodes to join it")


def check_snapshot(env: str, command: list[str]) -> None:
    """Raises Failed if the nodes' image cannot restore the downloaded file, which it reads before it opens any log."""
    try:
        tasks.run(env, Launch("node", [*command, "--dry-run"]), on_line=lambda _: None)
    except NotStarted as error:
        say(f"recovery: warning: the snapshot was not checked: {error}")
    except TaskFailed as error:
        if not reports(error, LOCKED):
            lines = [f"the snapshot cannot be restored, so no node was stopped: {error}", *error.lines]
            raise Failed("\n  ".join(lines)) from None


def from_snapshot(env: str, snapshot: snapshots.Snapshot, label: str, is_confirmed: bool) -> str:
    print_plan(env, snapshot)
    confirm(env, is_confirmed)
    snapshots.download(env, snapshot, SNAPSHOT_PATH)
    # The snapshot may carry the name of another environment.
    command = [*COMMAND, "--from", SNAPSHOT_PATH, "--cluster-name", env]
    check_snapshot(env, command)
    return replace_nodes(env, Launch("node", command, started_by=label))


def preview_logs(env: str) -> None:
    try:
        tasks.run(env, Launch("node", [*COMMAND, "--dry-run"]))
    except TaskFailed as error:
        if reports(error, LOCKED):
            raise Failed(f"a node holds its Raft log; './justw recover {env}' offers to stop all nodes") from None
        raise


def replace_stranded_frontends(env: str) -> None:
    """Replaces the frontends if none follows the restored cluster.

    A frontend follows only a cluster that supersedes its own. With EFS lost, a snapshot from before an earlier recovery
    or from another environment yields one that does not.
    """
    states = verification.frontend_states(stacks.output(env, "cluster", "FrontendTargets"))
    if states and all(each["State"] != "healthy" for each in states):
        say("recovery: replacing the frontends, because none follows the restored cluster")
        rollouts.replace(env, "frontends")


def recover(env: str, source: str | None, *, is_dry: bool, is_confirmed: bool) -> None:
    """Recovers from the Raft logs, or from the snapshot `source`.

    It does not wait for stack operations, because one that lacks a quorum can take hours to fail.
    """
    stack = stacks.describe(env, "nodes") or {}
    if (
        not stacks.parameters(stack)
        or stack["StackStatus"].startswith("DELETE_")
        or not services.describe(env, "nodes")
    ):
        raise stacks.undeployed(env, "nodes")
    snapshot = snapshots.choose(env, source) if source else None
    label = LABEL + hashlib.sha256(snapshot.url.encode()).hexdigest()[:16] if snapshot else LABEL
    if not snapshot and not running_task(env) and has_quorum(env):
        say("the cluster has a quorum, so there is nothing to recover; to restore a snapshot, pass --from")
        return
    if is_dry:
        if snapshot:
            print_plan(env, snapshot)
        else:
            preview_logs(env)
        say("dry run: nothing was changed")
        return
    task = adopt(env, label)
    if not task:
        task = from_snapshot(env, snapshot, label, is_confirmed) if snapshot else from_logs(env, is_confirmed)
    start_nodes(env)
    hand_over(env, task)
    if snapshot:
        replace_stranded_frontends(env)


def require_running_nodes(env: str) -> None:
    """Raises Lacking if a recovery was killed between stopping the nodes and starting its task."""
    if stacks.held(env, "nodes").get("Started", "true") == "true" and are_stopped(env) and not running_task(env):
        raise Lacking(
            "all nodes are stopped, as after an interrupted recovery; "
            f"finish it, with its --from option if it had one:\n  ./justw recover {env}"
        )
