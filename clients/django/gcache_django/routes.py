"""Remembers what gcache has declined, so that those reads cost no round trip and no token."""

import time
from typing import Any

from .costs import Cost
from .literals import parameterize
from .memo import remember
from .sql import MAX_CHARS, Effect, classify, is_query

# More consecutive declines than these skip the statement, whatever its arguments.
TOLERATED_DECLINES = 3
# A skip ends after a number of reads or a time. Both double with each decline.
FIRST_SKIP_READS = 16
FIRST_SKIP_SECONDS = 0.25
MAX_DOUBLINGS = 5
MAX_KEYS = 256


class Route:
    """The reads of one statement. A key stands for its arguments. Races between threads only change a route."""

    def __init__(self) -> None:
        self.cost = Cost()
        # These are worth a round trip whatever the statement's other arguments are.
        self.slow: dict[int, None] = {}
        # When each key's skip ends, and its doublings.
        self._declined: dict[int, tuple[float, int]] = {}
        # Keys that are sent during a skip, until this many declines. gcache could not see any reuse otherwise.
        self._sampled: dict[int, int] = {}
        self._declines = self._skipped_reads = 0
        self._skip_until = 0.0

    def skips(self, key: int, now: float) -> bool:
        if (declined := self._declined.get(key)) and now < declined[0]:
            return True
        if self._skipped_reads <= 0 or now >= self._skip_until or key in self._sampled or key in self.slow:
            return False
        self._skipped_reads -= 1
        return True

    def is_fast(self, key: int) -> bool:
        """Whether the last execution was fast, and none with these arguments was slow."""
        return self.cost.was_fast and key not in self.slow

    def record_time(self, key: int, seconds: float) -> None:
        """Takes the time of an execution, by gcache or by the application."""
        if self.cost.record_execution(seconds):
            _put(self.slow, key, None)
        elif self.slow:
            self.slow.pop(key, None)

    def record_advice(self, key: int, skip: str, is_served: bool) -> None:
        """`skip` is the parameter of gcache's status, or empty."""
        declined, chances = self._declined.pop(key, None), self._sampled.pop(key, 0)
        if not skip:
            self._declines = self._skipped_reads = 0
            return
        now = time.monotonic()
        if skip in ("arguments", "stalled"):
            doublings = min(declined[1] + 1, MAX_DOUBLINGS) if declined else 2
            _put(self._declined, key, (now + FIRST_SKIP_SECONDS * 2**doublings, doublings))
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


def inspect(text: str) -> tuple[Effect, bool, Route | None]:
    """Returns the text's effect, whether it counts as a read, and its route if gcache might answer it."""
    return _inspect_remembered(text) if len(text) <= MAX_CHARS else _inspect(text)


def _inspect(text: str) -> tuple[Effect, bool, Route | None]:
    if (effect := classify(text)) == Effect.READ:
        return effect, True, _route_of_shape(parameterize(text))
    return effect, effect == Effect.UNKNOWN and is_query(text), None


_inspect_remembered = remember(_inspect)


@remember
def _route_of_shape(_shape: str) -> Route:
    """Texts that differ only in comments, inlined arguments or the lengths of lists have one route."""
    return Route()
