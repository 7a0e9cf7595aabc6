"""Sums the outcomes and database times of the application's statements, and sends them with GCACHE.REPORT."""

import atexit
import json
import os
import threading
from collections.abc import Iterator
from contextlib import suppress

from .options import Options
from .resp import RespPool
from .timing import Estimator

INTERVAL_SECONDS = 10
EXIT_SECONDS = 1
# Further statements are counted without their SQL.
MAX_STATEMENTS = 2048
MAX_TOTAL_CHARS = 2 << 20
MAX_COMMAND_BYTES = 255 << 10
# Longer than a listed statement, and fits in a command however it is escaped.
MAX_SQL_CHARS = 20_000
# The factor by which each hit moves the estimate of the median.
MEDIAN_STEP = 1.05


class Batch:
    """One interval of one process. It takes no lock, so a race between threads can lose a count."""

    def __init__(self) -> None:
        self.pid, self.chars = os.getpid(), 0
        # The count and the seconds, by SQL and outcome.
        self.tallies: dict[str, dict[str, list[float]]] = {}
        self.is_last, self.is_done = threading.Event(), threading.Event()


class Usage:
    """Has a thread only while there is something to send, and its own connection, whose failures affect no read."""

    def __init__(self, options: Options) -> None:
        self._group, self._is_enabled = options.group, options.mode != "record"
        self._pool = RespPool(options.url, options.timeout)
        self._batch: Batch | None = None
        self._estimator = Estimator()
        # By whether the read has a barrier of its own.
        self._hit_seconds: dict[bool, float] = {}
        atexit.register(self._finish)

    def add(self, sql: str, outcome: str, seconds: float) -> None:
        if not self._is_enabled:
            return
        if not (batch := self._batch) or batch.pid != os.getpid():
            batch = self._batch = Batch()
            with suppress(RuntimeError):  # The interpreter is exiting, or is out of threads.
                threading.Thread(target=self._run, args=[batch], name="gcache-report", daemon=True).start()
        if (outcomes := batch.tallies.get(sql)) is None:
            if len(batch.tallies) >= MAX_STATEMENTS or batch.chars + len(sql) > MAX_TOTAL_CHARS:
                sql = ""
            batch.chars += len(sql)
            outcomes = batch.tallies.setdefault(sql, {})
        tally = outcomes.get(outcome) or outcomes.setdefault(outcome, [0, 0])
        tally[0] += 1
        if seconds:
            tally[1] += self._estimator.database_seconds(sql, outcome, seconds)

    def record_hit(self, after: str, seconds: float) -> None:
        """Moves the estimate of a typical hit's wait, faster downwards, because the first hits are slow."""
        typical = self._hit_seconds.get(key := after == "now") or seconds
        self._hit_seconds[key] = min(typical * MEDIAN_STEP, max(seconds, typical / MEDIAN_STEP), 2 * seconds)

    def beyond_hit(self, after: str, seconds: float) -> float:
        """The database's part of a wait for a load."""
        return max(seconds - self._hit_seconds.get(after == "now", 0), 0)

    def _run(self, batch: Batch) -> None:
        """Keeps the batch for as long as gcache is unreachable."""
        while True:
            is_last = batch.is_last.wait(INTERVAL_SECONDS)
            with suppress(Exception):
                session = json.loads(self._pool.send(("GCACHE.SESSION", self._group)))
                if self._batch is batch:
                    self._batch = None
                if "report" in session.get("features", ()):
                    for report in _encode(batch):
                        self._pool.send(("GCACHE.REPORT", self._group, report))
            if is_last or self._batch is not batch:
                return batch.is_done.set()

    def _finish(self) -> None:
        if (batch := self._batch) and batch.pid == os.getpid():
            batch.is_last.set()
            batch.is_done.wait(EXIT_SECONDS)


def _encode(batch: Batch) -> Iterator[str]:
    entries: list[str] = []
    size = 0
    for sql, tallies in batch.tallies.copy().items():
        outcomes = {name: [count, round(seconds * 1e6)] for name, (count, seconds) in tallies.copy().items()}
        entry = json.dumps({"sql": sql[:MAX_SQL_CHARS], "outcomes": outcomes})
        if (size := size + len(entry) + 1) > MAX_COMMAND_BYTES:
            yield f"[{','.join(entries)}]"
            entries, size = [], len(entry)
        entries.append(entry)
    yield f"[{','.join(entries)}]"
