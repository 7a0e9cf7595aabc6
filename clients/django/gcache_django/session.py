"""Tracks a database connection, and decides whether and after which token gcache may answer for it."""

import math
import time
from typing import Any

import psycopg
from psycopg.errors import error_from_result
from psycopg.generators import execute
from psycopg.pq import ExecStatus, TransactionStatus

from . import scopes, settings, tokens
from .client import Answer, Client, Statement
from .costs import Cost, cost_of
from .report import warn_once
from .settings import Expected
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
# After two failed checks in a row, as when a tenant is set before each statement, the next one waits this long.
RECHECK_SECONDS = 1
# Hits use up at most this share of an idle timeout. A pooler's timeout for transactions is unknown.
IDLE_SHARE = 0.01
MAX_IDLE_IN_TRANSACTION_SECONDS = 1
# A read can wait for a connection to gcache, for GCACHE.SESSION and for its result.
MAX_WAITS = 3
# psycopg's operations besides execute(). Any other, such as COPY or declaring a cursor, has unknown effects.
OPERATIONS = {
    "_commit_gen": Effect.NONE,
    "_rollback_gen": Effect.NONE,
    "_set_autocommit_gen": Effect.NONE,
    "_set_isolation_level_gen": Effect.NONE,
}
IN_PROGRESS = (TransactionStatus.ACTIVE, TransactionStatus.INTRANS, TransactionStatus.INERROR)


class Session:
    last_ddl_at = -math.inf

    def __init__(self, connection: psycopg.Connection[Any], client: Client, is_new: bool) -> None:
        self.client = client
        # The effect of the statement in progress, if its text is known.
        self.running: Effect | None = None
        self._connection = connection
        self._transaction = Effect.UNKNOWN if connection.pgconn.transaction_status in IN_PROGRESS else Effect.NONE
        self._checked_against: Expected | None = None
        self._checked_at = self._bypass_until = self._active_at = 0.0
        self._failed_checks = 0
        self._facts: dict[str, str] = {}
        self._custom_names: frozenset[str] = frozenset()
        self._timeouts = settings.Timeouts(math.inf, math.inf, math.inf)
        self._is_suitable = self._may_have_changed = False
        self._may_hold_lock = not is_new
        self._token_sql = TOKEN
        if not connection.closed:
            self.watch(settings.option_names(connection.pgconn.options.decode(errors="replace")))

    @property
    def is_usable(self) -> bool:
        return self._connection.pgconn.transaction_status in (TransactionStatus.IDLE, TransactionStatus.INTRANS)

    def watch(self, names: set[str]) -> None:
        """Adds custom settings to the check."""
        if names and len(self._custom_names) <= settings.MAX_CUSTOM_NAMES:
            self._custom_names |= names

    def observe(self, operation: str) -> None:
        """Called after each of psycopg's operations, before the application sees its outcome."""
        effect = OPERATIONS.get(operation, Effect.UNKNOWN) if self.running is None else self.running
        self._transaction = max(self._transaction, effect)
        self._may_hold_lock |= effect >= Effect.UNKNOWN
        has_ended = self._connection.pgconn.transaction_status not in IN_PROGRESS
        if self.running:
            self._active_at = time.monotonic()
        if effect or (self._transaction and has_ended):
            tokens.invalidate()
        if self._transaction >= Effect.WRITE and (has_ended or effect >= Effect.UNKNOWN):
            self._may_have_changed = True  # Even a plain UPDATE can run a trigger.
            if self._transaction == Effect.DDL:
                Session.last_ddl_at = time.monotonic()
        if has_ended:
            self._transaction = Effect.NONE

    def cost(self, statement: Statement) -> Cost | None:
        """None if the read may share a token."""
        may_share = self.client.options.share_tokens and self._token_sql == TOKEN and scopes.current()
        return None if may_share else cost_of(statement.text)

    def read(self, statement: Statement, cost: Cost | None) -> tuple[Answer | None, bool]:
        """Returns gcache's answer, if any, and whether its token was older than the read."""
        connection, client = self._connection, self.client
        if (
            self._transaction >= Effect.WRITE
            or not self.is_usable
            or connection.pgconn.pipeline_status
            or time.monotonic() < self._bypass_until
            or connection.isolation_level not in (None, psycopg.IsolationLevel.READ_COMMITTED)
            or (cost and client.options.mode == "serve" and not cost.prefers_cache())
        ):
            return None, False
        started_at, expected, known = time.monotonic(), client.session(), "now" if cost else tokens.shared()
        # The check precedes any wait for gcache, because it reads the timeouts.
        after = self._after(statement, expected, known)
        if client.needs_refresh():
            if self._may_have_changed or not self._checked_against:
                self._timeouts = settings.timeouts(self._send(settings.SELECT_TIMEOUTS).values())
            if self._keep_alive():
                client.refresh()
            if client.session() is not expected:
                after = self._after(statement, client.session(), known)
        if not after or not self._keep_alive():
            return None, False
        if not cost and after != "now" and (scope := scopes.current()):
            answer = scope.answers(after).read(client, statement)
        elif answer := client.query(statement, after):
            tokens.invalidate()  # The result can be newer than the shared token.
        seconds = time.monotonic() - started_at
        if cost:
            cost.record_cache(seconds, answer)
        if not answer or seconds > self._timeouts.statement:
            return None, False
        self._keep_alive()
        return answer, not cost and after == known

    def _idle_limit(self) -> float | None:
        """How long reads may leave the session idle. None if an idle timeout leaves no time to wait for gcache."""
        in_transaction = self._connection.pgconn.transaction_status == TransactionStatus.INTRANS
        timeout = self._timeouts.idle_in_transaction if in_transaction else self._timeouts.idle
        if timeout < MAX_WAITS * self.client.options.timeout:
            warn_once(f'reads bypass gcache under an idle timeout of less than {MAX_WAITS} times its "timeout"')
            return None
        # Without the hook, this read begins a transaction, in which idle_session_timeout does not apply.
        if timeout < math.inf and not (in_transaction or self._connection.autocommit):
            return None
        return min(timeout * IDLE_SHARE, MAX_IDLE_IN_TRANSACTION_SECONDS if in_transaction else math.inf)

    def _keep_alive(self) -> bool:
        """Keeps reads from looking like idleness to the server. Returns whether there is time to wait for gcache."""
        if (limit := self._idle_limit()) and time.monotonic() > self._active_at + limit:
            self._send("")
        return bool(limit)

    def _after(self, statement: Statement, expected: Expected | None, known: str | None) -> str | None:
        """Returns the argument of AFTER, or None to bypass gcache. `known` is one that needs no query."""
        now, ticket = time.monotonic(), tokens.ticket()
        if not expected or now < Session.last_ddl_at + expected.max_staleness:
            return None
        # A check expires, because a new schema or a configuration reload can change the session.
        if self._checked_against is not expected or now > self._checked_at + expected.max_staleness:
            row = self._check(expected, IDENTITY)
            self._checked_against, self._checked_at = expected, now
        elif self._may_have_changed:
            row = self._check(expected)
        elif not (self._is_suitable and self._idle_limit()):
            return None
        elif known and not self._transaction:
            return known
        # An unlisted statement is not worth a token, and gcache rejects it without a database query.
        elif statement.text in self.client.unmatched and self._keep_alive() and not self.client.query(statement, "now"):
            return None
        else:
            row = self._send(f"SELECT {WROTE}, {self._token_sql}")
        if not self._is_suitable:
            return None
        self._transaction = Effect.WRITE if row["wrote"] == "t" else Effect.NONE
        if self._token_sql == TOKEN:
            tokens.share(ticket, row["token"])
        return None if self._transaction else row["token"]

    def _check(self, expected: Expected, *extra_columns: str) -> dict[str, str]:
        """Compares the session with gcache's, and takes a token in the same statement."""
        # Reading pg_locks briefly blocks the lock manager.
        locks = LOCKS if self._may_hold_lock else "false AS advisory_lock"
        columns = [WROTE, FACTS, settings.column(expected, self._custom_names), locks, *extra_columns]
        if not (row := self._try_select(self._token_sql, *columns)):  # Some services deny the WAL functions.
            self._token_sql = "'now' AS token"
            row = self._try_select(self._token_sql, *columns)
        causes = ["a denied check"]
        if row:
            row = self._facts = self._facts | row
            wanted = expected.facts | {"replica": "f", "temporary_schema": "0", "advisory_lock": "f"}
            differences, self._timeouts = settings.compare(expected, self._custom_names, row["settings"])
            causes = [name for name, value in wanted.items() if row.get(name) != value]
            if row["user"] not in self.client.options.roles:
                causes.append("roles")
            causes = causes or differences
        for cause in causes:
            warn_once(f"a connection bypasses gcache because of: {cause}")
        self._is_suitable, self._may_hold_lock = not causes, row.get("advisory_lock") != "f"
        self._may_have_changed = False
        self._failed_checks = self._failed_checks + 1 if causes else 0
        if self._failed_checks > 1:
            self._bypass_until = time.monotonic() + RECHECK_SECONDS
        return row

    def _try_select(self, *columns: str) -> dict[str, str]:
        select, pgconn = f"SELECT {', '.join(columns)}", self._connection.pgconn
        in_transaction = pgconn.transaction_status == TransactionStatus.INTRANS
        try:
            return self._send(f"SAVEPOINT gcache; {select}; RELEASE gcache" if in_transaction else select)
        except psycopg.Error as error:
            if pgconn.transaction_status == TransactionStatus.INERROR:
                self._send("ROLLBACK TO gcache; RELEASE gcache")
            # A denied, missing or unsupported function.
            if (error.sqlstate or "").startswith(("42", "0A")):
                return {}
            raise

    def _send(self, text: str) -> dict[str, str]:
        """Returns the first row as text. A cursor would begin a transaction, and apply the application's loaders."""
        connection = self._connection
        with connection.lock:
            self.running = Effect.NONE
            try:
                connection.pgconn.send_query(text.encode())
                results: list[Any] = connection.wait(execute(connection.pgconn))
            finally:
                self.running = None
        self._active_at, row = time.monotonic(), {}
        for result in results:
            if result.status == ExecStatus.FATAL_ERROR:
                raise error_from_result(result)
            for column in range(result.nfields):
                row[result.fname(column).decode()] = (result.get_value(0, column) or b"").decode(errors="replace")
        return row
