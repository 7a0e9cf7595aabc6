"""Applies a groups file to a deployed cluster."""

import contextlib
import json
import pathlib

from . import aws, database, parameters, preflight, snapshots, stacks, tasks
from .aws import Failed, Lacking, say


def stored(env: str) -> str:
    """The groups file in the environment's secret, from which tasks read it."""
    return str(aws.call("secretsmanager", "get-secret-value", "--secret-id", f"gcache/{env}/groups")["SecretString"])


def exist(env: str) -> bool:
    """Whether the cluster has groups. The secret does not tell: it can be older than the cluster."""
    return bool(tasks.query(env, tasks.Launch("operator", ["group", "list", "--json"]))["groups"])


def read(file: str) -> str:
    return parameters.decode(parameters.read_bytes(pathlib.Path(file), "groups file"), file)


def apply(env: str, file: str) -> None:
    """Applies the file, then saves a snapshot that contains it."""
    text = read(file)
    if text != stored(env):
        with aws.private_file(text) as uri:
            aws.call(
                "secretsmanager", "put-secret-value", "--secret-id", f"gcache/{env}/groups", "--secret-string", uri
            )
    tasks.run(env, tasks.Launch("operator", ["group", "apply", "env:GCACHE_GROUPS"]))
    snapshots.try_to_take(env)


def reader_role(values: dict[str, str]) -> str:
    """The user name in the reader's secret. The caller need not be allowed to read it."""
    with contextlib.suppress(Failed, KeyError, TypeError, ValueError):
        secret = aws.call("secretsmanager", "get-secret-value", "--secret-id", values["DatabaseSecretArn"])
        return str(json.loads(secret["SecretString"])["username"])
    return database.DEFAULT_ROLE


def print_reader_sql(values: dict[str, str], file: str | None) -> None:
    try:
        # The script ends with setting a password, which would replace the one that the setup has generated.
        if file and {"learn" in group for group in database.read_groups(file).values()} == {True}:
            say("database: nodes need the role that `gcache setup` has granted access to the groups' tables")
            return
        sql = database.reader_sql(values, file, reader_role(values))
    except Lacking as error:
        say(f"database: warning: grant the nodes' role SELECT yourself, because no SQL can be generated: {error}")
        return
    say(f"database: nodes need a read-only role; unless it exists with these grants, create it as follows\n\n{sql}")


def grant_and_apply(env: str, file: str) -> None:
    """The `groups` command. In an existing database, the grants are the user's to make."""
    preflight.check_groups(file)
    aws.need()
    nodes = stacks.held(env, "nodes")
    if not nodes:
        raise stacks.undeployed(env, "nodes")
    values = {**stacks.held(env, "data"), **nodes}
    if database.is_existing(values):
        print_reader_sql(values, file)
    else:
        tasks.run(env, tasks.Launch("database-role"))
    apply(env, file)
