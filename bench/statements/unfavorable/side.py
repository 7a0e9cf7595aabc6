"""One side of the comparison: a database, its counters, and an application process."""

import contextlib
import math
import time
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from typing import NamedTuple

import psycopg
from testkit import TIMEOUT_SECONDS, Postgres, Supervisor

from ..servers import ROLES, cpu_seconds, own_seconds
from . import application
from .application import Response
from .workloads import LABELS, READS_PER_REQUEST, WORKLOADS

# The default of changes.wait.
LAG_SECONDS = 0.1
# A hook retries once a second.
RECOVERY_SECONDS = 2
PROBED_LABELS = LABELS // 2
POSITIONS = """SELECT pg_current_wal_flush_lsn() - '0/0', max(sent_lsn) - '0/0', array_agg(pid)
    FROM pg_stat_replication WHERE state IN ('catchup', 'streaming')"""


class Counters(NamedTuple):
    seconds: float
    # The time of this side's turns.
    active_seconds: float
    cpu_seconds: float
    sender_seconds: float
    wal_bytes: float

    def since(self, earlier: "Counters") -> "Counters":
        return Counters(*(new - old for new, old in zip(self, earlier, strict=True)))


class Turn(NamedTuple):
    request: Response
    # One read of the other table.
    probe: Response
    is_disturbed: bool


class Side:
    def __init__(self, supervisor: Supervisor, workload: str, wal_level: str) -> None:
        self._supervisor, self._workload = supervisor, workload
        # Autovacuum or a checkpoint would run at a random time, on one side only.
        flags = f"--wal_level={wal_level}", "--max_wal_size=4GB", "--checkpoint_timeout=1d", "--autovacuum=off"
        self.database = Postgres(supervisor, "--", *flags, name=wal_level).start()
        self.database.sql(ROLES)
        self.database.sql(WORKLOADS[workload].schema(), "app")
        self._monitor = supervisor.enter_context(psycopg.connect(self.database.url, autocommit=True))
        self._senders: dict[int, float] = {}
        self._flushed = self._sampled_at = self.active_seconds = 0.0
        # When gcache last lagged or was frozen.
        self.disturbed_at = -math.inf
        self.turns: list[Turn] = []

    def start_application(self, hook: dict[str, object] | None) -> None:
        self.worker = self._supervisor.enter_context(ProcessPoolExecutor(1, get_context("spawn")))
        self.worker.submit(application.start, self.database.port, hook).result(TIMEOUT_SECONDS)

    def fetch(self, workload: str | None, numbers: Sequence[int]) -> Response:
        return self.worker.submit(application.fetch, workload, numbers).result(TIMEOUT_SECONDS)

    def take_turn(self) -> None:
        number, started_at = len(self.turns), time.monotonic()
        request = self.fetch(self._workload, range(number * READS_PER_REQUEST, (number + 1) * READS_PER_REQUEST))
        probe = self.fetch(None, [1 + number % PROBED_LABELS])
        self.active_seconds += time.monotonic() - started_at
        self._sample_stream()
        self.turns.append(Turn(request, probe, time.monotonic() < self.disturbed_at + RECOVERY_SECONDS))

    def counters(self) -> Counters:
        self._sample_stream()
        [(position,)] = self._monitor.execute("SELECT pg_current_wal_insert_lsn() - '0/0'")
        sender = sum(self._senders.values())
        cpu = cpu_seconds(self.database.pid) - sender - own_seconds(self._monitor.info.backend_pid)
        return Counters(time.monotonic(), self.active_seconds, cpu, sender, float(position))

    def _sample_stream(self) -> None:
        if time.monotonic() >= self._sampled_at + LAG_SECONDS:
            [(flushed, sent, pids)] = self._monitor.execute(POSITIONS)
            self._sampled_at = time.monotonic()
            if (sent or 0) < self._flushed:
                self.disturbed_at = max(self.disturbed_at, self._sampled_at)
            self._flushed, self._senders = flushed, dict.fromkeys(pids or [], 0.0) | self._senders
        for pid in self._senders:
            # A sender that has exited keeps its last reading.
            with contextlib.suppress(OSError):
                self._senders[pid] = own_seconds(pid)
