"""The last steps of a deployment: checks that the environment serves, and says how to connect."""

import http.client
import time
import urllib.request

from . import aws, database, diagnostics, nlb, polling, private_certificate, stacks, tasks
from .aws import Failed, Json, say

# A group that reads no table. Planning it makes a node log in with its own network, credentials and CAs.
PROBE = '[groups.connection_check]\nquery = "SELECT k, k FROM unnest($1::text[]) AS k"\nttl = "1s"\n'
UNCHECKED = "not checked: "

# After a failed login, a node waits up to 5 s before the next one.
LOGIN_ATTEMPTS = 2
LOGIN_PAUSE = 6

# In seconds.
TARGET_TIMEOUT = 300
SMOKE_TIMEOUT = 10

# An NLB takes minutes to register a target, and ECS may first have to move a frontend to an empty zone.
NLB_TIMEOUT = 600


def database_findings(env: str) -> list[str]:
    # Without --prune, the probe would count toward the group limit. A plan changes nothing.
    command = ["group", "plan", "env:GCACHE_PROBE", "--prune", "--json"]
    launch = tasks.Launch("operator", command, {"GCACHE_PROBE": PROBE})
    try:
        return [each["text"] for each in tasks.query(env, launch)["findings"]]
    except tasks.TaskFailed as error:
        advice = (
            f"check the cluster with './justw status {env}'; if it has lost its quorum, run './justw recover {env}'"
        )
        raise Failed(f"failed to check the database: {error}\n{advice}") from None


def remedy(env: str, values: dict[str, str], problem: str) -> str:
    """What to do about a node's connection error, which starts with the database's URL."""
    # The URL's options would mislead the match.
    text = problem.partition(": ")[2].lower()
    secret = values.get("DatabaseSecretArn") or f"gcache/{env}/database-reader"
    if "secrets manager" in text or "secretsmanager" in text:
        checks = "its resource policy, DatabaseSecretKmsKeyArn, and the subnets' route to Secrets Manager"
        return f"let the nodes' task role read {secret}: check {checks}"
    if "former primary" in text:
        accept = f"./justw operator {env} cluster accept-restore"
        return f"check that DatabaseEndpoint is the primary; if it was restored from a backup, run '{accept}'"
    if "target_session_attrs" in text:
        return "set DatabaseEndpoint to the primary, and list its replicas in DatabaseReplicaEndpoints"
    if "pooler" in text:
        return "set DatabaseEndpoint and DatabasePort to the server's own endpoint, not the pooler's"
    if "connection slots" in text:
        return "raise max_connections or the role's connection limit"
    if "authentication" in text or "password" in text:
        create = f"create the role with the SQL of './justw reader-sql {env}', " if database.is_existing(values) else ""
        return f"{create}check that {secret} holds the role's password, and that pg_hba.conf admits the nodes"
    if "certificate" in text or "tls" in text:
        return "check that the server's certificate names DatabaseEndpoint, and set DatabaseCaFile to its CA"
    if "does not exist" in text or "permission denied" in text:
        return f"check DatabaseName, and grant CONNECT with the SQL of './justw reader-sql {env}'"
    port, node_group = values.get("DatabasePort") or "5432", stacks.output(env, "cluster", "NodeGroup")
    return (
        f"check that the database is running, that the private subnets have a route to it, and that it accepts TCP "
        f"port {port} from the nodes' security group {node_group} (see DatabaseEndpoint and DatabaseSecurityGroupId)"
    )


def check_database(env: str, values: dict[str, str]) -> None:
    """Raises Failed unless a node can log in to the database. Nodes are healthy while none of them can."""
    for attempt in range(LOGIN_ATTEMPTS):
        time.sleep(LOGIN_PAUSE if attempt else 0)
        findings = database_findings(env)
        problem = next((each.removeprefix(UNCHECKED) for each in findings if each.startswith(UNCHECKED)), "")
        if not problem:
            say("database: the nodes can log in")
            for finding in findings:
                say(f"database: warning: {finding}")
            return
    advice = remedy(env, values, problem)
    raise Failed(f"the nodes cannot use the database: {problem}\n{advice}; then run the same command again")


def frontend_states(group: str) -> list[Json]:
    """The TargetHealth of each frontend in the load balancer's target group."""
    found = aws.call("elbv2", "describe-target-health", "--target-group-arn", group)
    return [each["TargetHealth"] for each in found["TargetHealthDescriptions"]]


def check_frontends(env: str) -> None:
    """Waits until the load balancer has a healthy frontend. This works from outside the VPC."""
    group, since = stacks.output(env, "cluster", "FrontendTargets"), time.time()
    for _ in polling.until(TARGET_TIMEOUT):
        states = frontend_states(group)
        if healthy := sum(each["State"] == "healthy" for each in states):
            say(f"load balancer: {healthy} of {len(states)} frontends are healthy")
            return
    reasons = sorted({each.get("Description") or each["State"] for each in states})
    lines = [f"no frontend became healthy within {TARGET_TIMEOUT} s", *reasons]
    lines += diagnostics.explain(env, ["frontends"], since)
    raise Failed("\n  ".join(lines) + f"\nrun './justw status {env}' to check the nodes, which frontends need")


def check_nlb(env: str) -> None:
    """Waits until each zone of the NLB has a healthy frontend, because a zone uses only its own."""
    since = time.time()
    for elapsed in polling.until(NLB_TIMEOUT):
        if not (zones := nlb.zones_without_frontend(env)):
            say("NLB: every zone has a healthy frontend")
            return
        if not elapsed:
            say("NLB: waiting for a healthy frontend in every zone")
    lines = [f"all stacks are deployed, but zones of the NLB have no healthy frontend after {NLB_TIMEOUT} s", *zones]
    lines += diagnostics.explain(env, ["frontends"], since)
    raise Failed(
        "\n  ".join(lines) + f"\ncheck the frontends with './justw status {env}', then run the same command again"
    )


def smoke_test(url: str) -> None:
    """Only informs: DNS may not have propagated, and ClientCidr may exclude this machine."""
    try:
        with urllib.request.urlopen(f"{url}/readyz", timeout=SMOKE_TIMEOUT) as answer:
            say(f"smoke test: {url}/readyz returned {answer.status}")
    except (OSError, http.client.HTTPException) as error:
        say(f"smoke test: {url}/readyz failed ({error}); check that the name resolves and that ClientCidr admits you")


def print_summary(env: str, values: dict[str, str]) -> None:
    domain = values["DomainName"]
    url, is_internal = f"https://{domain}", values["Scheme"] == "internal"
    has_private_ca = domain == private_certificate.domain(env)
    if not is_internal:
        smoke_test(url)
    read_secret = "aws secretsmanager get-secret-value --query SecretString --output text --secret-id"
    say(f"\nenvironment {env} is ready")
    say(f"  URL      {url}{' (from inside the VPC)' if is_internal else ''}")
    if not has_private_ca and not values.get("HostedZoneId"):
        say(f"  DNS      point {domain} at {stacks.output(env, 'cluster', 'AlbName')}")
    say(f"  token    TOKEN=$({read_secret} gcache/{env}/token)")
    if has_private_ca:
        say(f"  CA       ./justw client-ca {env} > ca.pem")
    trust = "--cacert ca.pem " if has_private_ca else ""
    say(f'  request  echo "Authorization: Bearer $TOKEN" | curl {trust}-H @- {url}/v1/GROUP/KEY')
    for line in nlb.summary(env, values):
        say(line)
    if values.get("Monitoring") != "false":
        say(f"  Grafana  {url}/grafana/ as admin, with the password in the secret gcache/{env}/grafana")
