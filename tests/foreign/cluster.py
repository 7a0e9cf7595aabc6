"""Runs a temporary PostgreSQL server, three nodes and a frontend on loopback addresses."""

import json
import os
import pathlib
import subprocess
import sys
import time
import urllib.request

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.append(str(ROOT / "ecs"))

from check.exposition import parse  # noqa: E402 (needs the path above)

NODES = {"n1": "127.77.0.1", "n2": "127.77.0.2", "n3": "127.77.0.3"}
FRONTEND = ("127.77.0.4", 9999)
HTTP = "http://{}:{}".format(*FRONTEND)
RESP_PORT = 9379
TOKEN = "foreign-0123456789abcdef"
READ_ONLY_TOKEN = "read-only-0123456789abcdef"

# Nothing expires during a run, so only an invalidation can make a new value visible. With two copies, a value also
# outlives its owner.
GROUPS = """
[groups.scores]
table = "scores"
key_column = "name"
value_column = "score"
ttl = "1h"
copies = 2
"""
ROWS = "CREATE TABLE scores (name text PRIMARY KEY, score bigint); INSERT INTO scores VALUES ('Tom', 1), ('Ada', 2);"


def until(description, condition, timeout=60):
    """Polls `condition` until it returns a true value, and returns that value."""
    deadline = time.monotonic() + timeout
    while True:
        try:
            if found := condition():
                return found
            last = "the condition was false"
        except (OSError, subprocess.CalledProcessError) as error:
            last = error
        if time.monotonic() > deadline:
            sys.exit(f"timed out after {timeout} s waiting until {description}; last result: {last}")
        time.sleep(0.1)


def post(path, keys):
    """Sends a multi-key request, and returns its results."""
    body, headers = json.dumps({"keys": keys}).encode(), {"Authorization": f"Bearer {TOKEN}"}
    with urllib.request.urlopen(urllib.request.Request(HTTP + path, body, headers), timeout=15) as response:
        return json.load(response)["results"]


def read(keys):
    """Returns the values that gcache serves for `keys`, with None for a missing row."""
    results = [result for start in range(0, len(keys), 500) for result in post("/v1/scores", keys[start : start + 500])]
    if failed := [result for result in results if result["status"] not in (200, 404)]:
        raise OSError(f"failed to read {len(failed)} keys: {failed[0]}")
    return [result.get("value") for result in results]


class Cluster:
    """Owns every process of a run; `stop` ends them."""

    def __init__(self, executable, folder):
        self.executable, self.folder = executable, folder
        self.processes, self.nodes = [], {}
        self.frontend = self.database_url = None
        self.log = open(folder / "log", "w")
        self.env = {**os.environ, "GCACHE_SEEDS": ",".join(NODES.values()), "GCACHE_TLS_BUNDLE": "certs/operator.pem"}

    def spawn(self, *command, env=None, **options):
        process = subprocess.Popen(command, cwd=self.folder, env=self.env | (env or {}), **options)
        self.processes.append(process)
        return process

    def run(self, *command, **options):
        return subprocess.run(command, cwd=self.folder, env=self.env, check=True, text=True, **options)

    def cli(self, *arguments):
        return self.run(self.executable, *arguments, capture_output=True).stdout

    def sql(self, statement):
        self.run("psql", "-Xq", "-v", "ON_ERROR_STOP=1", self.database_url, input=statement)

    def status(self):
        return json.loads(self.cli("cluster", "status", "--json"))

    def start(self):
        """Returns once every node is a voter with its share of the partitions, and rows are served."""
        self.cli("certs", "new", "certs")
        self.cli("certs", "issue", "certs/operator.pem", "foreign")
        (self.folder / "groups.toml").write_text(GROUPS)
        command = [ROOT / "tests/postgres", "--port", "0", "--until-eof"]
        postgres = self.spawn(*command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.database_url = postgres.stdout.readline().strip()
        self.sql(ROWS)
        for name in NODES:
            self.start_node(name)
        self.start_frontend()
        until("the groups are applied", lambda: self.cli("group", "apply", "groups.toml"))
        until("the cluster is balanced", self.is_balanced)
        until("a row is served", lambda: read(["Tom"]) == ["1"])

    def start_node(self, name):
        node = ["node", "--id", name, "--host", NODES[name], "--data-dir", "data", "--origin", self.database_url]
        self.nodes[name] = self.spawn(self.executable, *node, "--set", "tls.bundle=certs/node.pem", stderr=self.log)

    def start_frontend(self):
        self.frontend = self.spawn_frontend(FRONTEND[0])

    def spawn_frontend(self, host, *extra_settings):
        settings = [
            "tls.bundle=certs/frontend.pem",
            f"resp.port={RESP_PORT}",
            "frontend.access=all",
            "frontend.tokens=name=foreign;env=TOKEN name=reader;env=READ_ONLY_TOKEN;scopes=read",
            *extra_settings,
        ]
        arguments = ["frontend", "--host", host, *(f"--set={setting}" for setting in settings)]
        tokens = {"TOKEN": TOKEN, "READ_ONLY_TOKEN": READ_ONLY_TOKEN}
        return self.spawn(self.executable, *arguments, env=tokens, stderr=self.log)

    def is_balanced(self):
        status = self.status()
        shares = [member["partitions"] for member in status["members"]]
        return status["may_lose"]["voters"] == 1 and max(shares) - min(shares) <= 1

    def owner(self, key):
        members = json.loads(self.cli("ring", "explain", "scores", key, "--json"))["members"]
        return next(member["name"] for member in members if member["role"] == "owner")

    def copies(self):
        """Returns how many copies the standbys have stored since they started."""
        total = 0
        for host in NODES.values():
            with urllib.request.urlopen(f"http://{host}:2112/metrics", timeout=5) as response:
                metrics = response.read().decode()
            copied = [it for it in parse(metrics) if it.name == "gcache_node_copied_entries_total"]
            total += int(next(it.value for it in copied if "kept" in it.labels.values()))
        return total

    def stop(self):
        # After SIGTERM, a node would wait to hand over its partitions.
        for node in self.nodes.values():
            node.kill()
        for process in reversed(self.processes):
            process.terminate()
        for process in reversed(self.processes):
            process.wait(timeout=30)
        self.log.close()
