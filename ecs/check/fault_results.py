"""The measurements of faults.py, and the page that reports them."""

import platform
import re
import subprocess
from collections.abc import Iterable, Sequence
from pathlib import Path
from statistics import median
from typing import NamedTuple

from .harness import ECS, MINUTE

RESULTS = ECS.parent / "bench/results/ecs/faults.md"


class Measurement(NamedTuple):
    """One fault in one run. Times are in seconds, and loads are multiples of the uncached one."""

    title: str
    duration: float
    pages: int
    failed: int
    stale: int
    slowest_page: float
    saving: float
    peak_load: float
    recovery: float


class Run(NamedTuple):
    orders_per_shop: int
    uncached_cores: float
    faults: list[Measurement]
    # The outcomes of failed and stale pages, including those between two faults.
    wrong_outcomes: set[str]


def spread(values: Iterable[float], form: str) -> str:
    """The median, and the range unless it rounds to one figure."""
    found = list(values)
    middle, least, most = (form.format(statistic(found)) for statistic in (median, min, max))
    return middle if least == most else f"{middle} ({least} to {most})"


def row(runs: Sequence[Measurement]) -> str:
    titles, durations, pages, failed, stale, slowest_pages, savings, peak_loads, recoveries = zip(*runs, strict=True)
    cells = [titles[0], spread(durations, "{:.0f}"), *(f"{sum(it):,}" for it in (pages, failed, stale))]
    cells += [f"{max(slowest_pages):.2f}", spread(savings, "{:.0%}")]
    cells += [spread(peak_loads, "{:.2f}×"), spread(recoveries, "{:.0f}")]
    return f"| {' | '.join(cells)} |"


def rows(runs: Sequence[Run]) -> list[str]:
    return [row(fault) for fault in zip(*(it.faults for it in runs), strict=True)]


def write_results(gcache: str, runs: Sequence[Run]) -> None:
    models = re.findall(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text()) or [platform.machine()]
    version = subprocess.run([gcache, "--version"], capture_output=True, text=True, check=True).stdout.strip()
    table = "\n".join(rows(runs))
    RESULTS.write_text(f"""\
# An application behind the proxy, through faults

Results of `./justw ecs-faults --runs {len(runs)}`; see the
[method](../../../docs/internals/local-ecs.md#an-application-through-faults). Pages are counted over all runs, and the
slowest is that of any run. The other figures are the median and the range.

- Setup: {version} on {len(models)} vCPUs of {models[0]}, and a local ECS whose minute lasts {MINUTE} s.
- Orders per shop: {spread((it.orders_per_shop for it in runs), "{:,.0f}")}.
- Cores that the databases use without a cache: {spread((it.uncached_cores for it in runs), "{:.2f}")}.

| Fault | Duration, s | Pages | Failed | Stale | Slowest page, s | Saving before | Peak load | Recovery, s |
|---|--:|--:|--:|--:|--:|--:|--:|--:|
{table}
""")
