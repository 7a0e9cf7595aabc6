"""Measures `gcache proxy` under pgbench, against a direct connection and PgBouncer, and its memory."""

import argparse
import asyncio
import re
import resource
from collections import defaultdict
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

import psycopg
from testkit import HOST, ROOT, Postgres, Proxy, Supervisor, start_pgbouncer

from . import crowd, guide
from .neighbors import PGBOUNCER_SETTINGS
from .network import Network
from .report import header, progress
from .servers import cpu_seconds, database_core, own_seconds, start_database

RESULTS = ROOT / "bench/results/relay.md"
TRANSFER_BYTES = 1 << 30
ROW_BYTES = 1 << 13
DIRECT, PGBOUNCER, PROXY = "Direct", "PgBouncer", "`gcache proxy`"
# The statement of `pgbench --select-only`. An alias makes it another shape.
READ = "\\set aid random(1, 100000)\nSELECT abalance{alias} FROM pgbench_accounts WHERE aid = :aid;\n"
WRITE = "\\set aid random(1, 100000)\nINSERT INTO pgbench_history (aid, delta) VALUES (:aid, 1);\n"
READS_PER_CONNECTION = 10


class Workload(NamedTuple):
    title: str
    flag: str
    # One statement of the script, which has it once for each shape.
    statement: str = READ
    # Its turns are shorter by this factor.
    cost: int = 1
    # With --connect.
    reads_per_connection: int | None = None


WORKLOADS = {
    "simple": Workload("Simple reads", "--protocol=simple"),
    "extended": Workload("Extended reads", "--protocol=extended"),
    "prepared": Workload("Client-prepared reads", "--protocol=prepared"),
    "unique": Workload(
        "Reads that never repeat", "--protocol=simple", "\\set n random(1, 1e15)\n" + READ.format(alias=" AS a:n")
    ),
    "writes": Workload("Writes", "--protocol=simple", WRITE),
    "connect": Workload(f"A connection for {READS_PER_CONNECTION} reads", "--connect", READ, 10, READS_PER_CONNECTION),
    "connect-each": Workload("A connection for each read", "--connect", READ, 50, 1),
}


class Sample(NamedTuple):
    """The means of a turn, per statement."""

    latency_us: float
    database_us: float
    relay_us: float
    prepared_share: float


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("bench/statements/run", "%(prog)s GCACHE relay [WORKLOADS] [OPTIONS]", __doc__)
    add = parser.add_argument
    add("gcache", type=Path, help="gcache executable")
    add("benchmark", choices=["relay"], help=argparse.SUPPRESS)
    add("workloads", nargs="*", help=f"workloads to run: {', '.join(WORKLOADS)} (all)")
    add("--turns", type=int, default=7, help="turns of each workload and side (%(default)s)")
    add("--statements", type=int, default=20_000, help="statements of all clients in a turn (%(default)s)")
    add("--clients", type=int, default=1, help="concurrent connections (%(default)s)")
    add("--shapes", type=int, default=1, help="different reads that each client sends in turn (%(default)s)")
    add("--pool", type=int, metavar="N", help="server connections of PgBouncer, and of the proxy with --pool (no pool)")
    add("--round-trip", type=float, default=0, metavar="MS", help="round trip to the database (0)")
    add("--connections", type=int, default=2000, help="idle or waiting clients; 0 omits the memory (%(default)s)")
    add("--out", type=Path, default=RESULTS, help=f"report file ({RESULTS.relative_to(ROOT)})")
    options = parser.parse_intermixed_args()
    options.gcache, options.workloads = options.gcache.resolve(), options.workloads or list(WORKLOADS)
    if unknown := [name for name in options.workloads if name not in WORKLOADS]:
        parser.error(f"unknown workload '{unknown[0]}'; choose from {', '.join(WORKLOADS)}")
    if min(options.turns, options.statements, options.clients, options.shapes) < 1:
        parser.error("--turns, --statements, --clients and --shapes must be positive")
    if not 0 <= options.round_trip <= 100 or options.connections < 0:
        parser.error("--round-trip must be from 0 to 100, and --connections at least 0")
    return options


def url(port: int) -> str:
    return f"postgres://app:gcache@{HOST}:{port}/postgres?sslmode=disable&gssencmode=disable"


class Bench:
    """One database, and the three ways to reach it."""

    def __init__(self, supervisor: Supervisor, database: Postgres, options: argparse.Namespace) -> None:
        self._supervisor, self._database, self._options = supervisor, database, options
        self.network = Network(supervisor, database, options.round_trip)
        size = options.pool or options.clients
        pool = ["--pool", f"--pool-size={size}"] * bool(options.pool)
        self.proxy = guide.start_proxy(supervisor, options.gcache, self.network, *pool)
        # PgBouncer may count a closed client a little longer.
        limits = {"default_pool_size": size, "max_client_conn": 2 * options.clients + 100}
        # The port and the process ID of each.
        self.sides: dict[str, tuple[int, int | None]] = {
            DIRECT: (self.network.database_port, None),
            PGBOUNCER: start_pgbouncer(supervisor, self.network.database_port, PGBOUNCER_SETTINGS | limits),
            PROXY: (self.proxy.port, self.proxy.process.pid),
        }

    def turn(self, workload: Workload, side: str, seed: int) -> Sample:
        (port, pid), clients, shapes = self.sides[side], self._options.clients, self._options.shapes
        length = workload.reads_per_connection or shapes
        script = (workload.statement.format(alias=f" AS a{it % shapes}" * (shapes > 1)) for it in range(length))
        (self._supervisor.directory / "turn.pgbench").write_text("".join(script))
        repetitions = max(1, self._options.statements // (workload.cost * clients * length))
        flags = [workload.flag, f"--client={clients}", f"--transactions={repetitions}", f"--random-seed={seed}"]

        def used() -> list[float]:
            return [1e6 * cpu_seconds(self._database.pid), 1e6 * own_seconds(pid) if pid else 0]

        def prepared() -> float:
            return guide.proxy_counters(self.proxy)["prepared"] if side == PROXY else 0

        before = [prepared(), *used()]
        output = self._supervisor.run("pgbench", "--no-vacuum", "--file=turn.pgbench", *flags, url(port)).stdout
        after, count = used(), clients * repetitions * length
        share, *cpu = ((now - then) / count for now, then in zip([prepared(), *after], before, strict=True))
        # The reported latency has fewer digits.
        [rate] = re.findall(r"tps = ([\d.]+)", output)
        return Sample(1e6 * clients / (float(rate) * length), cpu[0], cpu[1], share)


def measure(bench: Bench, options: argparse.Namespace) -> dict[tuple[str, str], list[Sample]]:
    """By workload and side. Each round has one turn of each, and the sides of a round have the same seed."""
    order, samples = [(name, side) for name in options.workloads for side in bench.sides], defaultdict(list)
    for number in range(options.turns):
        progress(f"turn {number + 1} of {options.turns}")
        for name, side in reversed(order) if number % 2 else order:
            samples[name, side].append(bench.turn(WORKLOADS[name], side, number + 1))
    return samples


def table(samples: dict[tuple[str, str], list[Sample]]) -> list[str]:
    """Compares the turns of each round, and takes the medians afterwards."""
    columns = ["Latency", "Against PgBouncer", "Database CPU", "Saved", "Relay CPU", "Prepared"]
    lines = [f"| Per statement, µs | Side | {' | '.join(columns)} |", "| --- | --- |" + " --: |" * len(columns)]
    for (name, side), own in samples.items():
        latency, database, relay, prepared = map(median, zip(*own, strict=True))
        ratio = median(a.latency_us / b.latency_us for a, b in zip(own, samples[name, PGBOUNCER], strict=True))
        savings = [1 - a.database_us / b.database_us for a, b in zip(own, samples[name, DIRECT], strict=True)]
        saved = f"{median(savings):.0%} ({min(savings):.0%} to {max(savings):.0%})"
        cells = [WORKLOADS[name].title, side, f"{latency:.0f}", f"{ratio:.3f}×" * (side != PGBOUNCER)]
        cells += [f"{database:.1f}", *([saved, f"{relay:.1f}"] if side != DIRECT else ["", ""])]
        lines.append(f"| {' | '.join(cells)} | {f'{prepared:.0%}' * (side == PROXY)} |")
    lines.append("")
    for name in "simple", "extended":
        if (name, DIRECT) in samples and ("prepared", DIRECT) in samples:
            rounds = [*zip(samples[name, DIRECT], samples[name, PROXY], samples["prepared", DIRECT], strict=True)]
            by_proxy, by_client = (median(1 - it[n].database_us / it[0].database_us for it in rounds) for n in (1, 2))
            lines.append(
                f"Of the database's CPU for {name} reads, the proxy saves {by_proxy:.0%}, "
                f"and `--protocol=prepared` on a direct connection {by_client:.0%}."
            )
    return lines


def status_kib(proxy: Proxy, field: str) -> int:
    return int(re.findall(rf"{field}:\s*(\d+)", Path(f"/proc/{proxy.process.pid}/status").read_text())[0])


def memory(proxy: Proxy, count: int) -> list[str]:
    kib = partial(status_kib, proxy)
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
    lines = [header("The proxy under pgbench", options.gcache, ["psycopg"], has_database_core=True)]
    with Supervisor() as supervisor:
        limit = (2 * options.pool if options.pool else options.connections) + 3 * options.clients + 100
        # A vacuum or a checkpoint would fall into only some turns.
        flags = f"--max_connections={limit}", "--autovacuum=off", "--checkpoint_timeout=1d"
        database = start_database(supervisor, "replica", None, *flags)
        supervisor.run("pgbench", "--initialize", url(database.port))
        supervisor.enter_context(database_core())
        bench = Bench(supervisor, database, options)
        lines += table(measure(bench, options))
        if options.round_trip:
            lines.append(f"The measured round trip is {bench.network.measured_round_trip_ms():.2f} ms.")
        if options.connections and options.pool:
            resident = partial(status_kib, bench.proxy, "VmRSS")
            lines += asyncio.run(crowd.measure(bench.proxy, options.connections, options.pool, resident))
        elif options.connections:
            lines += memory(bench.proxy, options.connections)
    print(report := "\n".join(lines))
    options.out.write_text(report + "\n")


if __name__ == "__main__":
    main()
