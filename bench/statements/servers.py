"""The benchmarks' database and cluster configurations, and their counters."""

import ctypes
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from testkit import HOST, Cluster, Gcache, Postgres, Supervisor, free_ports

from .network import Network

ROLES = """CREATE ROLE app LOGIN PASSWORD 'gcache'; CREATE ROLE cache LOGIN PASSWORD 'gcache';
    GRANT CREATE ON SCHEMA public TO app;
    ALTER DEFAULT PRIVILEGES FOR ROLE app GRANT SELECT ON TABLES TO cache"""
TOKEN = "SELECT left(pg_walfile_name(pg_current_wal_insert_lsn()), 8) || ':' || pg_current_wal_insert_lsn()"


def own_seconds(pid: int) -> float:
    # The ticks in /proc are too coarse for many nearly idle backends.
    clock = ctypes.c_int()
    if error := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, os.strerror(error))
    return time.clock_gettime(clock.value)


def cpu_seconds(root: int) -> float:
    """CPU time of a process and its children, living or exited."""

    def family() -> tuple[list[int], int]:
        members, exited_ticks = [root], 0
        for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
            try:
                fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            except OSError:
                continue
            if pid == root:
                exited_ticks = int(fields[13]) + int(fields[14])
            elif int(fields[1]) == root:
                members.append(pid)
        return members, exited_ticks

    for _ in range(10):
        members, exited_ticks = family()
        try:
            living = sum(map(own_seconds, members))
        except OSError:
            continue
        # A child that exits meanwhile would count twice or not at all.
        if family() == (members, exited_ticks):
            return living + exited_ticks / os.sysconf("SC_CLK_TCK")
    raise RuntimeError(f"cannot read the CPU time of process {root}")


def set_cores(pid: int, database_cores: set[int], other_cores: set[int]) -> None:
    """Sets the affinity of a process and its descendants, any of which may exit meanwhile."""
    with suppress(FileNotFoundError, ProcessLookupError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with suppress(FileNotFoundError, ProcessLookupError):
                is_database = (thread / "comm").read_text() == "postgres\n"
                os.sched_setaffinity(int(thread.name), database_cores if is_database else other_cores)
                for child in (thread / "children").read_text().split():
                    set_cores(int(child), database_cores, other_cores)


@contextmanager
def database_core() -> Iterator[None]:
    """Gives the running PostgreSQL servers the last core, and the benchmark's other processes the rest, if any.

    On shared cores, the scheduler's placement can make a mere relay appear to add a third to the database's CPU.
    """
    cores = os.sched_getaffinity(0)
    set_cores(os.getpid(), {max(cores)}, cores - {max(cores)} or cores)
    try:
        yield
    finally:
        set_cores(os.getpid(), cores, cores)


def start_database(supervisor: Supervisor, wal_level: str, source: Path | None = None, *flags: str) -> Postgres:
    """A new server with the roles `app` and `cache`, or a copy of a stopped one. One per WAL level and supervisor."""
    database = Postgres(supervisor, "--", f"--wal_level={wal_level}", "--full_page_writes=on", *flags, name=wal_level)
    if source:
        supervisor.run("cp", "-a", source, database.directory)
    database.start()
    if not source:
        database.sql(ROLES)
    return database


def start_valkey(supervisor: Supervisor) -> tuple[str, int]:
    """Returns the server's URL and process ID."""
    [port] = free_ports(1)
    process = supervisor.start("valkey", "valkey-server", "--bind", HOST, "--port", str(port), "--save", "")
    supervisor.wait_for_log("valkey", "Ready to accept connections")
    return f"redis://{HOST}:{port}", process.pid


def start_hosts(supervisor: Supervisor, gcache: Path, network: Network, groups: Path) -> list[Gcache]:
    """Returns a frontend and three nodes, as processes whose gRPC and database connections cross `network`."""
    cluster = Cluster(supervisor, gcache, relay=network.relay if network.is_delayed else None)
    flags = [f"--origin={network.database_url('cache')}", "--bootstrap-expect=3"]
    cluster.start_nodes({f"node-{number}": flags for number in range(3)})
    cluster.apply(groups)
    return [*cluster.start_frontends({"frontend": []}), *cluster.nodes.values()]
