"""Measures writes to a table with many learned statements, and the cost of learning."""

import argparse
import os
import sys
from collections.abc import Iterator
from pathlib import Path

from testkit import ROOT, Supervisor

from ..report import header
from . import gradual, writes
from .site import QUIET, STATEMENTS, Site

RESULTS = ROOT / "bench/results/learning.md"
PARTS = ["cpu", "steady", "burst", "gradual"]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("bench/statements/run", "%(prog)s GCACHE learning [PART ...] [OPTIONS]", __doc__)
    add = parser.add_argument
    add("gcache", type=Path, help="gcache executable")
    add("benchmark", choices=["learning"], help=argparse.SUPPRESS)
    add("parts", nargs="*", help=f"any of {', '.join(PARTS)} (all)")
    add("--statements", type=int, default=200, help="learned statements on the written table (%(default)s)")
    add("--rate", type=int, default=2000, help="cpu, steady: commits per second (%(default)s)")
    add("--seconds", type=int, default=20, help="length of cpu, steady and gradual's idle sample (%(default)s)")
    add("--commits", type=int, default=200_000, help="burst: commits (%(default)s)")
    add("--arrivals", type=int, default=300, help="gradual: new statements, one per second (%(default)s)")
    add("--out", type=Path, help=f"report file ({RESULTS.relative_to(ROOT)}, without parts or options)")
    options = parser.parse_intermixed_args()
    options.gcache, options.parts = options.gcache.resolve(), options.parts or PARTS
    if not (options.gcache.is_file() and os.access(options.gcache, os.X_OK)):
        parser.error(f"{options.gcache} is not an executable")
    if unknown := [name for name in options.parts if name not in PARTS]:
        parser.error(f"unknown part {unknown[0]}; choose from {', '.join(PARTS)}")
    if not all(1 <= count <= len(STATEMENTS) for count in (options.statements, options.arrivals)):
        parser.error(f"--statements and --arrivals must be from 1 to {len(STATEMENTS)}")
    if min(options.rate, options.seconds, options.commits) < 1:
        parser.error("--rate, --seconds and --commits must be positive")
    if options.out and not options.out.parent.is_dir():
        parser.error(f"{options.out.parent} is not a directory")
    return options


def section(title: str, conditions: str, figures: dict[str, str]) -> str:
    rows = "".join(f"| {name} | {figure} |\n" for name, figure in figures.items())
    return f"## {title}\n\n| {conditions} | |\n| --- | --: |\n{rows}"


def sections(options: argparse.Namespace) -> Iterator[str]:
    def start(supervisor: Supervisor, statements: int) -> Site:
        site = Site(supervisor, options.gcache)
        site.learn(STATEMENTS[:statements] + QUIET)
        return site

    yield header("Learned statements", options.gcache, ["psycopg"])
    if set(options.parts) != {"gradual"}:
        with Supervisor() as supervisor:
            site, learned = start(supervisor, options.statements), f"{options.statements} statements"
            paced = f"{learned}, {options.rate:,} commits per second"
            if "cpu" in options.parts:
                with Supervisor() as second:
                    figures = writes.cpu(start(second, writes.FEW_STATEMENTS), site, options.rate, options.seconds)
                yield section("Cost of a write", paced, figures)
            if "steady" in options.parts:
                yield section("Steady writes", paced, writes.steady(site, options.rate, options.seconds))
            if "burst" in options.parts:
                yield section("Burst", f"{learned}, {options.commits:,} commits", writes.burst(site, options.commits))
    if "gradual" in options.parts:
        with Supervisor() as supervisor:
            site = Site(supervisor, options.gcache, gradual.ROUND_TRIP_MS)
            conditions = f"One new statement per second, {gradual.ROUND_TRIP_MS} ms from the database"
            yield section("Gradual traffic", conditions, gradual.measure(site, options.arrivals, options.seconds))


def main() -> None:
    options, texts = parse_arguments(), []
    for text in sections(options):
        print(text, flush=True)
        texts.append(text)
    if options.out or not sys.argv[3:]:
        (options.out or RESULTS).write_text("\n".join(texts))


if __name__ == "__main__":
    main()
