#!/usr/bin/env python3
"""Compares statement groups with PostgreSQL, through three nodes. Needs the Python packages of tests/foreign.

invalidation.py reads random statements between random transactions, and spellings.py sends GCACHE.QUERY many spellings
of listed statements. A seed determines its statements, arguments and transactions.
"""

import argparse
import sys
from collections import Counter
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "foreign"))

import deployment
import invalidation
import spellings
from model import BUGS


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("executable", type=Path, help="gcache executable")
    parser.add_argument(
        "--seeds", type=int, default=1, help="number of seeds; 10 make the full run of 1,000 statements"
    )
    parser.add_argument("--first-seed", type=int, default=1, help="seed to start with")
    options = parser.parse_args()
    totals = Counter()
    with deployment.start(options.executable.resolve()) as site:
        for seed in range(options.first_seed, options.first_seed + options.seeds):
            counts = invalidation.check(site, seed)
            print(f"seed {seed}: {invalidation.SUMMARY.format_map(counts)}", flush=True)
            totals += counts
        print(f"total: {invalidation.SUMMARY.format_map(totals)}")
        for bug, description in BUGS.items():
            random, directed = totals[bug, "random"], totals[bug, "directed"]
            print(f"{random:5} random and {directed:2} directed statements expose {description}", flush=True)
            assert random + directed, f"the workload would not notice {description}"
        spellings.check(site)


if __name__ == "__main__":
    main()
