"""Measures `gcache setup`, its repetition and its undo on many tables, beside live transactions."""

import argparse
import os
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event
from typing import NamedTuple

import psycopg
from testkit import ROOT, Postgres, Supervisor

from .report import header, progress
from .servers import start_database

RESULTS = ROOT / "bench/results/setup.md"
CLIENTS = 4
TABLES_PER_TRANSACTION = 3
THINK_SECONDS = 0.01
BASELINE_SECONDS = 5
TIMEOUT_SECONDS = 1800

TABLE = """CREATE TABLE t{0} (id int PRIMARY KEY, parent int, total int); CREATE INDEX ON t{0} (parent);
    INSERT INTO t{0} SELECT n, n, 0 FROM generate_series(0, 99) n;"""
PREPARED = "SELECT (SELECT count(*) FROM pg_publication_rel), count(*) FROM pg_class WHERE relreplident = 'f'"


class Step(NamedTuple):
    title: str
    flags: list[str] | None
    leaves_prepared: bool


class Transaction(NamedTuple):
    seconds: float
    has_failed: bool


STEPS = [
    Step("No command", None, False),
    Step("Setup", [], True),
    Step("Repeated setup", [], True),
    Step("Undo", ["--undo"], False),
]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("bench/statements/run", "%(prog)s GCACHE setup [OPTIONS]", __doc__)
    add = parser.add_argument
    add("gcache", type=Path, help="gcache executable")
    add("benchmark", choices=["setup"], help=argparse.SUPPRESS)
    add("--tables", type=int, default=1000, help="number of tables (%(default)s)")
    add("--out", type=Path, help=f"report file ({RESULTS.relative_to(ROOT)}, without options)")
    options = parser.parse_args()
    options.gcache = options.gcache.resolve()
    if not (options.gcache.is_file() and os.access(options.gcache, os.X_OK)):
        parser.error(f"{options.gcache} is not an executable")
    if options.tables < 1:
        parser.error("--tables must be positive")
    if options.out and not options.out.parent.is_dir():
        parser.error(f"{options.out.parent} is not a directory")
    return options


def transact(url: str, tables: int, client: int, stop: Event) -> list[Transaction]:
    """Each client updates its own rows, so only the setup can make it wait."""
    generator, transactions = random.Random(client), list[Transaction]()
    with psycopg.connect(url, autocommit=True, prepare_threshold=None) as connection:
        while not (transactions and stop.is_set()) and not connection.closed:
            began, has_failed = time.monotonic(), False
            try:
                with connection.transaction():
                    for table in generator.choices(range(tables), k=TABLES_PER_TRANSACTION):
                        connection.execute(f"UPDATE t{table} SET total = total + 1 WHERE id = %s", [client])
                        time.sleep(THINK_SECONDS)
            except psycopg.Error as error:
                progress(f"a transaction failed: {error}")
                has_failed = True
            transactions.append(Transaction(time.monotonic() - began, has_failed))
    return transactions


def measure(
    supervisor: Supervisor, database: Postgres, options: argparse.Namespace, step: Step
) -> tuple[float, list[Transaction]]:
    """Returns the step's duration in seconds, and the transactions that ran meanwhile."""
    stop = Event()
    with ThreadPoolExecutor(CLIENTS) as pool:
        clients = [pool.submit(transact, database.url_of("app"), options.tables, n, stop) for n in range(CLIENTS)]
        began = time.monotonic()
        try:
            if step.flags is None:
                time.sleep(BASELINE_SECONDS)
            else:
                flags = [f"--origin={database.url}", "--yes", *step.flags]
                supervisor.run(options.gcache, "setup", *flags, timeout=TIMEOUT_SECONDS)
        finally:
            stop.set()
        seconds = time.monotonic() - began
    expected = options.tables if step.leaves_prepared else 0
    if (found := database.sql(PREPARED)) != f"{expected}|{expected}":
        sys.exit(f"{step.title}: expected {expected} tables that are published and have FULL, but found {found}")
    return seconds, [transaction for client in clients for transaction in client.result()]


def main() -> None:
    options, failures = parse_arguments(), 0
    lines = [
        header("Setup", options.gcache, ["psycopg"]),
        f"| {options.tables:,} tables, with fsync | Time | Live transactions | Failed | Longest |",
        "| --- | --: | --: | --: | --: |",
    ]
    with Supervisor() as supervisor:
        database = start_database(supervisor, "logical", None, "--fsync=on")
        database.sql("DROP OWNED BY cache; DROP ROLE cache")
        for first in range(0, options.tables, 100):
            database.sql("".join(map(TABLE.format, range(options.tables)[first : first + 100])), "app")
        database.sql("ANALYZE; CHECKPOINT")
        for step in STEPS:
            progress(step.title)
            seconds, transactions = measure(supervisor, database, options, step)
            failed, longest_ms = sum(it.has_failed for it in transactions), 1000 * max(transactions).seconds
            lines.append(f"| {step.title} | {seconds:.1f} s | {len(transactions):,} | {failed} | {longest_ms:.0f} ms |")
            failures += failed
    print(report := "\n".join(lines))
    if options.out or not sys.argv[3:]:
        (options.out or RESULTS).write_text(report + "\n")
    if failures:
        sys.exit(f"{failures} transactions failed")


if __name__ == "__main__":
    main()
