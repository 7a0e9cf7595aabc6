"""Lists what programs can depend on in a gcache executable and its source tree, one item per line."""

import hashlib
import json
import re
import socket
import subprocess
import sys
import urllib.error
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))

from testkit import HOST, ROOT, TIMEOUT_SECONDS, Gcache, Postgres, Supervisor, fetch, run, until

GROUPS = """
[groups.documents]
table = "dev"
key_column = "name"
value_column = "score"
content_type = "application/json"
ttl = "1h"
"""

SCHEMA = """
CREATE TABLE dev (name text PRIMARY KEY, score int);
CREATE TABLE teams (id int PRIMARY KEY, captain text);
CREATE PUBLICATION gcache FOR TABLE dev, teams;
COMMENT ON PUBLICATION gcache IS 'gcache changes sql: {}';
"""

STATEMENT = "SELECT count(*) FROM dev WHERE name = $1"

STATEMENT_GROUP = f"""
[groups.shop]
ttl = "1h"
follow = true
statements.players = "{STATEMENT}"
"""

TOKEN = "0123456789abcdef-surface"

LEARNING_GROUP = f"""
[groups.app]
ttl = "1h"
follow = true
token_sha256 = "{hashlib.sha256(TOKEN.encode()).hexdigest()}"
learn = ["dev"]
"""

# Run in this order with --json. One that fails contributes the fields of its error.
JSON_COMMANDS = [
    "group plan groups.toml", "group apply groups.toml", "group list", "group show scores", "group history",
    "ring explain scores Tom", "ring show", "ring plan --weight node-1=512", "ring pause", "ring resume",
    "cluster status", "cluster members", "cluster audit", "cluster finalize --dry-run", "cluster snapshot snapshot",
    "cluster recover --from snapshot --data-dir recovered --id node-1 --dry-run",
    "settings show", "settings set origin.connections=60", "top --every 1s", "hotkeys", "sizing --prices",
    "group reset scores", "group show missing", "metrics --list", "changes status",
    "group verify scores", "doctor",
]  # fmt: skip

REQUESTS = [
    *(("admin", "GET", path) for path in ("/", "/metrics", "/livez", "/readyz", "/health", "/startedz", "/targets")),
    *(("http", "GET", path) for path in ("/livez", "/readyz?verbose", "/health", "/dev.json")),
    *(("http", method, "/v1/documents/Tom") for method in ("GET", "HEAD", "DELETE")),
    ("http", "DELETE", "/v1/documents/Tom?expire"),
    ("http", "POST", "/v1/documents"),
    ("http", "POST", "/v1/documents/delete"),
]


class Dev(Gcache):
    """A running `gcache dev`."""

    def run(self, command: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Runs a command against this cluster."""
        env = {"GCACHE_SEEDS": self.seeds}
        return run(self.executable, *command.split(), cwd=self.supervisor.directory, env=env, check=check)

    def request(self, port: str, method: str, path: str) -> str | None:
        """The body of a successful response; None for an error status."""
        body = b'{"keys": ["Tom", "missing", ""]}' if method == "POST" else None
        try:
            return fetch((self.admin if port == "admin" else self.http) + path, data=body, method=method)
        except urllib.error.HTTPError:
            return None


def call(server: Gcache, *words: str, token: str = "") -> str:
    """The bulk string with which a Redis command replies; empty for any other reply."""
    with socket.create_connection((HOST, server.resp_port), TIMEOUT_SECONDS) as link, link.makefile("rb") as replies:
        for command in [("AUTH", token), words] if token else [words]:
            link.sendall((f"*{len(command)}\r\n" + "".join(f"${len(it)}\r\n{it}\r\n" for it in command)).encode())
            header = re.match(rb"\$(\d+)", replies.readline())
        return replies.read(int(header[1])).decode() if header else ""


@contextmanager
def start_dev(executable: Path, folder: Path, *flags: str, with_database: bool = False) -> Iterator[Dev]:
    """Runs `gcache dev` in `folder`, optionally on a new PostgreSQL with `SCHEMA`, and stops it gracefully on exit."""
    with Supervisor(folder) as supervisor:
        if with_database:
            database = Postgres(supervisor.enter_context(Supervisor())).start()
            database.sql(SCHEMA)
            flags += (f"--origin={database.url}",)
        yield Dev(supervisor, executable, "dev", *flags).wait_ready()
        supervisor.stop("dev")


def fields(value: object, path: str) -> Iterator[str]:
    """The path of every field in a JSON value."""
    if isinstance(value, dict):
        for name, inner in value.items():
            yield f"{path}.{name}"
            yield from fields(inner, f"{path}.{name}")
    elif isinstance(value, list):
        for inner in value:
            yield from fields(inner, f"{path}[]")


def json_fields(source: str, text: str) -> Iterator[str]:
    """The fields of `text`, if it is JSON."""
    if text.startswith(("{", "[")):
        yield from fields(json.loads(text), f"json {source}: ")


def commands(dev: Dev, path: str = "") -> Iterator[str]:
    """Subcommands, flags and environment variables, from --help."""
    text = dev.run(f"{path} --help").stdout
    yield f"command gcache{path}"
    yield from (f"flag gcache{path} {flag}" for flag in re.findall(r"^(?:  -\w, | {6})(--[\w-]+)", text, re.M))
    yield from (f"variable {name}" for name in re.findall(r"GCACHE_[A-Z][A-Z_]+", text))
    section = text.partition("\nCommands:\n")[2].partition("\n\n")[0]
    for name in re.findall(r"^  (?!help )([\w-]+)", section, re.M):
        yield from commands(dev, f"{path} {name}")


def settings(dev: Dev) -> Iterator[str]:
    """Process settings, from --print-config."""
    section = ""
    for line in dev.run("node --print-config").stdout.splitlines():
        if line.startswith("["):
            section = line.strip("[]")
        elif match := re.match(r"(\w+) +=", line):
            yield f"setting {section}.{match[1]}"


def outputs(dev: Dev) -> Iterator[str]:
    """Fields of command output, cluster settings and metrics."""
    (dev.supervisor.directory / "groups.toml").write_text(GROUPS)
    dev.request("http", "GET", "/v1/scores/Tom")
    # Enough lookups for hotkeys and sizing to have rows.
    load = "--group scores --keys 1 --rate 200 --duration 2s --json report.json"
    dev.run(f"loadgen --url {dev.http} {load}", check=False)
    yield from json_fields("loadgen", (dev.supervisor.directory / "report.json").read_text())
    for command in JSON_COMMANDS:
        done = dev.run(f"{command} --json", check=False)
        yield from json_fields(command, done.stdout or done.stderr)
        if command == "settings show":
            yield from (f"cluster setting {row['setting']}" for row in json.loads(done.stdout)["settings"])
        if command == "metrics --list":
            yield from (f"metric {name}" for name in re.findall(r'"name": ?"((?:gcache|process)_\w+)"', done.stdout))


def routes(dev: Dev) -> Iterator[str]:
    """Routes that respond, the fields of their responses, and the OpenAPI document's operations and schemas."""
    for port, method, path in REQUESTS:
        if (body := dev.request(port, method, path)) is not None:
            yield f"route {port} {method} {path}"
            yield from json_fields(f"{method} {path}", body)
    metrics = dev.request("admin", "GET", "/metrics") or ""
    yield from (f"exported {family}" for family in re.findall(r"^# TYPE (gcache_(?:cache|node)_.*)", metrics, re.M))
    api = json.loads(dev.request("http", "GET", "/openapi.json") or "")
    for path, operations in api["paths"].items():
        yield from (f"openapi {method} {path}" for method in operations if method != "parameters")
    for name, schema in api["components"]["schemas"].items():
        yield from (f"openapi {name}.{field}" for field in schema.get("properties", {}))


def declared() -> Iterator[str]:
    """Recipes, group options, problem types and the gRPC protocol, from the source tree."""
    recipes = subprocess.check_output(["just", "--justfile", ROOT / "justfile", "--summary"], text=True)
    yield from (f"recipe {name}" for name in recipes.split())
    example = (ROOT / "config/groups.example.toml").read_text()
    yield from (f"group option {name}" for name in re.findall(r"^(\w+) = ", example, re.M))
    for source in ROOT.glob("crates/frontend/src/**/*.rs"):
        yield from (f"problem {name}" for name in re.findall(r'StatusCode::\w+,\s*"([a-z-]+)",', source.read_text()))
    for proto in ROOT.glob("proto/*.proto"):
        text = re.sub(r"//.*|{}", "", proto.read_text())
        for owner, body in re.findall(r"^(?:message|enum|service) (\w+) {(.*?)^}", text, re.M | re.S):
            yield from (f"proto {proto.stem}.{owner}.{name}" for name in re.findall(r"\w+ = \d+|(?<=rpc )\w+", body))


def usage_report(dev: Dev) -> object:
    """The report of `LEARNING_GROUP`, once it has a learned statement, a refused one, and a hook's figures for both."""
    learned, refused = "SELECT count(*) FROM dev", "SELECT count(*) FROM teams"
    usage = {learned: {"hit": [9, 0], "miss": [1, 900]}, refused: {"unmatched": [5, 900]}}
    entries = [{"sql": it, "outcomes": usage[it], "bypasses": [{"name": "replica", "count": 1}]} for it in usage]
    call(dev, "GCACHE.REPORT", "app", json.dumps(entries), token=TOKEN)

    def complete_report() -> object:
        replies = [call(dev, "GCACHE.QUERY", "app", sql, token=TOKEN) for sql in usage]
        report = dev.control("group", "report", "app")
        return replies[0] and report["learning"]["refused"] and report["statements"] and report

    return until("the report is complete", complete_report)


def statement_replies(executable: Path, scratch: Path) -> Iterator[str]:
    """The fields that driver hooks read, and those of the report about them. Runs a cluster with a database."""
    (scratch / "statements.toml").write_text(STATEMENT_GROUP + LEARNING_GROUP)
    with start_dev(executable, scratch, "--groups=statements.toml", with_database=True) as dev:
        for command in (["GCACHE.SESSION", "shop"], ["GCACHE.QUERY", "shop", STATEMENT, "ARGS", "Tom"]):
            reply = until(f"{command[0]} succeeds", partial(call, dev, *command))
            # The names of the digests depend on the PostgreSQL version.
            yield from (field for field in json_fields(command[0], reply) if ".digests." not in field)
        yield from fields(usage_report(dev), "json group report: ")


def hooks() -> Iterator[str]:
    """The options, exports and counters of the driver hooks."""
    django, node = ROOT / "clients/django/gcache_django", ROOT / "clients/node-postgres/types.d.cts"
    # The first pattern finds the declarations, and the second the names in them.
    for kind, source, declaration, name in (
        ("django option", django / "options.py", r"^class Options:(.*?)^    def ", r"^    (\w+):"),
        ("django export", django / "__init__.py", r"^__all__ = \[(.*?)\]", r'"(\w+)"'),
        ("django counter", django / "report.py", r"fromkeys\((.*?)\)", r'"(\w+)"'),
        ("django counter", django / "report.py", r"^def stats\(.*?return {(.*?)}", r'"(\w+)":'),
        ("node option", node, r"^export interface Options {(.*?)^}", r"^  (\w+)\??:"),
        ("node export", node, r"^export \w+ (\w+)", r"\w+"),
        ("node counter", node, r"^export (?:type Counter|function stats)\b(.*?);", r'"(\w+)"'),
    ):
        for text in re.findall(declaration, source.read_text(), re.M | re.S):
            yield from (f"hook {kind} {found}" for found in re.findall(name, text, re.M))


def surface(executable: Path, scratch: Path) -> set[str]:
    """Everything that a release offers. Runs a cluster in the directory `scratch`."""
    with start_dev(executable, scratch, "--set=origin.memory_latency=1ms") as dev:
        found = {*commands(dev), *settings(dev), *outputs(dev), *routes(dev), *declared()}
        found |= set(json_fields("group rollback", dev.run("group rollback 1 --json").stdout))
    return {*found, *hooks(), *statement_replies(executable, scratch)}
