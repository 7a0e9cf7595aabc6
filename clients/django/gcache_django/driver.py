"""Checks that the hook works with the installed psycopg, and observes all of its connections."""

from collections.abc import Callable
from functools import cache, wraps
from typing import Any

import psycopg
from psycopg import pq

from . import tokens
from .binding import bind
from .client import Answer, Client
from .cursor import CachingCursor, cursor_class
from .session import Session


@cache
def install() -> None:
    """Changes nothing if it raises."""
    _self_check()
    # Every operation passes through wait(), including those that avoid Django's wrappers.
    wait, wait_async = psycopg.Connection.wait, psycopg.AsyncConnection.wait

    @wraps(wait)
    def observe(connection: psycopg.Connection[Any], gen: Any, *args: Any, **kwargs: Any) -> Any:
        if "gcache_notify" not in (attributes := vars(connection)):
            _watch_notifications(connection)
        try:
            return wait(connection, gen, *args, **kwargs)
        finally:
            if session := attributes.get("gcache"):
                session.observe(getattr(gen, "__name__", ""))
            else:
                tokens.invalidate()

    @wraps(wait_async)
    async def observe_async(connection: psycopg.AsyncConnection[Any], *args: Any, **kwargs: Any) -> Any:
        _watch_notifications(connection)
        try:
            return await wait_async(connection, *args, **kwargs)
        finally:
            tokens.invalidate()

    psycopg.Connection.wait = observe  # type: ignore[assignment]
    psycopg.AsyncConnection.wait = observe_async  # type: ignore[assignment]
    for name in {"cancel", "cancel_safe"}.intersection(dir(psycopg.Connection)):
        setattr(psycopg.Connection, name, _noting_cancel(getattr(psycopg.Connection, name)))


def _noting_cancel(cancel: Callable[..., None]) -> Callable[..., None]:
    """The server ignores a cancel request that arrives between the pauses of a waiting read."""

    @wraps(cancel)
    def note(connection: psycopg.Connection[Any], *args: Any, **kwargs: Any) -> None:
        session = vars(connection).get("gcache")
        read = session and session.last_read
        cancel(connection, *args, **kwargs)
        # Not sooner, or the request could reach the statement after the read.
        if read:
            read.is_cancelled = True

    return note


def attach(connection: object, client: Client, is_new: bool) -> None:
    # With a pool, this repeats at each checkout.
    if isinstance(connection, psycopg.Connection) and not hasattr(connection, "gcache"):
        vars(connection)["gcache"] = Session(connection, client, is_new)
        base: type = connection.cursor_factory
        connection.cursor_factory = cursor_class(base)


def _watch_notifications(connection: psycopg.BaseConnection[Any]) -> None:
    """The application's handlers run before wait() returns."""
    if "gcache_notify" in vars(connection) or not (handler := connection.pgconn.notify_handler):
        return

    def notify(notification: pq.PGnotify) -> None:
        tokens.invalidate()
        handler(notification)

    vars(connection)["gcache_notify"] = connection.pgconn.notify_handler = notify


def _self_check() -> None:
    """Serves a result without a server, because the cursor uses internals that change even in patch releases."""
    # libpq rejects this connection string before it opens a socket.
    connection: Any = psycopg.Connection(pq.PGconn.connect_start(b"="))
    operations: list[object] = []
    connection.wait = lambda operation, *_, **__: operations.append(operation)
    query, rows = "SELECT a, b FROM t WHERE a > %s", [(1, "é"), (2, None), (3, "")]
    answer = Answer(("a", "b"), (23, 25), [[str(a), b] for a, b in rows], is_hit=True, size=0)
    try:
        _watch_notifications(connection)
        psycopg.Cursor(connection).execute(query, [0])
        connection.commit()
        connection._start_query().close()
        _expect("operations", len(operations), 2)
        for base in psycopg.Cursor, psycopg.ClientCursor:
            # The C adapters of some releases crash on a connection without a server, but accept none at all.
            cursor: CachingCursor = type("Detached", (cursor_class(base),), {"connection": None})(connection)
            statement = bind(cursor, query, [0])
            _expect("arguments", statement and statement.arguments, (b"0",))
            cursor.serve(answer, query, [0])
            _expect("columns", [tuple(column)[:2] for column in cursor.description or ()], [("a", 23), ("b", 25)])
            _expect("status", (cursor.rowcount, cursor.statusmessage), (3, "SELECT 3"))
            _expect("rows", [cursor.fetchone(), *cursor.fetchmany(1), *cursor, cursor.fetchone()], [*rows, None])
            cursor.scroll(0, "absolute")
            _expect("rows", cursor.fetchall(), rows)
            cursor.close()
    finally:
        connection.pgconn.finish()


def _expect(subject: str, actual: object, expected: object) -> None:
    if actual != expected:
        raise RuntimeError(f"psycopg {psycopg.__version__} returned unexpected {subject}: {actual}")
