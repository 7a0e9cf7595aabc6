"""Sends commands to gcache, behind a circuit breaker."""

import json
import re
import threading
import time
from functools import lru_cache
from typing import Any, NamedTuple

from .failures import is_interruption
from .options import Options
from .report import count, log, warn_once
from .resp import Command, ReplyError, RespPool
from .settings import Expected

SESSION_SECONDS = 1
RETRY_SECONDS = 1
# Limits how long one statement that always fails can keep the others from the cache.
REPLAY_SECONDS = 30
MAX_UNMATCHED = 2048
FAILURES = (OSError, ReplyError, ValueError, LookupError, TypeError, AttributeError)
# Errors of one statement, which say nothing about gcache's health.
STATEMENT_ERROR = re.compile(r" (bad-(key|value|statement|after)|[a-z-]*too-large)$")


class Statement(NamedTuple):
    text: str
    arguments: tuple[bytes, ...]
    # The types of casts that psycopg would not send. A column without an alias takes its name from such a cast.
    added_types: frozenset[str]


class Answer(NamedTuple):
    names: tuple[str, ...]
    types: tuple[int, ...]
    rows: list[list[str | None]]
    is_hit: bool
    size: int


class Client:
    """Safe across threads and forks. Methods return None instead of failing."""

    def __init__(self, options: Options) -> None:
        self.options = options
        self.unmatched: set[str] = set()
        self._pool = RespPool(options.url, options.timeout)
        self._session_command = ("GCACHE.SESSION", options.group)
        self._session: Expected | None = None
        self._session_expires_at = self._retry_at = 0.0
        self._failure: tuple[list[Command], float] | None = None

    def session(self) -> Expected | None:
        """The last reply to GCACHE.SESSION, or None while gcache is unavailable. It never waits."""
        if not (failure := self._failure):
            return self._session
        if (now := time.monotonic()) >= self._retry_at:
            self._retry_at = now + RETRY_SECONDS
            # A frontend without working nodes still answers GCACHE.SESSION.
            probe = failure[0] if now < failure[1] + REPLAY_SECONDS else [self._session_command]
            threading.Thread(target=self._probe, args=[probe, failure], daemon=True).start()
        return None

    def needs_refresh(self) -> bool:
        return not self._failure and time.monotonic() >= self._session_expires_at

    def refresh(self) -> None:
        try:
            reply, session = self._pool.send(self._session_command), self._session
            if not session or reply != session.reply:
                session = Expected(reply) if reply else None
        except FAILURES as error:
            return self._fail([self._session_command], error)
        if session and not session.comparison:
            warn_once("gcache is bypassed until it reports its settings: upgrade it, and run `gcache cluster finalize`")
            session = None
        self._session, self._session_expires_at = session, time.monotonic() + SESSION_SECONDS

    def query(self, statement: Statement, after: str) -> Answer | None:
        return self.query_all([statement], after)[0]

    def query_all(self, statements: list[Statement], after: str) -> list[Answer | None]:
        """Takes one round trip. Only the first statement may be loaded."""
        commands: list[Command] = []
        for text, arguments, _ in statements:
            options = ("STATUS", "CACHED") if commands else ("STATUS",)
            commands.append(("GCACHE.QUERY", self.options.group, text, "AFTER", after, *options, "ARGS", *arguments))
        try:
            replies = self._pool.send_all(commands)
            if replies[0] is None:
                if len(self.unmatched) >= MAX_UNMATCHED:
                    self.unmatched.clear()
                self.unmatched.add(statements[0].text)
            else:
                self.unmatched.discard(statements[0].text)
            return list(map(_decode, statements, replies))
        except FAILURES as error:
            self._fail(commands, error)
            return [None] * len(statements)

    def _fail(self, commands: list[Command], error: Exception) -> None:
        if is_interruption(error):
            raise error
        count("errors")
        # The detail of a query's error can quote an argument.
        reason = re.split("[:'\"]", str(error))[0] if commands[0][0] == "GCACHE.QUERY" else str(error)
        if self._failure or STATEMENT_ERROR.search(reason):
            return
        self._retry_at = time.monotonic() + RETRY_SECONDS
        self._failure = (commands, time.monotonic())
        log.warning("gcache is unavailable, so reads use the database: %s", reason)

    def _probe(self, commands: list[Command], failure: object) -> None:
        try:
            self._pool.send_all(commands)
        except FAILURES:
            return
        if self._failure is failure:  # A late probe says nothing about a newer failure.
            self._failure = None
            log.warning("gcache is available again")


def _decode(statement: Statement, reply: Any) -> Answer | None:
    if not reply or isinstance(reply, ReplyError) or not reply[0]:
        return None
    # Inside a JSON string, these quotes would be escaped.
    header, _, rows = reply[0].decode().partition(',"rows":')
    names, types = _columns(header)
    if not statement.added_types.isdisjoint(names):
        return None
    return Answer(names, types, json.loads(rows[:-1]), b"; hit" in reply[1], len(reply[0]))


@lru_cache(2048)
def _columns(header: str) -> tuple[tuple[str, ...], tuple[int, ...]]:
    columns = json.loads(header + "}")["columns"]
    return tuple(column["name"] for column in columns), tuple(column["type"] for column in columns)
