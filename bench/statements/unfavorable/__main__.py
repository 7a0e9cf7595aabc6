"""Measures workloads that are unfavorable to a cache, through the Django hook and without gcache."""

import argparse
import os
import sys
from pathlib import Path

from testkit import ROOT, Supervisor

from ..report import header, progress
from .comparison import Comparison
from .workloads import READS_PER_REQUEST, WORKLOADS

RESULTS = ROOT / "bench/results/unfavorable.md"


def parse_arguments() -> argparse.Namespace:
    usage = "%(prog)s GCACHE unfavorable [WORKLOAD ...] [OPTIONS]"
    parser = argparse.ArgumentParser("bench/statements/run", usage, __doc__)
    add = parser.add_argument
    add("gcache", type=Path, help="gcache executable")
    add("part", choices=["unfavorable"], help=argparse.SUPPRESS)
    add("workloads", nargs="*", help=f"any of {', '.join(WORKLOADS)} (all)")
    add("--adapt", type=float, default=15, help="seconds of requests before each measurement (%(default)s)")
    add("--seconds", type=float, default=10, help="length of a measurement, except bulk and migration (%(default)s)")
    add("--share-tokens", action="store_true", help="make each request a scope of the hook")
    add("--out", type=Path, help=f"report file ({RESULTS.relative_to(ROOT)}, without workloads or options)")
    options = parser.parse_intermixed_args()
    if not (options.gcache.is_file() and os.access(options.gcache, os.X_OK)):
        parser.error(f"{options.gcache} is not an executable")
    if unknown := [name for name in options.workloads if name not in WORKLOADS]:
        parser.error(f"unknown workload {unknown[0]}; choose from {', '.join(WORKLOADS)}")
    if not (0 <= options.adapt <= 30 and 1 <= options.seconds <= 3600):
        parser.error("--adapt must be from 0 to 30, and --seconds from 1 to 3600")
    if options.out and not options.out.parent.is_dir():
        parser.error(f"{options.out.parent} is not a directory")
    return options


def table(rows: dict[str, dict[str, str]], alignment: str = "--:") -> str:
    columns = list(next(iter(rows.values())))
    lines = [["Workload", *columns], ["---", *[alignment] * len(columns)]]
    lines += [[f"`{name}`", *cells.values()] for name, cells in rows.items()]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def main() -> None:
    options, errors = parse_arguments(), 0
    gcache = options.gcache.resolve()
    text = header("Unfavorable workloads", gcache, ["Django", "psycopg"])
    costs: dict[str, dict[str, str]] = {}
    requests: dict[str, dict[str, str]] = {}
    for name in options.workloads or WORKLOADS:
        with Supervisor() as supervisor:
            comparison = Comparison(supervisor, gcache, name, options.share_tokens)
            comparison.interleave(options.adapt)
            costs[name], requests[name] = comparison.measure(options.seconds)
            errors += sum(comparison.count_errors())
        progress(f"{name}: {costs[name] | requests[name]}")
    text += f"""
Each request makes {READS_PER_REQUEST} ORM reads. It runs through the hook and `gcache serve`, and in turn on a
database with `wal_level = replica` and no gcache. Parentheses have the values with / without gcache.
The hook has {"`share_tokens`" if options.share_tokens else "its default options"}.
A workload adapts for {options.adapt:g} s, and is measured for {options.seconds:g} s or during its update or migration.

{table({name: {"Description": WORKLOADS[name].description} for name in costs}, "---")}

## Cost

{table(costs)}

## Requests and hits

{table(requests)}
"""
    print(text, end="")
    if options.out or not sys.argv[3:]:
        (options.out or RESULTS).write_text(text)
    if errors:
        sys.exit("some requests failed, or their responses were different with the hook")


if __name__ == "__main__":
    main()
