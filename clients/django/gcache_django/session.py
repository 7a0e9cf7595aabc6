"""Tracks a database connection, and decides whether and after which token gcache may answer for it."""

import math
import time
from contextlib import ExitStack
from typing import Any

import psycopg
from psycopg.pq import TransactionStatus
from psycopg.rows import dict_row

from . import scopes
from .binding import Statement
from .client import Client
from .report import warn_once
from .sql import Effect

# Reveals a write that the text did not, such as one by a function in a view.
WROTE = "pg_current_xact_id_if_assigned() IS NOT NULL AS wrote"
TOKEN = """CASE WHEN NOT pg_is_in_recovery() THEN
    left(pg_walfile_name(pg_current_wal_insert_lsn()), 8) || ':' || pg_current_wal_insert_lsn()::text END AS token"""
FACTS = """session_user AS user, current_schemas(false)::text AS schemas, pg_is_in_recovery() AS replica,
    pg_my_temp_schema() AS temporary_schema"""
IDENTITY = """(SELECT oid FROM pg_database WHERE datname = current_database()) AS database_oid,
    (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::int8 AS server_started_us"""
LOCKS = "EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()) AS advisory_lock"
SETTINGS = {
    "role": "none",
    "default_transaction_isolation": "read committed",
    "standard_conforming_strings": "on",
    "client_encoding": "UTF8",
}
SYNONYMS = {"Etc/UTC": "UTC"}
# After two failed checks in a row, as when a tenant is set before each statement, the next one waits this long.
RECHECK_SECONDS = 1
# psycopg's operations besides execute(). Any other, such as COPY or declaring a cursor, has unknown effects.
OPERATIONS = {
    "_commit_gen": Effect.NONE,
    "_rollback_gen": Effect.NONE,
    "_set_autocommit_gen": Effect.NONE,
    "_set_isolation_level_gen": Effect.NONE,
}
IN_PROGRESS = (TransactionStatus.ACTIVE, TransactionStatus.INTRANS, TransactionStatus.INERROR)


class Session:
    # Process-wide, because a request can write on another connection, or in a thread that lacks its scope.
    last_commit = object()
    last_ddl_at = -math.inf

    def __init__(self, connection: psycopg.Connection[Any], client: Client) -> None:
        self.client = client
        # The effect of the statement in progress, if its text is known.
        self.running: Effect | None = None
        self._connection = connection
        self._transaction = Effect.NONE
        self._checked_against: dict[str, Any] | None = None
        self._checked_at = self._bypass_until = 0.0
        self._failed_checks = 0
        self._facts: dict[str, Any] = {}
        self._is_suitable = self._may_have_changed = self._may_hold_lock = False
        self._token_sql = TOKEN
        # Every operation passes through wait(), including those that avoid Django's wrappers.
        self._wait = connection.wait
        vars(connection)["wait"] = self._observe

    def _observe(self, operation: Any, *args: Any, **kwargs: Any) -> Any:
        effect = self.running
        if effect is None:
            effect = OPERATIONS.get(getattr(operation, "__name__", ""), Effect.UNKNOWN)
        try:
            return self._wait(operation, *args, **kwargs)
        finally:
            self._transaction = max(self._transaction, effect)
            self._may_hold_lock |= effect >= Effect.UNKNOWN
            if effect and (scope := scopes.current()):
                scope.last_statement = object()
            has_ended = self._connection.pgconn.transaction_status not in IN_PROGRESS
            if self._transaction >= Effect.WRITE and (has_ended or effect >= Effect.UNKNOWN):
                Session.last_commit = object()
                self._may_have_changed = True  # Even a plain UPDATE can run a trigger.
                if self._transaction == Effect.DDL:
                    Session.last_ddl_at = time.monotonic()
            if has_ended:
                self._transaction = Effect.NONE

    def after(self, statement: Statement) -> str | None:
        """Returns the argument of AFTER for a read, or None to bypass gcache."""
        connection, now = self._connection, time.monotonic()
        if (
            self._transaction >= Effect.WRITE
            or connection.pgconn.transaction_status not in (TransactionStatus.IDLE, TransactionStatus.INTRANS)
            or connection.pgconn.pipeline_status
            or now < self._bypass_until
            or connection.isolation_level not in (None, psycopg.IsolationLevel.READ_COMMITTED)
            or not (expected := self.client.session())
            or now < Session.last_ddl_at + expected["max_staleness_ms"] / 1000
        ):
            return None
        scope = scopes.current()
        version = (Session.last_commit, scope and scope.last_statement)
        token_version, token = scope.token if scope else (version, "now")
        # A check expires, because a new schema or a configuration reload can change the session.
        if self._checked_against != expected or now > self._checked_at + expected["max_staleness_ms"] / 1000:
            row = self._check(expected, IDENTITY)
            self._checked_against, self._checked_at = expected, now
        elif self._may_have_changed:
            row = self._check(expected)
        elif not self._is_suitable:
            return None
        elif token_version == version and not self._transaction:
            return token
        # An unlisted statement is not worth a token, and gcache rejects it without a database query.
        elif statement.text in self.client.unmatched and not self.client.query(statement, "now"):
            return None
        else:
            row = self._select(WROTE, self._token_sql)
        if not self._is_suitable:
            return None
        self._transaction = Effect.WRITE if row["wrote"] else Effect.NONE
        if scope:
            scope.token = (version, row["token"])
        return None if row["wrote"] else row["token"]

    def _check(self, expected: dict[str, Any], *extra_columns: str) -> dict[str, Any]:
        """Compares the session with gcache's, and takes a token in the same statement."""
        settings = SETTINGS | expected["settings"]
        columns = [f"current_setting('{name}') AS \"{name}\"" for name in settings if name.isidentifier()]
        # Reading pg_locks briefly blocks the lock manager.
        columns += [LOCKS if self._may_hold_lock else "false AS advisory_lock", *extra_columns]
        row = self._try_select(WROTE, self._token_sql, FACTS, *columns)
        if not row:  # Some services deny the WAL functions.
            self._token_sql = "'now' AS token"
            row = self._try_select(WROTE, self._token_sql, FACTS, *columns)
        row = self._facts = row and self._facts | row
        wanted = settings | {"replica": False, "temporary_schema": 0, "advisory_lock": False}
        # The start time identifies the server, even among copies that share a system identifier.
        wanted |= {name: expected[name] for name in ("database_oid", "server_started_us", "schemas")}
        different = [name for name, value in wanted.items() if _normalize(row.get(name)) != _normalize(value)]
        if row.get("user") not in self.client.options.roles:
            different.append("roles")
        if different:
            warn_once(f"a connection bypasses gcache because of: {', '.join(different) if row else 'a denied check'}")
        self._is_suitable, self._may_hold_lock = not different, row.get("advisory_lock", True)
        self._may_have_changed = False
        self._failed_checks = self._failed_checks + 1 if different else 0
        if self._failed_checks > 1:
            self._bypass_until = time.monotonic() + RECHECK_SECONDS
        return row

    def _try_select(self, *columns: str) -> dict[str, Any]:
        try:
            return self._select(*columns, may_fail=True)
        except (psycopg.ProgrammingError, psycopg.NotSupportedError):
            return {}

    def _select(self, *columns: str, may_fail: bool = False) -> dict[str, Any]:
        connection = self._connection
        is_idle = connection.pgconn.transaction_status == TransactionStatus.IDLE
        with ExitStack() as stack:
            self.running = Effect.NONE
            stack.callback(setattr, self, "running", None)
            if is_idle and not connection.autocommit:
                # psycopg begins a transaction lazily, so one with only hits needs no BEGIN or COMMIT.
                connection.autocommit = True
                stack.callback(lambda: None if connection.closed else connection.set_autocommit(False))
            elif may_fail and not is_idle:
                stack.enter_context(connection.transaction())
            cursor = stack.enter_context(psycopg.Cursor(connection, row_factory=dict_row))
            return cursor.execute(f"SELECT {', '.join(columns)}".encode()).fetchall()[0]


def _normalize(value: object) -> str:
    return SYNONYMS.get(str(value), str(value))
