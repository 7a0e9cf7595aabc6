"""Remembers what gcache has declined, so that those reads cost no round trip, and what is worth storing."""

import re
import time
from typing import Any, NamedTuple

from .costs import Cost
from .extensions import trusts
from .literals import parameterize, redact
from .memo import remember
from .prepared import PlanCosts
from .sql import FRESH, MAX_CHARS, Effect, classify, is_query

# More consecutive declines than these skip the statement, whatever its arguments.
TOLERATED_DECLINES = 3
# A skip ends after a number of reads or a time. Both double with each decline.
FIRST_SKIP_READS = 16
FIRST_SKIP_SECONDS = 0.25
MAX_DOUBLINGS = 5
MAX_KEYS = 256
# A statement's credit for storing results: the first and greatest, and what a hit and any read earn.
MAX_FILL_CREDIT = 256
FILLS_PER_HIT = 4
FILLS_PER_READ = 1 / 32
# A fill that needs a sync of its own counts as this many, if it takes the last credit.
FILLS_PER_SYNC = 16
# Copying this many bytes counts as another fill.
BYTES_PER_FILL = 16 << 10
# How much of a text over MAX_CHARS is reported.
PREFIX_CHARS = 2048
FROM = re.compile(r"\bfrom\b", re.I)
PLACEHOLDER = re.compile(r"%(?:\(\w+\))?s")


class Route:
    """The reads of one statement. A key stands for its arguments. Races between threads only change a route."""

    def __init__(self) -> None:
        self.cost, self.plans = Cost(), PlanCosts()
        # For the report: the SQL once a read has been bound, and the outcome of the last reply if that had no result.
        self.sql = self.cause = ""
        # These are worth a round trip whatever the statement's other arguments are.
        self.slow: dict[int, None] = {}
        # When each key's skip ends, its doublings and its cause.
        self._declined: dict[int, tuple[float, int, str]] = {}
        # Keys that are sent during a skip, until this many declines. gcache could not see any reuse otherwise.
        self._sampled: dict[int, int] = {}
        self._declines = self._skipped_reads = 0
        self._fill_credit: float = MAX_FILL_CREDIT
        self._skip_until = 0.0

    def skips(self, key: int, now: float) -> str:
        """The outcome of a read that is to be skipped, and else empty."""
        if (declined := self._declined.get(key)) and now < declined[0]:
            return declined[2]
        if self._skipped_reads <= 0 or now >= self._skip_until or key in self._sampled or key in self.slow:
            return ""
        self._skipped_reads -= 1
        return self.cause or "declined"

    def should_store(self) -> bool:
        """Called once for each read. Storing results that are never read again only costs time."""
        self._fill_credit = min(self._fill_credit + FILLS_PER_READ, MAX_FILL_CREDIT)
        return self._fill_credit > 0

    def record_fill(self, has_own_sync: bool) -> None:
        self._fill_credit -= FILLS_PER_SYNC if has_own_sync and self._fill_credit <= 1 else 1

    def record_copy(self, size: float) -> None:
        self._fill_credit -= size // BYTES_PER_FILL

    def record_store_hit(self, size: int) -> None:
        self._fill_credit += FILLS_PER_HIT * (1 + size // BYTES_PER_FILL)
        if self.cost.reloads:
            self.cost.record_outcome("hit")

    def is_fast(self, key: int) -> bool:
        """Whether the last execution was fast, and none with these arguments was slow."""
        return self.cost.was_fast and key not in self.slow

    def record_time(self, key: int, seconds: float) -> None:
        """Takes the time of an execution, by gcache or by the application."""
        if self.cost.record_execution(seconds):
            _put(self.slow, key, None)
        elif self.slow:
            self.slow.pop(key, None)

    def record_advice(self, key: int, skip: str, cause: str) -> None:
        """`skip` is the parameter of gcache's status, or empty. `cause` is the read's outcome, unless it was served."""
        self.cause, is_served = cause, not cause
        declined, chances = self._declined.pop(key, None), self._sampled.pop(key, 0)
        if not skip:
            self._declines = self._skipped_reads = 0
            return
        now = time.monotonic()
        if skip in ("arguments", "stalled"):
            doublings = min(declined[1] + 1, MAX_DOUBLINGS) if declined else 2
            _put(self._declined, key, (now + FIRST_SKIP_SECONDS * 2**doublings, doublings, cause or "declined"))
            if declined:
                return
        elif skip == "statement":
            if is_served or chances != 1:
                _put(self._sampled, key, 2 if is_served else 1)
            if is_served or chances:
                return
            self._declines = max(self._declines, TOLERATED_DECLINES)
        if (doublings := min(self._declines - TOLERATED_DECLINES, MAX_DOUBLINGS)) >= 0:
            self._skipped_reads = FIRST_SKIP_READS << doublings
            self._skip_until = now + FIRST_SKIP_SECONDS * (1 if skip == "briefly" else 2**doublings)
        self._declines += 1


def _put(table: dict[int, Any], key: int, value: object) -> None:
    if len(table) >= MAX_KEYS:
        for oldest in list(table)[: MAX_KEYS // 4]:
            table.pop(oldest, None)
    table[key] = value


def key_of(text: str, params: Any) -> int:
    try:
        return hash((text, *params) if type(params) is list else (text, params))
    except (TypeError, ValueError):
        return hash((text, repr(params)))


class Inspection(NamedTuple):
    effect: Effect
    # Whether the counters include it.
    is_read: bool = False
    # Set if gcache might answer it.
    route: Route | None = None
    # How it is reported otherwise.
    outcome: str = "write"
    sql: str = ""


def inspect(text: str) -> Inspection:
    """Takes a text without comments."""
    trusted, calls, untrusted = _inspect_remembered(text) if len(text) <= MAX_CHARS else _inspect(text)
    return trusted if not calls or trusts(calls) else untrusted


def _inspect(text: str) -> tuple[Inspection, frozenset[str], Inspection]:
    """The inspection if the unlisted functions are read-only, their names, and the inspection otherwise."""
    effect, calls = classify(text)
    trusted = _with_effect(text, effect)
    return trusted, calls, _with_effect(text, Effect.UNKNOWN) if calls else trusted


def _with_effect(text: str, effect: Effect) -> Inspection:
    if effect == Effect.READ:
        return Inspection(effect, True, _route_of_shape(parameterize(text)) if FROM.search(text) else None)
    if not is_query(text):
        return Inspection(effect)
    outcome, shown = ("function", text) if len(text) <= MAX_CHARS else ("arguments", text[:PREFIX_CHARS])
    return Inspection(effect, effect == Effect.UNKNOWN, None, outcome, masked(shown))


@remember
def masked(text: str) -> str:
    """The reported SQL of a query with psycopg's placeholders that is not recorded."""
    return redact(parameterize(PLACEHOLDER.sub(FRESH, text)))


_inspect_remembered = remember(_inspect)


@remember
def _route_of_shape(_shape: str) -> Route:
    """Texts that differ only in comments, inlined arguments or the lengths of lists have one route."""
    return Route()
