"""A psycopg cursor that records, verifies or serves its reads."""

import time
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Self, cast

import psycopg
from psycopg import pq
from psycopg.abc import PQGen
from psycopg.errors import error_from_result
from psycopg.rows import tuple_row
from psycopg.sql import Composable

from . import failures, report, scopes, settings, verify
from .binding import bind
from .client import Answer, Statement
from .comments import strip_comments
from .costs import Budget
from .literals import reported
from .results import CachedResult, RowLoader
from .routes import inspect, key_of, masked
from .session import Read, Session
from .sql import Effect
from .waiting import WaiterError


@lru_cache(16)  # Some backends make a class per connection.
def cursor_class(base: type) -> type:
    if not isinstance(base, type) or issubclass(base, CachingCursor):
        return base
    # Last in the resolution order, so that a custom cursor that rewrites or traces statements runs first.
    return CachingCursor if base is psycopg.Cursor else type(base.__name__, (base, CachingCursor), {})


@dataclass(slots=True)
class Call:
    """What the hook has found out about one call of execute()."""

    query: Any
    params: Any
    budget: Budget
    # Without comments.
    text: str = ""
    effect: Effect = Effect.UNKNOWN
    is_read: bool = False
    statement: Statement | None = None
    read: Read | None = None
    answer: Answer | None = None
    has_shared_token: bool = False
    # For the report. A read has its own outcome.
    outcome: str = "write"
    sql: str = ""

    def database_outcome(self) -> str:
        if self.answer:
            return "verified-hit" if self.answer.is_hit else self.answer.outcome
        return self.read.outcome if self.read else self.outcome


class CachingCursor(psycopg.Cursor[Any]):
    # The running call, if a token query can be appended to its text.
    _carrier: Call | None = None

    def execute(self, query: Any, params: Any = None, **kwargs: Any) -> Self:
        session: Session | None = vars(self.connection).get("gcache")
        if not session:
            return super().execute(query, params, **kwargs)
        call, mode = Call(query, params, scopes.budget(session.budget)), session.client.options.mode
        usage, started_at = session.client.usage, time.monotonic()
        if started_at >= usage.poll_at:
            session.client.send_report()
        try:
            self._look_up(session, call, kwargs)
            if call.answer and mode == "serve":
                self.serve(call.answer, query, params)
        except WaiterError as error:
            usage.add(call.sql, "miss", time.monotonic() - started_at)
            raise error.args[0] from None
        except Exception as error:
            # The connection or transaction has failed, and the read would only report a consequence of that.
            if call.statement and call.read and not session.is_usable:
                raise
            call.answer = None
            failures.absorb(error)
        if call.is_read:
            report.count("uncached" if not call.answer else "hits" if call.answer.is_hit else "misses")
        if call.answer and mode == "serve":
            usage.add(call.sql, call.answer.outcome, 0 if call.answer.is_hit else call.answer.database_seconds)
            return self
        # A verified read must leave the shared token as a served one would.
        session.running, started_at = Effect.NONE if call.answer else call.effect, time.monotonic()
        # Only the simple query protocol allows a second statement.
        if session.running is Effect.READ and isinstance(self, psycopg.ClientCursor) and not kwargs.get("binary"):
            self._carrier = call
        try:
            super().execute(query, params, **kwargs)
        except psycopg.Error as error:
            # A malformed statement can have values outside its literals.
            if not (error.sqlstate or "").startswith(verify.TRANSIENT_ERRORS):
                call.sql = ""
            if call.statement and call.answer and not (error.sqlstate or "08").startswith(verify.TRANSIENT_ERRORS):
                verify.report_difference("mismatches", call.statement)
            raise
        finally:
            session.running, self._carrier, seconds = None, None, time.monotonic() - started_at
            usage.add(call.sql, outcome := call.database_outcome(), seconds)
            if outcome == "session":
                usage.add_bypass(session.bypasses.causes)
        if (read := call.read) and self.pgresult:
            read.route.record_time(read.key, seconds)
            if read.ticket:
                call.budget.carrier = read.route.cost, read.ticket
            if read.cost:
                read.cost.record_database(seconds)
        if call.effect:
            call.budget.record_database(read is not None and read.is_diverted)
        if mode != "serve":
            try:
                self._record_or_verify(session, call)
            except Exception as error:
                failures.absorb(error)
        return self

    def _maybe_prepare_gen(self, pgq: Any, *args: Any, **kwargs: Any) -> PQGen[None]:
        """psycopg sends the statement here, after any BEGIN."""
        if (call := self._carrier) and call.read and self.format == pq.Format.TEXT:
            self._query = pgq
            if results := (yield from vars(self.connection)["gcache"].execute(pgq.query, call.text, call.read)):
                if results[0].status == pq.ExecStatus.FATAL_ERROR:
                    raise error_from_result(results[0], encoding=self.connection.info.encoding)
                self._results = results
                return self._select_current_result(0)
        yield from super()._maybe_prepare_gen(pgq, *args, **kwargs)

    def executemany(self, query: Any, *args: Any, **kwargs: Any) -> None:
        if (session := vars(self.connection).get("gcache")) and isinstance(query, str):
            session.watch(settings.custom_names(query, None))
        started_at = time.monotonic()
        try:
            super().executemany(query, *args, **kwargs)
        finally:
            if session:
                session.client.usage.add("", "write", time.monotonic() - started_at)

    def _look_up(self, session: Session, call: Call, options: dict[str, Any]) -> None:
        if (original := call.query if type(call.query) is str else self._text(call.query)) is None:
            return
        text = call.text = strip_comments(original, call.params is not None)
        call.effect, call.is_read, route, call.outcome, call.sql = inspect(text)
        if not route:
            if call.effect >= Effect.WRITE:
                session.watch(settings.custom_names(original, call.params))
                session.bypasses.before_write(text)
            return
        if session.client.options.mode == "record":
            call.statement = self._bind(session, call, options)
            return
        read = call.read = Read(route, key_of(text, call.params), call.budget)
        # The reported SQL has the casts of a statement, so even a read that bypasses gcache may need one.
        should_ask = session.should_ask(read)
        if (should_ask or not route.sql) and (statement := self._bind(session, call, options)):
            route.sql = reported(statement.text, session.client.options.record_literals)
            call.statement = statement if should_ask else None
        call.sql = route.sql or masked(text)
        if call.statement:
            call.answer, call.has_shared_token = session.read(call.statement, read)

    def _bind(self, session: Session, call: Call, options: dict[str, Any]) -> Statement | None:
        if self.closed or self.connection.closed or self.format == pq.Format.BINARY or options.get("binary"):
            return None
        return bind(self, call.text, call.params, session.zone)

    def _text(self, query: Any) -> str | None:
        text = query.as_string(self) if isinstance(query, Composable) else query
        if isinstance(text, bytes):
            with suppress(UnicodeError):
                text = text.decode()
        return text if isinstance(text, str) else None

    def _record_or_verify(self, session: Session, call: Call) -> None:
        options = session.client.options
        if call.statement and options.mode == "record":
            report.record(call.statement.text, options.file, options.record_literals)
        elif call.statement and (answer := call.answer):
            served = CachingCursor(self.connection, row_factory=tuple_row)
            served._adapters = self.adapters
            verify.compare_text(session.client, call.statement, answer, self, call.has_shared_token)
            verify.compare_values(call.statement, answer, self, lambda: served.serve(answer, "", None).fetchall())
        elif call.is_read:
            report.name_uncached(call.text[: report.MAX_LOGGED_CHARS], call.effect == Effect.UNKNOWN)
        if options.mode == "verify":
            report.log_summary(report.SUMMARY_SECONDS)

    def serve(self, answer: Answer, query: Any, params: Any) -> Self:
        """Hands the result to psycopg, whose own loaders, row factories and fetch methods then apply."""
        self._reset()
        self._last_query = None
        self._query = cast(Any, LazyQuery(self, query, params))
        self._results = [cast(Any, CachedResult(answer))]
        self._select_current_result(0)
        cast(RowLoader, self._tx).decode()
        return self

    def _select_current_result(self, i: int, *args: Any, **kwargs: Any) -> None:
        if isinstance(self._results[i], CachedResult):
            self._tx = cast(Any, RowLoader(self))
        super()._select_current_result(i, *args, **kwargs)


class LazyQuery:
    """The statement with its values, which only Django's query log reads."""

    def __init__(self, cursor: CachingCursor, *statement: Any) -> None:
        self._connection, self._statement = cursor.connection, statement

    @property
    def query(self) -> bytes:
        return psycopg.ClientCursor(self._connection).mogrify(*self._statement).encode()
