"""Keeps each application's generated database between runs, under a hash of its sources."""

import hashlib
import os
import shutil
import tempfile
from collections.abc import Iterable
from dataclasses import replace
from itertools import islice
from pathlib import Path

from testkit import Failure, Supervisor, run

from .application import Application, Setup
from .load import FIRST_NUMBER, Load, Writer
from .report import progress
from .servers import ROLES, start_database
from .trace import WORDS

CACHE = Path.home() / ".cache/gcache/statements"
USAGE_SEED = 0
USAGE_REQUESTS = 200
# For generators: pick(seed, n) is an arbitrary number below n, and words(seed, n) is a text.
FUNCTIONS = f"""
CREATE FUNCTION pick(seed text, n int) RETURNS int IMMUTABLE RETURN (hashtext(seed) & 2147483647) % n;
CREATE FUNCTION words(seed text, n int) RETURNS text IMMUTABLE RETURN (
    SELECT string_agg(('{{{",".join(WORDS)}}}'::text[])[1 + pick(seed || ' ' || i, {len(WORDS)})], ' ')
    FROM generate_series(1, n) i)"""
LARGEST_TABLE = "SELECT relname FROM pg_class WHERE relkind = 'r' ORDER BY reltuples DESC LIMIT 1"


def digest(files: Iterable[Path], *values: object) -> str:
    return hashlib.sha256(repr([*map(Path.read_bytes, files), *values]).encode()).hexdigest()[:12]


def use(application: Application, setup: Setup) -> None:
    """Gives the tables the counters of a running site, by which gcache's setup prices a replica identity."""
    with Supervisor() as supervisor:
        commit = application.connect_writer(supervisor, replace(setup, clients=1, is_reference=True))
        writer = Writer(application, commit, USAGE_SEED, FIRST_NUMBER // 2)
        load = Load(application.start(supervisor, setup), writer, setup.clients)
        load.play(islice(application.trace(USAGE_SEED), USAGE_REQUESTS))
        if load.wrong["failed"]:
            raise Failure("a request failed on the generated data")


def prepare(application: Application) -> Path:
    """Returns a directory with `postgres`, a stopped server, `files`, and `summary.txt`."""
    version = os.environ.get("GCACHE_TEST_POSTGRES") or run("psql", "--version").stdout
    dataset = CACHE / f"{application.name}-{digest([*application.sources, Path(__file__)], ROLES, WORDS, version)}"
    if dataset.exists():
        return dataset
    progress(f"{application.name}: generating the data")
    CACHE.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=CACHE) as temporary, Supervisor() as supervisor:
        partial = Path(temporary, "dataset")
        (partial / "files").mkdir(parents=True)
        # Little WAL remains to be copied for each side.
        database = start_database(supervisor, "replica", None, "--max_wal_size=64MB", "--min_wal_size=32MB")
        database.sql(FUNCTIONS)
        with Supervisor() as generator:
            application.generate(generator, database, partial / "files")
        database.sql("DROP FUNCTION words, pick; VACUUM (FREEZE, ANALYZE); SELECT pg_stat_reset()")
        use(application, Setup(partial / "files", database.port, clients=2))
        database.sql("CHECKPOINT")
        table = database.sql(LARGEST_TABLE)
        rows = int(database.sql(f'SELECT count(*) FROM "{table}"'))
        size = database.sql("SELECT pg_size_pretty(pg_database_size('postgres'))")
        summary = f"The database has {size}, and {rows:,} rows in its largest table, `{table}`."
        (partial / "summary.txt").write_text(summary)
        database.stop()
        supervisor.run("mv", database.directory, partial / "postgres")
        for outdated in CACHE.glob(f"{application.name}-*"):
            shutil.rmtree(outdated)
        partial.rename(dataset)
    return dataset
