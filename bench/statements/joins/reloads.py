"""Counts the reads that reached the database despite the hook, only to return the same rows again."""

import hashlib
import time
from collections.abc import Callable
from typing import Any, NamedTuple

from django.db import connection
from testkit import TIMEOUT_SECONDS, Supervisor

from ..application import Setup
from ..django_server import DjangoServer
from ..django_worker import hook_counters


class Read(NamedTuple):
    # The monotonic clock is the same in all processes.
    ended_at: float
    # Whether gcache loaded it, or the application's connection ran it.
    is_load: bool
    key: bytes
    rows: bytes


# Of a worker process, since the last `_drain`.
_reads: list[Read] = []


def _digest(value: object) -> bytes:
    return hashlib.sha256(repr(value).encode()).digest()


def _observe(execute: Callable[..., Any], sql: str, params: Any, many: bool, context: dict[str, Any]) -> Any:
    before = hook_counters()
    result, ended_at, after = execute(sql, params, many, context), time.monotonic(), hook_counters()
    if (is_load := after["misses"] > before["misses"]) or after["uncached"] > before["uncached"]:
        if rows := context["cursor"].fetchall():
            context["cursor"].scroll(0, "absolute")
        _reads.append(Read(ended_at, is_load, _digest((sql, params)), _digest(rows)))
    return result


def _install() -> None:
    # Outside the wrapper that measures the time in SQL.
    connection.execute_wrappers.insert(0, _observe)


def _drain() -> list[Read]:
    reads, _reads[:] = _reads[:], []
    return reads


class ObservedServer(DjangoServer):
    """Adds `identical_reloads` and `identical_uncached` to the hook's counters."""

    def __init__(self, package: str, supervisor: Supervisor, setup: Setup) -> None:
        super().__init__(package, supervisor, setup)
        self._counts = {"identical_reloads": 0.0, "identical_uncached": 0.0}
        self._last_loaded: dict[bytes, bytes] = {}
        self._last_read: dict[bytes, bytes] = {}
        for worker in self.workers if setup.hook else []:
            worker.submit(_install).result(TIMEOUT_SECONDS)

    def hook_counters(self) -> dict[str, float]:
        for read in sorted(read for worker in self.workers for read in worker.submit(_drain).result(TIMEOUT_SECONDS)):
            if read.is_load:
                self._counts["identical_reloads"] += self._last_loaded.get(read.key) == read.rows
                self._last_loaded[read.key] = read.rows
            else:
                self._counts["identical_uncached"] += self._last_read.get(read.key) == read.rows
            self._last_read[read.key] = read.rows
        return super().hook_counters() | self._counts
