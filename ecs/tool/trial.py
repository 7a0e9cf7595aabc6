"""Tries changed database settings in a one-off task, before anything that the running nodes depend on is changed.

The task is a throwaway node that validates the groups. It needs its own IAM role, CA certificates and ingress rule, so
a stack holds them for the duration of the trial.
"""

import contextlib
import re

from . import aws, database, groups, parameters, services, stack_operations, stacks, tasks, verification
from .aws import Denied, Failed, Json, Lacking, say
from .parameters import Values

# The parameters by which nodes log in to an existing database, apart from its CAs and replicas.
SETTINGS = [
    "DatabaseEndpoint",
    "DatabasePort",
    "DatabaseName",
    "DatabaseSslMode",
    "DatabaseSecretArn",
    "DatabaseSecretKmsKeyArn",
]
SECRET_VALUE = "the value of DatabaseSecretArn"

# Findings of `gcache group plan`: an unused replica, and the reasons that a correctly configured one can have.
UNUSED_REPLICA = re.compile(r"read replica \S+ is not in use: (.*)")
EXPECTED_REASON = re.compile(r"origin\.max_replica_lag|Aurora| yet$")

SHOWN_LINES = 10


def has_new_secret_value(env: str, arn: str) -> bool:
    """Whether the secret was changed after a node started. That node may still be using its first connections."""
    try:
        changed = aws.call("secretsmanager", "describe-secret", "--secret-id", arn).get("LastChangedDate", 0)
    except Denied:
        return False
    return any(aws.seconds(task["createdAt"]) < aws.seconds(changed) for task in services.tasks(env, "nodes"))


def changes(env: str, values: Values) -> list[str]:
    """The database settings that differ from those of the nodes. Empty if the nodes have never been started."""
    held = stacks.held(env, "nodes")
    if not held or held.get("Started") == "false":
        return []
    # An earlier release's stack lacks some parameters, and behaves as their defaults do.
    held = {name: each.default or "" for name, each in parameters.of("nodes").items()} | held
    wanted = values | database.prepare(env, values, dry_run=True)
    changed = ["DatabaseCaFile"] if wanted["DatabaseCaDigest"] != held["DatabaseCaDigest"] else []
    if not database.is_existing(values):
        return changed
    changed += [name for name in SETTINGS if wanted[name] != held[name]]
    # The replicas' URLs also contain most other settings.
    if not changed and wanted["ReplicaUrls"] != held["ReplicaUrls"]:
        return ["DatabaseReplicaEndpoints"]
    return changed or ([SECRET_VALUE] if has_new_secret_value(env, values["DatabaseSecretArn"]) else [])


def stack_values(env: str, values: Values, has_replicas: bool) -> Values:
    found = values | database.prepare(env, values, dry_run=True)
    held = stacks.held(env, "data")
    # EC2 refuses a duplicate rule.
    if all(held.get(name) == values[name] for name in ("DatabaseSecurityGroupId", "DatabasePort")):
        found["DatabaseSecurityGroupId"] = ""
    return found if has_replicas else found | {"ReplicaUrls": ""}


def groups_text(env: str, values: Values, file: str | None) -> str:
    """The groups to validate. A database that gcache created gets its grants only later in the deployment."""
    if not database.is_existing(values):
        return verification.PROBE
    text = groups.read(file) if file else groups.stored(env)
    return text if re.search(r"^\s*\[groups\.", text, re.M) else verification.PROBE


def fill(env: str, output: str, text: str) -> None:
    secret = stacks.output(env, stacks.TRIAL, output)
    with aws.private_file(text) as uri:
        aws.call("secretsmanager", "put-secret-value", "--secret-id", secret, "--secret-string", uri)


def plan(env: str, values: Values, groups_file: str | None) -> Json:
    """Creates the stack, and returns what `gcache group plan` printed in its task."""
    stack_operations.apply(env, stacks.TRIAL, values)
    fill(env, "Groups", groups_text(env, values, groups_file))
    if values["OwnDatabaseCa"] == "true":
        is_given = values.get("DatabaseCaFile")
        fill(env, "Ca", database.read_ca(values, aws.region()) if is_given else database.stored_ca(env))
    try:
        lines, failure = tasks.run(env, tasks.Launch("trial"), on_line=lambda _: None), "its output is incomplete"
    except tasks.TaskFailed as error:
        # A group with an error fails the command, which still prints its findings.
        lines, failure = error.lines, str(error)
    found: Json | None = tasks.document(lines)
    if not found:
        remedy = "fix the cause, then run the same command again; --groups FILE replaces an invalid groups file"
        raise Failed("\n  ".join([failure, *lines[-SHOWN_LINES:]]) + f"\n{remedy}")
    return found


def judge(env: str, values: Values, result: Json) -> None:
    """Raises Failed, with the cause and the remedy, unless nodes would work with these settings."""
    findings, again = result["findings"], "then run the same command again"
    unchecked = {each["group"]: each["text"] for each in findings if each["text"].startswith(verification.UNCHECKED)}
    # One unchecked group among checked ones has only timed out.
    if unchecked and (None in unchecked or len(unchecked) >= len(result["groups"])):
        problem = next(iter(unchecked.values())).removeprefix(verification.UNCHECKED)
        raise Failed(f"{problem}\n{verification.remedy(env, values, problem)}; {again}")
    if errors := [f"group {each['group']}: {each['text']}" for each in findings if each["severity"] == "error"]:
        raise Failed(
            "\n  ".join(["the database cannot serve the groups:", *errors])
            + f"\ncheck DatabaseName, and grant access with the SQL of './justw reader-sql {env}', or pass the groups "
            f"for this database with --groups FILE; {again}"
        )
    for unused in filter(None, (UNUSED_REPLICA.match(each["text"]) for each in findings)):
        if not EXPECTED_REASON.search(unused[1]):
            remedy = "correct it in DatabaseReplicaEndpoints or remove it, and check that the replica admits the nodes"
            raise Failed(f"{unused[0]}\n{remedy}; {again}")


def remove(env: str) -> None:
    """Deletes the stack of a finished or interrupted trial, if there is one."""
    if (found := stacks.describe(env, stacks.TRIAL)) and stacks.is_ours(found, env):
        stack_operations.delete(env, stacks.TRIAL)


def run(env: str, values: Values, groups_file: str | None) -> None:
    """Raises Failed if changed database settings do not work. `values` has the new image. Call `remove` first."""
    if not (changed := changes(env, values)):
        return
    if stacks.describe(env, stacks.TRIAL):
        raise Lacking(f"gcache did not create the stack {stacks.name(env, stacks.TRIAL)}; rename or delete it")
    names = ", ".join(changed)
    say(f"database: trying the change of {names} in a one-off task")
    # Replicas have the primary's roles, and those that gcache created have its CA.
    has_replicas = database.is_existing(values) and changed != [SECRET_VALUE]
    try:
        judge(env, values, plan(env, stack_values(env, values, has_replicas), groups_file))
    except Failed as error:
        # The next deployment deletes it otherwise.
        with contextlib.suppress(Failed):
            remove(env)
        raise Failed(f"the change of {names} failed its trial, so nothing was changed: {error}") from None
    remove(env)
    say("database: the changed settings work")
