"""A psycopg cursor that records, verifies or serves its reads."""

from collections import Counter
from contextlib import suppress
from functools import lru_cache
from typing import Any, Self, cast

import psycopg
from psycopg import pq
from psycopg.sql import Composable

from . import report, scopes
from .binding import Statement, bind
from .client import Answer, Client
from .results import CachedResult, RowLoader
from .session import Session
from .sql import Effect, classify, is_query, redact


@lru_cache(16)  # Some backends make a class per connection.
def cursor_class(base: type) -> type:
    # Last in the resolution order, so that a custom cursor that rewrites statements runs first.
    return CachingCursor if base is psycopg.Cursor else type(base.__name__, (base, CachingCursor), {})


class CachingCursor(psycopg.Cursor[Any]):
    def execute(self, query: Any, params: Any = None, **kwargs: Any) -> Self:
        session: Session = vars(self.connection)["gcache"]
        client, options = session.client, session.client.options
        text: Any = query.as_string(self) if isinstance(query, Composable) else query
        if isinstance(text, bytes):
            with suppress(UnicodeError):
                text = text.decode()
        effect = classify(text) if isinstance(text, str) else Effect.UNKNOWN
        statement = answer = None
        is_read = isinstance(text, str) and (effect == Effect.READ or (effect == Effect.UNKNOWN and is_query(text)))
        if is_read:
            if effect == Effect.READ and not (self.closed or self.format == pq.Format.BINARY or kwargs.get("binary")):
                statement = bind(self, text, params)
            if statement and options.mode != "record" and (after := session.after(statement)):
                scope = scopes.current() if after != "now" else None
                answer = scope.answers(after).read(client, statement) if scope else client.query(statement, after)
            report.count("uncached" if not answer else "hits" if answer.is_hit else "misses")
        if answer and options.mode == "serve":
            self._serve(CachedResult(answer), query, params)
            return self
        session.running = effect
        try:
            super().execute(query, params, **kwargs)
        except psycopg.Error:
            if statement and answer:
                _report("mismatches", statement)
            raise
        finally:
            session.running = None
        if statement and options.mode == "record":
            report.record(statement.text, options.file, options.record_literals)
        elif is_read and not answer and options.mode != "serve":
            report.name_uncached(text, effect == Effect.UNKNOWN)
        if statement and answer and self.pgresult:
            _verify(client, statement, answer, self.pgresult)
        if options.mode == "verify":
            report.log_summary(report.SUMMARY_SECONDS)
        return self

    def _serve(self, result: Any, query: Any, params: Any) -> None:
        """Hands the result to psycopg, whose own loaders, row factories and fetch methods then apply."""
        self._reset()
        self._last_query = None
        self._query = cast(Any, LazyQuery(self, query, params))
        self._results = [result]
        self._select_current_result(0)

    def _select_current_result(self, i: int, format: pq.Format | None = None) -> None:
        if isinstance(self._results[i], CachedResult):
            self._tx = cast(Any, RowLoader(self))
        super()._select_current_result(i, format)


class LazyQuery:
    """The statement with its values, which only Django's query log reads."""

    def __init__(self, cursor: CachingCursor, *statement: Any) -> None:
        self._connection, self._statement = cursor.connection, statement

    @property
    def query(self) -> bytes:
        return psycopg.ClientCursor(self._connection).mogrify(*self._statement).encode()


def _contents(result: pq.abc.PGresult | CachedResult) -> tuple[list[object], list[object]]:
    columns = range(result.nfields)
    return (
        [(result.fname(column), result.ftype(column)) for column in columns],
        [tuple(result.get_value(row, column) for column in columns) for row in range(result.ntuples)],
    )


def _verify(client: Client, statement: Statement, answer: Answer, result: pq.abc.PGresult) -> None:
    cached, actual = _contents(CachedResult(answer)), _contents(result)
    if cached == actual:
        return
    if cached[0] == actual[0] and Counter(cached[1]) == Counter(actual[1]):
        _report("reordered", statement)
    # A commit between the two reads also changes gcache's answer.
    elif (again := client.query(statement, "now")) and again.rows != answer.rows:
        report.count("raced")
    else:
        _report("mismatches", statement)


def _report(counter: str, statement: Statement) -> None:
    report.count(counter)
    report.warn_once(f"gcache differs from the database ({counter}): {redact(statement.text)}")
