"""Sums the outcomes and database times of the application's statements, and sends them with GCACHE.REPORT."""

import atexit
import json
import math
import os
import threading
import time
from collections.abc import Iterator

from .options import Options
from .polling import Steps, Task
from .resp import Command, Connection, RespPool
from .settings import Cause
from .timing import Estimator

INTERVAL_SECONDS = 10
# An idle process sends nothing, so the end of a request sends sooner, within these limits.
MIN_INTERVAL_SECONDS = 1
CHARS_PER_SECOND = 32 << 10
# How long a request's end waits to connect and send, and how long the process's exit waits for the reply.
SEND_SECONDS = 0.02
EXIT_SECONDS = 1
POLL_SECONDS = 0.001
# Further statements are counted without their SQL.
MAX_STATEMENTS = 2048
MAX_TOTAL_CHARS = 2 << 20
MAX_COMMAND_BYTES = 255 << 10
# Longer than a listed statement, and fits in a command however it is escaped.
MAX_SQL_CHARS = 20_000
# Further causes of bypasses are only logged, and longer arguments are truncated.
MAX_CAUSES = 64
MAX_ARGUMENT_CHARS = 128
# The factor by which each hit moves the estimate of the median.
MEDIAN_STEP = 1.05


class Batch:
    """One interval of one process. It takes no lock, so a race between threads can lose a count."""

    def __init__(self) -> None:
        self.pid, self.chars = os.getpid(), 0
        # The count and the seconds, by SQL and outcome.
        self.tallies: dict[str, dict[str, list[float]]] = {}
        self.bypasses: dict[Cause, int] = {}
        self.due_at = time.monotonic() + INTERVAL_SECONDS
        # Held by the task that sends it. Nothing waits for it.
        self.claim = threading.Lock()


class Usage:
    """Sends from the application's threads, between their statements and requests. Its failures affect no read."""

    def __init__(self, options: Options, pool: RespPool) -> None:
        self._group, self._is_enabled = options.group, options.mode != "record"
        self._pool = pool
        # Unless the last reply to GCACHE.SESSION was null.
        self.has_group_started = True
        # From when a statement must call `poll`.
        self.poll_at = math.inf
        # The report in progress, by process ID. A thread removes it in order to poll it.
        self._sending: dict[int, Task[None]] = {}
        self._is_sent, self._early_at = False, 0.0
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
            self.poll_at = min(self.poll_at, batch.due_at)
        if (outcomes := batch.tallies.get(sql)) is None:
            if len(batch.tallies) >= MAX_STATEMENTS or batch.chars + len(sql) > MAX_TOTAL_CHARS:
                sql = ""
            batch.chars += len(sql)
            outcomes = batch.tallies.setdefault(sql, {})
        tally = outcomes.get(outcome) or outcomes.setdefault(outcome, [0, 0])
        tally[0] += 1
        if seconds:
            tally[1] += self._estimator.database_seconds(sql, outcome, seconds)

    def add_bypass(self, causes: list[Cause]) -> None:
        """Follows `add` for a read with the outcome `session`."""
        if batch := self._batch:
            for cause in causes:
                if cause in batch.bypasses or len(batch.bypasses) < MAX_CAUSES:
                    batch.bypasses[cause] = batch.bypasses.get(cause, 0) + 1

    def record_hit(self, after: str, seconds: float) -> None:
        """Moves the estimate of a typical hit's wait, faster downwards, because the first hits are slow."""
        typical = self._hit_seconds.get(key := after == "now") or seconds
        self._hit_seconds[key] = min(typical * MEDIAN_STEP, max(seconds, typical / MEDIAN_STEP), 2 * seconds)

    def beyond_hit(self, after: str, seconds: float) -> float:
        """The database's part of a wait for a load."""
        return max(seconds - self._hit_seconds.get(after == "now", 0), 0)

    def poll(self, ends_request: bool) -> None:
        """Continues the report in progress, and starts one that is due."""
        now, pid = time.monotonic(), os.getpid()
        if (task := self._sending.pop(pid, None)) and task.poll():
            task = None
        batch = self._own_batch()
        if not task and batch and now >= (self._early_at if ends_request else batch.due_at):
            task, self._is_sent = Task(self._send(batch)), False
            while not task.poll() and ends_request and not self._is_sent and time.monotonic() < now + SEND_SECONDS:
                time.sleep(POLL_SECONDS)
            if ends_request:
                interval = max(batch.chars / CHARS_PER_SECOND, MIN_INTERVAL_SECONDS) if self._is_sent else math.inf
                self._early_at = now + min(interval, INTERVAL_SECONDS)
        if task:
            self._sending[pid] = task
        self.poll_at = now + POLL_SECONDS if task else batch.due_at if batch else now + INTERVAL_SECONDS

    def _own_batch(self) -> Batch | None:
        return batch if (batch := self._batch) and batch.pid == os.getpid() else None

    def _send(self, batch: Batch) -> Steps[None]:
        """Keeps the batch for as long as gcache is unreachable."""

        def exchange(connection: Connection) -> Steps[object]:
            if self._batch is batch:
                self._batch = None
            commands: list[Command] = [("GCACHE.REPORT", self._group, report) for report in _encode(batch)]
            return connection.poll_exchange(commands, self._set_sent)

        batch.due_at = time.monotonic() + INTERVAL_SECONDS
        if self.has_group_started and batch.claim.acquire(blocking=False):
            try:
                yield from self._pool.poll(exchange)
            finally:
                if self._batch is batch:
                    batch.claim.release()

    def _set_sent(self) -> None:
        self._is_sent = True

    def _finish(self) -> None:
        deadline, batch = time.monotonic() + EXIT_SECONDS, self._own_batch()
        tasks = [self._sending.pop(os.getpid(), None), Task(self._send(batch)) if batch else None]
        while (tasks := [it for it in tasks if it and not it.poll()]) and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)


def _entries(batch: Batch) -> Iterator[object]:
    for sql, tallies in batch.tallies.copy().items():
        outcomes = {name: [count, round(seconds * 1e6)] for name, (count, seconds) in tallies.copy().items()}
        yield {"sql": sql[:MAX_SQL_CHARS], "outcomes": outcomes}
    for (name, *arguments), reads in batch.bypasses.copy().items():
        bypass = {"name": name, "arguments": [it[:MAX_ARGUMENT_CHARS] for it in arguments], "count": reads}
        yield {"sql": "", "outcomes": {}, "bypasses": [bypass]}


def _encode(batch: Batch) -> Iterator[str]:
    entries: list[str] = []
    size = 0
    for entry in map(json.dumps, _entries(batch)):
        if (size := size + len(entry) + 1) > MAX_COMMAND_BYTES:
            yield f"[{','.join(entries)}]"
            entries, size = [], len(entry)
        entries.append(entry)
    yield f"[{','.join(entries)}]"
