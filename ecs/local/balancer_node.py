"""One node of the ALB: an HAProxy process with its own health checks and counts of outstanding requests.

The health checks run here and not in HAProxy, which waits for a silent target for its connect timeout and only then
starts the next interval. It would remove such a target after 15 to 20 s, where an ALB needs 7 to 12 s.
"""

import csv
import dataclasses
import http.client
import os
import random
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from .health import Health, HealthCheck, Target, routable
from .network import Host

# HAProxy's equivalents of the ALB's algorithms. In HTTP mode, leastconn counts requests and not idle connections.
ALGORITHMS = {"round_robin": "roundrobin", "least_outstanding_requests": "leastconn"}

# Seconds for HAProxy to start, and to answer a command.
COMMAND_TIMEOUT = 60


@dataclasses.dataclass
class Group:
    """A target group. It has one backend per algorithm, so that changing the algorithm drops no connection."""

    name: str
    check: HealthCheck
    attributes: dict[str, str]
    # The number of each registered target's server in the backends.
    places: dict[Target, int] = dataclasses.field(default_factory=dict)

    @property
    def backend(self) -> str:
        """The backend that receives new requests."""
        return f"{self.name}-{ALGORITHMS[self.attributes.get('load_balancing.algorithm.type', 'round_robin')]}"

    def servers(self, target: Target) -> list[str]:
        return [f"{self.name}-{algorithm}/t{self.places[target]}" for algorithm in ALGORITHMS.values()]


def passes(target: Target, check: HealthCheck) -> bool:
    """Sends one health check on a new connection."""
    connection = http.client.HTTPConnection(target[0], check.port or target[1], timeout=check.timeout)
    try:
        connection.request("GET", check.path)
        with connection.getresponse() as response:
            response.read()
            return response.status == http.HTTPStatus.OK
    except (OSError, http.client.HTTPException):
        return False
    finally:
        connection.close()


class Node:
    """Runs in `host`, which is in a zone, or without one outside all zones. `scale` converts emulated seconds."""

    def __init__(self, folder: Path, name: str, scale: Callable[[float], float], host: Host | None = None) -> None:
        self.folder, self.name, self.scale, self.host = folder, name, scale, host
        self.socket, self.backends = folder / f"{name}.sock", folder / f"{name}.map"
        self.process: subprocess.Popen[bytes] | None = None
        self.lock = threading.RLock()
        # By group name: the targets that are not draining, and those that HAProxy sends requests to.
        self.health: dict[str, dict[Target, Health]] = {}
        self.enabled: dict[str, set[Target]] = {}

    def start(self, config: str, groups: Sequence[Group], idle_timeout: int, descriptors: Sequence[int] = ()) -> None:
        """Starts or restarts HAProxy. It inherits `descriptors`, and `config` may refer to $IDLE_TIMEOUT."""
        with self.lock:
            self.kill()
            file = self.folder / f"{self.name}.cfg"
            file.write_text(config)
            self.backends.write_text("".join(f"{group.name} {group.backend}\n" for group in groups))
            with open(self.folder / "logs" / f"{self.name}.log", "ab") as log:
                # Linux shares the CPU by session, and container health checks keep ours busy.
                self.process = subprocess.Popen(
                    [*(self.host.inside() if self.host else ()), "haproxy", "-db", "-f", str(file)],
                    env={**os.environ, "IDLE_TIMEOUT": f"{idle_timeout}s"},
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    pass_fds=descriptors,
                    start_new_session=True,
                )
            deadline = time.monotonic() + COMMAND_TIMEOUT
            while not self.command("show info"):
                if self.process.poll() is not None or time.monotonic() > deadline:
                    raise RuntimeError(f"HAProxy failed to start; see {log.name}")
                time.sleep(0.02)
            self.enabled.clear()
            for group in groups:
                self.route(group)

    def kill(self) -> None:
        with self.lock:
            if self.process:
                self.process.kill()
                self.process.wait()
                self.process = None

    def command(self, text: str) -> str:
        """HAProxy's answer to a command; empty if it is not running."""
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(COMMAND_TIMEOUT)
            try:
                connection.connect(str(self.socket))
                connection.sendall(f"{text}\n".encode())
                return b"".join(iter(lambda: connection.recv(65536), b"")).decode()
            except (FileNotFoundError, ConnectionError):
                return ""

    def statistics(self) -> list[dict[str, str]]:
        return list(csv.DictReader(self.command("show stat").removeprefix("# ").splitlines()))

    def enable(self, server: str, target: Target) -> None:
        address, port = target
        self.command(f"set server {server} addr {address} port {port}; set server {server} state ready")

    def select_backend(self, group: Group) -> None:
        self.command(f"set map {self.backends} {group.name} {group.backend}")

    def route(self, group: Group) -> None:
        """Sends new requests to the routable targets only. Requests in progress continue."""
        with self.lock:
            before, after = self.enabled.get(group.name, set()), routable(self.health.get(group.name, {}))
            for target in after - before:
                for server in group.servers(target):
                    self.enable(server, target)
            for target in before - after:
                self.command("; ".join(f"set server {server} state maint" for server in group.servers(target)))
            self.enabled[group.name] = after

    def register(self, group: Group, target: Target) -> None:
        with self.lock:
            self.health.setdefault(group.name, {})[target] = Health()
            self.route(group)
        threading.Thread(target=self.check, args=(group, target), daemon=True).start()

    def deregister(self, group: Group, target: Target) -> None:
        with self.lock:
            self.health.get(group.name, {}).pop(target, None)
            self.route(group)

    def health_of(self, group: Group, target: Target) -> Health | None:
        """None for a target that is draining or not registered."""
        return self.health.get(group.name, {}).get(target)

    def check(self, group: Group, target: Target) -> None:
        """Checks a target at a fixed rate until it is deregistered."""
        if self.host:
            self.host.enter()
            # The nodes of an ALB do not check in step.
            time.sleep(random.uniform(0, self.scale(group.check.interval)))
        while True:
            due = time.monotonic() + self.scale(group.check.interval)
            has_passed = passes(target, group.check)
            with self.lock:
                health = self.health_of(group, target)
                if health is None:
                    return
                self.health[group.name][target] = health.after(has_passed, group.check)
                self.route(group)
            time.sleep(max(0, due - time.monotonic()))
