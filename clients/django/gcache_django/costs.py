"""Chooses between the database and `AFTER now` for reads that share no token, by their measured times."""

import math
from functools import lru_cache

from .client import Answer
from .sql import parameterize

# A statement starts with gcache. Its 8th, 16th and 32nd read, and then every 64th, measure the other route.
FIRST_TRIALS = (8, 16, 32)
TRIAL_INTERVAL = 64
# The weight of a new sample in a moving average.
WEIGHT = 0.25


def _average(old: float, sample: float) -> float:
    return sample if old == math.inf else old + (sample - old) * WEIGHT


class Cost:
    # Mostly the time of the barrier and the session check, which is the same for all statements.
    hit_seconds = 0.001

    def __init__(self) -> None:
        self._reads = 0
        self._database_seconds = math.inf

    def prefers_cache(self) -> bool:
        self._reads += 1
        if self._reads < FIRST_TRIALS[0]:
            return True
        is_trial = self._reads in FIRST_TRIALS or self._reads % TRIAL_INTERVAL == 0
        return (self._database_seconds >= Cost.hit_seconds) != is_trial

    def record_database(self, seconds: float) -> None:
        self._database_seconds = _average(self._database_seconds, seconds)

    def record_cache(self, seconds: float, answer: Answer | None) -> None:
        # A miss is an upper bound for a hit.
        if answer and (answer.is_hit or seconds < Cost.hit_seconds):
            Cost.hit_seconds = _average(Cost.hit_seconds, seconds)


@lru_cache(2048)
def cost_of(text: str) -> Cost:
    """Texts that differ only in comments or inlined arguments have one cost."""
    return _cost_of_shape(parameterize(text))


@lru_cache(2048)
def _cost_of_shape(_shape: str) -> Cost:
    return Cost()
