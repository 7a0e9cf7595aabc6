"""Services of ECS: how many tasks they want, and how these are replaced and stopped."""

import time

from . import aws
from .aws import Failed

# How long the tasks of one service may take to be replaced, in seconds: nine, one after the other.
PATIENCE = 3600

# What a task may take to end: its StopTimeout, and as much again.
STOP_PATIENCE = 240

LOOKS_EVERY = 2


def describe(env, service):
    """What ECS tells of a service; none if it does not exist."""
    found = aws.find("ecs", "describe-services", "--cluster", f"gcache-{env}", "--services", service)
    return next(iter(found["services"]), None) if found else None


def update(env, service, *change):
    aws.call("ecs", "update-service", "--cluster", f"gcache-{env}", "--service", service, *change)


def want(env, service, count):
    """Sets how many tasks run."""
    update(env, service, "--desired-count", str(count))


def one_more(count):
    """The percentage of so many tasks by which a deployment starts one more, and no second one: ECS rounds down."""
    return -(-100 * (count + 1) // count) if count else 200


def tasks(env, service):
    """The tasks of a service that run, or are about to."""
    cluster = f"gcache-{env}"
    names = aws.call("ecs", "list-tasks", "--cluster", cluster, "--service-name", service)["taskArns"]
    return aws.call("ecs", "describe-tasks", "--cluster", cluster, "--tasks", *names)["tasks"] if names else []


def is_changing(about):
    deployments = about["deployments"]
    return len(deployments) > 1 or deployments[0].get("rolloutState") == "IN_PROGRESS"


def replace(env, service):
    """Has all tasks of a service begin anew, as a deployment does it, and waits until that is done."""
    before = {each["taskArn"] for each in tasks(env, service)}
    update(env, service, "--force-new-deployment")
    end = time.monotonic() + PATIENCE
    while is_changing(describe(env, service)):
        if time.monotonic() > end:
            raise Failed(f"{service}: tasks were not replaced within {PATIENCE} s")
        time.sleep(LOOKS_EVERY)
    if kept := before & {each["taskArn"] for each in tasks(env, service)}:
        raise Failed(f"{service}: {len(kept)} tasks were not replaced; run './justw logs {env}' to see why new tasks fail")


def stop(env, *services):
    """Stops all tasks of services, and waits for their end. Nobody starts others before they are wanted again."""
    names = [task["taskArn"] for service in services for task in tasks(env, service)]
    for service in services:
        want(env, service, 0)
    end = time.monotonic() + STOP_PATIENCE
    while names:
        found = aws.call("ecs", "describe-tasks", "--cluster", f"gcache-{env}", "--tasks", *names)["tasks"]
        names = [each["taskArn"] for each in found if each["lastStatus"] != "STOPPED"]
        if names and time.monotonic() > end:
            raise Failed(f"{len(names)} tasks did not stop within {STOP_PATIENCE} s")
        time.sleep(LOOKS_EVERY if names else 0)
