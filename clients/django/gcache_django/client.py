"""Sends commands to gcache, behind a circuit breaker."""

import json
import math
import os
import re
import time
from collections.abc import Hashable, Sequence
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Any, Literal, NamedTuple, cast

from . import freshness
from .failures import is_interruption
from .memo import digest
from .options import Options
from .polling import Steps, Task
from .report import count, log
from .resp import Command, ProofError, ReplyError, RespPool
from .settings import Expected, parse_session
from .sql import MAX_CHARS
from .store import MAX_AGE_SECONDS, Entry, Store
from .usage import Usage
from .waiting import SLEEPER, StalledError, Wait, Waiter

SESSION_SECONDS = 1
RETRY_SECONDS = 1
# After a sync has failed this slowly, as during a lag of the stream, the next one waits for RETRY_SECONDS.
FUTILE_SYNC_SECONDS = 0.05
# The size of the remembered replies to GCACHE.RECIPE, counting at least the second figure for each.
MAX_RECIPE_BYTES = 512 << 10
MIN_RECIPE_BYTES = 128
MAX_KNOWN_COLUMNS = 2048
# For one outage.
MAX_WARNINGS = 4
FAILURES = (OSError, ReplyError, ValueError, LookupError, TypeError, AttributeError)
# Errors of one statement, which say nothing about gcache's health.
STATEMENT_ERROR = re.compile(r" (bad-(key|value|statement|after)|[a-z-]*too-large)$")
LOAD_ERROR = re.compile(r" (overloaded|origin-[a-z]*)$")
DECODE_JSON = json.JSONDecoder().raw_decode
TOKEN_ERRORS = {"NOAUTH": "requires a token", "WRONGPASS": "rejects the token", "NOPERM": "rejects the token"}


# A result's column names, column types and rows.
Contents = tuple[tuple[str, ...], tuple[int, ...], Sequence[Sequence[bytes | None]]]


class Statement(NamedTuple):
    text: str
    # None is NULL.
    arguments: tuple[bytes | None, ...]
    argument_bytes: int
    # The session's TimeZone, or empty for UTC.
    zone: str
    # The types of casts that psycopg would not send. A column without an alias takes its name from such a cast.
    added_types: frozenset[str]

    def fits(self, expected: Expected) -> bool:
        """Whether gcache takes these arguments."""
        is_short = self.argument_bytes <= expected.max_argument_bytes and len(self.text) <= MAX_CHARS
        return is_short and (expected.takes_nulls or None not in self.arguments)


class Answer(NamedTuple):
    # From gcache, or from the store.
    result: Contents | Entry
    is_hit: bool
    age_seconds: float = 0
    skip: str = ""
    load_seconds: float | None = None
    # For the report.
    outcome: str = "hit"
    database_seconds: float = 0


class Columns(NamedTuple):
    # gcache omits the columns if they have this ID.
    identifier: str
    names: tuple[str, ...]
    types: tuple[int, ...]


UNKNOWN_COLUMNS = Columns("0", (), ())


@dataclass(frozen=True)
class Decline:
    """No answer. `skip` is that of gcache's status, or `stalled` if the reply was overdue."""

    skip: str
    # For the report.
    outcome: str

    def __bool__(self) -> Literal[False]:
        return False


class Client:
    """Safe across threads and forks. Methods decline or return None instead of failing."""

    def __init__(self, options: Options) -> None:
        self._pool = RespPool(options.url, options.timeout)
        self.options, self.usage = options, Usage(options, self._pool)
        self.is_serving, self._may_share = options.mode == "serve", options.share_tokens is not False
        self.store = Store(options.store_bytes if self._may_share and options.mode != "record" else 0)
        # By the digest of a text: its recipe, and when that was requested.
        self._recipes: dict[bytes, tuple[dict[str, Any], float]] = {}
        self._recipe_bytes, self._synced_at, self._sync_again_at = 0, -math.inf, 0.0
        # By the hash of a text. After a collision, gcache sends the columns again.
        self._columns: dict[int, Columns] = {}
        self._session: Expected | None = None
        self.refresh_at = self._retry_at = 0.0
        # While the breaker is open: a command that loads nothing, and whose success closes it.
        self._failure: Command | None = None
        # Its attempt in progress, by process ID. A thread removes it in order to poll it.
        self._recovery: dict[int, Task[None]] = {}
        # The causes that were logged since it opened.
        self._warnings: set[str] = set()

    def session(self) -> Expected | None:
        """The last reply to GCACHE.SESSION, or None while gcache is unavailable. It never waits."""
        if not (failure := self._failure):
            return self._session
        task = self._recovery.pop(os.getpid(), None)
        if not task and (now := time.monotonic()) >= self._retry_at:
            self._retry_at, task = now + RETRY_SECONDS, Task(self._recover(failure))
        if task and not task.poll():
            self._recovery[os.getpid()] = task
        return None if self._failure else self._session

    def send_report(self, ends_request: bool = False) -> None:
        """Sends the report if it is due. It is kept during an outage."""
        if not self.is_down():
            self.usage.poll(ends_request)

    def is_down(self) -> bool:
        return self._failure is not None and not self.session()

    def needs_refresh(self) -> bool:
        return not self._failure and time.monotonic() >= self.refresh_at

    def refresh(self) -> None:
        command = ("GCACHE.SESSION", self.options.group)
        try:
            reply, session = self._pool.send(command), self._session
            if not session or reply != session.reply:
                session = parse_session(reply) if reply else None
        except FAILURES as error:
            _count(error)
            # That of an invalid URL can quote a part of the token.
            return self._open_breaker(command, _reason(error) if isinstance(error, ValueError) else str(error))
        self.usage.has_group_started = bool(reply)
        self._session, self.refresh_at = session, time.monotonic() + SESSION_SECONDS

    def may_sync(self) -> bool:
        return self._may_share and time.monotonic() >= self._sync_again_at

    def sync(self) -> bool:
        """Returns whether the store now reflects every commit before this call. Concurrent calls share a command."""
        called_at, lock = time.monotonic(), self.store.sync_lock
        if not lock.acquire(timeout=self.options.timeout):
            return False
        try:
            if self._synced_at <= called_at and self.may_sync() and not self._failure:
                ticket, sent_at = freshness.ticket(), time.monotonic()
                if reply := self._pool.send(("GCACHE.SYNC", self.options.group, self.store.cursor.text)):
                    self.store.apply(DECODE_JSON(reply.decode())[0])
                    self._synced_at = sent_at
                    freshness.record_sync(ticket)
                elif time.monotonic() >= sent_at + FUTILE_SYNC_SECONDS:
                    self._sync_again_at = time.monotonic() + RETRY_SECONDS
        except FAILURES as error:
            self._fail(("GCACHE.SYNC", self.options.group, "0"), error)
        finally:
            lock.release()
        return self._synced_at > called_at

    def stored(self, key: Hashable) -> Entry | None:
        session = self._session
        return self.store.get(key, session.ttl) if session and key is not None else None

    def recipe(self, statement: Statement, may_ask: bool) -> dict[str, Any] | None:
        """None if no statement matches or gcache fails, and empty if the results must not be stored."""
        key, now = digest(statement.text), time.monotonic()
        recipe, asked_at = self._recipes.get(key, ({}, -math.inf))
        lifetime = MAX_AGE_SECONDS if recipe.get("statement") in self.store.cursor.statements else RETRY_SECONDS
        if not may_ask or now < asked_at + lifetime:
            return recipe
        try:
            if not (reply := self._pool.send(("GCACHE.RECIPE", self.options.group, statement.text, *_tail(statement)))):
                return None
            recipe = dict(DECODE_JSON(reply.decode())[0])
        except FAILURES as error:
            self._fail(self._command(statement, "STATUS", "CACHED"), error)
            return None
        if (size := self._recipe_bytes + max(len(reply), MIN_RECIPE_BYTES)) > MAX_RECIPE_BYTES:
            self._recipes, size = {}, len(reply)
        self._recipes[key], self._recipe_bytes = (recipe, now), size
        return recipe

    def query(
        self, statement: Statement, after: str, waiter: Waiter | None = None, epoch: str = ""
    ) -> Answer | Decline:
        """A result that will be stored needs the epoch of its sync. Raises the waiter's errors."""
        timeout, session, limit = self.options.timeout, self._session, 0.0
        # Without WAIT, gcache also loads what does not pay, which `verify` needs.
        if waiter and session and self.is_serving:
            limit = min(session.max_wait, waiter.statement_timeout + timeout)
        columns = self._columns.get(hash(statement.text), UNKNOWN_COLUMNS)
        options = (*_wait_option(limit), "COLUMNS", columns.identifier)
        options += ("EPOCH", epoch) if epoch else ()
        sent_at = time.monotonic()

        def wait() -> Wait:
            return Wait(waiter or SLEEPER, partial(self._find_load, statement, limit), sent_at, timeout, limit)

        try:
            reply = self._pool.send(self._command(statement, "AFTER", after, "STATUS", *options), wait)
            seconds, answer = time.monotonic() - sent_at, self._decode(statement, columns, reply)
        except FAILURES as error:
            return self._fail(self._command(statement, "STATUS", "CACHED"), error)
        if not answer:
            return answer
        names, types, rows = cast(Any, answer.result)
        result = names, types, [[None if it is None else it.encode() for it in row] for row in rows]
        if not answer.is_hit:
            return answer._replace(result=result, database_seconds=self.usage.beyond_hit(after, seconds))
        self.usage.record_hit(after, seconds)
        return answer._replace(result=result)

    def _command(self, statement: Statement, *options: str) -> Command:
        return ("GCACHE.QUERY", self.options.group, statement.text, *options, *_tail(statement))

    def _decode(self, statement: Statement, columns: Columns, reply: Any) -> Answer | Decline:
        """`columns` are those whose ID was sent. The answer's values are not yet encoded."""
        if not reply:
            return Decline("arguments", "unmatched")
        result, status = reply[0], reply[1]
        skip, load_seconds = _advice(status) if b"; skip=" in status or b"; load=" in status else ("", None)
        if not result:
            return Decline(skip or "briefly", "unavailable" if skip == "briefly" else "declined")
        rows = result.decode()
        if rows[0] != "[" or columns is UNKNOWN_COLUMNS:
            # Inside a JSON string, these quotes would be escaped.
            header, _, rows = rows[:-1].partition(',"rows":')
            identifier = status.partition(b"; columns=")[2].partition(b";")[0]
            columns = Columns(identifier.decode(), *_columns(header))
            if len(self._columns) >= MAX_KNOWN_COLUMNS:
                self._columns.clear()
            if identifier:
                self._columns[hash(statement.text)] = columns
        _, names, types = columns
        if statement.added_types and not statement.added_types.isdisjoint(names):
            return Decline("arguments", "arguments")
        outcome = "hit" if b"; hit" in status else "invalidated" if b"; reload" in status else "miss"
        # The age is rounded down.
        is_hit, age = outcome == "hit", int(reply[2]) + (outcome == "hit")
        return Answer((names, types, DECODE_JSON(rows)[0]), is_hit, age, skip, load_seconds, outcome)

    def _find_load(self, statement: Statement, limit: float) -> Steps[float | None]:
        reply = yield from self._probe(self._command(statement, "STATUS", "CACHED", *_wait_option(limit)))
        return _advice(reply[1])[1] if reply and b"; collapsed" in reply[1] else None

    def _probe(self, command: Command) -> Steps[Any]:
        """Raises unless gcache is working."""
        try:
            return (yield from self._pool.poll(lambda it: it.poll_exchange([command])))[0]
        except ReplyError as error:
            if not _proves_working(error):
                raise
            return None

    def _is_working(self, probe: Command) -> bool:
        try:
            self._pool.send(probe)
        except FAILURES as error:
            if is_interruption(error):
                raise
            return _proves_working(error)
        return True

    def _fail(self, probe: Command, error: Exception) -> Decline:
        """`probe` must need a node, because a frontend without working nodes still answers GCACHE.SESSION."""
        _count(error)
        if skip := _skip_for(error):
            return Decline(skip, "declined" if skip == "arguments" else "unavailable")
        if not (isinstance(error, ReplyError) and self._is_working(probe)):
            self._open_breaker(probe, _reason(error))
        return Decline("briefly", "unavailable")

    def _open_breaker(self, probe: Command, reason: str) -> None:
        if not self._failure:
            self._retry_at, self._failure = time.monotonic() + RETRY_SECONDS, probe
            self._warnings = set()
            self._warn(reason)

    def _warn(self, reason: str) -> None:
        if problem := TOKEN_ERRORS.get(reason.partition(" ")[0]):
            remedy = 'put a valid one in GCACHE["url"], as in redis://:TOKEN@HOST:9379'
            reason = f"it {problem} for group {self.options.group}; {remedy}"
        if reason not in self._warnings and len(self._warnings) < MAX_WARNINGS:
            self._warnings.add(reason)
            log.warning("gcache is unavailable, so reads use the database: %s", reason)

    def _recover(self, probe: Command) -> Steps[None]:
        try:
            yield from self._probe(probe)
        except ProofError as error:  # Another process may have taken the port during the outage.
            return self._warn(str(error))
        if self._failure is probe:  # A late probe says nothing about a newer failure.
            self._failure = None
            log.warning("gcache is available again")


def _wait_option(limit: float) -> tuple[str, ...]:
    return ("WAIT", str(math.ceil(limit * 1000))) if limit else ()


def _tail(statement: Statement) -> Command:
    """The elements that depend on the arguments and the session."""
    options: Command = ("ZONE", statement.zone) if statement.zone else ()
    arguments: Any = statement.arguments
    if None in arguments:
        options += ("NULLS", ",".join(str(index + 1) for index, it in enumerate(arguments) if it is None))
        arguments = [it or b"" for it in arguments]
    return (*options, "ARGS", *arguments)


def _count(error: Exception) -> None:
    if is_interruption(error):
        raise error
    count("errors")


def _reason(error: Exception) -> str:
    """The detail of a query's error can quote an argument."""
    return re.split("[:'\"]", str(error))[0]


def _skip_for(error: Exception) -> str:
    """Empty if the error may be an outage."""
    if isinstance(error, StalledError):
        return "stalled"
    if LOAD_ERROR.search(_reason(error)):
        return "briefly"
    return "arguments" if STATEMENT_ERROR.search(_reason(error)) else ""


def _proves_working(error: Exception) -> bool:
    return isinstance(error, ReplyError) and bool(_skip_for(error))


def _advice(status: bytes) -> tuple[str, float | None]:
    load_ms = status.partition(b"; load=")[2].partition(b";")[0]
    return status.partition(b"; skip=")[2].partition(b";")[0].decode(), int(load_ms) / 1000 if load_ms else None


@lru_cache(2048)
def _columns(header: str) -> tuple[tuple[str, ...], tuple[int, ...]]:
    columns = json.loads(header + "}")["columns"]
    return tuple(column["name"] for column in columns), tuple(column["type"] for column in columns)
