"""Records what `gcache setup` and its learning group leave behind. tests/it/compat/learning.rs uses the record."""

import itertools
import json
import re
import sys
import tarfile
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))

from testkit import Gcache, Postgres, Supervisor

from surface import call

SCHEMA = """
CREATE TABLE customers (id int PRIMARY KEY, name text, phone bigint);
CREATE TABLE orders (id int PRIMARY KEY, customer int, shop int, region int, status text, total int);
CREATE INDEX ON orders (customer);
CREATE TABLE items (id int PRIMARY KEY, price int);
INSERT INTO customers VALUES (1, 'Ann', 7001230001), (2, 'Bea', 7001230002);
INSERT INTO orders SELECT n, 1 + n % 2, 1 + n / 2 % 2, 1 + n / 4 % 2, (ARRAY['new', 'paid'])[1 + n / 8], 10 * n
    FROM generate_series(0, 15) n;
INSERT INTO items VALUES (1, 10);
"""

# Each can be repeated. The first moves rows between the filters, and the second changes only selected columns.
WRITES = [
    "UPDATE orders SET shop = 3 - shop, customer = 3 - customer WHERE id IN (0, 11)",
    "UPDATE orders SET total = total + 1; UPDATE items SET price = price + 1; UPDATE customers SET name = md5(name)",
]

FILTERS = ["customer = 1", "shop = 1", "region = 1", "status = 'new'"]
COMBINATIONS = [it for size in range(len(FILTERS)) for it in itertools.combinations(FILTERS, size + 1)]
ORDINARY = [
    "SELECT name FROM customers WHERE id = 1",
    "SELECT name, total FROM customers c JOIN orders o ON o.customer = c.id WHERE c.id IN (1, 3) ORDER BY o.id",
    *(f"SELECT id, total FROM orders WHERE {' AND '.join(it)} ORDER BY id" for it in COMBINATIONS),
]
IS_DONE = "CASE WHEN status <> 'new' THEN 1 ELSE 0 END"
# Recorded only if the release learns them.
UNUSUAL = [
    "SELECT name FROM customers WHERE 7001230001 = phone",
    f"SELECT {IS_DONE}, status, sum(total) FROM orders GROUP BY ROLLUP({IS_DONE}, status) ORDER BY 3, 2",
    "SELECT trim(BOTH '()' FROM items::text) FROM items WHERE id = 1",
]
AFTER_SNAPSHOT = "SELECT sum(price) FROM items"
SNAPSHOT_ENTRIES = 30


def learn(server: Gcache, token: str) -> list[str]:
    """Returns the statements that the group has learned. The last is only in the Raft log, the rest in a snapshot."""

    def served(*statements: str) -> list[str]:
        return [sql for sql in statements if call(server, "GCACHE.QUERY", "app", sql, token=token)]

    until = server.supervisor.until
    until("the statements are learned", lambda: set(ORDINARY) <= set(served(*UNUSUAL, *ORDINARY)))
    for _ in range(SNAPSHOT_ENTRIES):
        server.control("group", "reset", "app")
    until("the last statement is learned", lambda: served(AFTER_SNAPSHOT))
    return served(*ORDINARY, *UNUSUAL, AFTER_SNAPSHOT)


def dump(supervisor: Supervisor, database: Postgres) -> str:
    """SQL, without psql's commands, that recreates the roles and the database on a new test server."""
    roles = supervisor.run("pg_dumpall", "--roles-only", f"--dbname={database.url}").stdout
    objects = supervisor.run("pg_dump", "--create", "--inserts", database.url).stdout
    return re.sub(r"^(--.*|\\.*|CREATE DATABASE .*|\w+ ROLE postgres\b.*|)\n", "", roles + objects, flags=re.M)


def record_setup(executable: Path, out: Path) -> None:
    """Writes setup.tar.gz and workload.json."""
    with Supervisor() as supervisor:
        folder, database = supervisor.directory, Postgres(supervisor).start()
        database.sql(SCHEMA)
        supervisor.run(executable, "setup", f"--origin={database.url}", "--yes")
        flags = [f"--set=raft.snapshot_entries={SNAPSHOT_ENTRIES}", "--set=raft.kept_entries=5"]
        server = Gcache(
            supervisor, executable, "serve", "--config=gcache.toml", "--groups=groups.toml", "--id=n1", *flags
        )
        statements = learn(server.wait_ready(), (folder / "app.token").read_text().strip())
        learned = {it["name"]: it["sql"] for it in server.control("group", "report", "app")["learning"]["learned"]}
        supervisor.stop("serve")
        (folder / "database.sql").write_text(dump(supervisor, database))
        with tarfile.open(out / "setup.tar.gz", "w:gz") as archive:
            for name in ("gcache.toml", "groups.toml", "app.token", "gcache-data", "database.sql"):
                # RocksDB's diagnostic log describes the machine and is not data.
                archive.add(folder / name, name, filter=lambda file: None if "/LOG" in file.name else file)
    workload = {"port": database.port, "schema": SCHEMA, "writes": WRITES, "statements": statements, "learned": learned}
    (out / "workload.json").write_text(json.dumps(workload, indent=1) + "\n")
