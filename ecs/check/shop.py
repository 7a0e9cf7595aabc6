"""One process of the application of faults.py: `shop.py DIRECTORY NUMBER DATABASE_URL [HOOK_OPTIONS]`.

It renders pages at a fixed rate, and appends a JSON line for each to a file. Each process publishes how many orders it
has committed for each shop, so that a page can prove that it reflects every earlier commit.
"""

import itertools
import json
import mmap
import random
import sys
import time
from array import array
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from typing import Any

import django
from django.conf import settings
from django.db import connection
from django.http import HttpRequest
from psycopg.conninfo import conninfo_to_dict

PROCESSES, SHOPS = 4, 20
PAGES_PER_SECOND, PAGES_PER_WRITE = 4, 16
# Each returns the shop, and the number of its orders.
REPORTS = [
    "SELECT min(shop), count(*), sum(total) FROM orders WHERE shop = %s",
    "SELECT max(shop), count(*), count(DISTINCT total) FROM orders WHERE shop = %s",
    "SELECT shop, count(*), avg(total) FROM orders WHERE shop = %s GROUP BY shop",
]
NAME = "SELECT name FROM shops WHERE id = %s"


def create(directory: Path, orders_per_shop: int, execute: Callable[[str], object]) -> None:
    """Creates the tables, and the file of commits, in which the first process has the initial orders."""
    # Without parallel plans, a report's cost is proportional to its orders.
    execute(f"""CREATE TABLE shops AS SELECT id, 'Shop ' || id AS name FROM generate_series(0, {SHOPS - 1}) AS id;
ALTER TABLE shops ADD PRIMARY KEY (id);
CREATE TABLE orders (id serial PRIMARY KEY, shop int NOT NULL, total int NOT NULL) WITH (parallel_workers = 0);
INSERT INTO orders (shop, total) SELECT n % {SHOPS}, n % 997 FROM generate_series(1, {SHOPS * orders_per_shop}) AS n;
CREATE INDEX ON orders (shop);
VACUUM ANALYZE shops, orders""")
    commits = array("q", [orders_per_shop] * SHOPS + [0] * SHOPS * (PROCESSES - 1))
    (directory / "commits").write_bytes(commits.tobytes())


class Shop:
    def __init__(self, directory: Path, number: int) -> None:
        with (directory / "commits").open("r+b") as file:
            self._commits = memoryview(mmap.mmap(file.fileno(), 0)).cast("q")
        self._number = number

    def show(self, shop: int) -> str:
        committed = sum(self._commits[shop::SHOPS])
        with connection.cursor() as cursor:
            reports = [cursor.execute(text, [shop]).fetchone() for text in REPORTS]
            names = cursor.execute(NAME, [shop]).fetchall()
        if names != [(f"Shop {shop}",)] or any(row[0] != shop for row in reports):
            return "failed: rows of another shop"
        return "ok" if all(row[1] >= committed for row in reports) else "stale"

    def order(self, shop: int) -> str:
        with connection.cursor() as cursor:
            cursor.execute("INSERT INTO orders (shop, total) VALUES (%s, 1)", [shop])
        self._commits[self._number * SHOPS + shop] += 1
        return "ok"


def handle(method: str, view: Callable[[int], str], shop: int) -> str:
    request = HttpRequest()
    request.method = method
    wrap: Any = import_module("gcache_django").middleware if settings.GCACHE else lambda it: it
    try:
        return str(wrap(lambda _: view(shop))(request))
    except Exception as error:
        connection.close()
        return f"failed: {error!r}"


def main(directory: Path, number: int, url: str, hook: Any) -> None:
    parameters = conninfo_to_dict(url)
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": parameters.pop("dbname"), "OPTIONS": parameters}
    apps = ["gcache_django"] if hook else []
    settings.configure(DATABASES={"default": database}, INSTALLED_APPS=apps, GCACHE=hook, TIME_ZONE="UTC")
    django.setup()
    application, rng, due_at = Shop(directory, number), random.Random(number), time.time()
    with (directory / f"pages-{number}").open("a", buffering=1) as pages:
        for page in itertools.count(number * PAGES_PER_WRITE // PROCESSES):
            # At fixed offsets, the same processes would always compete for a core, and others never.
            offset = rng.random() / PAGES_PER_SECOND
            time.sleep(max(due_at + offset - time.time(), 0))
            started_at, shop = time.time(), rng.randrange(SHOPS)
            outcome = "ok" if page % PAGES_PER_WRITE else handle("POST", application.order, shop)
            outcome = handle("GET", application.show, shop) if outcome == "ok" else outcome
            print(json.dumps([started_at, time.time() - started_at, outcome]), file=pages)
            due_at = max(due_at, started_at - offset - 1 / PAGES_PER_SECOND) + 1 / PAGES_PER_SECOND


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]), sys.argv[3], json.loads(sys.argv[4]) if sys.argv[4:] else None)
