"""Measures statement groups under django-oscar, and with a cache full of obsolete results."""

import argparse
import os
import sys
from pathlib import Path

from testkit import Supervisor

from . import chart, obsolete, shop
from .report import header


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("bench/statements/run", description=__doc__)
    parser.epilog = "A third part runs only when named, and has its own options: GCACHE unfavorable --help"
    add = parser.add_argument
    add("gcache", type=Path, help="gcache executable")
    add("part", nargs="?", choices=["oscar", "obsolete"], help="only part to run")
    add("--pages", type=int, default=800, help="length of the trace, whose second half is measured (%(default)s)")
    add("--rate", type=float, default=3, help="measured pages per second on each side (%(default)s)")
    add("--seed", type=int, default=1, help="seed of the trace; the recording uses the next one (%(default)s)")
    add("--memory", type=int, default=1, help="MiB per node of the small cache (%(default)s)")
    add("--live", type=float, default=0.5, help="share of the small cache that live values take (%(default)s)")
    add("--out", type=Path, help="report file (bench/results/statements.md, if only the executable is given)")
    options = parser.parse_intermixed_args()
    if not (options.gcache.is_file() and os.access(options.gcache, os.X_OK)):
        parser.error(f"{options.gcache} is not an executable")
    if options.pages < 8 or options.rate <= 0 or options.memory < 1 or not 0.1 <= options.live <= 1:
        parser.error("--pages must be at least 8, --rate and --memory positive, and --live from 0.1 to 1")
    return options


def main() -> None:
    options, is_correct = parse_arguments(), True
    gcache, sections = options.gcache.resolve(), []

    def publish(section: str) -> None:
        print(section, flush=True)
        sections.append(section)

    publish(header("Statement groups", gcache, ["django-oscar", "Django", "psycopg"]))
    with Supervisor() as supervisor:
        folder = supervisor.directory
        if options.part != "obsolete":
            text, is_correct = shop.report(gcache, folder, options.pages, options.rate, options.seed)
            publish(f"## django-oscar\n\n{text}")
        if options.part != "oscar":
            publish(f"## Obsolete results\n\n{obsolete.report(gcache, folder, options.memory, options.live)}")
    if options.out:
        options.out.write_text("\n".join(sections))
    elif not sys.argv[2:]:
        chart.RESULTS.write_text("\n".join(sections))
        chart.update()
    if not is_correct:
        sys.exit("some pages were different or stale with the hook")


if __name__ == "__main__":
    main()
