"""Deploys gcache in front of a VPC and a database that already exist, and proves that it leaves them as they were."""

import hashlib
import json
import os
import re
import secrets
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from local import existing, where
from tool import aws, stacks

from .harness import ECS, TIMEOUT, ask, directory, image, interrupt, local_ecs, report, require, run, tool
from .load import KEYS, Load, tasks
from .week import snapshots, until

ENV = where.EXISTING
URL = f"https://cache.gcache-{ENV}.internal"
GROUPS = str(ECS / "local/pgbench.toml")
IN_VPC = [sys.executable, "-m", "local", "run"]

# Requests per second. With the group's TTL, most of them read the database.
RATE = 100

# Each listing of the account, with its member and the member of an item's identifier.
LISTINGS = [
    ("ec2 describe-vpcs", "Vpcs", "VpcId"),
    ("ec2 describe-subnets", "Subnets", "SubnetId"),
    ("ec2 describe-route-tables", "RouteTables", "RouteTableId"),
    ("ec2 describe-internet-gateways", "InternetGateways", "InternetGatewayId"),
    ("ec2 describe-nat-gateways", "NatGateways", "NatGatewayId"),
    ("ec2 describe-vpc-endpoints", "VpcEndpoints", "VpcEndpointId"),
    ("ec2 describe-security-groups", "SecurityGroups", "GroupId"),
    ("rds describe-db-instances", "DBInstances", "DBInstanceIdentifier"),
    ("acm list-certificates", "CertificateSummaryList", "CertificateArn"),
    ("secretsmanager list-secrets", "SecretList", "Name"),
]

# What pg_dump leaves out, because it belongs to the whole server.
CATALOGS = ["pg_roles", "pg_auth_members", "pg_db_role_setting", "pg_database", "pg_replication_slots"]

State = dict[str, Any]


def in_vpc(*command: str, stdin: str | None = None) -> str:
    done = subprocess.run(
        [*IN_VPC, *command], cwd=ECS, input=stdin, capture_output=True, text=True, timeout=TIMEOUT, check=False
    )
    require(done.returncode == 0, f"{command[0]} failed: {done.stderr}")
    return done.stdout


def sql(text: str, host: str = existing.PRIMARY) -> str:
    """Runs statements as the owner of the database."""
    url = ask("owner-url").replace(existing.PRIMARY, host)
    return in_vpc("psql", "-XAtq", "--set", "ON_ERROR_STOP=1", url, stdin=text).strip()


def credentials() -> State:
    """The parts of the state that a rotation changes."""
    secret = aws.call("secretsmanager", "describe-secret", "--secret-id", existing.SECRET)
    secret.pop("LastAccessedDate", None)
    value = aws.call("secretsmanager", "get-secret-value", "--secret-id", existing.SECRET)["SecretString"]
    roles = sql("".join(f"select entry::text from {catalog} as entry order by 1;" for catalog in CATALOGS))
    return {existing.SECRET: secret, "secret value": value, "roles": roles}


def state() -> State:
    """Everything that the user owns, by identifier."""
    found = {item[key]: item for call, member, key in LISTINGS for item in aws.call(*call.split())[member]}
    found |= credentials()
    key = ["--key-id", found[existing.SECRET]["KmsKeyId"]]
    found["key"] = [aws.call("kms", call, *key) for call in ("describe-key", "get-key-policy", "list-grants")]
    # Each dump has another \restrict key.
    dump = [line for line in in_vpc("pg_dump", ask("owner-url")).splitlines() if "restrict " not in line]
    found["schema and rows"] = hashlib.sha256("\n".join(dump).encode()).hexdigest()
    return found


def require_same(before: State, after: State, when: str) -> None:
    changed = [key for key in before | after if before.get(key) != after.get(key)]
    require(not changed, f"{when}: " + "".join(f"\n{key}: {before.get(key)} -> {after.get(key)}" for key in changed))
    report(f"ok: {when}, {len(before)} resources are unchanged")


def require_only_the_ingress_rule(before: State, group: str) -> None:
    """Besides its own security groups, secrets and certificate, gcache has added one rule for its nodes."""
    after = state()
    rules = after[group]["IpPermissions"]
    added = [rule for rule in rules if rule not in before[group]["IpPermissions"]]
    seen = [
        (rule["FromPort"], rule["ToPort"], rule["IpRanges"], [pair["GroupId"] for pair in rule["UserIdGroupPairs"]])
        for rule in added
    ]
    nodes = stacks.output(ENV, "cluster", "NodeGroup")
    require(seen == [(existing.PORT, existing.PORT, [], [nodes])], f"expected one rule for {nodes}, found {added}")
    rules.remove(added[0])
    own = ("sg-", f"gcache/{ENV}/", "arn:aws:acm:")
    others = {key: value for key, value in after.items() if key in before or not key.startswith(own)}
    require_same(before, others, "apart from one ingress rule")


def get(ca: Path, key: int, *options: str) -> tuple[str, str]:
    """The body and the status of a request to the private name."""
    url = f"{URL}/v1/accounts/{key}"
    body, _, status = in_vpc("curl", "-sS", "--cacert", str(ca), "-w", "\n%{http_code}", *options, url).rpartition("\n")
    return body, status


def redis_replies(ca: Path, endpoint: str) -> list[str]:
    """The reply lines to a GET before and after AUTH, over TLS. The certificate must name the endpoint."""
    commands = f"GET accounts:42\r\nAUTH {ask('token')}\r\nGET accounts:42\r\nQUIT\r\n"
    tls = ["-CAfile", str(ca), "-verify_return_error", "-verify_hostname", endpoint.partition(":")[0]]
    command = [*IN_VPC, "openssl", "s_client", "-quiet", *tls, endpoint]
    done = subprocess.run(
        command, cwd=ECS, input=commands, capture_output=True, text=True, timeout=TIMEOUT, check=False
    )
    return done.stdout.splitlines()


def require_redis_reads(ca: Path) -> None:
    """As soon as `deploy` has ended, each zone serves through its own name of the NLB, and only with the token."""
    endpoints = stacks.output(ENV, "frontends", "PrivateRespEndpoints").split(",")
    require(len(set(endpoints)) == 3, f"expected three zonal endpoints, found {endpoints}")
    for endpoint in [*endpoints, stacks.output(ENV, "frontends", "PrivateNlbName") + ":9379"]:
        refusal, *replies = redis_replies(ca, endpoint) or [""]
        is_expected = refusal.startswith("-NOAUTH") and replies == ["+OK", "$2", "42", "+OK"]
        require(is_expected, f"{endpoint} replied {[refusal, *replies]}")
    report("ok: all zones of the NLB serve the Redis protocol")


class AccountsLoad(Load):
    """Reads pgbench's accounts through the private name, and compares the responses with the database at the end."""

    def __init__(self, gcache: str, ca: Path) -> None:
        target = ["--url", URL, "--ca", str(ca), "--group", "accounts", "--keys", str(KEYS)]
        verify = ["--verify-with", ask("owner-url"), "--groups", GROUPS]
        self.start([*IN_VPC, gcache, "loadgen", *target, "--distribution", "uniform"], ask("token"), RATE, verify)


def rotate(user: str, statements: str) -> None:
    """Rotates as Secrets Manager does, ends the old sessions, and waits until every node has logged in again.

    `statements` set the password that replaces {password}. The pending version precedes them, so that a valid
    password can be read at every moment.
    """
    password = secrets.token_hex(16)
    secret = ["--secret-id", existing.SECRET]
    value = ["--secret-string", json.dumps({"username": user, "password": password})]
    current = aws.call("secretsmanager", "get-secret-value", *secret)["VersionId"]
    pending = aws.call("secretsmanager", "put-secret-value", *secret, *value, "--version-stages", "AWSPENDING")
    sql(statements.format(password=password))
    move = ["--move-to-version-id", pending["VersionId"], "--remove-from-version-id", current]
    aws.call("secretsmanager", "update-secret-version-stage", *secret, "--version-stage", "AWSCURRENT", *move)
    # The replica must reject the old credentials too, before the sessions end.
    has_replayed = f"select pg_last_wal_replay_lsn() >= '{sql('select pg_current_wal_lsn()')}'"
    until("the replica replays", lambda: sql(has_replayed, existing.REPLICA) == "t")
    hosts = (existing.PRIMARY, existing.REPLICA)
    since = sql("select now()")
    readers = f"from pg_stat_activity where usename like '{existing.READER}%' and backend_start < '{since}'"
    ended = [sql(f"select count(pg_terminate_backend(pid)) {readers}", host) for host in hosts]
    require(ended != ["0", "0"], "no node had a session")
    sessions = f"select host(client_addr) from pg_stat_activity where usename = '{user}' and backend_start > '{since}'"
    nodes = set(tasks("nodes", env=ENV).values())
    until("all nodes log in again", lambda: all(nodes <= set(sql(sessions, host).split()) for host in hosts))
    report(f"ok: after a rotation, all nodes are logged in as {user} on the primary and the replica")


def rotate_twice() -> None:
    """Both strategies of Secrets Manager, single user and alternating users, need no restart."""
    reader, clone = existing.READER, f"{existing.READER}_clone"
    before = tasks("nodes", env=ENV)
    rotate(reader, f"alter role {reader} password '{{password}}'")
    rotate(clone, f"create role {clone} login password '{{password}}' in role {reader}; alter role {reader} nologin")
    require(tasks("nodes", env=ENV) == before, "a rotation restarted nodes")


def refuse_wrong_database_name(gcache: str, deploy: list[str]) -> None:
    """The trial stops the deployment before it changes a task, a stack or the database's security group."""

    def deployed() -> list[object]:
        held = [stacks.held(ENV, stack) for stack in [*stacks.ORDER, stacks.TRIAL]]
        return [tasks("nodes", "frontends", env=ENV), held, aws.call("ec2", "describe-security-groups")]

    before = deployed()
    says = ['database "pgbnech" does not exist', "check DatabaseName", "nothing was changed"]
    tool(gcache, *deploy, "DatabaseName=pgbnech", code=1, says=says)
    require(deployed() == before, "a wrong database name changed the environment")


def store_a_deleted_secret() -> None:
    """The guide's `store` works again after the guide has deleted its secrets."""
    (function,) = re.findall(r"^store\(\) \{.*?^\}$", (ECS.parent / "docs/aws.md").read_text(), re.M | re.S)
    secret = "--secret-id app/guide/token"
    script = f"""env=guide; {function}
        printf created | store token; printf updated | store token
        aws secretsmanager delete-secret {secret}; printf restored | store token
        aws secretsmanager get-secret-value {secret} --query SecretString --output text"""
    output = subprocess.check_output(["bash", "-e", "-c", script], text=True, timeout=TIMEOUT)
    require(output.split()[-1] == "restored", f"the guide's store has left {output}")


def scenario(gcache: str, folder: Path) -> None:
    tool(gcache, "deploy", ENV, code=2, says=["./justw ecs-local existing"])
    run("local", "existing")
    group = json.loads((where.generated() / f"{ENV}.json").read_text())["DatabaseSecurityGroupId"]
    sql(tool(gcache, "reader-sql", ENV, "--groups", GROUPS))
    run("local", "psql", "-c", f"alter role {existing.READER} password '{ask('reader-password')}'")
    before = state()

    deploy = ["deploy", ENV, f"Image={image(gcache, 'first')}", "--groups", GROUPS]
    interrupt(gcache, *deploy, at=r"Voters.*UPDATE_IN_PROGRESS")
    require("database-role" not in tool(gcache, *deploy, says=["applied: revision 1"]), "deploy ran database-role")
    require(stacks.describe(ENV, "monitoring") is None, "deploy created a monitoring stack")
    ca = folder / "client-ca.pem"
    ca.write_text(tool(gcache, "client-ca", ENV))
    answer = get(ca, 42, "-H", f"Authorization: Bearer {ask('token')}")
    require(answer == ("42", "200"), f"account 42 is served as {answer}")
    require(get(ca, 42)[1] == "401", "a request without a token was not refused")
    require_only_the_ingress_rule(before, group)

    load = AccountsLoad(gcache, ca)
    try:
        until("the load runs", load.is_running)
        began = time.time()
        upgrade = ["deploy", ENV, f"Image={image(gcache, 'second')}", "Resp=tls"]
        refuse_wrong_database_name(gcache, upgrade)
        rotate_twice()
        before |= credentials()
        replaced = tasks("nodes", "frontends", env=ENV)
        # The rotated secret is a changed setting, so this one passes a trial.
        tool(gcache, *upgrade, says=["the changed settings work", f"ca.pem -h redis.gcache-{ENV}.internal"])
        require_redis_reads(ca)
        require(not replaced.keys() & tasks("nodes", "frontends", env=ENV), "the upgrade kept old tasks")
        judged = load.judge(began)
    finally:
        verification = load.end()["verification"]
    report(f"{judged} {verification}")
    require(judged["requests"] and not judged["failed"], "reads failed during the trial, the rotations or the upgrade")
    require(verification["keys_compared"] and not verification["keys_different"], "responses differ from the rows")
    require(tool(gcache, "client-ca", ENV) == ca.read_text(), "the upgrade replaced the clients' CA")

    earlier = snapshots(ENV)
    tool(gcache, "snapshot", ENV)
    require(len(snapshots(ENV)) > len(earlier), "no new snapshot is in S3")
    tool(gcache, "destroy", ENV, "--yes")
    require_same(before, state(), "after destroy")
    store_a_deleted_secret()


if __name__ == "__main__":
    with directory() as temporary, local_ecs():
        scenario(os.path.abspath(sys.argv[1]), temporary)
