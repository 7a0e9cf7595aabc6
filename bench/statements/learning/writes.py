"""Measures writes to a table with many learned statements."""

import itertools
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from statistics import fmean, median
from threading import Event
from typing import TypeVar

from testkit import fetch

from ..servers import own_seconds
from .site import QUIET, Site

T = TypeVar("T")
FEW_STATEMENTS = 5
ROUNDS = 5
TICK_SECONDS = 0.01


@contextmanager
def sampling(sample: Callable[[], T], pause_seconds: float) -> Iterator[list[T]]:
    """Fills the list from another thread, at least once."""
    samples, is_done = list[T](), Event()

    def run() -> None:
        while not samples or not is_done.wait(pause_seconds):
            samples.append(sample())

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(run)
        try:
            yield samples
        finally:
            is_done.set()
        running.result()


def timed(action: Callable[[], object]) -> float:
    started_at = time.monotonic()
    action()
    return time.monotonic() - started_at


def write_steadily(site: Site, rate: int, seconds: float) -> int:
    """Returns the number of commits."""
    started_at, done, total = time.monotonic(), 0, max(1, int(rate * seconds))
    while done < total:
        time.sleep(TICK_SECONDS)
        due = min(total, int(rate * (time.monotonic() - started_at)))
        site.commit(due - done)
        done = due
    return total


def cpu(few: Site, many: Site, rate: int, seconds: float) -> dict[str, str]:
    micros: dict[Site, list[float]] = {few: [], many: []}
    for number in range(ROUNDS):
        for site in (few, many) if number % 2 else (many, few):
            before = own_seconds(site.gcache.process.pid)
            commits = write_steadily(site, rate, seconds / ROUNDS / 2)
            site.catch_up()
            micros[site].append(1e6 * (own_seconds(site.gcache.process.pid) - before) / commits)
    ratios = [a / b for a, b in zip(micros[many], micros[few], strict=True)]
    return {
        "gcache's CPU per changed row, µs": f"{median(micros[many]):.1f}",
        f"With {FEW_STATEMENTS} statements, µs": f"{median(micros[few]):.1f}",
        "Ratio, median and range": f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})",
    }


def steady(site: Site, rate: int, seconds: float) -> dict[str, str]:
    reads = itertools.cycle(QUIET)
    with sampling(lambda: site.is_hit(next(reads)), TICK_SECONDS) as hits, sampling(site.lag_seconds, 0.2) as lags:
        elapsed = timed(lambda: write_steadily(site, rate, seconds))
    site.catch_up()
    return {
        "Commits per second": f"{rate * seconds / elapsed:,.0f}",
        "Median lag, s": f"{median(lags):.2f}",
        "Longest lag, s": f"{max(lags):.2f}",
        "Hit ratio of another table": f"{fmean(hits):.1%}",
    }


def burst(site: Site, commits: int) -> dict[str, str]:
    gcache, process = site.gcache, Path(f"/proc/{site.gcache.process.pid}")

    def memory_mib(field: str) -> str:
        return f"{int((process / 'status').read_text().partition(field)[2].split()[0]) / 1024:.0f}"

    before = memory_mib("VmRSS:")
    with (
        sampling(lambda: timed(lambda: fetch(f"{gcache.http}/health")), 0.05) as waits,
        sampling(lambda: sum(gcache.series("gcache_changes_pending_bytes")), 0.25) as pending,
    ):
        writing, catching_up = timed(lambda: site.commit(commits)), timed(site.catch_up)
    return {
        "Length of the burst, s": f"{writing:.1f}",
        "Time to catch up afterwards, s": f"{catching_up:.1f}",
        "Slowest `/health`, s": f"{max(waits):.2f}",
        "Resident memory before, MiB": before,
        "Peak resident memory, MiB": memory_mib("VmHWM:"),
        "Peak of `gcache_changes_pending_bytes`, MiB": f"{max(pending) / 2**20:.1f}",
        "Results of another table kept": f"{fmean(map(site.is_hit, QUIET)):.0%}",
    }
