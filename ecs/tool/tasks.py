"""Tasks that run once: operators' commands, inside the VPC."""

import json
import re
import time

from . import aws, stacks
from .aws import Failed, say

# How long a task may take, with the time until it starts.
PATIENCE = 600


def start(env, family, command, group):
    """Starts a task with another command than its definition has; its id."""
    network = {
        "awsvpcConfiguration": {
            "subnets": stacks.outputs(env, "network")["PrivateSubnets"].split(","),
            "securityGroups": [stacks.outputs(env, "cluster")[group]],
            "assignPublicIp": "DISABLED",
        }
    }
    overrides = {"containerOverrides": [{"name": family, "command": command}]} if command else {}
    started = aws.call(
        "ecs", "run-task", "--cluster", f"gcache-{env}", "--launch-type", "FARGATE",
        "--task-definition", f"gcache-{env}-{family}",
        "--propagate-tags", "TASK_DEFINITION",
        "--network-configuration", json.dumps(network),
        "--overrides", json.dumps(overrides),
    )  # fmt: skip
    if started.get("failures"):
        raise Failed(f"failed to start the {family} task: {started['failures'][0].get('reason')}")
    # What has a signature in it is nobody else's business.
    say(f"task: {family} {' '.join(re.sub(r'[?]X-Amz-.*', '', word) for word in command or [])}")
    return started["tasks"][0]["taskArn"].rsplit("/", 1)[1]


def run(env, family, command=None, group="OperatorGroup", stays=False, patience=PATIENCE, hear=None):
    """Runs a task, waits for its end and prints what it said; its id.

    One that `stays` is waited for until it is healthy, and goes on running. `hear` gets each line as soon as it can be
    read, when it is printed, too."""
    task = start(env, family, command, group)
    end, told = time.monotonic() + patience, 0

    def listen():
        nonlocal told
        lines = log(env, family, family, task)[told:]
        told += len(lines)
        for line in lines:
            say(f"  {line}")
            hear(line)

    try:
        while True:
            if hear:
                listen()
            found = aws.call("ecs", "describe-tasks", "--cluster", f"gcache-{env}", "--tasks", task)["tasks"][0]
            has_ended = found["lastStatus"] == "STOPPED"
            if has_ended or stays and found.get("healthStatus") == "HEALTHY":
                break
            if time.monotonic() > end:
                raise Failed(f"task {task} {'did not become healthy' if stays else 'did not finish'} within {patience} s")
            time.sleep(2)
    except BaseException:
        if stays:
            say(f"task {task} is still running")
            raise
        # Nobody waits for it any more.
        aws.find("ecs", "stop-task", "--cluster", f"gcache-{env}", "--task", task)
        say(f"stopped task {task}")
        raise
    # GuardDuty adds one of its own, aws-guardduty-agent.
    containers = [each for each in found["containers"] if not each["name"].startswith("aws-")]
    if hear:
        listen()
    else:
        said = [line for each in containers for line in log(env, family, each["name"], task)]
        # A node that serves goes on to write for machines.
        for line in said if has_ended else [line for line in said if not line.startswith("{")]:
            say(f"  {line}")
    for each in containers if has_ended else []:
        if (code := each.get("exitCode")) != 0:
            raise Failed(f"container {each['name']} exited with code {code}: {found.get('stoppedReason', '')}")
    return task


def log(env, family, container, task):
    """The lines that a container of a task has written."""
    asked = ["--log-group-name", f"/gcache/{env}", "--log-stream-name", f"{family}/{container}/{task}", "--start-from-head"]
    lines, token = [], None
    while found := aws.find("logs", "get-log-events", *asked, *(["--next-token", token] if token else [])):
        lines += [event["message"] for event in found["events"]]
        # The last page leads to itself.
        if not found["events"] or found.get("nextForwardToken") in (None, token):
            break
        token = found["nextForwardToken"]
    return lines
