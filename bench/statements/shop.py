"""Compares django-oscar with and without the hook, on two copies of one database."""

import difflib
import random
import re
import subprocess
import sys
import time
import tomllib
from concurrent.futures import Future, ProcessPoolExecutor
from datetime import UTC, datetime
from itertools import islice
from multiprocessing import get_context
from pathlib import Path
from statistics import fmean, median, quantiles

from testkit import TIMEOUT_SECONDS, Postgres, Supervisor, run

from . import application, catalogue
from .application import Page
from .report import progress
from .servers import Cluster, cpu_seconds, start_database
from .workload import Request, product_path, trace

# A multiple of the interval between slot copies.
IDLE_SECONDS = 10
STATEMENT_KINDS = {
    "Application's statements": "userid = 'app'::regrole AND query !~ 'AS token'",
    "Tokens and session checks": "userid = 'app'::regrole AND query ~ 'AS token'",
    "gcache's loads and consistency checks": "userid = 'cache'::regrole AND query ~ 'octet_length'",
    "gcache's probes and other statements": "userid = 'cache'::regrole AND query !~ 'octet_length'",
}
# Each puts a growing number on a product's page, where the pattern finds it.
WRITES = {
    r"Edition (\d+)": "UPDATE catalogue_product SET description = 'Edition {number}' WHERE id = {product}",
    r"\((\d+) available": "UPDATE partner_stockrecord SET num_in_stock = {number} WHERE product_id = {product}",
    r"Print (\d+)": """DELETE FROM catalogue_productattributevalue WHERE product_id = {product};
        INSERT INTO catalogue_productattributevalue (product_id, attribute_id, value_text)
        VALUES ({product}, 1, 'Print {number}')""",
}


class Shop:
    """An application process, its database, and the measurements of both."""

    def __init__(
        self, supervisor: Supervisor, folder: Path, database: Postgres, hook: dict[str, object] | None
    ) -> None:
        self.database = database
        self.worker = supervisor.enter_context(ProcessPoolExecutor(1, get_context("spawn")))
        self.worker.submit(application.start, folder, database.port, hook).result(TIMEOUT_SECONDS)
        self.pages: list[Page] = []

    def fetch(self, request: Request, now: datetime | None = None) -> Future[Page]:
        return self.worker.submit(application.fetch, request, now or datetime.now(UTC))

    def counters(self) -> dict[str, float]:
        return self.worker.submit(application.hook_counters).result(TIMEOUT_SECONDS)


def generate(folder: Path) -> None:
    with Supervisor() as supervisor:
        shop = Shop(supervisor, folder, start_database(supervisor, "replica"), None)
        shop.worker.submit(catalogue.generate).result()
        shop.database.sql("VACUUM (FREEZE, ANALYZE)")
        shop.database.stop()
        shop.database.directory.rename(folder / "template")


def record(gcache: Path, folder: Path, requests: list[Request]) -> str:
    """Writes shop.toml, and returns a summary of the accepted shapes."""
    with Supervisor() as supervisor:
        database, file = start_database(supervisor, "logical", folder / "template"), folder / "shop.sql"
        shop = Shop(supervisor, folder, database, {"mode": "record", "file": file, "record_literals": True})
        for request in requests:
            shop.fetch(request).result(TIMEOUT_SECONDS)
        done = run(gcache, "group", "init", "--origin", database.url_of("cache"), "--statements", file)
    (folder / "shop.toml").write_text(done.stdout)
    accepted, secrets, refused = len(tomllib.loads(done.stdout)["groups"]["shop"]["statements"]), 0, 0
    for lines, more, reason in re.findall(r"skipped lines? ([\d, ]+)(?:and (\d+) more)?: (.*)", done.stderr):
        count = len(lines.split()) + int(more or 0)
        progress(f"skipped {count}: {reason}")
        if "may hold secrets" in reason:
            secrets += count
        else:
            refused += count
    return f"{accepted} of {accepted + refused}, apart from {secrets} with secrets"


def idle_cores(shops: list[Shop]) -> list[float]:
    time.sleep(1)
    started_at, before = time.monotonic(), [cpu_seconds(shop.database.pid) for shop in shops]
    time.sleep(IDLE_SECONDS)
    seconds = time.monotonic() - started_at
    return [(cpu_seconds(shop.database.pid) - cpu) / seconds for shop, cpu in zip(shops, before, strict=True)]


def measure(shops: list[Shop], cluster: Cluster, requests: list[Request], rate: float) -> str:
    """Sends each request to both shops in turn, and returns a table."""
    idle_before, count = idle_cores(shops), len(requests)
    for shop in shops:
        shop.database.sql("SELECT pg_stat_statements_reset()")
    pids = [*(shop.database.pid for shop in shops), cluster.process.pid]
    before, started_at = list(map(cpu_seconds, pids)), time.monotonic()
    for number, request in enumerate(requests, 1):
        now = datetime.now(UTC)
        for shop in shops if number % 2 else reversed(shops):
            shop.pages.append(shop.fetch(request, now).result(TIMEOUT_SECONDS))
        time.sleep(max(0, started_at + number / rate - time.monotonic()))
    seconds = time.monotonic() - started_at
    *used, cluster_cpu = (cpu_seconds(pid) - cpu for pid, cpu in zip(pids, before, strict=True))
    sums = ", ".join(f"sum(calls) FILTER (WHERE {condition})" for condition in STATEMENT_KINDS.values())
    calls = [shop.database.sql(f"SELECT {sums} FROM pg_stat_statements").split("|") for shop in shops]
    # The lower sample, so that an autovacuum run is not deducted as idle cost.
    idle = [min(pair) for pair in zip(idle_before, idle_cores(shops), strict=True)]

    def column(side: int) -> dict[str, float]:
        pages = shops[side].pages[-count:]
        latencies = [1000 * page.seconds for page in pages]
        statements = {kind: int(total or 0) / count for kind, total in zip(STATEMENT_KINDS, calls[side], strict=True)}
        return {
            "PostgreSQL CPU in total, ms": 1000 * used[side] / count,
            "PostgreSQL CPU above idle, ms": 1000 * (used[side] - idle[side] * seconds) / count,
            "Statements in total": sum(statements.values()),
            "Statements without probes": sum(list(statements.values())[:-1]),
            **statements,
            "Median latency, ms": median(latencies),
            "Mean latency, ms": fmean(latencies),
            "p95 latency, ms": quantiles(latencies, n=20)[-1],
            "Application CPU, ms": 1000 * fmean(page.cpu_seconds for page in pages),
            "gcache CPU, ms": 1000 * cluster_cpu / count if side else 0,
        }

    rows = "\n".join(
        f"| {name} | {direct:.1f} | {hooked:.1f} | {f'{hooked / direct - 1:+.1%}' if direct else ''} |"
        for (name, direct), hooked in zip(column(0).items(), column(1).values(), strict=True)
    )
    return f"""\
Each side served {count / seconds:.1f} pages/s, of {rate:g} scheduled.
Idle, PostgreSQL used {idle[0]:.2%} of a core without gcache and {idle[1]:.2%} with it.

| Per page | Direct | With the hook | Change |
|---|--:|--:|--:|
{rows}"""


def count_different(requests: list[Request], direct: Shop, hooked: Shop) -> int:
    different = 0
    for request, expected, actual in zip(requests, direct.pages, hooked.pages, strict=True):
        if expected.text != actual.text:
            different += 1
            lines = difflib.unified_diff(expected.text.splitlines(), actual.text.splitlines(), n=0, lineterm="")
            progress("\n".join([f"{request} differs:", *islice(lines, 12)]))
    return different


def count_stale(shop: Shop, pages: int) -> int:
    """psql commits a change just before each request for a cached page, and another one during the request."""
    rng, numbers, stale = random.Random(1), iter(range(1000, sys.maxsize)), 0
    committed: dict[int, dict[str, int]] = {product: {} for product in (1, 2, 3)}
    command = shop.database.psql("app")
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as psql:

        def write(product: int) -> None:
            pattern, number = rng.choice(list(WRITES)), next(numbers)
            statements = WRITES[pattern].format(product=product, number=number)
            print(f"BEGIN; {statements}; COMMIT; SELECT 'done';", file=psql.stdin, flush=True)
            if not psql.stdout or psql.stdout.readline() != "done\n":
                raise RuntimeError("psql failed to commit")
            committed[product][pattern] = number

        for product in committed:
            page = shop.fetch(Request("product", product_path(product))).result(TIMEOUT_SECONDS)
        for product in rng.choices(list(committed), k=pages):
            write(product)
            expected, response = dict(committed[product]), shop.fetch(Request("product", product_path(product)))
            time.sleep(rng.uniform(0, page.seconds))
            write(product)
            page = response.result(TIMEOUT_SECONDS)
            shown = {pattern: min(map(int, re.findall(pattern, page.text)), default=0) for pattern in expected}
            stale += any(shown[pattern] < number for pattern, number in expected.items())
    return stale


def describe_reads(before: dict[str, float], after: dict[str, float]) -> str:
    return ", ".join(f"{after[name] - before[name]:,} {name}" for name in ("hits", "misses", "uncached", "errors"))


def report(gcache: Path, folder: Path, pages: int, rate: float, seed: int) -> tuple[str, bool]:
    """Returns the results, and whether every page was correct."""
    requests, half, contended = list(islice(trace(seed), pages)), pages // 2, pages // 8
    progress("generating the shop")
    generate(folder)
    progress("recording statements")
    shapes = record(gcache, folder, list(islice(trace(seed + 1), pages // 4)))
    with Supervisor() as supervisor:
        database = start_database(supervisor, "logical", folder / "template")
        cluster = Cluster(supervisor, gcache, database, folder / "shop.toml")
        hooked = Shop(
            supervisor, folder, database, {"mode": "serve", "group": "shop", "roles": ["app"], "url": cluster.url}
        )
        direct = Shop(supervisor, folder, start_database(supervisor, "replica", folder / "template"), None)
        shops, resets = [direct, hooked], cluster.metric("changes_resets_total")
        progress("warming up")
        for request in requests[:half]:
            now = datetime.now(UTC)
            for shop, response in [(shop, shop.fetch(request, now)) for shop in shops]:
                shop.pages.append(response.result(TIMEOUT_SECONDS))
        progress("measuring")
        warm = hooked.counters()
        table = measure(shops, cluster, requests[half:], rate)
        measured = hooked.counters()
        progress("writing with psql")
        different, stale = count_different(requests, direct, hooked), count_stale(hooked, contended)
        text = f"""\
The last {pages - half} of {pages} pages after a cold start, with seed {seed}.
{table}

| Check | Result |
|---|---|
| Reads of the measured pages | {describe_reads(warm, measured)} |
| Shapes accepted from {pages // 4} recorded pages | {shapes} |
| Pages that differ, apart from CSRF tokens and the time of rendering | {different} of {pages} |
| Pages that missed an earlier commit by psql | {stale} of {contended} |
| Reads of those {contended} pages | {describe_reads(measured, hooked.counters())} |
| Group resets | {cluster.metric("changes_resets_total") - resets:.0f} |
"""
    return text, not (different or stale)
