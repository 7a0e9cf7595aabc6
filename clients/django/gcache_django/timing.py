"""Estimates the database's part of a wait, without the network and the time spent waiting for a CPU."""

# The database's time for a token query. The rest of the fastest ones is the round trip.
TOKEN_SECONDS = 0.0001
# The factor by which a statement's fastest time ages with each execution.
FASTEST_GROWTH = 1.05
# The corrections grow in steps, so that a few slow queries do not matter. The delay settles near the 90th percentile.
STEP_UP = 1.2
STEP_DOWN = 0.98
FIRST_STEP_SECONDS = 0.00002
MAX_DELAY_SECONDS = 0.05
MAX_KEYS = 8192


class Estimator:
    """The hook's own queries are all cheap, so their variation shows how long any statement may have been delayed."""

    def __init__(self) -> None:
        self._fastest: dict[tuple[str, str], float] = {}
        self._delay = self._round_trip = 0.0

    def database_seconds(self, sql: str, outcome: str, seconds: float) -> float:
        if not seconds:
            return 0
        if len(self._fastest) >= MAX_KEYS:
            self._fastest = {}
        fastest = min(seconds, self._fastest.get((sql, outcome), seconds) * FASTEST_GROWTH)
        self._fastest[sql, outcome] = max(fastest, TOKEN_SECONDS)
        if outcome == "token":
            is_longer = seconds - fastest > self._delay
            self._delay = min(_raised(self._delay), MAX_DELAY_SECONDS) if is_longer else self._delay * STEP_DOWN
            self._round_trip = min(_raised(self._round_trip), max(fastest - TOKEN_SECONDS, 0))
        return max(max(fastest, seconds - self._delay) - self._round_trip, min(seconds, TOKEN_SECONDS))


def _raised(seconds: float) -> float:
    return max(seconds * STEP_UP, FIRST_STEP_SECONDS)
