"""A monitored gcache cluster on loopback: nodes, frontends, PostgreSQL, Prometheus and load."""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import testkit
from testkit import Postgres, Supervisor

from . import web
from .prometheus import Prometheus

NAME = "gcache"
NODES = ("n1", "n2", "n3")
FRONTENDS = ("f1", "f2")
ZONES = "abc"

# The last byte of each address. Nodes and frontends add their number.
HOSTS = {"n": 10, "f": 30, "primary": 51, "replica": 52, "prometheus": 61, "discovery": 62}

SCHEMA = """
create table items as select id, md5(id::text) as value from generate_series(1, 1000) id;
create table orders as table items;
create table documents as select id, repeat(md5(id::text), 512) as value from generate_series(1, 1000) id;
alter table items add primary key (id);
alter table orders add primary key (id);
alter table documents add primary key (id);
"""
SOURCE = 'key_column = "id"\nvalue_column = "value"'
GROUPS = f"""
[groups.items]
table = "items"
{SOURCE}
ttl = "5s"

[groups.orders]
table = "orders"
{SOURCE}
ttl = "5s"

[groups.documents]
table = "documents"
{SOURCE}
ttl = "1h"

# PostgreSQL runs the statement, but every read fails with 502 because each key has two rows.
[groups.duplicates]
query = "select id, value || n from items, generate_series(1, 2) n where id = any($1)"
key_type = "integer"
ttl = "5s"
"""


@dataclass(frozen=True)
class Load:
    """Reads of uniformly distributed keys of one group."""

    group: str
    keys: int
    per_second: int


def _flags(name: str) -> list[str]:
    # Many processes share the machine's cores.
    return [f"--zone={ZONES[(int(name[1:]) - 1) % len(ZONES)]}", "--set=process.workers=1"]


class Cluster:
    """All processes listen on addresses that start with `network`, such as 127.100.1."""

    def __init__(self, supervisor: Supervisor, gcache: Path, network: str) -> None:
        self.supervisor = supervisor
        self._gcache = gcache
        self._network = network
        self._processes = testkit.Cluster(supervisor, gcache, self._host)
        # What `start` creates, and the nodes' additional settings. A drill may change them before it starts.
        self.schema, self.groups = SCHEMA, GROUPS
        self.settings: list[str] = []
        self.primary = Postgres(supervisor, "--host", self._host("primary"))
        self.replica = Postgres(supervisor, "--host", self._host("replica"), name="replica")
        self._discovery = web.Redirector(self._host("discovery"), lambda: [*map(self._admin, self._running_nodes())])
        supervisor.callback(self._discovery.close)
        self.prometheus = Prometheus(supervisor, self._host("prometheus"), self._discovery.url)

    def start(self, *, with_replica: bool) -> None:
        self.primary.start()
        self.primary.sql(self.schema)
        if with_replica:
            self.replica.start(follow=self.primary)
        self.start_nodes(*NODES)
        groups = self.supervisor.directory / "groups.toml"
        groups.write_text(self.groups)
        self._processes.apply(groups)
        self.start_frontends(*FRONTENDS)
        self.prometheus.start()

    def start_nodes(self, *names: str, memory: str = "64MiB", leave_on_term: bool = False) -> None:
        """Starts or restarts nodes, named n1 to n19, and waits until they are ready."""
        options = ["--origin", self.primary.url, "--memory", memory]
        options += [f"--set=node.leave_on_term={str(leave_on_term).lower()}"]
        options += [f"--set={setting}" for setting in self.settings]
        if "replica" in self.supervisor.servers:
            options += ["--set", f"origin.replicas={self.replica.url}"]
        self._processes.start_nodes({name: [*_flags(name), *options] for name in names})

    def start_frontends(self, *names: str) -> None:
        """Starts or restarts frontends, named f1 to f19, and waits until they are ready."""
        self._processes.start_frontends({name: [*_flags(name), f"--set=process.id={name}"] for name in names})

    def start_load(self, load: Load, *options: str) -> None:
        """Runs loadgen against f1 and f2, as the process load-GROUP."""
        urls = [f"--url=http://{self._host(name)}:9999" for name in FRONTENDS]
        plan = [f"--group={load.group}", f"--keys={load.keys}", f"--rate={load.per_second}", "--distribution=uniform"]
        self.supervisor.start(f"load-{load.group}", self._gcache, "loadgen", *urls, *plan, "--duration=1h", *options)

    def _running_nodes(self) -> Iterator[str]:
        return (name for name in self._processes.nodes if name in self.supervisor.servers)

    def _admin(self, name: str) -> str:
        return f"http://{self._host(name)}:2112"

    def _host(self, name: str) -> str:
        last_byte = HOSTS.get(name) or HOSTS[name[0]] + int(name[1:])
        return f"{self._network}.{last_byte}"
