"""A psycopg cursor that records, verifies or serves its reads."""

import time
from collections.abc import Hashable
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Any, Self, cast

import psycopg
from psycopg import pq
from psycopg.adapt import Transformer
from psycopg.rows import tuple_row
from psycopg.sql import Composable

from . import failures, freshness, report, results, scopes, settings, verify
from .binding import bind, plain_key
from .client import Answer, Contents, Statement
from .comments import strip_comments
from .costs import Budget
from .literals import reported
from .memo import digest
from .reads import Read
from .results import CachedResult, RowLoader
from .routes import inspect, key_of, masked
from .session import Session
from .sql import Effect
from .store import Entry, Store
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
    is_bound: bool = False
    read: Read | None = None
    answer: Answer | None = None
    # For the report. A read has its own outcome.
    outcome: str = "write"
    sql: str = ""

    def database_outcome(self) -> str:
        if self.answer:
            return "verified-hit" if self.answer.is_hit else self.answer.outcome
        if self.read and self.read.stamp and self.read.session.may_fill and self.read.outcome == "declined":
            return "miss"
        return self.read.outcome if self.read else self.outcome


class CachingCursor(psycopg.Cursor[Any]):
    def execute(self, query: Any, params: Any = None, **kwargs: Any) -> Self:
        session: Session | None = vars(self.connection).get("gcache")
        if not session:
            return super().execute(query, params, **kwargs)
        usage, started_at = session.client.usage, time.monotonic()
        if started_at >= usage.poll_at:
            session.client.send_report()
        try:
            if not kwargs and self._serve_again(session, query, params):
                return self
        except Exception as error:
            # The general path meets the same failure, and reports it.
            if failures.is_interruption(error):
                raise
        call, mode = Call(query, params, scopes.budget(session.budget)), session.client.options.mode
        was_usable = session.is_usable
        try:
            self._look_up(session, call, kwargs)
            if call.answer and mode == "serve":
                self.serve(call.answer.result, query, params, session.client.store)
            if call.answer and call.read:
                call.read.store_answer(call.answer)
        except WaiterError as error:
            usage.add(call.sql, "miss", time.monotonic() - started_at)
            raise error.args[0] from None
        except Exception as error:
            # The connection or transaction has failed, and the read would only report a consequence of that.
            if was_usable and not session.is_usable:
                raise
            call.answer = None
            if call.read:
                call.read.outcome = "unavailable"
            failures.absorb(error)
        if call.is_read:
            report.count("uncached" if not call.answer else "hits" if call.answer.is_hit else "misses")
        if call.answer and isinstance(call.answer.result, Entry):
            report.count("store_hits")
        if call.answer and mode == "serve":
            usage.add(call.sql, call.answer.outcome, 0 if call.answer.is_hit else call.answer.database_seconds)
            return self
        # An admitted read commits nothing, so it does not end the sync.
        if call.answer or (call.read and call.read.admission):
            call.effect = Effect.NONE
        session.running, started_at = call.effect, time.monotonic()
        try:
            if not self._run_prepared(call):
                super().execute(query, params, **kwargs)
        except psycopg.Error as error:
            # A malformed statement can have values outside its literals.
            if not (error.sqlstate or "").startswith(verify.TRANSIENT_ERRORS):
                call.sql = ""
            if call.statement and call.answer and not (error.sqlstate or "08").startswith(verify.TRANSIENT_ERRORS):
                verify.report_difference("mismatches", call.statement)
            raise
        finally:
            session.running, seconds = None, time.monotonic() - started_at
            usage.add(call.sql, outcome := call.database_outcome(), seconds)
            if outcome == "session":
                usage.add_bypass(session.bypasses.causes)
        try:
            self._finish(session, call, seconds)
        except Exception as error:
            failures.absorb(error)
        return self

    def _serve_again(self, session: Session, query: Any, params: Any) -> bool:
        """Serves a hit in the store that needs no check and no sync. Most reads are such, so it takes few steps."""
        client, scope, now = session.client, scopes.current(), time.monotonic()
        if not (scope and scope.is_open and client.is_serving and freshness.is_synced() and type(query) is str):
            return False
        if not session.is_ready(now) or self._closed or self.format:
            return False
        budget, text = scope.budget, strip_comments(query, params is not None)
        if now < budget.paused_until or now < budget.lagging_until or not (route := inspect(text).route):
            return False
        if not (route.sql and (entry := client.stored(plain_key(self, text, params, session.ready_zone)))):
            return False
        self.serve(entry, query, params, client.store)
        route.record_store_hit(entry.size)
        budget.record_answer()
        report.count("hits", "store_hits")
        client.usage.add(route.sql, "hit", 0)
        return True

    def _run_prepared(self, call: Call) -> bool:
        if not (call.read and call.read.admission and call.read.is_preparable):
            return False
        self._begin(call.query, call.params)
        if result := call.read.run_prepared():
            self._show(result, Transformer(self))
        return bool(result)

    def _finish(self, session: Session, call: Call, seconds: float) -> None:
        """Called after the database has run a statement."""
        if (read := call.read) and self.pgresult:
            read.route.record_time(read.key, seconds)
            if read.is_timed:
                read.route.cost.record_database(seconds)
            if not read.is_prepared:
                read.route.plans.record_unprepared(seconds)
            if read.stamp and not call.answer:
                read.store_result(self.pgresult)
        if call.effect:
            call.budget.record_database(read is not None and read.is_diverted, call.effect >= Effect.WRITE)
        if not session.client.is_serving:
            self._record_or_verify(session, call)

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
        if route.sql and session.client.is_down():  # As `Read.look_up` would decide, in fewer steps.
            call.outcome, call.sql = "unavailable", route.sql
            return
        zone = session.zone
        is_text = not (
            self.closed or self.connection.closed or self.format == pq.Format.BINARY or options.get("binary")
        )

        def bind_once() -> Statement | None:
            if is_text and not call.is_bound:
                call.is_bound, call.statement = True, bind(self, text, call.params, zone)
            return call.statement

        def store_key() -> Hashable:
            if key := is_text and plain_key(self, text, call.params, zone):
                return key
            return (digest(it.text), zone, it.arguments) if (it := bind_once()) else None

        if session.client.options.mode == "record":
            bind_once()
            return
        # The reported SQL has the casts of a statement, so even a read that bypasses gcache may need one.
        if not route.sql and (statement := bind_once()):
            route.sql = reported(statement.text, session.client.options.record_literals)
        call.sql = route.sql or masked(text)
        psycopg_prepares = not isinstance(self, psycopg.ClientCursor) and self._conn.prepare_threshold is not None
        is_preparable = text is call.query and not (options or psycopg_prepares)
        call.read = Read(session, route, key_of(text, call.params), call.budget, zone, bind_once, is_preparable)
        call.answer = call.read.look_up(store_key)
        if call.answer and not session.client.is_serving:
            bind_once()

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
        elif call.statement and call.read and (answer := call.answer):
            served = CachingCursor(self.connection, row_factory=tuple_row)
            served._adapters = self.adapters
            verify.compare_text(call.read, call.statement, answer, self)
            serve = partial(served.serve, answer.result, "", None, session.client.store)
            verify.compare_values(call.statement, answer, self, lambda: serve().fetchall())
        elif call.is_read:
            report.name_uncached(call.text[: report.MAX_LOGGED_CHARS], call.effect == Effect.UNKNOWN)
        if options.mode == "verify":
            report.log_summary(report.SUMMARY_SECONDS)

    def serve(self, source: Contents | Entry, query: Any, params: Any, store: Store | None) -> Self:
        """Hands a result to psycopg, whose row factories and fetch methods then apply.

        It decodes before the application fetches, while a failure can still fall back to the database.
        """
        loaders, entry = self._adapters._loaders[0], source if isinstance(source, Entry) else None
        if entry and (kept := entry.decoded) and tuple(map(loaders.get, kept.oids)) == kept.loaders:
            rows = kept.rows
            result = CachedResult(entry.data, len(rows))
        else:
            _, types, encoded = contents = results.contents_of(source)
            rows, result = results.decode(self, types, encoded), CachedResult(contents, len(encoded))
            if entry and store and not entry.has_hit:
                store.record_first_hit(entry, results.shareable(loaders, types, rows))
        self._begin(query, params)
        self._show(result, RowLoader(self, result, rows))
        return self

    def _begin(self, query: Any, params: Any) -> None:
        """Leaves the cursor as if it had sent the query."""
        self._reset()
        self._last_query, self._query = None, LazyQuery(self, query, params)  # type: ignore[assignment]

    def _show(self, result: Any, transformer: Any) -> None:
        self._results, self._tx = [result], transformer
        super()._select_current_result(0)

    def _select_current_result(self, i: int, *args: Any, **kwargs: Any) -> None:
        if isinstance(result := self._results[i], CachedResult):
            self._tx = cast(Any, RowLoader(self, result, ()))
        super()._select_current_result(i, *args, **kwargs)


class LazyQuery:
    """The statement with its values, which only Django's query log reads."""

    def __init__(self, cursor: CachingCursor, *statement: Any) -> None:
        self._connection, self._statement = cursor._conn, statement

    @property
    def query(self) -> bytes:
        return psycopg.ClientCursor(self._connection).mogrify(*self._statement).encode()
