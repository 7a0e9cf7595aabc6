"""Measures learning while new statements arrive one at a time."""

import time
from statistics import median

from .site import QUIET, STATEMENTS, Site

ROUND_TRIP_MS = 20
POLL_SECONDS = 0.25
# How long the last statement may take.
GRACE_SECONDS = 60
CALLS = r"""SELECT sum(calls), coalesce(sum(calls) FILTER (WHERE query ~ '^SELECT CASE WHEN t IS NULL'), 0)
    FROM pg_stat_statements WHERE userid = 'cache'::regrole"""


class Calls:
    """Counts gcache's database statements from now on."""

    def __init__(self, site: Site) -> None:
        self._site, self.started_at = site, time.monotonic()
        self._total, self._loads = self._read()

    def _read(self) -> list[int]:
        return [int(it) for it in self._site.database.sql(CALLS).split("|")]

    def count(self) -> tuple[int, int, float]:
        """Returns all calls, those that are not loads, and the elapsed seconds."""
        seconds, (total, loads) = time.monotonic() - self.started_at, self._read()
        return total - self._total, total - self._total - (loads - self._loads), seconds


def measure(site: Site, count: int, idle_seconds: float) -> dict[str, str]:
    # A group without statements has fewer periodic checks.
    site.learn(QUIET[:1])
    calls = Calls(site)
    site.supervisor.sleep(idle_seconds)
    _, others, seconds = calls.count()
    idle_rate, calls = others / seconds, Calls(site)
    first_read_at, waits = dict[str, float](), dict[str, float]()
    while len(waits) < count and (elapsed := time.monotonic() - calls.started_at) < count + GRACE_SECONDS:
        for sql in STATEMENTS[: min(count, int(elapsed) + 1)]:
            first_read_at.setdefault(sql, time.monotonic())
            if sql not in waits and site.is_hit(sql):
                waits[sql] = time.monotonic() - first_read_at[sql]
        site.supervisor.sleep(POLL_SECONDS)
    total, others, seconds = calls.count()
    if not waits:
        raise RuntimeError("no statement was learned")
    return {
        "Learned": f"{len(waits)} of {count}",
        "Median time to the first hit, s": f"{median(waits.values()):.1f}",
        "Longest time to the first hit, s": f"{max(waits.values()):.1f}",
        "gcache's database statements per learned statement": f"{total / len(waits):.1f}",
        "Without loads and the idle rate": f"{(others - idle_rate * seconds) / len(waits):.1f}",
        "Idle rate, statements per second": f"{idle_rate:.1f}",
    }
