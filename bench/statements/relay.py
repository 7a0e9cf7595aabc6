"""Measures what `gcache proxy` costs for statements that it only relays, against PgBouncer, and its memory."""

import argparse
import re
import resource
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path
from statistics import median

import psycopg
from testkit import HOST, ROOT, Gcache, Postgres, Proxy, Supervisor, start_pgbouncer

from . import guide
from .network import Network
from .report import header, progress
from .servers import cpu_seconds, own_seconds, start_database

RESULTS = ROOT / "bench/results/relay.md"
CLIENTS = (1, 16)
QUERIES_PER_TURN = 8000
TRANSFER_BYTES = 1 << 30
ROW_BYTES = 1 << 13
POOLER = {"pool_mode": "session", "auth_type": "scram-sha-256", "log_connections": 0, "log_disconnections": 0}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("bench/statements/run", "%(prog)s GCACHE relay [OPTIONS]", __doc__)
    add = parser.add_argument
    add("gcache", type=Path, help="gcache executable")
    add("benchmark", choices=["relay"], help=argparse.SUPPRESS)
    add("--turns", type=int, default=7, help="turns of each side (%(default)s)")
    add("--connections", type=int, default=2000, help="idle connections; 0 omits the memory (%(default)s)")
    add("--out", type=Path, default=RESULTS, help=f"report file ({RESULTS.relative_to(ROOT)})")
    options = parser.parse_args()
    options.gcache = options.gcache.resolve()
    return options


def url(port: int) -> str:
    return f"postgres://app:gcache@{HOST}:{port}/postgres?sslmode=disable&gssencmode=disable"


def turn(supervisor: Supervisor, database: Postgres, side: tuple[int, int | None], flags: list[str]) -> list[float]:
    """The latency, the database's CPU and the relay's CPU for each query, in microseconds."""
    port, pid = side

    def used() -> list[float]:
        return [cpu_seconds(database.pid), own_seconds(pid) if pid else 0]

    before = used()
    output = supervisor.run("pgbench", "--select-only", "--no-vacuum", *flags, url(port)).stdout
    [latency_ms] = re.findall(r"latency average = ([\d.]+)", output)
    return [
        1000 * float(latency_ms),
        *(1e6 * (now - then) / QUERIES_PER_TURN for now, then in zip(used(), before, strict=True)),
    ]


def relaying(supervisor: Supervisor, database: Postgres, proxy: Proxy, turns: int) -> list[str]:
    sides: dict[str, tuple[int, int | None]] = {
        "Direct": (database.port, None),
        "PgBouncer": start_pgbouncer(supervisor, database.port, POOLER | {"default_pool_size": max(CLIENTS)}),
        "`gcache proxy`": (proxy.port, proxy.process.pid),
    }
    lines = ["| Per query, µs | Side | Latency | Database CPU | Relay CPU |", "| --- | --- | --: | --: | --: |"]
    for protocol in "simple", "prepared":
        for clients in CLIENTS:
            progress(f"{protocol}, {clients} clients")
            flags = [f"--protocol={protocol}", f"--client={clients}", f"--transactions={QUERIES_PER_TURN // clients}"]
            samples = defaultdict(list)
            for number in range(turns):
                for name in reversed(sides) if number % 2 else sides:
                    samples[name].append(turn(supervisor, database, sides[name], flags))
            for name in sides:
                cells = " | ".join(f"{median(it):.0f}" if any(it) else "" for it in zip(*samples[name], strict=True))
                lines.append(f"| {protocol.title()}, {clients} client{'s' * (clients > 1)} | {name} | {cells} |")
    outcomes = proxy.outcomes()
    return [
        *lines,
        "",
        f"The proxy relayed {outcomes['direct'] / outcomes.total():.1%} of the statements as faster than a hit.",
    ]


def memory(proxy: Proxy, count: int) -> list[str]:
    def kib(field: str) -> int:
        return int(re.findall(rf"{field}:\s*(\d+)", Path(f"/proc/{proxy.process.pid}/status").read_text())[0])

    progress("transferring")
    before, rows = kib("VmRSS"), TRANSFER_BYTES // ROW_BYTES
    with psycopg.connect(url(proxy.port), autocommit=True) as connection, connection.cursor() as cursor:
        cursor.execute("CREATE TEMP TABLE copied (n int)")
        with cursor.copy("COPY copied FROM STDIN") as copy:
            for _ in range(rows):
                copy.write(b"1".ljust(ROW_BYTES - 1) + b"\n")
        result = cursor.stream("SELECT repeat('x', %s) FROM generate_series(1, %s)", [ROW_BYTES, rows])
        assert sum(len(row) for (row,) in result) == TRANSFER_BYTES
    transfer_mib = (kib("VmHWM") - before) / 1024
    progress(f"opening {count} connections")
    before = kib("VmRSS")
    with ExitStack() as stack:
        for _ in range(count):
            connection = stack.enter_context(psycopg.connect(url(proxy.port), autocommit=True))
            connection.execute("SELECT abalance FROM pgbench_accounts WHERE aid = 1")
        idle_kib = (kib("VmRSS") - before) / count
    return [
        f"Each of {count:,} idle connections takes {idle_kib:.1f} KiB.",
        f"A `COPY` and a result of 1 GiB each raise the peak memory by {transfer_mib:.1f} MiB.",
    ]


def main() -> None:
    options = parse_arguments()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    lines = [header("Relaying", options.gcache, ["psycopg"])]
    with Supervisor() as supervisor:
        database = start_database(supervisor, "logical", None, f"--max_connections={options.connections + 100}")
        supervisor.run("pgbench", "--initialize", url(database.port))
        network = Network(supervisor, database, 0)
        gcache: Gcache = guide.start(supervisor, options.gcache, database, network, None, is_cluster=False)[0]
        proxy = guide.start_proxy(supervisor, gcache, network)
        lines += relaying(supervisor, database, proxy, options.turns)
        lines += memory(proxy, options.connections) if options.connections else []
    print(report := "\n".join(lines))
    options.out.write_text(report + "\n")


if __name__ == "__main__":
    main()
