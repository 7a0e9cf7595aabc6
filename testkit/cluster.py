"""A cluster whose nodes and frontends are separate processes."""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Literal

from .gcache import Gcache, free_ports
from .processes import HOST, Supervisor


class Cluster:
    """Every node that has been started is a seed. A process can be started again after the supervisor has stopped it.

    With `host_of`, a process listens on the default ports of the address for its name. Otherwise it listens on free
    ports of HOST, and `relay(target_port, port)` can forward the port that a node advertises to its gRPC port.
    """

    def __init__(
        self,
        supervisor: Supervisor,
        executable: Path,
        host_of: Callable[[str], str] | None = None,
        relay: Callable[[int, int], object] | None = None,
    ) -> None:
        self._supervisor, self._executable, self._host_of, self._relay = supervisor, executable, host_of, relay
        self.nodes: dict[str, Gcache] = {}
        self._ports: dict[str, int] = {}

    def start_nodes(self, flags: Mapping[str, Sequence[str]], *, wait: bool = True) -> None:
        """`flags` are by node name. The nodes start together, because none is ready without a quorum."""
        if not self._host_of:
            self._ports = dict(zip(flags, free_ports(len(flags)), strict=True)) | self._ports
        seeds = self._seeds(*flags)
        for name in flags:
            port, own = self._ports.get(name), [f"--id={name}", "--data-dir=data", *flags[name]]
            if port and self._relay:
                node = self._start("node", name, seeds, [*own, f"--set=node.advertise_grpc_port={port}"])
                self._relay(node.grpc_port, port)
            else:
                node = self._start("node", name, seeds, own, port)
            # Not in place, because another thread may be iterating.
            self.nodes = self.nodes | {name: node}
        for name in flags if wait else ():
            self.nodes[name].wait_ready()

    def start_frontends(self, flags: Mapping[str, Sequence[str]]) -> list[Gcache]:
        """`flags` are by frontend name. Returns once all are ready."""
        started = [self._start("frontend", name, self._seeds(), flags[name]) for name in flags]
        return [frontend.wait_ready() for frontend in started]

    def apply(self, groups: str | Path) -> None:
        """Applies a groups file."""
        self._supervisor.run(self._executable, "group", "apply", groups, f"--seeds={self._seeds()}")

    def _seeds(self, *new: str) -> str:
        names = sorted({*self.nodes, *new})
        return ",".join(self._host_of(it) if self._host_of else f"{HOST}:{self._ports[it]}" for it in names)

    def _start(
        self, role: Literal["node", "frontend"], name: str, seeds: str, flags: Sequence[str], port: int | None = None
    ) -> Gcache:
        host = self._host_of(name) if self._host_of else ""
        supervisor, executable = self._supervisor, self._executable
        return Gcache(supervisor, executable, role, *flags, name=name, host=host, seeds=seeds, grpc_port=port)
