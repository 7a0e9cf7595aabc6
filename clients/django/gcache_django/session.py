"""Tracks a database connection, and decides whether a cached result may stand in for its own."""

import math
import socket
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from operator import itemgetter
from typing import Any

import psycopg
from psycopg.errors import error_from_result
from psycopg.generators import execute
from psycopg.pq import ExecStatus, TransactionStatus

from . import bypasses, extensions, freshness, settings
from .client import Answer, Client, Decline, Statement
from .costs import Budget
from .prepared import PreparedStatements
from .settings import Cause, Expected
from .sql import Effect
from .waiting import Waiter, WaiterError

# Reveals a write that the text did not, such as one by a function in a view.
WROTE = "pg_current_xact_id_if_assigned() IS NOT NULL AS wrote"
FACTS = """session_user AS user, current_schemas(false) AS schemas, pg_is_in_recovery() AS replica,
    pg_my_temp_schema() AS temporary_schema, pg_backend_pid() AS pid, current_setting('search_path') AS path,
    pg_postmaster_start_time() AS started_at, current_database() AS database, current_user AS role,
    inet_client_port() AS port"""
# Half of a check's cost on a new connection, and the same for all sessions with equal IDENTITY_KEY.
IDENTITY = """(SELECT oid FROM pg_catalog.pg_database WHERE datname = current_database()) AS database_oid,
    (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::int8 AS server_started_us,
    has_function_privilege('pg_catalog.pg_sleep(float8)', 'EXECUTE') AS may_sleep,
    to_regproc('aurora_version') IS NOT NULL OR NOT ARRAY(SELECT pid FROM pg_stat_get_wal_senders()) <@ ARRAY(
        SELECT active_pid FROM pg_get_replication_slots() WHERE starts_with(slot_name, 'gcache_')) AS has_replica"""
IDENTITY_KEY = itemgetter("started_at", "database", "role")
LOCKS = "EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()) AS advisory_lock"
# After two failed checks in a row, as when a tenant is set before each statement, the next one waits this long.
RECHECK_SECONDS = 1
# Hits use up at most this share of an idle timeout. A pooler's timeout for transactions is unknown.
IDLE_SHARE = 0.01
MAX_IDLE_IN_TRANSACTION_SECONDS = 1
# Between two keep-alives, a read can wait for another thread's sync, for a connection to gcache and for a reply.
MAX_WAITS = 3
# For how long a connection outside any request bypasses gcache after a futile wait.
CONNECTION_PAUSE_SECONDS = 1
# These fail as the application's statement would have, which also undoes the setting.
TIME_OUT = "SET LOCAL statement_timeout = 1; SELECT pg_catalog.pg_sleep(10)"
CANCEL = "SELECT pg_cancel_backend(pg_backend_pid()), pg_catalog.pg_sleep(10)"
# psycopg's operations besides execute(). Any other, such as COPY or declaring a cursor, has unknown effects.
OPERATIONS = {
    "_commit_gen": Effect.NONE,
    "_rollback_gen": Effect.NONE,
    "_set_autocommit_gen": Effect.NONE,
    "_set_isolation_level_gen": Effect.NONE,
}
# The outcomes of operations that are statements, besides a cursor's execute() and executemany().
OUTCOMES = dict.fromkeys(["_commit_gen", "_rollback_gen", "_execute_gen", "_start_copy_gen"], "write")
OUTCOMES |= dict.fromkeys(["_declare_gen", "_fetch_gen", "_stream_send_gen"], "function")
# Looking up a member of an enum is slow.
IN_TRANSACTION, USABLE = TransactionStatus.INTRANS, (TransactionStatus.IDLE, TransactionStatus.INTRANS)
NO_EFFECT = Effect.NONE
IN_PROGRESS = (TransactionStatus.ACTIVE, TransactionStatus.INTRANS, TransactionStatus.INERROR)


@dataclass(slots=True)
class Cancellation:
    """Of one wait for gcache."""

    is_set: bool = False


class Session:
    last_ddl_at = -math.inf

    def __init__(self, connection: psycopg.Connection[Any], client: Client, is_new: bool) -> None:
        self.client = client
        # The effect of the statement in progress, if its text is known.
        self.running: Effect | None = None
        self.budget = Budget(CONNECTION_PAUSE_SECONDS)
        self.cancelled = Cancellation()
        self.timeouts = settings.Timeouts(math.inf, math.inf, math.inf)
        # Whether its own results may be stored.
        self.may_fill = True
        self.bypasses, self.prepared = bypasses.Bypasses(), PreparedStatements(connection)
        self._connection = connection
        self._transaction = Effect.UNKNOWN if connection.pgconn.transaction_status in IN_PROGRESS else Effect.NONE
        self._checked_against: Expected | None = None
        self._checked_at = self._bypass_until = self._active_at = 0.0
        self._failed_checks = 0
        self._custom_names: frozenset[str] = frozenset()
        self._is_suitable = self._may_have_changed = self._may_sleep = False
        self._may_hold_lock = not is_new
        # The last successful `prepare`: when it expires, its time zone, and libpq's state.
        self._ready_until, self.ready_zone = 0.0, ""
        self._ready_state: tuple[int, int, bytes | None] | None = None
        if not connection.closed:
            self.watch(settings.option_names(connection.pgconn.options.decode(errors="replace")))

    @property
    def is_usable(self) -> bool:
        return self._connection.pgconn.transaction_status in USABLE

    @property
    def zone(self) -> str:
        """Empty for UTC. The server announces each change, also one by a function or a rollback."""
        zone = (self._connection.pgconn.parameter_status(b"TimeZone") or b"?").decode(errors="replace")
        return "" if settings.SYNONYMS.get(zone, zone) == "UTC" else zone

    def watch(self, names: set[str]) -> None:
        """Adds custom settings to the check."""
        if names and len(self._custom_names) <= settings.MAX_CUSTOM_NAMES:
            self._custom_names |= names

    def report(self, operation: str, was_idle: bool, seconds: float) -> None:
        """Called after an operation whose text is unknown. Without a transaction, psycopg sends no COMMIT."""
        if operation in OUTCOMES and not (was_idle and operation in OPERATIONS):
            self.client.usage.add("", OUTCOMES[operation], seconds)

    def observe(self, operation: str) -> None:
        """Called after each of psycopg's operations, before the application sees its outcome."""
        if self.running is not NO_EFFECT:
            self._ready_until = 0
        if self.running is Effect.READ and self._transaction <= Effect.READ:  # The usual case, in fewer steps.
            self._active_at = time.monotonic()
            is_open = self._connection.pgconn.transaction_status in IN_PROGRESS
            self._transaction = Effect.READ if is_open else Effect.NONE
            return freshness.invalidate()
        effect = OPERATIONS.get(operation, Effect.UNKNOWN) if self.running is None else self.running
        self.bypasses.after_command()
        self._transaction = max(self._transaction, effect)
        self._may_hold_lock |= effect >= Effect.UNKNOWN
        has_ended = self._connection.pgconn.transaction_status not in IN_PROGRESS
        if self.running:
            self._active_at = time.monotonic()
        if effect or (self._transaction and has_ended):
            freshness.invalidate()
        if self._transaction >= Effect.WRITE and (has_ended or effect >= Effect.UNKNOWN):
            self._may_have_changed = True  # Even a plain UPDATE can run a trigger.
            if self._transaction == Effect.DDL:
                Session.last_ddl_at = time.monotonic()
                extensions.forget()
        if has_ended:
            self._transaction = Effect.NONE

    def bypass_cause(self, now: float) -> str:
        """The outcome of a read that must go to the database, and else empty. It sends no query."""
        connection = self._connection
        if self._transaction >= Effect.WRITE:
            return "transaction"
        if now < self._bypass_until or self.bypasses.is_in_tenant_schema(now):
            return "session"
        if not self.is_usable or connection.isolation_level not in (None, psycopg.IsolationLevel.READ_COMMITTED):
            return "transaction"
        if connection.pgconn.pipeline_status:
            self.bypasses.note("pipeline")
            return "session"
        return ""

    def prepare(self, zone: str) -> str:
        """Like `bypass_cause`, with the queries that must precede a cached read in this time zone."""
        client, self._ready_until = self.client, 0
        # The check precedes any wait for gcache, because it reads the timeouts.
        cause = self._confirm(expected := client.session())
        if client.needs_refresh():
            if self._may_have_changed or not self._checked_against:
                self.timeouts = settings.timeouts(self._send(settings.SELECT_TIMEOUTS).values())
            if self.keep_alive():
                client.refresh()
            if client.session() is not expected:
                cause = self._confirm(client.session())
        if cause or not (self.keep_alive() and self._can_use_zone(zone) and (expected := self._checked_against)):
            return cause or "session"
        pgconn, active_until = self._connection.pgconn, self._active_at + (self._idle_limit() or 0)
        self._ready_state = pgconn.transaction_status, pgconn.pipeline_status, pgconn.parameter_status(b"TimeZone")
        self._ready_until = min(self._checked_at + expected.max_staleness, active_until, client.refresh_at)
        self.ready_zone = zone
        return ""

    def is_ready(self, now: float) -> bool:
        """Whether `bypass_cause` and `prepare` would pass again for `ready_zone`, without a query."""
        if now >= self._ready_until or self._transaction or self._may_have_changed:
            return False
        pgconn, expected = self._connection.pgconn, self.client.session()
        if not expected or expected is not self._checked_against or now < Session.last_ddl_at + expected.max_staleness:
            return False
        if (status := pgconn.transaction_status) not in USABLE:
            return False
        return (status, pgconn.pipeline_status, pgconn.parameter_status(b"TimeZone")) == self._ready_state

    def query(self, statement: Statement, after: str, epoch: str, is_fast: bool) -> Answer | Decline:
        """Asks gcache, while the session stands in for a running statement. Raises WaiterError as that would fail."""
        cancelled = self.cancelled = Cancellation()
        self.keep_alive()
        if not self._may_sleep:
            return self.client.query(statement, after, None, epoch)

        def pause(seconds: float) -> None:
            """Sleeps in the database, where a cancel request reaches the session and no idle timeout does."""
            self._stand_in(CANCEL if cancelled.is_set else f"SELECT pg_catalog.pg_sleep({seconds:.4f})")

        time_out = None if is_fast else partial(self._stand_in, TIME_OUT)
        waiter = Waiter(self.timeouts.statement, pause, time_out, lambda: cancelled.is_set)
        answer = self.client.query(statement, after, waiter, epoch)
        if not answer and cancelled.is_set:
            self._stand_in(CANCEL)
        return answer

    def _can_use_zone(self, zone: str) -> bool:
        """The hook's own query can have brought a new one, after a configuration reload."""
        if zone == self.zone:
            return True
        self.bypasses.note("time-zone")
        return False

    def _stand_in(self, text: str) -> None:
        """Runs in place of the application's read, so it begins the same transaction and its error is the read's."""
        try:
            self._send(text, begins_transaction=True)
        except Exception as error:
            raise WaiterError(error) from error

    def _idle_limit(self) -> float | None:
        """How long reads may leave the session idle. None if an idle timeout leaves no time to wait for gcache."""
        in_transaction = self._connection.pgconn.transaction_status == IN_TRANSACTION
        timeout = self.timeouts.idle_in_transaction if in_transaction else self.timeouts.idle
        if timeout == math.inf:
            return MAX_IDLE_IN_TRANSACTION_SECONDS if in_transaction else timeout
        if timeout < MAX_WAITS * self.client.options.timeout:
            name = "idle_in_transaction_session_timeout" if in_transaction else "idle_session_timeout"
            self.bypasses.note("short-timeout", name, str(MAX_WAITS))
            return None
        # Without the hook, this read begins a transaction, in which idle_session_timeout does not apply.
        if not (in_transaction or self._connection.autocommit):
            self.bypasses.note("manual-commit")
            return None
        return min(timeout * IDLE_SHARE, MAX_IDLE_IN_TRANSACTION_SECONDS if in_transaction else math.inf)

    def keep_alive(self) -> bool:
        """Keeps reads from looking like idleness to the server. Returns whether there is time to wait for gcache."""
        if (limit := self._idle_limit()) and time.monotonic() > self._active_at + limit:
            self._send("")
        return bool(limit)

    def _confirm(self, expected: Expected | None) -> str:
        """Checks the session, and whether an earlier read of its transaction has written, if either is in doubt."""
        if not expected or time.monotonic() < Session.last_ddl_at + expected.max_staleness:
            return "unavailable"
        if not self._is_checked(expected):
            row = self._check(expected)
        elif not (self._is_suitable and self._idle_limit()):
            return "session"
        elif not self._transaction:
            return ""
        else:
            row = self._send(f"SELECT {WROTE}")
        if not self._is_suitable:
            return "session"
        self._transaction = Effect.WRITE if row["wrote"] == "t" else Effect.NONE
        return "transaction" if self._transaction else ""

    def _is_checked(self, expected: Expected) -> bool:
        """A check expires, because a new schema or a configuration reload can change the session."""
        is_recent = time.monotonic() <= self._checked_at + expected.max_staleness
        return self._checked_against is expected and is_recent and not self._may_have_changed

    def _check(self, expected: Expected) -> dict[str, str]:
        """Compares the session with gcache's."""
        # Reading pg_locks briefly blocks the lock manager.
        locks = LOCKS if self._may_hold_lock else "false AS advisory_lock"
        columns = [WROTE, FACTS, settings.column(expected, self._custom_names), locks]
        since, identities = expected.identities(time.monotonic())
        row = self._try_select(*columns) if identities else {}
        # Behind a pooler, a second statement can reach another server, so it repeats all columns.
        if not (row and IDENTITY_KEY(row) in identities) and (row := self._try_select(*columns, IDENTITY)):
            identities[IDENTITY_KEY(row)] = row
        causes: list[Cause] = [("denied-check",)]
        if row:
            row = identities[IDENTITY_KEY(row)] | row
            self._may_sleep = row["may_sleep"] == "t"
            # Another process can create a missing schema.
            lacks_schema = row["path"].count(",") - ("$user" in row["path"]) > row["schemas"].count(",")
            self.may_fill = self._has_one_backend(row) and not lacks_schema
            differences, self.timeouts = settings.compare(expected, self._custom_names, row["settings"])
            causes = bypasses.of_check(row, expected, self.client.options.roles) or differences
        self.bypasses.record_check(causes, expected)
        if causes and self._is_suitable and not self._may_have_changed:
            self.client.store.distrusted_at = time.monotonic()
        self._is_suitable, self._may_hold_lock = not causes, row.get("advisory_lock") != "f"
        self._checked_against, self._checked_at, self._may_have_changed = expected, since, False
        self._failed_checks = self._failed_checks + 1 if causes else 0
        if self._failed_checks > 1:
            self._bypass_until = time.monotonic() + RECHECK_SECONDS
        if self._is_suitable:
            extensions.look_up_if_due(self._try_select, expected.max_staleness)
        return row

    def _has_one_backend(self, row: dict[str, str]) -> bool:
        """A pooler can send a read to a replica. Pgpool-II keeps the process ID, but not the client's port."""
        pgconn = self._connection.pgconn
        if row["pid"] != str(pgconn.backend_pid):
            return False
        if row["has_replica"] == "f":
            return True
        with socket.fromfd(pgconn.socket, socket.AF_INET6, socket.SOCK_STREAM) as duplicate:
            return isinstance(address := duplicate.getsockname(), tuple) and row["port"] == str(address[1])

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

    def _send(self, text: str, begins_transaction: bool = False) -> dict[str, str]:
        """Returns the first row as text. A cursor would begin a transaction, and apply the application's loaders."""
        connection, sent_at = self._connection, time.monotonic()
        with connection.lock, _raise_fatal_notice(connection):
            self.running = Effect.NONE
            try:
                if begins_transaction:
                    connection.wait(connection._start_query())
                connection.pgconn.send_query(text.encode())
                results: list[Any] = connection.wait(execute(connection.pgconn))
            finally:
                self.running = None
        self._active_at = time.monotonic()
        if not begins_transaction:  # A pause is part of its read.
            self.client.usage.add("", "token", self._active_at - sent_at)
        return _row(results)


def _row(results: list[Any]) -> dict[str, str]:
    row = {}
    for result in results:
        if result.status == ExecStatus.FATAL_ERROR:
            raise error_from_result(result)
        for column in range(result.nfields if result.ntuples else 0):
            row[result.fname(column).decode()] = (result.get_value(0, column) or b"").decode(errors="replace")
    return row


@contextmanager
def _raise_fatal_notice(connection: psycopg.Connection[Any]) -> Iterator[None]:
    """libpq reports the server's last error as a notice if it follows a response, such as that of a pause."""
    errors: list[psycopg.Error] = []

    def keep(notice: psycopg.errors.Diagnostic) -> None:
        if notice.severity_nonlocalized == "FATAL":
            with suppress(KeyError):
                errors.append(psycopg.errors.lookup(notice.sqlstate or "")(notice.message_primary or ""))

    connection.add_notice_handler(keep)
    try:
        yield
    finally:
        connection.remove_notice_handler(keep)
    if errors:
        # libpq marks the connection as closed only after it has failed to use it.
        with suppress(psycopg.OperationalError):
            connection.pgconn.send_query(b"")
            connection.wait(execute(connection.pgconn))
        raise errors[0]
