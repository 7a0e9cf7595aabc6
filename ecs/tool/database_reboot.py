"""Reports the instances of the data stack that need a reboot. The user chooses when, because it interrupts queries."""

from . import aws, stacks
from .aws import Denied, say


def pending(env: str) -> list[str]:
    """The stack's instances that still run with earlier static parameters."""
    resources = stacks.resources(env, "data")
    own = {each["PhysicalResourceId"] for each in resources if each["ResourceType"] == "AWS::RDS::DBInstance"}
    instances = aws.call("rds", "describe-db-instances")["DBInstances"]
    return sorted(
        each["DBInstanceIdentifier"]
        for each in instances
        if each["DBInstanceIdentifier"] in own
        and any(group.get("ParameterApplyStatus") == "pending-reboot" for group in each.get("DBParameterGroups", []))
    )


def report(env: str) -> None:
    try:
        instances = pending(env)
    except Denied as error:
        say(f"database: warning: pending reboots were not checked: {error}")
        return
    if instances:
        say("database: warning: changed parameters, such as LogicalReplication, take effect only after a reboot:")
    # Replicas first: one whose limits are below its primary's stops replaying WAL.
    for instance in reversed(instances):
        say(f"  aws rds reboot-db-instance --db-instance-identifier {instance}")
