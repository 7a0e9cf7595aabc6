"""The `destroy` command. It deletes the environment's stacks, and so only what they created."""

from . import (
    aws,
    database,
    database_protection,
    dependents,
    private_certificate,
    records,
    services,
    snapshots,
    stack_operations,
    stacks,
    trial,
)
from .aws import Denied, Failed, Lacking, say

# Parameters that name the user's own resources.
USER_RESOURCES = {
    "ExistingVpcId": "VPC",
    "DatabaseEndpoint": "database",
    "DatabaseSecretArn": "secret",
    "DatabaseSecurityGroupId": "security group",
    "HostedZoneId": "hosted zone",
}


def retained(env: str, has_own_database: bool) -> list[str]:
    """What the stacks leave behind, looked up by name so that a resumed run finds it too."""
    found = aws.call("efs", "describe-file-systems")["FileSystems"]
    kept = [f"EFS file system {each['FileSystemId']}" for each in found if each.get("Name") == f"gcache-{env}-raft"]
    if has_own_database:
        backups = aws.find(
            "rds", "describe-db-snapshots", "--db-instance-identifier", f"gcache-{env}", "--snapshot-type", "manual"
        )
        kept += [
            f"RDS snapshot {each['DBSnapshotIdentifier']} (set a new master password after restoring it)"
            for each in (backups or {}).get("DBSnapshots", [])
        ]
    return kept


def print_kept(env: str, held: dict[str, str], buckets: list[str]) -> None:
    has_own_database = not database.is_existing(held)
    try:
        kept = retained(env, has_own_database)
    except Denied as error:
        kept = [f"the EFS file system and any final RDS snapshot, which could not be listed ({error})"]
    if has_own_database and "DatabaseProtection" in held:
        kept.append("the database's automated backups, until they expire")
    kept += [f"S3 bucket {bucket}" for bucket in buckets]
    if buckets:
        kept.append(f"SSM parameter /gcache/{env}/{records.SNAPSHOT_BUCKETS}, by which recover finds these buckets")
    kept.append("the ECR repository gcache, which all environments share")
    kept += [f"your {kind} {held[name]}" for name, kind in USER_RESOURCES.items() if held.get(name)]
    if held.get("CertificateArn") and held.get("DomainName") != private_certificate.domain(env):
        kept.append(f"your certificate {held['CertificateArn']}")
    say("\n  ".join([f"environment {env} is deleted; kept:", *kept]))


def confirm(env: str, is_confirmed: bool, deletes_database: bool) -> None:
    """Raises Lacking unless the user agrees. `destroy` lifts the deletion protection, so --yes alone is not enough."""
    instance = database_protection.identifier(env)
    if not is_confirmed:
        own = f" and its database {instance}, of which a final snapshot is kept" if instance else ""
        aws.confirm(env, f"type {env} to confirm deleting the environment{own}: ")
    elif instance and not deletes_database:
        raise Lacking(
            f"destroying {env} deletes its database {instance}, and keeps only a final snapshot and the backups; "
            "add --delete-database to confirm that"
        )


def destroy(env: str, is_confirmed: bool, deletes_database: bool) -> None:
    aws.need()
    found = [each for stack in stacks.ORDER[1:] if (each := stacks.describe(env, stack))]
    if not found:
        say(f"environment {env} has no stacks in {aws.region()}; only what an interrupted run left will be deleted")
    if foreign := [each["StackName"] for each in found if not stacks.is_ours(each, env)]:
        raise Lacking(f"gcache did not create the stack {foreign[0]}; check the environment's name and the region")
    if blockers := dependents.find(env):
        lines = [f"these resources are not gcache's, but use the network or the cluster of {env}:", *blockers]
        raise Failed("\n  ".join(lines) + "\ndelete or move them, then run the same command again")
    confirm(env, is_confirmed, deletes_database)
    held = {**stacks.held(env, "network"), **stacks.held(env, "cluster"), **stacks.held(env, "data")}
    buckets = snapshots.record_buckets(env)
    if snapshots.stack_buckets(env) and services.tasks(env, "nodes"):
        snapshots.try_to_take(env)
    trial.remove(env)
    for stack in reversed(stacks.ORDER[1:]):
        if stack == "data":
            # Recovery, operator and experiment tasks belong to no stack, but keep EFS and the cluster in use.
            services.stop_families(env, services.FAMILIES)
        stack_operations.delete(env, stack)
    private_certificate.delete(env)
    for record in (records.IMAGES, records.ROLLBACK, records.BUNDLE_VERSIONS, records.MONITORING):
        records.delete(env, record)
    print_kept(env, held, buckets)
