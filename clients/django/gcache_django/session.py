"""Tracks a database connection, and decides whether and after which token gcache may answer for it."""

import math
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from operator import itemgetter
from typing import Any

import psycopg
from psycopg.abc import PQGen
from psycopg.errors import error_from_result
from psycopg.generators import execute
from psycopg.pq import DiagnosticField, ExecStatus, TransactionStatus

from . import bypasses, extensions, scopes, settings, tokens
from .client import Answer, Client, Decline, Statement
from .costs import Budget, Cost
from .routes import Route
from .settings import Cause, Expected
from .sql import Effect, is_terminated
from .waiting import Waiter, WaiterError

# Reveals a write that the text did not, such as one by a function in a view.
WROTE = "pg_current_xact_id_if_assigned() IS NOT NULL AS wrote"
# The hook joins the parts, because operators and casts are slow to parse. Each token has its own timeline, because a
# pooler can move the connection to a promoted server.
TOKEN = """CASE WHEN NOT pg_is_in_recovery() THEN pg_walfile_name(pg_current_wal_insert_lsn()) END AS wal_file,
    CASE WHEN NOT pg_is_in_recovery() THEN pg_current_wal_insert_lsn() END AS token"""
# Cheaper than TOKEN, but has no row on a replica.
TOKEN_QUERY = f"""SELECT {WROTE}, pg_walfile_name(pg_current_wal_insert_lsn()) AS wal_file,
    pg_current_wal_insert_lsn() AS token WHERE NOT pg_is_in_recovery()"""
FACTS = """session_user AS user, current_schemas(false) AS schemas, pg_is_in_recovery() AS replica,
    pg_my_temp_schema() AS temporary_schema,
    pg_postmaster_start_time() AS started_at, current_database() AS database, current_user AS role"""
# Half of a check's cost on a new connection, and the same for all sessions with equal IDENTITY_KEY.
IDENTITY = """(SELECT oid FROM pg_catalog.pg_database WHERE datname = current_database()) AS database_oid,
    (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::int8 AS server_started_us,
    has_function_privilege('pg_catalog.pg_sleep(float8)', 'EXECUTE') AS may_sleep"""
IDENTITY_KEY = itemgetter("started_at", "database", "role")
LOCKS = "EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()) AS advisory_lock"
# After two failed checks in a row, as when a tenant is set before each statement, the next one waits this long.
RECHECK_SECONDS = 1
# Hits use up at most this share of an idle timeout. A pooler's timeout for transactions is unknown.
IDLE_SHARE = 0.01
MAX_IDLE_IN_TRANSACTION_SECONDS = 1
# A read can wait for a connection to gcache, for GCACHE.SESSION and for its result.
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
IN_PROGRESS = (TransactionStatus.ACTIVE, TransactionStatus.INTRANS, TransactionStatus.INERROR)


@dataclass(slots=True)
class Read:
    route: Route
    key: int
    budget: Budget
    # Set if the measured times decide between gcache and the database.
    cost: Cost | None = None
    is_diverted: bool = False
    is_cancelled: bool = False
    # For the report, unless gcache answers.
    outcome: str = "arguments"
    # Of the token that the database could take behind the read.
    ticket: tokens.Ticket | None = None


class Session:
    last_ddl_at = -math.inf

    def __init__(self, connection: psycopg.Connection[Any], client: Client, is_new: bool) -> None:
        self.client = client
        # The effect of the statement in progress, if its text is known.
        self.running: Effect | None = None
        self.budget = Budget(CONNECTION_PAUSE_SECONDS)
        self.last_read: Read | None = None
        self.bypasses = bypasses.Bypasses()
        self._connection = connection
        self._transaction = Effect.UNKNOWN if connection.pgconn.transaction_status in IN_PROGRESS else Effect.NONE
        self._checked_against: Expected | None = None
        self._checked_at = self._bypass_until = self._active_at = 0.0
        self._failed_checks = 0
        self._custom_names: frozenset[str] = frozenset()
        self._timeouts = settings.Timeouts(math.inf, math.inf, math.inf)
        self._is_suitable = self._may_have_changed = self._may_sleep = False
        self._may_hold_lock = not is_new
        self._token_sql = TOKEN
        # Passes a ticket, and the row of its token query if there was one, from `execute` to `observe`.
        self._attached: tuple[tokens.Ticket, dict[str, str]] | None = None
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
        (ticket, row), self._attached = self._attached or (None, {}), None
        if self.running is Effect.READ and self._transaction <= Effect.READ:  # The usual case, in fewer steps.
            self._active_at = time.monotonic()
            is_open = self._connection.pgconn.transaction_status in IN_PROGRESS
            self._transaction = Effect.READ if is_open else Effect.NONE
            tokens.invalidate(keep=ticket)
            # A write commits after its token.
            if ticket and row.get("wrote") == "f":
                self._transaction = Effect.NONE
                tokens.share(ticket, _token(row))
            return
        effect = OPERATIONS.get(operation, Effect.UNKNOWN) if self.running is None else self.running
        self.bypasses.after_command()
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
                extensions.forget()
        if has_ended:
            self._transaction = Effect.NONE

    def execute(self, query: bytes, text: str, read: Read) -> PQGen[list[Any]]:
        """Runs an uncached read and its token query as one message, and returns the read's results.

        Returns none if the caller is to run the read alone. `text` is `query` without its values.
        """
        pgconn, expected = self._connection.pgconn, self.client.session()
        if not (self._sharing_scope() and self._is_suitable and expected and self._is_checked(expected)):
            return []
        if self._transaction >= Effect.WRITE or not self.is_usable or pgconn.pipeline_status:
            return []
        ticket = read.ticket = tokens.Ticket()
        self._attached = ticket, {}
        # A syntax error could quote the token query, but a statement that is in demand has succeeded before.
        if not (read.route.cost.wants_token() and is_terminated(text)):
            return []
        pgconn.send_query(query + b"\n;" + TOKEN_QUERY.encode())
        results: list[Any] = yield from execute(pgconn)
        if len(results) == 1 or results[0].status == ExecStatus.FATAL_ERROR:
            return results
        self.client.usage.add("", "token", 0)
        if not (errors := [it for it in results if it.status == ExecStatus.FATAL_ERROR]):
            self._attached = ticket, _row(results[1:])
            return results[:1]
        # The error has rolled the read back. It is the read's if it ends a transaction or cancels the call.
        self._may_have_changed = True
        is_cancelled = errors[0].error_field(DiagnosticField.SQLSTATE) == b"57014"
        return errors if is_cancelled or pgconn.transaction_status != TransactionStatus.IDLE else []

    def should_ask(self, read: Read) -> bool:
        """Whether to try gcache. If not, it sets the read's outcome."""
        if cause := self._bypass_cause(read):
            read.outcome = cause
        return not cause

    def _bypass_cause(self, read: Read) -> str:
        """Reads that bypass gcache pay only for this, so the cheapest tests come first."""
        now, connection, is_serving = time.monotonic(), self._connection, self.client.options.mode == "serve"
        if is_serving and (cause := read.route.skips(read.key, now)):
            return cause
        if (
            self.client.is_down()
            or now < read.budget.paused_until
            or (is_serving and now < read.budget.lagging_until and read.route.is_fast(read.key))
        ):
            return "unavailable"
        if self._transaction >= Effect.WRITE:
            return "transaction"
        if now < self._bypass_until or self.bypasses.is_in_tenant_schema(now):
            return "session"
        has_token = not self._transaction and tokens.shared()
        if not (self._sharing_scope() and (has_token or read.budget.affords_token(read.route.cost))):
            read.cost = read.route.cost
            read.is_diverted = is_serving and read.key not in read.route.slow and not read.cost.prefers_cache()
        if not self.is_usable or connection.isolation_level not in (None, psycopg.IsolationLevel.READ_COMMITTED):
            return "transaction"
        if read.is_diverted:
            return read.route.cause or "direct"
        if connection.pgconn.pipeline_status:
            self.bypasses.note("pipeline")
            return "session"
        return ""

    def _sharing_scope(self) -> scopes.Scope | None:
        return scopes.current() if self.client.options.share_tokens and self._token_sql == TOKEN else None

    def read(self, statement: Statement, read: Read) -> tuple[Answer | None, bool]:
        """Returns gcache's answer, if any, and whether its token was older than the read."""
        client, scope = self.client, self._sharing_scope()
        self.last_read = read
        started_at, expected, known = time.monotonic(), client.session(), tokens.shared() if scope else "now"
        had_token = bool(scope and known and not self._transaction)
        # The check precedes any wait for gcache, because it reads the timeouts.
        after = self._after(statement, read, expected, known)
        if client.needs_refresh():
            if self._may_have_changed or not self._checked_against:
                self._timeouts = settings.timeouts(self._send(settings.SELECT_TIMEOUTS).values())
            if self._keep_alive():
                client.refresh()
            if client.session() is not expected:
                after = self._after(statement, read, client.session(), known)
        if not after or not self._keep_alive() or not self._can_use_zone(statement.zone):
            if client.is_unmatched(statement):
                read.outcome = "unmatched"
                read.route.record_advice(read.key, "arguments", read.outcome)
            return None, False
        sent_at, waiter, read.outcome = time.monotonic(), None, "unavailable"
        if self._may_sleep:
            time_out = None if read.route.is_fast(read.key) else partial(self._stand_in, TIME_OUT)
            waiter = Waiter(self._timeouts.statement, partial(self._pause, read), time_out, lambda: read.is_cancelled)
        if scope and after != "now":
            answer = scope.answers(after).read(client, statement, waiter)
        elif answer := client.query(statement, after, waiter):
            tokens.invalidate()  # The result can be newer than the shared token.
        read.budget.record_cache(read.route.cost, bool(answer), had_token)
        _record(read, answer, after, started_at, sent_at)
        if not answer and read.is_cancelled and waiter:
            self._stand_in(CANCEL)
        # The wait has already applied the timeout to a load that reports its time.
        is_late = time.monotonic() - started_at > self._timeouts.statement
        if not answer or (is_late and (answer.is_hit or answer.load_seconds is None)):
            return None, False
        self._keep_alive()
        return answer, bool(scope) and after == known

    def _can_use_zone(self, zone: str) -> bool:
        """The hook's own query can have brought a new one, after a configuration reload."""
        expected = self._checked_against
        if zone == self.zone and (not zone or (expected is not None and "zone" in expected.features)):
            return True
        self.bypasses.note("time-zone")
        return False

    def _pause(self, read: Read, seconds: float) -> None:
        """Sleeps in the database, where a cancel request reaches the session and no idle timeout does."""
        self._stand_in(CANCEL if read.is_cancelled else f"SELECT pg_catalog.pg_sleep({seconds:.4f})")

    def _stand_in(self, text: str) -> None:
        """Runs in place of the application's read, so it begins the same transaction and its error is the read's."""
        try:
            self._send(text, begins_transaction=True)
        except Exception as error:
            raise WaiterError(error) from error

    def _idle_limit(self) -> float | None:
        """How long reads may leave the session idle. None if an idle timeout leaves no time to wait for gcache."""
        in_transaction = self._connection.pgconn.transaction_status == IN_TRANSACTION
        timeout = self._timeouts.idle_in_transaction if in_transaction else self._timeouts.idle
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

    def _keep_alive(self) -> bool:
        """Keeps reads from looking like idleness to the server. Returns whether there is time to wait for gcache."""
        if (limit := self._idle_limit()) and time.monotonic() > self._active_at + limit:
            self._send("")
        return bool(limit)

    def _after(self, statement: Statement, read: Read, expected: Expected | None, known: str | None) -> str | None:
        """Returns the argument of AFTER, or None to bypass gcache. `known` is one that needs no query."""
        read.outcome = "session"
        if not expected or time.monotonic() < Session.last_ddl_at + expected.max_staleness:
            read.outcome = "unavailable"
            return None
        if not statement.fits(expected):
            read.outcome = "arguments"
            return None
        if not self._is_checked(expected):
            ticket, row = tokens.Ticket(), self._check(expected)
        elif not (self._is_suitable and self._idle_limit()):
            return None
        elif known and not self._transaction:
            return known
        # An unlisted statement is not worth a token, and gcache rejects it without a database query.
        elif self.client.is_unmatched(statement) and self._keep_alive() and not self.client.matches(statement):
            return None
        else:
            text = TOKEN_QUERY if self._token_sql == TOKEN else f"SELECT {WROTE}, {self._token_sql}"
            ticket, row = tokens.Ticket(), self._send(text)
            if not row:
                self.bypasses.note("replica")
        if not (self._is_suitable and row):
            return None
        self._transaction = Effect.WRITE if row["wrote"] == "t" else Effect.NONE
        token = "now"
        if self._token_sql == TOKEN:
            tokens.share(ticket, token := _token(row))
        if self._transaction:
            read.outcome = "transaction"
            return None
        return token

    def _is_checked(self, expected: Expected) -> bool:
        """A check expires, because a new schema or a configuration reload can change the session."""
        is_recent = time.monotonic() <= self._checked_at + expected.max_staleness
        return self._checked_against is expected and is_recent and not self._may_have_changed

    def _check(self, expected: Expected) -> dict[str, str]:
        """Compares the session with gcache's, and takes a token in the same statement."""
        # Reading pg_locks briefly blocks the lock manager.
        locks = LOCKS if self._may_hold_lock else "false AS advisory_lock"
        columns = [WROTE, FACTS, settings.column(expected, self._custom_names), locks]
        since, identities = expected.identities(time.monotonic())
        row = self._select_with_token(*columns) if identities else {}
        # Behind a pooler, a second statement can reach another server, so it repeats all columns.
        if not (row and IDENTITY_KEY(row) in identities) and (row := self._select_with_token(*columns, IDENTITY)):
            identities[IDENTITY_KEY(row)] = row
        causes: list[Cause] = [("denied-check",)]
        if row:
            row = identities[IDENTITY_KEY(row)] | row
            self._may_sleep = row["may_sleep"] == "t"
            differences, self._timeouts = settings.compare(expected, self._custom_names, row["settings"])
            causes = bypasses.of_check(row, expected, self.client.options.roles) or differences
        self.bypasses.record_check(causes, expected)
        self._is_suitable, self._may_hold_lock = not causes, row.get("advisory_lock") != "f"
        self._checked_against, self._checked_at, self._may_have_changed = expected, since, False
        self._failed_checks = self._failed_checks + 1 if causes else 0
        if self._failed_checks > 1:
            self._bypass_until = time.monotonic() + RECHECK_SECONDS
        if self._is_suitable:
            extensions.look_up_if_due(self._try_select, expected.max_staleness)
        return row

    def _select_with_token(self, *columns: str) -> dict[str, str]:
        if row := self._try_select(self._token_sql, *columns):
            return row
        self._token_sql = "'now' AS token"  # Some services deny the WAL functions.
        return self._try_select(self._token_sql, *columns)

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


def _token(row: dict[str, str]) -> str:
    return row["wal_file"] and row["token"] and f"{row['wal_file'][:8]}:{row['token']}"


def _record(read: Read, answer: Answer | Decline, after: str, started_at: float, sent_at: float) -> None:
    now = time.monotonic()
    read.route.record_advice(read.key, answer.skip, "" if answer else answer.outcome)
    if answer:
        read.route.cost.record_answer(answer.is_hit)
    if read.cost:
        read.cost.record_cache(now - started_at, answer or None)
    elif answer and answer.is_hit:
        read.budget.record_hit(after, sent_at, now)
    if not answer:
        read.outcome = answer.outcome
        read.budget.record_decline(answer.skip, sent_at, now)
    elif answer.load_seconds is not None:
        read.route.record_time(read.key, answer.load_seconds)
    elif not answer.is_hit:
        read.route.record_time(read.key, now - sent_at)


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
