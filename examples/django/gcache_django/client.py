"""Sends commands to gcache, behind a circuit breaker."""

import json
import re
import threading
import time
from typing import Any, NamedTuple

from .binding import Statement
from .options import Options
from .report import count, log
from .resp import Command, RespPool

SESSION_SECONDS = 1
RETRY_SECONDS = 1
# Limits how long one statement that always fails can keep the others from the cache.
REPLAY_SECONDS = 30
MAX_UNMATCHED = 2048
# Errors of one statement, which say nothing about gcache's health.
STATEMENT_ERROR = re.compile(r" (bad-(key|value|statement|after)|[a-z-]*too-large)$")


class Answer(NamedTuple):
    columns: list[dict[str, Any]]
    rows: list[list[str | None]]
    is_hit: bool


class Client:
    """Safe across threads and forks. Methods return None instead of failing."""

    def __init__(self, options: Options) -> None:
        self.options = options
        self.unmatched: set[str] = set()
        self._pool = RespPool(options.url, options.timeout)
        self._session: dict[str, Any] | None = None
        self._session_expires_at = self._retry_at = 0.0
        self._failure: tuple[Command, float] | None = None

    def session(self) -> dict[str, Any] | None:
        """The reply to GCACHE.SESSION, or None while gcache is unavailable."""
        now, command = time.monotonic(), ("GCACHE.SESSION", self.options.group)
        if failure := self._failure:
            if now >= self._retry_at:
                self._retry_at = now + RETRY_SECONDS
                # A frontend without working nodes still answers GCACHE.SESSION.
                probe = failure[0] if now < failure[1] + REPLAY_SECONDS else command
                threading.Thread(target=self._probe, args=[probe, failure], daemon=True).start()
            return None
        if now >= self._session_expires_at:
            try:
                self._session = json.loads(self._pool.send(command) or "null")
                self._session_expires_at = now + SESSION_SECONDS
            except Exception as error:
                self._fail(command, error)
                return None
        return self._session

    def query(self, statement: Statement, after: str) -> Answer | None:
        command: Command = ("GCACHE.QUERY", self.options.group, statement.text, "AFTER", after, "STATUS")
        if statement.arguments:
            command += ("ARGS", *statement.arguments)
        try:
            if (reply := self._pool.send(command)) is None:
                if len(self.unmatched) >= MAX_UNMATCHED:
                    self.unmatched.clear()
                self.unmatched.add(statement.text)
                return None
            self.unmatched.discard(statement.text)
            value = json.loads(reply[0] or "null")
            if not value or statement.added_types.intersection([column["name"] for column in value["columns"]]):
                return None
            return Answer(value["columns"], value["rows"], b"; hit" in reply[1])
        except Exception as error:
            self._fail(command, error)
            return None

    def _fail(self, command: Command, error: Exception) -> None:
        count("errors")
        # The detail of a query's error can quote an argument.
        reason = re.split("[:'\"]", str(error))[0] if command[0] == "GCACHE.QUERY" else str(error)
        if self._failure or STATEMENT_ERROR.search(reason):
            return
        self._retry_at = time.monotonic() + RETRY_SECONDS
        self._failure = (command, time.monotonic())
        log.warning("gcache is unavailable, so reads use the database: %s", reason)

    def _probe(self, command: Command, failure: object) -> None:
        try:
            self._pool.send(command)
        except Exception:
            return
        if self._failure is failure:  # A late probe says nothing about a newer failure.
            self._failure = None
            log.warning("gcache is available again")
