"""Runs a temporary PostgreSQL server, three nodes and a frontend on loopback addresses."""

import json

import testkit
from testkit import Postgres, Supervisor, fetch

NODES = {"n1": "127.77.0.1", "n2": "127.77.0.2", "n3": "127.77.0.3"}
SEEDS = ",".join(NODES.values())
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


def post(path, keys):
    """Sends a multi-key request, and returns its results."""
    body, headers = json.dumps({"keys": keys}).encode(), {"Authorization": f"Bearer {TOKEN}"}
    return json.loads(fetch(HTTP + path, data=body, headers=headers))["results"]


def read(keys):
    """Returns the values that gcache serves for `keys`, with None for a missing row."""
    results = [result for start in range(0, len(keys), 500) for result in post("/v1/scores", keys[start : start + 500])]
    if failed := [result for result in results if result["status"] not in (200, 404)]:
        raise OSError(f"failed to read {len(failed)} keys: {failed[0]}")
    return [result.get("value") for result in results]


class Cluster(Supervisor):
    """Owns every process of a run."""

    def __init__(self, executable):
        super().__init__()
        self.executable, self._hosts = executable, dict(NODES)
        self.processes = testkit.Cluster(self, executable, self._hosts.get)
        self.database, self.database_url = Postgres(self), None
        self.recipe_log = self.enter_context(self.log("recipes").open("w"))
        self.env |= {"GCACHE_SEEDS": SEEDS, "GCACHE_TLS_BUNDLE": "certs/operator.pem"}
        self.env |= {"TOKEN": TOKEN, "READ_ONLY_TOKEN": READ_ONLY_TOKEN}

    def cli(self, *arguments):
        return self.run(self.executable, *arguments).stdout

    def status(self):
        return json.loads(self.cli("cluster", "status", "--json"))

    def start_servers(self):
        """Returns once every node is a voter with its share of the partitions, and rows are served."""
        self.cli("certs", "new", "certs")
        self.cli("certs", "issue", "certs/operator.pem", "foreign")
        (self.directory / "groups.toml").write_text(GROUPS)
        self.database_url = self.database.start().url
        self.database.sql(ROWS)
        self.start_nodes(*NODES)
        self.processes.apply("groups.toml")
        self.until("the cluster is balanced", self.is_balanced)
        self.start_frontend()
        self.until("a row is served", lambda: read(["Tom"]) == ["1"])

    def start_nodes(self, *names, wait=True):
        flags = ["--origin", self.database_url, "--set=tls.bundle=certs/node.pem"]
        self.processes.start_nodes(dict.fromkeys(names, flags), wait=wait)

    def start_frontend(self, name="frontend", host=FRONTEND[0], extra_settings=()):
        settings = [
            "tls.bundle=certs/frontend.pem",
            "frontend.access=all",
            "frontend.tokens=name=foreign;env=TOKEN name=reader;env=READ_ONLY_TOKEN;scopes=read",
            *extra_settings,
        ]
        self._hosts[name] = host
        self.processes.start_frontends({name: [f"--set={setting}" for setting in settings]})

    def is_balanced(self):
        status = self.status()
        shares = [member["partitions"] for member in status["members"]]
        return status["may_lose"]["voters"] == 1 and max(shares) - min(shares) <= 1

    def owner(self, key):
        members = json.loads(self.cli("ring", "explain", "scores", key, "--json"))["members"]
        return next(member["name"] for member in members if member["role"] == "owner")

    def copies(self):
        """Returns how many copies the standbys have stored since they started."""
        nodes = self.processes.nodes.values()
        return sum(node.series("gcache_node_copied_entries_total", direction="kept")[0] for node in nodes)
