"""Runs the scenarios for both hooks. `./justw test-hooks` passes the executable."""

import argparse
import re
import sys
import time
import traceback
from functools import partial
from pathlib import Path

from . import (  # noqa: F401
    arguments,
    bypasses,
    declines,
    deployment,
    freshness,
    hosts,
    memory,
    modes,
    prepared,
    proofs,
    reports,
    sessions,
    store,
    transfers,
    transparency,
    waiting,
)
from .application import LANGUAGES, Application
from .scenarios import LISTED, SCENARIOS
from .site import RELEASE, Site

# For each topology, the stack that runs every scenario, and those that run the basic ones.
MATRIX = {"serve": ["newest", "oldest", "pure-python", "released"], "cluster": ["oldest", "newest", "released"]}
# With --quick, only `serve` runs every scenario, and these stacks the basic ones.
QUICK_MATRIX = {"serve": ["newest", "released"], "cluster": ["oldest"]}
# What else the released hooks run.
RELEASE_SCENARIOS = ["the_report_has_each_read_of_a_listed_statement_once"]


def parse_arguments():
    parser = argparse.ArgumentParser("just test-hooks", description=__doc__)
    add = parser.add_argument
    add("executable", type=Path)
    add("names", nargs="*", help="run only the tests whose names match all of these regular expressions")
    add("--operations", type=int, default=1000, help="requests per hook in `transfers` (%(default)s)")
    add("--seed", type=int, default=1, help="seed of `transfers` (%(default)s)")
    add("--hits", type=int, default=25_000, help="hits per hook in `worker_memory` (%(default)s)")
    add("--quick", action="store_true", help="run fewer combinations of drivers and topologies, as CI does")
    add("--released", action="store_true", help=f"run everything with the hooks of {RELEASE}, to see tests fail")
    return parser.parse_intermixed_args()


def record(site):
    for stack in "oldest", "newest":
        for language in LANGUAGES:
            with Application(site, language, stack, mode="record", file="shop.sql") as app:
                site.results[language, stack] = app.call("workload")
                app.call("refresh")
                for statement in LISTED + transfers.LISTED:
                    app.sql(*statement)
                if language == "django":
                    arguments.grouped(app, "month")


def tests(site, options):
    """Yields each test's topology, name and function."""
    matrix = {"serve": ["released"]} if options.released else QUICK_MATRIX if options.quick else MATRIX
    for topology, stacks in matrix.items():
        for stack in stacks:
            runs_all = stack == stacks[0] and (topology == "serve" or not options.quick)
            for language in ["django"] if stack == "pure-python" else LANGUAGES:
                for it in SCENARIOS:
                    is_basic = it.is_basic or (stack == "released" and it.check.__name__ in RELEASE_SCENARIOS)
                    if language in it.languages and (runs_all or is_basic):
                        name = f"{topology}/{stack}/{language}/{it.check.__name__}"
                        yield topology, name, partial(it.run, site, language, stack)
    for language in LANGUAGES:
        stack = "released" if options.released else "newest"
        for it in SCENARIOS:
            if it.is_basic:
                check = partial(it.run, site, language, stack, timeout=None)
                yield "defaults", f"defaults/{stack}/{language}/{it.check.__name__}", check
        check = partial(transfers.check, site, language, stack, options.operations, options.seed)
        yield "defaults", f"defaults/{stack}/{language}/transfers", check
        yield "defaults", f"defaults/{stack}/{language}/deployment", partial(deployment.check, site, language, stack)
        check = partial(memory.check, site, language, stack, options.hits)
        yield "defaults", f"defaults/{stack}/{language}/worker_memory", check


def main():
    options, failed, running = parse_arguments(), [], None
    with Site(options.executable) as site:
        selected = [test for test in tests(site, options) if all(re.search(part, test[1]) for part in options.names)]
        if not selected:
            sys.exit(f"no test matches {' '.join(options.names)}")
        site.install_hooks()
        site.start_databases()
        record(site)
        site.generate_group()
        for topology, name, check in selected:
            if topology != running:
                site.start_gcache(running := topology)
            started_at = time.monotonic()
            try:
                check()
            except Exception:
                traceback.print_exc()
                failed.append(name)
            print(f"{'FAIL' if name in failed else 'ok':4} {time.monotonic() - started_at:5.1f} s {name}", flush=True)
    print(f"hooks: {len(selected) - len(failed)} passed, {len(failed)} failed")
    sys.exit(bool(failed))


main()
