"""Limits what a statement and a request can lose by waiting for gcache's barriers."""

import math

from .client import Answer
from .freshness import MAX_AGE_SECONDS

# A statement starts with gcache. Its 8th, 16th and 32nd read, and then every 64th, measure the other route.
FIRST_TRIALS = (8, 16, 32)
TRIAL_INTERVAL = 64
# The weight of a new sample in a moving average.
WEIGHT = 0.25
# An execution of this time, and of this many hits, is never repeated for a trial.
SLOW_SECONDS = 0.1
SLOW_HITS = 10
# A hit of unknown load time may be a slow report's, so it counts as this share of a read before the first trial.
UNKNOWN_SHARE = 1 / 128
# In hits: the price of a sync, and a request's first and greatest credit.
SYNC_PRICE = 2
FIRST_CREDIT = 2
MAX_CREDIT = 16
# After a write, a statement begins no sync while its reloads exceed its hits by this many. The count has a limit.
FUTILE_RELOADS = 8
MAX_RELOADS = 10
# This many cacheable reads in a row suggest that more will follow and share a sync.
MAX_DIVERTED = 4
# Only hits repay looking up and binding a miss that is neither stored nor prepared. A request's allowance of such
# misses: the first, what an answer adds, and the greatest.
FIRST_MISSES = 4
MISSES_PER_ANSWER = 2
MAX_MISSES = 16
# A statement that exceeds the allowance begins no sync for this long, because the next request is probably alike.
FUTILE_SECONDS = 1
# A request pauses after one futile wait that any statement might meet, as for a lagging stream, or two long ones.
FUTILE_WAIT_SECONDS = 0.05
LONG_WAIT_SECONDS = 0.25
# Its fast statements also pause once two or more syncs in a row were slow, and have together cost it this much.
SLOW_SYNC_SECONDS = 0.02
MAX_LAG_SECONDS = 0.1


def _average(old: float, sample: float) -> float:
    return sample if old == math.inf else old + (sample - old) * WEIGHT


class Cost:
    """Chooses between the database and gcache for the reads of one statement that share no sync."""

    # Mostly the time of the barrier and the session check, which is the same for all statements.
    hit_seconds = 0.001

    def __init__(self) -> None:
        self._reads, self._database_seconds, self.was_fast = 0.0, math.inf, False
        self.reloads, self.futile_until = 0, 0.0

    def record_outcome(self, outcome: str) -> None:
        self.reloads = min(max(self.reloads + (outcome == "invalidated") - (outcome == "hit"), 0), MAX_RELOADS)

    def prefers_cache(self) -> bool:
        # The first reads count when they end, because concurrent ones may all be waiting for one slow load.
        if self._reads < FIRST_TRIALS[0] - 1:
            return True
        self._reads = int(self._reads) + 1
        is_trial = self._reads in FIRST_TRIALS or self._reads % TRIAL_INTERVAL == 0
        return (self._database_seconds >= Cost.hit_seconds) != is_trial

    def record_execution(self, seconds: float) -> bool:
        """Returns whether it was slow."""
        self.was_fast = seconds < SLOW_SECONDS or seconds < SLOW_HITS * Cost.hit_seconds
        if not self.was_fast:
            self._reads = 0
        return not self.was_fast

    def record_database(self, seconds: float) -> None:
        self._database_seconds = _average(self._database_seconds, seconds)

    def record_cache(self, seconds: float, answer: Answer | None) -> None:
        if self._reads < FIRST_TRIALS[0] - 1:
            self._reads += UNKNOWN_SHARE if answer and answer.is_hit and not self.was_fast else 1
        # A miss is an upper bound for a hit.
        if answer and (answer.is_hit or seconds < Cost.hit_seconds):
            Cost.hit_seconds = _average(Cost.hit_seconds, seconds)


class Budget:
    """One request's credit for syncs. Each uncached statement requires a new one, which costs more than a read."""

    def __init__(self, pause_seconds: float) -> None:
        self._pause_seconds, self._credit, self._diverted = pause_seconds, FIRST_CREDIT, 0
        self.paused_until = self.lagging_until = self._lag_seconds = self._synced_at = 0.0
        self._long_wait_at, self._has_written, self._misses = -math.inf, False, FIRST_MISSES

    def affords_sync(self, cost: Cost, now: float) -> bool:
        """One for each lifetime of a sync is free."""
        has_credit = self._credit > 0 or now >= self._synced_at + MAX_AGE_SECONDS
        is_futile = now < cost.futile_until or (self._has_written and cost.reloads >= FUTILE_RELOADS)
        return (has_credit and not is_futile) or self._diverted >= MAX_DIVERTED

    def affords_miss(self) -> bool:
        """Called once for each miss that is neither stored nor prepared."""
        self._misses = max(self._misses - 1, -MISSES_PER_ANSWER)
        return self._misses >= 0

    def record_sync(self, sent_at: float, now: float) -> None:
        """The change stream can be slow without ever timing out."""
        self._credit, self._diverted, self._synced_at = max(self._credit - SYNC_PRICE, -1), 0, now
        seconds = min(now - sent_at, MAX_LAG_SECONDS / 2)
        self._lag_seconds = self._lag_seconds + seconds if seconds >= SLOW_SYNC_SECONDS else 0
        if self._lag_seconds >= MAX_LAG_SECONDS:
            self.lagging_until = now + self._pause_seconds

    def record_answer(self) -> None:
        self._credit = min(self._credit + 1, MAX_CREDIT)
        self._misses = min(self._misses + MISSES_PER_ANSWER, MAX_MISSES)

    def record_database(self, is_diverted: bool, may_write: bool) -> None:
        self._has_written |= may_write
        self._diverted = self._diverted + 1 if is_diverted else 0

    def record_decline(self, skip: str, sent_at: float, now: float) -> None:
        should_pause = skip in ("briefly", "stalled") and now - sent_at >= FUTILE_WAIT_SECONDS
        if now - sent_at >= LONG_WAIT_SECONDS:
            should_pause |= sent_at < self._long_wait_at + self._pause_seconds
            self._long_wait_at = now
        if should_pause:
            self.paused_until = now + self._pause_seconds
