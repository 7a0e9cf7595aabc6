"""Runs an application's sides, and formats their results."""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, nullcontext
from dataclasses import replace
from pathlib import Path
from statistics import median, quantiles

from . import datasets, sides
from .application import Application
from .options import SIDES, Options
from .recording import record
from .report import progress
from .servers import database_core
from .sides import Result

CHECKS = {
    "failed": "Failed requests",
    "different": "Responses that differ from those without a cache",
    "stale": "Responses that miss an earlier commit",
}
# By the counters of `joins.reloads`.
IDENTICAL = {
    "identical_reloads": "Reloads with identical rows, share of reads",
    "identical_uncached": "Uncached reads with identical rows, share of reads",
}


def database_ms(result: Result) -> float:
    return 1000 * result.cpu_seconds["database"] / len(result.latencies)


def ceiling(result: Result) -> float:
    return result.outcome_seconds["repeated"] / result.cpu_seconds["database"]


def prepared_share(counters: dict[str, float]) -> float | None:
    return counters["prepared"] / counters["statements"] if counters.get("statements") else None


def column(name: str, results: dict[str, Result]) -> dict[str, str]:
    result, side = results[name], SIDES[name]
    count, milliseconds = len(result.latencies), [1000 * seconds for seconds in result.latencies]

    def saving(baseline: str) -> float | None:
        is_comparable = baseline in results and baseline != name
        return 1 - database_ms(result) / database_ms(results[baseline]) if is_comparable else None

    baseline = "psycopg2" if side.is_unhooked and side.cache and "psycopg2" in results else "direct"
    others = results[baseline].latencies if baseline in results and baseline != name else []
    pairs = [own / other for own, other in zip(result.latencies, others, strict=False)]
    saved, counters = saving(baseline), result.hook_counters
    reads = max(1, sum(counters.get(counter, 0) for counter in ("hits", "misses", "uncached")))
    has_ceiling = "ceiling" in results and side.cache and not side.is_prepared and side.hook_mode == "serve"
    client = "Hook's or proxy's" if any(SIDES[it].is_unhooked for it in results) else "Hook's"
    limit = ceiling(results["ceiling"]) if has_ceiling else None
    shares = {
        "Saved": saved,
        "Saved, as a share of the ceiling": saved / limit if saved is not None and limit else None,
        "Saved against prepared statements": saving("prepared") if side.is_prepared else None,
        "Statements that the proxy prepared": prepared_share(counters),
    }
    figures = {
        "Proxy CPU, ms": 1000 * result.cpu_seconds["proxy"] / count,
        "gcache or Valkey CPU, ms": 1000 * result.cpu_seconds["cache"] / count,
        "Application CPU, ms": 1000 * result.cpu_seconds["application"] / count,
        "All CPU, ms": 1000 * sum(result.cpu_seconds.values()) / count,
        # django-cachalot answers before the driver is called.
        "Time in SQL, ms": 0 if side.cache == "cachalot" else 1000 * result.sql_seconds / count,
        "Median latency, ms": median(milliseconds),
        "p99 latency, ms": quantiles(milliseconds, n=100, method="inclusive")[-1],
        **{kind: calls / count for kind, calls in result.statements.items()},
    }
    return {
        "PostgreSQL CPU, ms": f"{database_ms(result):.2f}",
        **{row: "" if share is None else f"{share:.0%}" for row, share in shares.items()},
        **{row: f"{figure:.1f}" if figure else "" for row, figure in figures.items()},
        "Median ratio of paired requests": f"{median(pairs):.3f}×" if pairs else "",
        **{
            f"{client} `{counter}`": f"{counters[counter] / count:.2f}" if counter in counters else ""
            for counter in ("hits", "store_hits", "misses", "uncached", "errors")
        },
        **{row: f"{counters[key] / reads:.1%}" if key in counters else "" for key, row in IDENTICAL.items()},
        "Measured round trip, ms": f"{result.round_trip_ms:.2f}" if result.round_trip_ms else "",
        "Requests per second": f"{count / result.seconds:.1f}",
        **{row: f"{result.wrong[check]} of {result.checked[check]}" for check, row in CHECKS.items()},
    }


def summarize(cells: list[str]) -> str:
    """One cell of several runs: the sum of a check's counts, or the median and the range of a figure."""
    if " of " in cells[0]:
        counts = [map(int, it.split(" of ")) for it in cells]
        return " of ".join(str(sum(it)) for it in zip(*counts, strict=True))
    ordered = sorted(filter(None, cells), key=lambda it: float(it.rstrip("%×")))
    if len(set(ordered)) <= 1:
        return "".join(set(ordered))
    return f"{ordered[len(ordered) // 2]} ({ordered[0]} to {ordered[-1]})"


def table(runs: list[dict[str, Result]]) -> str:
    names = [name for name in SIDES if name in runs[0].keys() - {"ceiling"}]
    if not names:
        return ""
    columns = [[column(name, results) for results in runs] for name in names]
    rows = [["Per request", *(SIDES[name].title for name in names)], ["---", *["--:"] * len(names)]]
    for row in columns[0][0]:
        if any(cells := [summarize([run[row] for run in side]) for side in columns]):
            rows.append([row, *cells])
    return "".join(f"| {' | '.join(row)} |\n" for row in rows)


def describe_warmup(result: Result) -> str:
    if not (ratios := result.warmup_ratios):
        return "The length of the warm-up was fixed."
    ending = "was steady" if sides.is_steady(ratios) else "**was not steady at the limit**"
    return f"The hit ratio {ending}: {', '.join(f'{ratio:.0%}' for ratio in ratios)}."


def describe_ceiling(result: Result) -> str:
    share = {outcome: seconds / result.cpu_seconds["database"] for outcome, seconds in result.outcome_seconds.items()}
    return f"""\
**The ceiling is {ceiling(result):.0%}** of {database_ms(result):.2f} ms of PostgreSQL CPU per request. \
First reads take {share["first"]:.0%}, reads with changed rows {share["changed"]:.0%},
other statements {share["other"]:.0%}, and work outside statements {max(0, 1 - sum(share.values())):.0%}.
"""


def describe(dataset: Path, options: Options, runs: list[dict[str, Result]]) -> str:
    results = runs[0]
    first = next(iter(results.values()))
    clients = "One client" if options.clients == 1 else f"{options.clients} clients"
    if options.workers and options.workers > 1:
        restarts = f" that restart every {options.restart} requests" if options.restart else ""
        clients += f", with {options.workers} Django workers{restarts},"
    last_seed = options.seed + (len(runs) - 1) * options.vary_seed
    seeds = f"seed is {last_seed}" if last_seed == options.seed else f"seeds are {options.seed} to {last_seed}"
    conditions = f"""\
{(dataset / "summary.txt").read_text()}
{clients} sent {options.requests:,} measured requests, after {first.warmup:,} to warm up.
The {seeds}. {describe_warmup(first)}
"""
    if any(SIDES[name].has_gcache and not SIDES[name].is_unhooked for name in results):
        conditions += f"The hook has {'`share_tokens`' if options.share_tokens else 'its default options'}.\n"
    if len(runs) > 1:
        conditions += f"The table has the median and the range of {len(runs)} runs, and the sum of their checks.\n"
    parts = [conditions, describe_ceiling(results["ceiling"]) if "ceiling" in results else "", table(runs)]
    return "\n".join(filter(None, parts))


def measure(application: Application, dataset: Path, names: list[str], options: Options) -> dict[str, Result]:
    """One run, with new processes and databases."""
    results: dict[str, Result] = {}
    bindings = {SIDES[name].is_prepared for name in names if SIDES[name].needs_recording}
    recordings = {is_prepared: record(application, dataset, options, is_prepared) for is_prepared in bindings}
    with ExitStack() as stack:
        running = []
        for name in names:
            recording = recordings[SIDES[name].is_prepared] if SIDES[name].needs_recording else None
            running.append(stack.enter_context(closing(sides.run(application, dataset, name, options, recording))))
            results[name] = next(running[-1])
            if not options.workers:
                results[name] = next(running[-1])
                options = replace(options, warmup=results[name].warmup)
        if options.workers:
            # One client uses only one core.
            with ThreadPoolExecutor(len(os.sched_getaffinity(0)) + 1) as threads:
                results = dict(zip(results, threads.map(next, running), strict=True))
        progress(f"{application.name}: measuring after {options.warmup} requests")
        with database_core() if options.database_core else nullcontext():
            # The speed of a shared host drifts by tens of percent within minutes, so the sides take turns.
            for turn in range(1 + len(sides.turns(options))):
                for side in reversed(running) if turn % 2 else running:
                    next(side)
        for side in running:
            next(side, None)
    return results


def report(application: Application, options: Options) -> tuple[str, bool]:
    """Returns the results, and whether every response was correct."""
    dataset, runs = datasets.prepare(application), list[dict[str, Result]]()
    omitted = [] if application.supports_cachalot else ["cachalot", "psycopg2"]
    names = [name for name in SIDES if name in options.sides and name not in omitted]
    if not names:
        return "None of the chosen sides applies.\n", True
    # The first side of the first run chooses the length of the warm-up for all.
    names.sort(key=lambda name: not SIDES[name].has_gcache)
    for run in range(options.runs):
        runs.append(measure(application, dataset, names, replace(options, seed=options.seed + run * options.vary_seed)))
        # The first and the last side are idle for longer between their turns.
        names.append(names.pop(0))
        options = replace(options, warmup=next(iter(runs[0].values())).warmup)
        text = describe(dataset, options, runs)
        (options.details / application.name / "report.md").write_text(text)
    return text, not any(it.wrong.total() for results in runs for name, it in results.items() if name != "pgpool")
