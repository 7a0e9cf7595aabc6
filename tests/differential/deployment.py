"""Runs a temporary PostgreSQL and a three-node cluster on free loopback ports."""

import contextlib
import dataclasses
import json
import subprocess
import tempfile
import urllib.request
from pathlib import Path

import psycopg
from cluster import ROOT, parse, until
from resp.servers import HOST, spawn, wait_for

TIMEOUT_SECONDS = 120
SETTINGS = [
    # The consistency checker would repair stale entries.
    "changes.checks_per_second=0",
    # Long enough that a busy machine causes no failure or fallback.
    "changes.wait=20s",
    "frontend.deadline=1m",
    "resp.deadline=1m",
    "node.miss_queue_timeout=25s",
    "origin.timeout=30s",
    "origin.connect_timeout=20s",
    "pipeline.ping_timeout=1m",
]


def groups_file(group, statements):
    header = f'[groups.{group}]\nttl = "1h"\nfollow = true\nmax_staleness = "1h"\n[groups.{group}.statements]\n'
    return header + "".join(f"{name} = {json.dumps(sql)}\n" for name, sql in statements.items())


@dataclasses.dataclass
class Deployment:
    executable: Path
    url: str
    database: psycopg.Connection
    seeds: str
    http: str
    metrics: str
    resp_port: int

    def cli(self, *arguments, stdin=None):
        done = subprocess.run([self.executable, *arguments], input=stdin, text=True, capture_output=True)
        if done.returncode:
            raise ChildProcessError(f"{arguments}:\n{done.stdout[:3000]}{done.stderr}")
        return done.stdout

    def control(self, *arguments, stdin=None):
        return json.loads(self.cli(*arguments, "--json", "--seeds", self.seeds, stdin=stdin))

    def plan(self, group, statements):
        """Prepares the database for the statements, and returns their dependencies."""
        text = groups_file(group, statements)
        script = self.cli("changes", "sql", "-", "--origin", self.url, stdin=text)
        subprocess.run(["psql", "-Xq", "-v", "ON_ERROR_STOP=1", self.url], input=script, text=True, check=True)
        # A plan omits them if no node responds within a second.
        planned = until("a node plans", lambda: self.control("group", "plan", "-", stdin=text)["statements"])
        return {it["statement"]: it["dependencies"] for it in planned}

    def serve(self, group, statements):
        """Makes this the only group, and returns its dependencies once every node follows it."""

        def is_following():
            groups = self.control("changes", "status")["groups"]
            return [(it["name"], it["state"], it["behind"]) for it in groups] == [(group, "following", False)]

        dependencies = self.plan(group, statements)
        self.control("group", "apply", "-", "--prune", "--unchecked", stdin=groups_file(group, statements))
        until(f"group {group} is followed", is_following, TIMEOUT_SECONDS)
        return dependencies

    def token(self):
        query = "SELECT left(pg_walfile_name(l), 8) || ':' || l FROM pg_current_wal_insert_lsn() l"
        return self.database.execute(query).fetchone()[0]

    def read(self, group, keys, after):
        """Yields the multi-get result of each key."""
        for start in range(0, len(keys), 500):
            body = json.dumps({"keys": keys[start : start + 500]}).encode()
            request = urllib.request.Request(f"{self.http}/v1/{group}?format=text", body, {"Gcache-After": after})
            with urllib.request.urlopen(request, timeout=TIMEOUT_SECONDS) as response:
                yield from json.load(response)["results"]

    def counter(self, name, **labels):
        with urllib.request.urlopen(self.metrics, timeout=TIMEOUT_SECONDS) as response:
            samples = parse(response.read().decode())
        return int(sum(it.value for it in samples if it.name == name and labels.items() <= it.labels.items()))


@contextlib.contextmanager
def start(executable):
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="gcache-differential-")))
        postgres = [ROOT / "tests/postgres", "--port", "0", "--until-eof", "--", "-c", "jit=off"]
        url = wait_for(stack.enter_context(spawn(folder, "postgres", *postgres)), r"(postgres://\S+)\n")
        database = stack.enter_context(psycopg.connect(url, autocommit=True, prepare_threshold=None))
        database.execute(Path(__file__).with_name("schema.sql").read_text())
        (folder / "groups.toml").write_text(
            '[groups.initial]\ntable = "t1"\nkey_column = "id"\nvalue = "row"\nttl = "1h"'
        )
        settings = [*SETTINGS, f"changes.url={url.replace('//postgres:', '//reader:')}"]
        dev = ["dev", "--nodes=3", "--host", HOST, "--port=0", "--admin-port=0", "--resp-port=0", "--origin", url]
        dev += ["--groups=groups.toml", *(f"--set={it}" for it in settings)]
        log = stack.enter_context(spawn(folder, "gcache", executable, *dev))
        wait_for(log, "(Ctrl-C stops)")
        patterns = r"--seeds (\S+)", r"HTTP +(http://[\d.:]+)", r"(http://\S+/metrics)", r"redis://[\d.]+:(\d+)"
        seeds, http, metrics, resp_port = (wait_for(log, it) for it in patterns)
        yield Deployment(executable, url, database, seeds, http, metrics, int(resp_port))
