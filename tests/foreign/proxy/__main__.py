"""Runs the proxy's scenarios. `./justw test-proxy` passes the executable."""

import argparse
import re
import sys
import time
import traceback
from pathlib import Path

from . import (  # noqa: F401
    checks,
    dialects,
    drivers,
    encryption,
    faults,
    guards,
    hits,
    limits,
    logins,
    migrations,
    pool_limits,
    pool_logins,
    pool_sessions,
    preparation,
    relaying,
    repeats,
    reports,
    sequences,
    sidecars,
    silence,
    store_columns,
    store_faults,
    store_rules,
    transfers,
    traps,
    values,
    waits,
)
from .site import SCENARIOS, Site


def parse_arguments():
    parser = argparse.ArgumentParser("just test-proxy", description=__doc__)
    add = parser.add_argument
    add("executable", type=Path)
    add("names", nargs="*", help="run only the scenarios whose names match one of these regular expressions")
    add("--sequences", type=int, default=1500, help="random message sequences (%(default)s)")
    add("--reads", type=int, default=3000, help="reads beside the transfers (%(default)s)")
    add("--seed", type=int, default=1, help="seed of both (%(default)s)")
    add("--all-drivers", action="store_true", help="also test JDBC, pgx, PDO and Ruby's pg")
    return parser.parse_intermixed_args()


def main():
    options, failed = parse_arguments(), []
    named = [(f"{it.__module__.split('.')[-1]}/{it.__name__}", it) for it in SCENARIOS]
    selected = [(name, it) for name, it in named if re.search("|".join(options.names), name)]
    if not selected:
        sys.exit(f"no scenario matches {' '.join(options.names)}")
    with Site(options.executable) as site:
        site.options = options
        site.prepare().serve()
        for name, check in selected:
            started_at = time.monotonic()
            try:
                check(site)
            except Exception:
                traceback.print_exc()
                print(site.proxy.outcomes(), site.log(site.proxy.name).read_text()[-2000:], sep="\n")
                failed.append(name)
            print(f"{'FAIL' if name in failed else 'ok':4} {time.monotonic() - started_at:5.1f} s {name}", flush=True)
    print(f"proxy: {len(selected) - len(failed)} passed, {len(failed)} failed")
    sys.exit(bool(failed))


main()
