"""Chooses between the database and gcache for reads that share no token, by their measured times."""

import math

from .client import Answer
from .tokens import Ticket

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
# In hits: the price of a token with and without a round trip of its own, and a request's first and greatest credit.
TOKEN_PRICE = 2
ATTACHED_TOKEN_PRICE = 1
FIRST_CREDIT = 3
MAX_CREDIT = 16
# A statement gets no credit after this many of its tokens in a row, besides a request's first, served one read each.
MAX_LONE_TOKENS = 8
# It does not get the first either, if it usually misses and its last reads, this many, went to the database.
MAX_DATABASE_READS = 8
# This many cacheable reads in a row suggest that more will follow and share a token.
MAX_DIVERTED = 4
# A token is attached to a statement once it would have been used after this share of its recent executions.
MIN_TOKEN_DEMAND = 0.6
# A request pauses after one futile wait that any statement might meet, as for a lagging stream, or two long ones.
FUTILE_WAIT_SECONDS = 0.05
LONG_WAIT_SECONDS = 0.25
# Its fast statements also pause once two or more new tokens in a row were slow, and have together cost it this much.
SLOW_TOKEN_SECONDS = 0.02
MAX_LAG_SECONDS = 0.1


def _average(old: float, sample: float) -> float:
    return sample if old == math.inf else old + (sample - old) * WEIGHT


class Cost:
    # Mostly the time of the barrier and the session check, which is the same for all statements.
    hit_seconds = 0.001

    def __init__(self) -> None:
        self.lone_tokens = 0
        self._reads = self._miss_share = self.token_demand = 0.0
        self._database_reads = 0
        self.was_fast = False
        self._database_seconds = math.inf

    def prefers_cache(self) -> bool:
        # The first reads count when they end, because concurrent ones may all be waiting for one slow load.
        if self._reads < FIRST_TRIALS[0] - 1:
            return True
        self._reads = int(self._reads) + 1
        is_trial = self._reads in FIRST_TRIALS or self._reads % TRIAL_INTERVAL == 0
        return (self._database_seconds >= Cost.hit_seconds) != is_trial

    def wants_token(self) -> bool:
        """Counts an execution as one whose token is unused, until `Budget.record_cache` corrects that."""
        demand, self.token_demand = self.token_demand, _average(self.token_demand, 0)
        return demand > MIN_TOKEN_DEMAND

    def record_execution(self, seconds: float) -> bool:
        """Returns whether it was slow."""
        self.was_fast = seconds < SLOW_SECONDS or seconds < SLOW_HITS * Cost.hit_seconds
        if self.was_fast:
            return False
        self._reads = 0
        return True

    def is_futile(self) -> bool:
        """So few reads neither warm the cache nor let gcache judge the statement."""
        return self._database_reads >= MAX_DATABASE_READS and self._miss_share > 0.5

    def record_answer(self, is_hit: bool) -> None:
        self._database_reads, self._miss_share = 0, _average(self._miss_share, not is_hit)

    def record_database(self, seconds: float) -> None:
        self._database_reads += 1
        self._database_seconds = _average(self._database_seconds, seconds)

    def record_cache(self, seconds: float, answer: Answer | None) -> None:
        if self._reads < FIRST_TRIALS[0] - 1:
            self._reads += UNKNOWN_SHARE if answer and answer.is_hit and not self.was_fast else 1
        # A miss is an upper bound for a hit.
        if answer and (answer.is_hit or seconds < Cost.hit_seconds):
            Cost.hit_seconds = _average(Cost.hit_seconds, seconds)


class Budget:
    """What one request may still lose to gcache.

    Each statement on the database makes the next hit take a new token, which costs more than a cheap read.
    """

    def __init__(self, pause_seconds: float) -> None:
        self.paused_until, self._pause_seconds = 0.0, pause_seconds
        self._credit, self._diverted, self._needs_token = FIRST_CREDIT, 0, False
        self._long_wait_at = -math.inf
        self.lagging_until, self._lag_seconds, self._token = 0.0, 0.0, ""
        # The statement that took the current token.
        self._payer: Cost | None = None
        # The last uncached read, and the ticket of the token that was or could have been attached to it.
        self.carrier: tuple[Cost, Ticket] | None = None

    def record_decline(self, skip: str, sent_at: float, now: float) -> None:
        should_pause = skip in ("briefly", "stalled") and now - sent_at >= FUTILE_WAIT_SECONDS
        if now - sent_at >= LONG_WAIT_SECONDS:
            should_pause |= sent_at < self._long_wait_at + self._pause_seconds
            self._long_wait_at = now
        if should_pause:
            self.paused_until = now + self._pause_seconds

    def record_hit(self, token: str, sent_at: float, now: float) -> None:
        """The first hit after a token waits for the change stream, which can be slow without ever timing out."""
        if token != self._token:
            self._token, seconds = token, min(now - sent_at, MAX_LAG_SECONDS / 2)
            self._lag_seconds = self._lag_seconds + seconds if seconds >= SLOW_TOKEN_SECONDS else 0
            if self._lag_seconds >= MAX_LAG_SECONDS:
                self.lagging_until = now + self._pause_seconds

    def affords_token(self, cost: Cost) -> bool:
        has_credit = not self._payer or (self._credit > 0 and cost.lone_tokens < MAX_LONE_TOKENS)
        return not self._needs_token or (has_credit and not cost.is_futile()) or self._diverted >= MAX_DIVERTED

    def record_database(self, is_diverted: bool) -> None:
        self._needs_token, self._diverted = True, self._diverted + 1 if is_diverted else 0

    def record_cache(self, cost: Cost, is_served: bool, had_token: bool) -> None:
        if self._payer and not self._needs_token:
            self._payer.lone_tokens = 0
        elif is_served:
            cost.lone_tokens += bool(self._payer)
            self._payer = cost
        if (carrier := self.carrier) and carrier[1].is_valid() and is_served and cost.lone_tokens < MAX_LONE_TOKENS:
            carrier[0].token_demand += WEIGHT
            self.carrier = None
        price = ATTACHED_TOKEN_PRICE if had_token else TOKEN_PRICE
        self._credit = max(0, min(self._credit + is_served - price * self._needs_token, MAX_CREDIT))
        self._needs_token, self._diverted = False, 0
