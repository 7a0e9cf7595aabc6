"""Runs the store's frequent misses as prepared statements, because planning is most of a cheap read's cost.

A generic plan can be slow for rare arguments. So each execution has a timeout, and must be no slower on average.
"""

import math
import time
from collections import OrderedDict
from collections.abc import Callable, Hashable
from typing import Any

import psycopg
from psycopg import pq
from psycopg.errors import InvalidSqlStatementName, QueryCanceled, error_from_result
from psycopg.generators import execute

from .client import Statement

# A connection prepares a statement after this many misses, and keeps this many. Each takes the server about 60 kB.
UNPREPARED_MISSES = 3
MAX_PREPARED = 64
MAX_COUNTED = 1024
# A longer statement would take much more.
MAX_TEXT_CHARS = 8192
MAX_ARGUMENTS = 32
# Planning is a small part of a slower statement.
MAX_SECONDS = 0.01
# After this time, an execution is repeated unprepared. It is also the most that prepared executions may lose in all.
TIMEOUT_MS = 50
# The application's own timeout must leave time for both executions.
MIN_STATEMENT_TIMEOUT = 1
# For how long a statement is not prepared after either, or after an error.
FIRST_BACKOFF_SECONDS = 10
MAX_BACKOFF_SECONDS = 900
BACKOFF_GROWTH = 4
# A busy host explains a backoff after this many executions, which have also repaid it. The next one is short again.
REPAYING_EXECUTIONS = 256
# One in this many misses is unprepared, and has this weight in their mean time.
SAMPLE_INTERVAL = 32
SAMPLE_WEIGHT = 0.25
TUPLES_OK, FATAL_ERROR = pq.ExecStatus.TUPLES_OK, pq.ExecStatus.FATAL_ERROR


class PlanCosts:
    """Decides for all connections whether a statement is prepared. Races between threads only change that."""

    def __init__(self) -> None:
        self._misses, self._unprepared, self._lost, self._retry_at = 0, math.inf, 0.0, 0.0
        self._executions, self._backoff = 0, FIRST_BACKOFF_SECONDS

    def may_prepare(self, now: float) -> bool:
        return self._unprepared < MAX_SECONDS and now >= self._retry_at

    def should_prepare(self, now: float) -> bool:
        """Called once for each miss."""
        self._misses += 1
        return self.may_prepare(now) and self._misses % SAMPLE_INTERVAL != 0

    def record_unprepared(self, seconds: float) -> None:
        mean = self._unprepared
        self._unprepared = seconds if mean == math.inf else mean + (seconds - mean) * SAMPLE_WEIGHT

    def record_prepared(self, seconds: float, now: float) -> None:
        """A failed execution counts as infinitely slow."""
        self._lost = max(self._lost + seconds - self._unprepared, 0)
        self._executions += 1
        if self._lost > TIMEOUT_MS / 1000:
            backoff = FIRST_BACKOFF_SECONDS if self._executions >= REPAYING_EXECUTIONS else self._backoff
            self._lost, self._executions, self._retry_at = 0, 0, now + backoff
            self._backoff = min(backoff * BACKOFF_GROWTH, MAX_BACKOFF_SECONDS)


class PreparedStatements:
    """Those of one connection, which must reach one server process."""

    def __init__(self, connection: psycopg.Connection[Any]) -> None:
        self._connection, self._is_enabled, self._number = connection, True, 0
        self._misses: dict[Hashable, int] = {}
        self._names: OrderedDict[Hashable, bytes] = OrderedDict()

    def is_due(self, key: Hashable, statement: Statement) -> bool:
        """Counts a miss. `key` must change with the schema, because a prepared statement keeps its parameter types."""
        if len(statement.text) > MAX_TEXT_CHARS or len(statement.arguments) > MAX_ARGUMENTS:
            return False
        if key in self._names:
            return True
        if len(self._misses) >= MAX_COUNTED:
            self._misses.clear()
        misses = self._misses[key] = self._misses.get(key, 0) + 1
        return misses > UNPREPARED_MISSES

    def is_possible(self) -> bool:
        """Inside a transaction, a failure could not be retried."""
        return self._is_enabled and self._connection.autocommit and not self._connection.pgconn.transaction_status

    def run(self, key: Hashable, statement: Statement, is_cancelled: Callable[[], bool]) -> Any:
        """Returns libpq's result, or None if the application's own statement is to run instead.

        It raises only if the read was cancelled or the connection is lost.
        """
        try:
            escape = pq.Escaping(self._connection.pgconn).escape_literal
            values = b",".join([b"NULL" if it is None else escape(it) for it in statement.arguments])
        except psycopg.OperationalError:
            return None
        with self._connection.lock:
            if not (self.is_possible() and (name := self._names.get(key) or self._prepare(key, statement))):
                return None
            self._names.move_to_end(key)
            # One message is one transaction, with which the setting ends.
            command, sent_at = b"SET LOCAL statement_timeout = %d; EXECUTE %s" % (TIMEOUT_MS, name), time.monotonic()
            result = self._send(b"%s(%s)" % (command, values) if values else command)
            # A timer that expires while rows are being sent cancels the next command instead.
            if is_late := time.monotonic() >= sent_at + TIMEOUT_MS / 1000:
                self._send(b"")
            if result.status != TUPLES_OK:
                # It may fail permanently, as after a change of its result type. A later eviction deallocates it.
                self._names[object()] = self._names.pop(key)
                self._check(result, is_late and not is_cancelled())
                return None
        names = (result.fname(it).decode() for it in range(result.nfields))
        return None if statement.added_types and not statement.added_types.isdisjoint(names) else result

    def _prepare(self, key: Hashable, statement: Statement) -> bytes | None:
        self._misses.pop(key, None)
        self._number += 1
        if len(self._names) >= MAX_PREPARED:
            self._check(self._send(b"DEALLOCATE " + self._names.popitem(last=False)[1]))
        name = b"gcache_django_%d" % self._number
        if self._check(self._send(b"PREPARE %s AS %s" % (name, statement.text.encode()))):
            self._names[key] = name
        return self._names.get(key)

    def _send(self, command: bytes) -> Any:
        """Returns the first error, or else the last result."""
        connection = self._connection
        connection.pgconn.send_query(command)
        results: list[Any] = connection.wait(execute(connection.pgconn))
        for result in results:
            if result.status == FATAL_ERROR:
                if connection.closed:
                    raise error_from_result(result)
                break
        return result

    def _check(self, result: Any, may_be_own_timeout: bool = False) -> bool:
        """Returns whether a command has succeeded. The application's statement reproduces its own errors."""
        if result.status != FATAL_ERROR:
            return True
        error = error_from_result(result)
        # As after DISCARD ALL, which a pool may run after each use.
        if isinstance(error, InvalidSqlStatementName):
            self._is_enabled = False
        if isinstance(error, QueryCanceled) and not may_be_own_timeout:
            raise error
        return False
