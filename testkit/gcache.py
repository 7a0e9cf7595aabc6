"""A gcache process: its addresses, readiness, metrics and operator commands."""

import contextlib
import itertools
import json
import random
import socket
import sys
import urllib.request
from pathlib import Path
from typing import Any, Literal, Self

from .processes import HOST, ROOT, TIMEOUT_SECONDS, Failure, Supervisor

sys.path.append(str(ROOT / "ecs"))

from check.exposition import parse

# In turn, because a port that has been given out looks unused until its process has bound it.
_CANDIDATE_PORTS = itertools.cycle(random.sample(range(10000, 32000), 22000))
DEFAULT_PORTS = {"admin-port": 2112, "port": 9999, "resp-port": 9379, "grpc-port": 8001, "raft-port": 7000}
PORT_FLAGS = {
    "serve": list(DEFAULT_PORTS),
    "dev": ["admin-port", "port", "resp-port"],
    "frontend": ["admin-port", "port", "resp-port"],
    "node": ["admin-port", "grpc-port", "raft-port"],
}

_WITHOUT_PROXY = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def fetch(url: str, **request: Any) -> str:
    """Returns the response's body, or raises HTTPError for an error status. `request` has arguments of Request."""
    with _WITHOUT_PROXY.open(urllib.request.Request(url, **request), timeout=TIMEOUT_SECONDS) as response:
        return str(response.read().decode())


def series(admin: str, metric: str, **labels: str) -> list[float]:
    """The values of a metric's series that have these labels, from the admin port at this URL."""
    lines = [line for line in fetch(f"{admin}/metrics").splitlines() if line.startswith(metric)]
    return [it.value for it in parse("\n".join(lines)) if it.name == metric and labels.items() <= it.labels.items()]


def free_ports(count: int) -> list[int]:
    """Unused ports of HOST below the ephemeral range, so that no outgoing connection takes one before it is bound."""
    ports = []
    for port in itertools.islice(_CANDIDATE_PORTS, count + 20):
        with contextlib.suppress(OSError), socket.create_server((HOST, port)):
            ports.append(port)
    return ports[:count]


class Gcache:
    """Starts the server `name`, by default its role, on free ports of HOST, or on the default ports of `host`."""

    def __init__(
        self,
        supervisor: Supervisor,
        executable: Path,
        role: Literal["serve", "dev", "frontend", "node"],
        *flags: str,
        name: str = "",
        host: str = "",
        seeds: str = "",
        grpc_port: int | None = None,
    ) -> None:
        self.supervisor, self.executable, self.role, self.name = supervisor, executable.resolve(), role, name or role
        ports = DEFAULT_PORTS if host else dict(zip(DEFAULT_PORTS, free_ports(len(DEFAULT_PORTS)), strict=True))
        host, ports = host or HOST, ports | {"grpc-port": grpc_port or ports["grpc-port"]}
        self.http, self.admin = (f"http://{host}:{ports[flag]}" for flag in ("port", "admin-port"))
        self.resp_port, self.grpc_port = ports["resp-port"], ports["grpc-port"]
        self.seeds = seeds or f"{host}:{self.grpc_port}"
        addresses = [f"--host={host}", *(f"--{flag}={ports[flag]}" for flag in PORT_FLAGS[role])]
        if seeds:
            addresses.append(f"--seeds={seeds}")
        if role == "dev":
            # An earlier banner would name the wrong seeds.
            supervisor.log(self.name).write_text("")
        self.process = supervisor.start(self.name, self.executable, role, *addresses, *flags)

    def wait_ready(self) -> Self:
        """Waits for /readyz and, unless this is a node, until the cluster's current groups are readable through it.

        /readyz also passes while a followed group is starting, or before the frontend has the latest groups.
        """
        until = self.supervisor.until
        if self.role == "dev":
            self.seeds = self.supervisor.wait_for_log(self.name, r"status --seeds (\S+).*Ctrl-C")[1]
        until(f"{self.name} is ready", lambda: fetch(f"{self.admin}/readyz"))
        if self.role != "node":
            until("every followed group is current", self._is_following)
            epoch = until("the cluster reports its epoch", lambda: self.control("cluster", "status"))["epoch"]
            until(f"{self.name} has epoch {epoch}", lambda: min(self.series("gcache_topology_epoch")) >= epoch)
        return self

    def control(self, *arguments: str, stdin: str = "") -> Any:
        """Runs an operator command against this process's cluster, and returns its JSON output."""
        done = self.supervisor.run(self.executable, *arguments, "--json", f"--seeds={self.seeds}", input=stdin)
        return json.loads(done.stdout)

    def series(self, metric: str, **labels: str) -> list[float]:
        """The values of a metric's series that have these labels."""
        return series(self.admin, metric, **labels)

    def metric(self, name: str, **labels: str) -> float:
        """The sum of those series, of which there must be one. `name` omits the prefix `gcache_`."""
        if not (values := self.series(f"gcache_{name}", **labels)):
            raise Failure(f"gcache has no metric gcache_{name} with the labels {labels}")
        return sum(values)

    def _is_following(self) -> bool:
        groups = self.control("changes", "status")["groups"]
        return all(group["state"] == "following" and not group["behind"] for group in groups)
