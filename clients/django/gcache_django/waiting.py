"""Waits for a reply beyond the hook's timeout, for as long as probes show that gcache is loading the result."""

import math
import threading
import time
from collections.abc import Callable
from typing import NamedTuple

# A reply that takes longer is awaited in pauses, each a share of the time so far.
PROMPT_SECONDS = 0.02
PAUSE_SHARE = 0.1
MIN_PAUSE_SECONDS = 0.005
MAX_PAUSE_SECONDS = 0.1
# Shares of the hook's timeout: the interval between probes, and the time that they have to find the load.
PROBE_INTERVAL = 0.3
PROBE_TIMEOUT = 0.6


class StalledError(TimeoutError):
    """A reply is overdue, although gcache answers probes."""


class WaiterError(Exception):
    """Carries the error of a waiting session, or an interruption, past the handlers of gcache's failures."""


class Waiter(NamedTuple):
    """A database session that waits. Its functions raise WaiterError."""

    statement_timeout: float
    pause: Callable[[float], None]
    # None for a statement that has been fast. The fault may then be gcache's, so the database gets a try.
    time_out: Callable[[], None] | None


# For a read without a session to pause in, which waits for no longer than the timeout.
SLEEPER = Waiter(math.inf, time.sleep, None)


class Wait:
    """`probe` returns for how many seconds the load has run, or None if there is none."""

    def __init__(self, waiter: Waiter, probe: Callable[[], float | None], timeout: float, limit: float) -> None:
        self._waiter, self._probe, self._timeout = waiter, probe, timeout
        self._started_at = self._probed_at = time.monotonic()
        self._limit_at = self._started_at + limit + timeout
        self._give_up_at = math.inf
        self._load_seconds = 0.0
        # Hands a probe's result over from its thread.
        self._found: list[float] = []
        self._is_probing = self._is_alive = False

    def until(self, receive: Callable[[float], bool]) -> None:
        """Returns once `receive`, which takes a timeout, has data."""
        if receive(min(PROMPT_SECONDS, self._timeout * PROBE_INTERVAL)):
            return
        while not receive(0):
            self._step(time.monotonic())

    def _step(self, now: float) -> None:
        waiter, elapsed = self._waiter, now - self._started_at
        if self._found:
            self._load_seconds, self._give_up_at = self._found.pop(), math.inf
        # Only a running load shows that the statement itself is too slow.
        if min(elapsed, self._load_seconds) >= waiter.statement_timeout:
            if not waiter.time_out:
                raise StalledError("timed out")
            waiter.time_out()
        if now >= min(self._give_up_at, self._limit_at):
            raise StalledError("timed out") if self._is_alive else TimeoutError("timed out")
        probe_at = min(self._probed_at + self._timeout * PROBE_INTERVAL, self._started_at + waiter.statement_timeout)
        if now >= probe_at and not self._is_probing:
            self._is_probing, self._probed_at = True, now
            if self._give_up_at == math.inf:
                self._give_up_at, self._is_alive = now + self._timeout * PROBE_TIMEOUT, False
            # The session must keep pausing meanwhile, or it would miss a cancel request.
            threading.Thread(target=self._run_probe, daemon=True).start()
            return
        longest = min(elapsed * PAUSE_SHARE, MAX_PAUSE_SECONDS, min(probe_at, self._give_up_at) - now)
        waiter.pause(seconds := min(max(longest, MIN_PAUSE_SECONDS), waiter.statement_timeout / 4))
        # A stalled process uses up only a part of the timeout.
        self._give_up_at += max(0, time.monotonic() - now - seconds - self._timeout * PAUSE_SHARE)

    def _run_probe(self) -> None:
        try:
            if (seconds := self._probe()) is not None:
                self._found.append(seconds)
            self._is_alive = True
        except Exception:
            self._is_alive = False
        self._is_probing = False
