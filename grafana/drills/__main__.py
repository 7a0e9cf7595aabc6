"""The command line of `just drills`: runs drills side by side, each on its own cluster, and reports the results."""

import argparse
import os
import shutil
import signal
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from testkit import Failure, Supervisor

from . import changes, scenarios
from .accuracy import accuracy
from .cluster import Cluster
from .drill import Drill

# Longest first, so that the short ones fill the remaining time.
DRILLS: dict[str, Callable[[Drill], None]] = {
    scenario.__name__.replace("_", "-"): scenario
    for scenario in (
        changes.change_missed,
        scenarios.memory_too_small,
        changes.slots_exhausted,
        changes.table_truncated,
        scenarios.database_down,
        scenarios.group_failing,
        scenarios.replica_lagging,
        scenarios.quorum_lost,
        changes.publication_dropped,
        changes.wal_retained,
        scenarios.rolling_deploy,
        scenarios.scale_in,
        scenarios.everything_dead,
        accuracy,
        scenarios.prometheus_restart,
        scenarios.frontends_dead,
    )
}
DEFAULT_JOBS = 6
EXIT_INTERRUPTED = 130


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="just drills",
        description="Stage incidents on local clusters, and check the alerts and the Overview dashboard.",
        epilog="drills:\n" + "\n".join(f"  {name:21}{drill.__doc__}" for name, drill in DRILLS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("names", nargs="*", metavar="NAME", help="drills to run [default: all]")
    parser.add_argument("--gcache", type=Path, required=True, metavar="FILE", help="gcache executable")
    parser.add_argument("--jobs", type=int, default=DEFAULT_JOBS, help="drills to run at once [default: %(default)s]")
    arguments = parser.parse_args()
    if unknown := [name for name in arguments.names if name not in DRILLS]:
        parser.error(f"unknown drill {unknown[0]!r}; choose from {', '.join(DRILLS)}")
    if arguments.jobs < 1:
        parser.error("--jobs must be at least 1")
    if not (arguments.gcache.is_file() and os.access(arguments.gcache, os.X_OK)):
        parser.error(f"{arguments.gcache} is not an executable; ./justw drills builds it")
    if missing := [program for program in ("prometheus", "psql") if not shutil.which(program)]:
        parser.error(f"not installed: {', '.join(missing)}; ./justw drills installs them")
    return arguments


def run_drill(name: str, gcache: Path, cancelled: threading.Event) -> bool:
    """Runs one drill and prints its report. Keeps its directory only if it fails."""
    if cancelled.is_set():
        return False
    directory = Path(tempfile.mkdtemp(prefix=f"gcache-drill-{name}-"))
    # The process ID separates concurrent runs.
    network = f"127.{100 + os.getpid() % 150}.{list(DRILLS).index(name)}"
    print(f"{name}: started\n", end="", flush=True)
    started = time.monotonic()
    results: list[str] = []
    has_passed = False
    try:
        with Supervisor(directory, cancelled) as supervisor:
            DRILLS[name](Drill(Cluster(supervisor, gcache, network), results))
        has_passed = True
    except (Failure, OSError) as error:
        results += [f"error: {error}", f"logs and Prometheus data: {directory}"]
    if has_passed or cancelled.is_set():
        shutil.rmtree(directory, ignore_errors=True)
    if not cancelled.is_set():
        heading = f"{name}: {'passed' if has_passed else 'FAILED'} in {time.monotonic() - started:.0f} s"
        print("\n  ".join([heading, *results]) + "\n", end="", flush=True)
    return has_passed


def main() -> int:
    arguments = parse_arguments()
    names = [name for name in DRILLS if name in (arguments.names or DRILLS)]
    cancelled = threading.Event()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: cancelled.set())
    with ThreadPoolExecutor(arguments.jobs) as pool:
        passed = list(pool.map(lambda name: run_drill(name, arguments.gcache.resolve(), cancelled), names))
    if cancelled.is_set():
        print("drills: interrupted", file=sys.stderr)
        return EXIT_INTERRUPTED
    failed = [name for name, has_passed in zip(names, passed, strict=True) if not has_passed]
    print(f"{len(names) - len(failed)} of {len(names)} drills passed" + "".join(f"\nfailed: {name}" for name in failed))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
