"""Measures whether results that writes have made unreachable displace live ones."""

import math
import random
import time
from collections import defaultdict
from pathlib import Path
from statistics import fmean

import psycopg
import redis
from testkit import HOST, TIMEOUT_SECONDS, Gcache, Postgres, Supervisor

from .servers import start_database

GROUPS = """[groups.pages]
ttl = "1h"
follow = true
max_value_bytes = 65536
statements.page = "SELECT revision, body FROM pages WHERE id = $1"
"""
TOKEN = "SELECT left(pg_walfile_name(pg_current_wal_insert_lsn()), 8) || ':' || pg_current_wal_insert_lsn()"
BODY_BYTES = 2000
FILLS = 10
ROUNDS_PER_FILL = 20
# How often a result is read before a write makes it obsolete.
READS_PER_REVISION = (1, 1, 1, 1, 1, 2, 2, 3, 8, 20)
PIPELINE_DEPTH = 32
# Longer than the interval at which nodes update the cache's metrics.
METRICS_SECONDS = 1.5
# So that only eviction causes misses, even on a busy machine.
LONG_WAITS = ("--set=resp.deadline=10s", "--set=changes.wait=1s", "--set=pipeline.ping_timeout=5s")


def start(supervisor: Supervisor, gcache: Path, database: Postgres, groups: Path, memory_mib: int) -> Gcache:
    """Three nodes and a frontend that follow `database`."""
    database.publish(gcache, groups.read_text())
    flags = [f"--origin={database.url_of('cache')}", f"--groups={groups}", f"--set=node.memory={memory_mib}MiB"]
    cluster = Gcache(supervisor, gcache, "dev", "--nodes=3", *flags, *LONG_WAITS).wait_ready()
    supervisor.until("the spare has a replication slot", lambda: cluster.metric("changes_spare_ready"))
    return cluster


def measure(database: Postgres, cluster: Gcache, budget: int, live_share: float, is_reread: bool) -> dict[str, str]:
    """Returns a column of the report. `budget` is the size of the small cache in bytes."""
    rng, capacity = random.Random(1), budget / BODY_BYTES
    per_round = math.ceil(capacity / ROUNDS_PER_FILL)
    unchanged = range(int(capacity * live_share) - per_round)
    changing, revision = range(unchanged.stop, unchanged.stop + per_round), 0
    # By fill, and by whether the row is unchanged. Fill 0 has no writes.
    hits: dict[tuple[int, bool], list[bool]] = defaultdict(list)
    loaded: set[tuple[int, int]] = set()
    with (
        psycopg.connect(database.url_of("app"), autocommit=True) as writer,
        redis.Redis(HOST, cluster.resp_port, protocol=2, socket_timeout=TIMEOUT_SECONDS) as client,
    ):

        def read(rows: list[int], fill: int) -> None:
            [(token,)] = writer.execute(TOKEN)
            for start in range(0, len(rows), PIPELINE_DEPTH):
                batch = [(row, 0 if row in unchanged else revision) for row in rows[start : start + PIPELINE_DEPTH]]
                pipeline = client.pipeline(transaction=False)
                for row, _ in batch:
                    pipeline.execute_command("GCACHE.GET", f"pages:page/{row}", "AFTER", token)
                for (row, expected), (value, status, _) in zip(batch, pipeline.execute(), strict=True):
                    if not value.startswith(b'[{"revision":%d,' % expected):
                        raise RuntimeError(f"row {row} should have revision {expected}: {value[:40]}")
                    if (row, expected) in loaded:
                        hits[fill, row in unchanged].append(b"; hit" in status)
                loaded.update(batch)

        read([*unchanged, *changing], 0)
        for fill in range(FILLS + 1):
            for _ in range(ROUNDS_PER_FILL):
                if fill:
                    writer.execute("UPDATE pages SET revision = revision + 1 WHERE id = ANY(%s)", [list(changing)])
                    if is_reread:
                        revision += 1
                    else:
                        changing = range(changing.stop, changing.stop + per_round)
                rows = [row for row in changing for _ in range(READS_PER_REVISION[row % len(READS_PER_REVISION)])]
                rows += rng.choices(unchanged, k=len(rows))
                rng.shuffle(rows)
                read(rows, fill)
            if fill in (0, FILLS):
                time.sleep(METRICS_SECONDS)
            if not fill:
                live_bytes = cluster.metric("cache_memory_bytes")
    before, *during = (hits[fill, True] + hits[fill, False] for fill in range(FILLS + 1))
    return {
        "Live hit ratio before the writes": f"{fmean(before):.1%}",
        "During the writes": f"{fmean(hit for fill in during for hit in fill):.1%}",
        "In the worst fill": f"{min(map(fmean, during)):.1%}",
        "Of the rows that never change": f"{fmean(hit for fill in range(FILLS) for hit in hits[fill + 1, True]):.1%}",
        "Live entries, MiB": f"{live_bytes / 2**20:.1f}",
        "Values made obsolete, MiB": f"{(len(loaded) - len(unchanged) - per_round) * BODY_BYTES / 2**20:.1f}",
        "Evictions": f"{cluster.metric('cache_removed_entries_total', cause='evicted'):,.0f}",
    }


def report(gcache: Path, folder: Path, memory_mib: int, live_share: float) -> str:
    budget, groups, columns = 3 * memory_mib << 20, folder / "pages.toml", {}
    groups.write_text(GROUPS)
    table = f"""CREATE TABLE pages (id int PRIMARY KEY, revision int, body text);
        INSERT INTO pages SELECT id, 0, rpad('', {BODY_BYTES}, md5(id::text))
        FROM generate_series(0, {(FILLS + 2) * budget // BODY_BYTES}) id; ANALYZE pages"""
    for pattern in ("Reread", "Abandoned"):
        for memory in (memory_mib, 32 * memory_mib):
            with Supervisor() as supervisor:
                database = start_database(supervisor, "logical")
                database.sql(table, "app")
                cluster = start(supervisor, gcache, database, groups, memory)
                column = measure(database, cluster, budget, live_share, is_reread=pattern == "Reread")
                columns[f"{pattern}, {3 * memory} MiB"] = column
    rows = [["Changed rows, and cache size", *columns], ["---", *["--:"] * len(columns)]]
    rows += [[name, *(cells[name] for cells in columns.values())] for name in column]
    return "".join(f"| {' | '.join(row)} |\n" for row in rows)
