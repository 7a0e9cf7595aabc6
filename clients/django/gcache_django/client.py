"""Sends commands to gcache, behind a circuit breaker."""

import json
import math
import os
import re
import time
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Any, Literal, NamedTuple

from .failures import is_interruption
from .memo import remember
from .options import Options
from .polling import Steps, Task
from .report import count, log, warn_once
from .resp import Command, ReplyError, RespPool, encode
from .settings import Expected
from .sql import MAX_CHARS
from .usage import Usage
from .waiting import SLEEPER, StalledError, Wait, Waiter

SESSION_SECONDS = 1
RETRY_SECONDS = 1
# For how long WAIT is omitted after a frontend has rejected it.
OLD_FRONTEND_SECONDS = 10
MAX_UNMATCHED = 2048
MAX_KNOWN_COLUMNS = 2048
FAILURES = (OSError, ReplyError, ValueError, LookupError, TypeError, AttributeError)
# Errors of one statement, which say nothing about gcache's health.
STATEMENT_ERROR = re.compile(r" (bad-(key|value|statement|after)|[a-z-]*too-large)$")
LOAD_ERROR = re.compile(r" (overloaded|origin-[a-z]*)$")
DECODE_JSON = json.JSONDecoder().raw_decode
TOKEN_ERRORS = {"NOAUTH": "requires a token", "WRONGPASS": "rejects the token", "NOPERM": "rejects the token"}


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
        return is_short and ("nulls" in expected.features or None not in self.arguments)


class Answer(NamedTuple):
    names: tuple[str, ...]
    types: tuple[int, ...]
    rows: list[list[str | None]]
    is_hit: bool
    size: int
    skip: str = ""
    load_seconds: float | None = None
    # For the report.
    outcome: str = "hit"
    database_seconds: float = 0


class Columns(NamedTuple):
    # The encoded option COLUMNS. gcache omits the columns if they have its ID.
    option: bytes
    names: tuple[str, ...]
    types: tuple[int, ...]


UNKNOWN_COLUMNS = Columns(encode("COLUMNS", "0"), (), ())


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
        # The hashes of texts, which can be long. A collision only sends a read to the database.
        self._unmatched: set[int] = set()
        # By the hash of a text. After a collision, gcache sends the columns again.
        self._columns: dict[int, Columns] = {}
        self._session: Expected | None = None
        self._session_expires_at = self._retry_at = self._omit_wait_until = 0.0
        # While the breaker is open: a command that loads nothing, and whose success closes it.
        self._failure: Command | None = None
        # Its attempt in progress, by process ID. A thread removes it in order to poll it.
        self._recovery: dict[int, Task[None]] = {}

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
        return not self._failure and time.monotonic() >= self._session_expires_at

    def refresh(self) -> None:
        command = ("GCACHE.SESSION", self.options.group)
        try:
            reply, session = self._pool.send(command), self._session
            if not session or reply != session.reply:
                session = Expected(reply) if reply else None
        except FAILURES as error:
            _count(error)
            # That of an invalid URL can quote a part of the token.
            return self._open_breaker(command, _reason(error) if isinstance(error, ValueError) else str(error))
        self.usage.is_supported = bool(session and "report" in session.features)
        if session and not session.comparison:
            warn_once("gcache is bypassed until it reports its settings: upgrade it, and run `gcache cluster finalize`")
            session = None
        self._session, self._session_expires_at = session, time.monotonic() + SESSION_SECONDS

    def query(self, statement: Statement, after: str, waiter: Waiter | None = None) -> Answer | Decline:
        return self.query_all([statement], after, waiter)[0]

    def query_all(self, statements: list[Statement], after: str, waiter: Waiter | None) -> list[Answer | Decline]:
        """Takes one round trip. Only the first statement may be loaded. Raises the waiter's errors."""
        first, timeout, session, limit = statements[0], self.options.timeout, self._session, 0.0
        # Without WAIT, gcache also loads what does not pay, which `verify` needs.
        if waiter and session and self.options.mode == "serve" and time.monotonic() >= self._omit_wait_until:
            limit = min(session.max_wait, waiter.statement_timeout + timeout)
        # Only with WAIT, so that both are omitted after an older frontend has rejected either.
        sends_columns = bool(limit and session and "columns" in session.features)
        known, requests = list[Columns](), list[bytes]()
        for statement in statements:
            known.append(columns := self._columns.get(hash(statement.text), UNKNOWN_COLUMNS))
            length, options = _options(after, bool(requests), limit)
            if sends_columns:
                length, options = length + 2, options + columns.option
            head, tail = _head(statement.text, self.options.group), _tail(statement)
            requests.append(b"*%d\r\n%b%b%b" % (3 + length + len(tail), head, options, encode(*tail)))
        sent_at = time.monotonic()

        def wait() -> Wait:
            return Wait(waiter or SLEEPER, partial(self._find_load, first, limit), sent_at, timeout, limit)

        try:
            replies = self._pool.send_all(requests, wait)
            seconds = time.monotonic() - sent_at
            self._set_matched(first, replies[0] is not None)
            answers = list(map(self._decode, statements, known, replies))
            if (answer := answers[0]) and not answer.is_hit:
                answers[0] = answer._replace(database_seconds=self.usage.beyond_hit(after, seconds))
            elif answer and len(answers) == 1:
                self.usage.record_hit(after, seconds)
            return answers
        except FAILURES as error:
            if limit and _rejects_wait(error):
                self._omit_wait_until = time.monotonic() + OLD_FRONTEND_SECONDS
                return self.query_all(statements, after, waiter)
            return [self._fail(first, error)] * len(statements)

    def matches(self, statement: Statement) -> bool:
        """Whether the group lists the statement. It loads nothing."""
        try:
            self._set_matched(statement, self._pool.send(self._command(statement, "STATUS", "CACHED")) is not None)
        except FAILURES as error:
            self._fail(statement, error)
        return not self.is_unmatched(statement)

    def is_unmatched(self, statement: Statement) -> bool:
        """Whether the last reply for this text was that nothing matches."""
        return hash(statement.text) in self._unmatched

    def _command(self, statement: Statement, *options: str) -> Command:
        return ("GCACHE.QUERY", self.options.group, statement.text, *options, *_tail(statement))

    def _decode(self, statement: Statement, columns: Columns, reply: Any) -> Answer | Decline:
        """`columns` are those whose ID was sent."""
        if not reply or isinstance(reply, ReplyError):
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
            columns = Columns(encode("COLUMNS", identifier), *_columns(header))
            if len(self._columns) >= MAX_KNOWN_COLUMNS:
                self._columns.clear()
            if identifier:
                self._columns[hash(statement.text)] = columns
        _, names, types = columns
        if statement.added_types and not statement.added_types.isdisjoint(names):
            return Decline("arguments", "arguments")
        outcome = "hit" if b"; hit" in status else "invalidated" if b"; reload" in status else "miss"
        return Answer(names, types, DECODE_JSON(rows)[0], outcome == "hit", len(result), skip, load_seconds, outcome)

    def _set_matched(self, statement: Statement, is_matched: bool) -> None:
        if is_matched:
            return self._unmatched.discard(hash(statement.text))
        if len(self._unmatched) >= MAX_UNMATCHED:
            self._unmatched.clear()
        self._unmatched.add(hash(statement.text))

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

    def _fail(self, statement: Statement, error: Exception) -> Decline:
        _count(error)
        if skip := _skip_for(error):
            return Decline(skip, "declined" if skip == "arguments" else "unavailable")
        # A frontend without working nodes still answers GCACHE.SESSION.
        probe = self._command(statement, "STATUS", "CACHED")
        if not (isinstance(error, ReplyError) and self._is_working(probe)):
            self._open_breaker(probe, _reason(error))
        return Decline("briefly", "unavailable")

    def _open_breaker(self, probe: Command, reason: str) -> None:
        if not self._failure:
            self._retry_at, self._failure = time.monotonic() + RETRY_SECONDS, probe
            if problem := TOKEN_ERRORS.get(reason.partition(" ")[0]):
                remedy = 'put a valid one in GCACHE["url"], as in redis://:TOKEN@HOST:9379'
                reason = f"it {problem} for group {self.options.group}; {remedy}"
            log.warning("gcache is unavailable, so reads use the database: %s", reason)

    def _recover(self, probe: Command) -> Steps[None]:
        yield from self._probe(probe)
        if self._failure is probe:  # A late probe says nothing about a newer failure.
            self._failure = None
            log.warning("gcache is available again")


@remember
def _head(text: str, group: str) -> bytes:
    return encode("GCACHE.QUERY", group, text)


@lru_cache(16)
def _options(after: str, is_prefetch: bool, limit: float) -> tuple[int, bytes]:
    """The number of elements, and their encoding."""
    options = ("AFTER", after, "STATUS", *(["CACHED"] if is_prefetch else []), *_wait_option(limit))
    return len(options), encode(*options)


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


def _rejects_wait(error: Exception) -> bool:
    return str(error).startswith("ERR syntax error")


def _proves_working(error: Exception) -> bool:
    return isinstance(error, ReplyError) and bool(_skip_for(error) or _rejects_wait(error))


def _advice(status: bytes) -> tuple[str, float | None]:
    load_ms = status.partition(b"; load=")[2].partition(b";")[0]
    return status.partition(b"; skip=")[2].partition(b";")[0].decode(), int(load_ms) / 1000 if load_ms else None


@lru_cache(2048)
def _columns(header: str) -> tuple[tuple[str, ...], tuple[int, ...]]:
    columns = json.loads(header + "}")["columns"]
    return tuple(column["name"] for column in columns), tuple(column["type"] for column in columns)
