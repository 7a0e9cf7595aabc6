#!/usr/bin/env python3
"""Compares statement groups with PostgreSQL. Needs the Python packages of tests/foreign.

invalidation.py reads random statements between random transactions, revalidation.py does so with slow ones,
and joins.py with joins by unique keys.
learning.py has a group learn them, with the first seed of each topology. spellings.py sends GCACHE.QUERY many spellings
of listed statements. generalization.py has a group learn statements whose meaning could depend on their literals or
their plan. A seed determines its statements, arguments and transactions.
Odd seeds run on three nodes, and even seeds on `gcache serve`.
"""

import argparse
import sys
from collections import Counter
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))

import generalization
import invalidation
import joins
import learning
import revalidation
import spellings
from deployment import Deployment
from model import BUGS, COLUMN_BUGS
from testkit import Supervisor

# By the parity of the seed. Each starts once, and the spellings run on the last.
COMMANDS = ["serve", "dev --nodes=3"]


def report_exposed(totals, bugs):
    for bug in bugs:
        print(f"{totals[bug]:5} reads expose {bug}", flush=True)
        assert totals[bug], f"the workload would not notice {bug}"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("executable", type=Path, help="gcache executable")
    parser.add_argument(
        "--seeds", type=int, default=1, help="number of seeds; 10 make the full run of 1,000 statements"
    )
    parser.add_argument("--first-seed", type=int, default=1, help="seed to start with")
    parser.add_argument("--only-joins", action="store_true", help="run only joins.py; 32 seeds make a million reads")
    options = parser.parse_args()
    totals = Counter()
    seeds = range(options.first_seed, options.first_seed + options.seeds)
    with Supervisor() as supervisor:
        site = Deployment(supervisor, options.executable.resolve())
        for parity, command in enumerate(COMMANDS):
            if own_seeds := [seed for seed in seeds if seed % 2 == parity]:
                site.start_gcache(*command.split())
            for seed in own_seeds:
                counts = joins.check(site, seed)
                print(f"seed {seed}, {command}: {joins.SUMMARY.format_map(counts)}", flush=True)
                totals += counts
            if options.only_joins:
                continue
            for seed in own_seeds:
                counts = invalidation.check(site, seed)
                print(f"seed {seed}, {command}: {invalidation.SUMMARY.format_map(counts)}", flush=True)
                slow_counts = revalidation.check(site, seed)
                print(f"seed {seed}, {command}: {revalidation.SUMMARY.format_map(slow_counts)}", flush=True)
                totals += counts + slow_counts
            for seed in own_seeds[:1]:
                print(f"seed {seed}, {command}: {learning.SUMMARY.format_map(learning.check(site, seed))}", flush=True)
        print(f"total: {joins.SUMMARY.format_map(totals)}")
        report_exposed(totals, joins.BUGS)
        if options.only_joins:
            return
        print(f"total: {invalidation.SUMMARY.format_map(totals)}")
        for bug, description in (BUGS | {bug: it[0] for bug, it in COLUMN_BUGS.items()}).items():
            random, directed = totals[bug, "random"], totals[bug, "directed"]
            print(f"{random:5} random and {directed:2} directed statements expose {description}", flush=True)
            assert random + directed, f"the workload would not notice {description}"
        report_exposed(totals, [*revalidation.BUGS, revalidation.OLD_ROW])
        spellings.check(site)
        generalization.check(site, options.first_seed)


if __name__ == "__main__":
    main()
