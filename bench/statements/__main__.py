"""Measures statement groups under django-oscar, and with a cache full of obsolete results."""

import argparse
import os
import platform
import re
import shlex
import sys
from importlib.metadata import version
from pathlib import Path

from testkit import Postgres, Supervisor, run

from . import chart, obsolete, shop


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("bench/statements/run", description=__doc__)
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


def header(gcache: Path, arguments: list[str]) -> str:
    models = re.findall(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text()) or [platform.machine()]
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    with Supervisor() as supervisor:
        postgres = Postgres(supervisor).start().sql("SHOW server_version").split()[0]
    packages = ", ".join(f"{name} {version(name)}" for name in ("django-oscar", "Django", "psycopg"))
    return f"""# Statement groups

Results of `{shlex.join(["./justw", "bench-statements", *arguments])}`; see the [method](../statements/README.md).

- Hardware: {len(os.sched_getaffinity(0))} cores of {models[0]} and {memory_gib:.0f} GiB, shared by all processes.
  The load average was {os.getloadavg()[0]:.1f} at the start.
- Versions: {run(gcache, "--version").stdout.splitlines()[0]}, PostgreSQL {postgres},
  Python {platform.python_version()}, {packages}.
"""


def main() -> None:
    options, is_correct = parse_arguments(), True
    gcache, sections = options.gcache.resolve(), []

    def publish(section: str) -> None:
        print(section, flush=True)
        sections.append(section)

    publish(header(gcache, sys.argv[2:]))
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
