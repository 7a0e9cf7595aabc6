"""Temporary PostgreSQL servers and gcache clusters on loopback, and their counters."""

import ctypes
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import redis

TIMEOUT_SECONDS = 120
# PostgreSQL refuses to run as root.
SERVER_USER = "nobody" if os.geteuid() == 0 else None
SETTINGS = """
listen_addresses = '127.0.0.1'
unix_socket_directories = ''
timezone = 'UTC'
fsync = off
shared_preload_libraries = 'pg_stat_statements'
"""


def run(*command: str | Path, **options: Any) -> subprocess.CompletedProcess[str]:
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, **options)
    if done.returncode:
        raise RuntimeError(f"{command[0]} failed: {done.stderr}")
    return done


def postgres_tool(name: str) -> str:
    installed = sorted(Path("/usr/lib/postgresql").glob(f"*/bin/{name}"))
    return str(installed[-1]) if installed else shutil.which(name) or sys.exit(f"PostgreSQL's {name} is not installed")


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


@contextmanager
def serve(
    command: Sequence[str | Path], log: Path, is_ready: Callable[[], object], user: str | None = None
) -> Iterator[int]:
    """Yields the ID of a server's process once it is ready."""
    with log.open("w") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output, user=user, cwd=log.parent)
    try:
        deadline, failure = time.monotonic() + TIMEOUT_SECONDS, ""
        while process.poll() is None and time.monotonic() < deadline:
            try:
                if is_ready():
                    break
            except (OSError, RuntimeError, redis.RedisError) as error:
                failure = str(error)
            time.sleep(0.2)
        else:
            raise RuntimeError(f"{command[0]} did not start: {failure}\n{log.read_text()[-4000:]}")
        yield process.pid
    finally:
        process.send_signal(signal.SIGINT)
        try:
            process.wait(15)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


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

    def own_seconds(pid: int) -> float:
        # The ticks in /proc are too coarse for many nearly idle backends.
        clock = ctypes.c_int()
        if error := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
            raise OSError(error, os.strerror(error))
        return time.clock_gettime(clock.value)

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


class Postgres:
    """A new server with the roles `app` and `cache`, or a copy of a stopped one. It ends with `stack`."""

    def __init__(self, stack: ExitStack, data: Path, wal_level: str, source: Path | None = None) -> None:
        [self.port] = free_ports(1)
        if source:
            run("cp", "-a", source, data)
        else:
            data.mkdir()
            if SERVER_USER:
                shutil.chown(data, SERVER_USER)
            flags = ["--no-sync", "--auth=trust", "--username=postgres", "--encoding=UTF8", "--locale=C"]
            run(postgres_tool("initdb"), *flags, data, user=SERVER_USER, cwd=data)
            with (data / "postgresql.conf").open("a") as config:
                config.write(SETTINGS)
        command = [postgres_tool("postgres"), f"-D{data}", f"--port={self.port}", f"--wal_level={wal_level}"]
        server = serve(command, data.with_suffix(".log"), lambda: self.psql("SELECT 1"), SERVER_USER)
        self.pid = stack.enter_context(server)
        if not source:
            self.psql("""CREATE EXTENSION pg_stat_statements; CREATE ROLE app LOGIN; CREATE ROLE cache LOGIN;
                GRANT CREATE ON SCHEMA public TO app;
                ALTER DEFAULT PRIVILEGES FOR ROLE app GRANT SELECT ON TABLES TO cache""")

    def url(self, role: str) -> str:
        return f"postgres://{role}@127.0.0.1:{self.port}/postgres"

    def psql(self, script: str, role: str = "postgres") -> str:
        return run(postgres_tool("psql"), "-XAtq", "-vON_ERROR_STOP=1", self.url(role), input=script).stdout.strip()


class Cluster:
    """Three nodes and a frontend that follow `database`. They end with `stack`."""

    def __init__(self, stack: ExitStack, gcache: Path, database: Postgres, groups: Path, *flags: str) -> None:
        origin = f"--origin={database.url('cache')}"
        database.psql(run(gcache, "changes", "sql", groups, origin).stdout)
        port, resp_port, self.admin_port = free_ports(3)
        self.url = f"redis://127.0.0.1:{resp_port}"
        command = [str(gcache), "dev", "--nodes=3", origin, f"--groups={groups}", *flags]
        command += ["--host=127.0.0.1", f"--port={port}", f"--resp-port={resp_port}", f"--admin-port={self.admin_port}"]
        self.pid = stack.enter_context(serve(command, groups.with_suffix(".log"), self.is_following))
        time.sleep(1)  # Nodes bypass the cache until their first barrier.

    def is_following(self) -> bool:
        return bool(self.metric("changes_spare_ready")) and 0 < self.metric("changes_lag_seconds") < 3

    def metric(self, name: str, label: str = "") -> float:
        """The sum of a metric's series whose labels contain `label`."""
        with closing(HTTPConnection("127.0.0.1", self.admin_port, timeout=TIMEOUT_SECONDS)) as connection:
            connection.request("GET", "/metrics")
            series = re.findall(rf"^gcache_{name}(\{{.*\}})? (\S+)$", connection.getresponse().read().decode(), re.M)
        if not series:
            raise RuntimeError(f"gcache has no metric gcache_{name}")
        return sum(float(value) for labels, value in series if label in labels)
