"""A database, and `gcache serve` with a group that learns its two tables."""

import json
import time
from itertools import combinations
from pathlib import Path

import psycopg
import redis
from testkit import HOST, TIMEOUT_SECONDS, Supervisor

from .. import guide
from ..network import Network
from ..servers import TOKEN, start_database

ROWS = 20_000
QUIET_ROWS = 100
FILTERS = "abcdefghi"
TABLES = f"""CREATE TABLE products (id int PRIMARY KEY, {", ".join(f"{it} int" for it in FILTERS)}, stock int);
    INSERT INTO products SELECT n, {"n, " * len(FILTERS)}0 FROM generate_series(1, {ROWS}) n;
    CREATE INDEX ON products (a); ALTER TABLE products REPLICA IDENTITY FULL;
    CREATE TABLE quiet (id int PRIMARY KEY); INSERT INTO quiet SELECT generate_series(1, {QUIET_ROWS}); ANALYZE"""
# A list page with optional filters, the shortest combinations first.
STATEMENTS = [
    f"SELECT id, stock FROM products WHERE {' AND '.join(f'{column} = 1' for column in columns)}"
    for length in range(1, len(FILTERS) + 1)
    for columns in combinations(FILTERS, length)
]
QUIET = [f"SELECT id FROM quiet WHERE id = {row + 1}" for row in range(QUIET_ROWS)]


class Site:
    def __init__(self, supervisor: Supervisor, executable: Path, round_trip_ms: float = 0) -> None:
        self.supervisor, self.database = supervisor, start_database(supervisor, "logical")
        self.database.sql(TABLES, "app")
        network = Network(supervisor, self.database, round_trip_ms)
        [self.gcache] = guide.start(supervisor, executable, self.database, network, recording=None, is_cluster=False)
        url = f"redis://:{guide.TOKEN}@{HOST}:{self.gcache.resp_port}"
        self._client = supervisor.enter_context(redis.Redis.from_url(url, protocol=2, socket_timeout=TIMEOUT_SECONDS))
        self._writer = supervisor.enter_context(psycopg.connect(self.database.url_of("app"), autocommit=True))
        self._monitor = supervisor.enter_context(psycopg.connect(self.database.url, autocommit=True))
        self._commits = 0

    def read(self, sql: str, *options: str) -> tuple[bytes | None, bool]:
        """Returns the result, unless a hook would query the database, and whether it was a hit."""
        try:
            reply = self._client.execute_command("GCACHE.QUERY", guide.GROUP, sql, *options, "STATUS")
        except (redis.exceptions.TryAgainError, redis.TimeoutError):
            return None, False
        return (reply[0], b"; hit" in reply[1]) if reply else (None, False)

    def is_hit(self, sql: str) -> bool:
        return self.read(sql)[1]

    def learn(self, statements: list[str]) -> None:
        """Reads each until it is a hit."""
        pending = statements.copy()

        def has_progress() -> bool:
            before = len(pending)
            pending[:] = [sql for sql in pending if not self.is_hit(sql)]
            return len(pending) < before

        while pending:
            self.supervisor.until("another statement is learned", has_progress)

    def commit(self, count: int) -> None:
        """Updates the next rows, each in its own transaction."""
        first, self._commits = self._commits, self._commits + count
        self._writer.execute(f"""DO $$ BEGIN FOR n IN {first}..{self._commits - 1} LOOP
            UPDATE products SET stock = stock + 1 WHERE id = 1 + mod(n, {ROWS}); COMMIT; END LOOP; END $$""")

    def lag_seconds(self) -> float:
        """The time until a hit reflects the primary's current WAL position."""
        started_at, [(token,)] = time.monotonic(), self._monitor.execute(TOKEN)
        self.supervisor.until("gcache reaches a WAL position", lambda: self.read(QUIET[0], "AFTER", token)[1])
        return time.monotonic() - started_at

    def catch_up(self) -> None:
        """Waits until a cached result reflects all commits, and checks it."""

        def current() -> bytes | None:
            result, is_hit = self.read(STATEMENTS[0], "AFTER", "now")
            return result if is_hit else None

        rows = json.loads(self.supervisor.until("gcache has applied all commits", current))["rows"]
        if rows != [list(map(str, row)) for row in self._writer.execute(STATEMENTS[0])]:
            raise RuntimeError(f"a result is stale: {rows}")
