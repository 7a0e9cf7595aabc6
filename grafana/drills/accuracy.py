"""Compares the rates on Overview with those that loadgen and PostgreSQL report."""

import json
import statistics
import time
from pathlib import Path

from testkit import Failure, Postgres

from .cluster import Load
from .dashboard import Dashboard
from .drill import Drill

TOLERANCE = 0.05
# About half of the reads of `items` miss, and all reads of `duplicates` fail.
LOADS = (Load("items", keys=400, per_second=80), Load("duplicates", keys=1000, per_second=10))
# Longer than the rate windows of the panels, so that they cover only the steady load.
WARMUP_SECONDS = 75
MEASURE_SECONDS = 90
SAMPLE_SECONDS = 5


def accuracy(drill: Drill) -> None:
    """Compare Overview's rates under a steady load with those of loadgen and pg_stat_statements."""
    cluster, supervisor = drill.cluster, drill.cluster.supervisor
    cluster.start(with_replica=False)
    timelines = [supervisor.directory / f"{load.group}.jsonl" for load in LOADS]
    for load, timeline in zip(LOADS, timelines, strict=True):
        cluster.start_load(load, f"--timeline={timeline}")
    supervisor.sleep(WARMUP_SECONDS)

    start, statements_before = time.time(), statements(cluster.primary)
    samples = []
    while time.time() < start + MEASURE_SECONDS:
        supervisor.sleep(SAMPLE_SECONDS)
        samples.append(shown(drill.overview))
    end, statements_after = time.time(), statements(cluster.primary)

    requests, hits, errors = map(sum, zip(*(client_rates(path, start, end) for path in timelines), strict=True))
    reported = {
        "Request rate": requests,
        "Requests by outcome": requests,
        "Hit ratio": hits / requests,
        "Error rate": errors,
        "Failed and degraded responses": errors,
        "1 - Availability": errors / requests,
        "Database query rate": (statements_after - statements_before) / (end - start),
    }
    wrong = []
    for title, expected in reported.items():
        actual = statistics.fmean(sample[title] for sample in samples)
        drill.results.append(f"{title}: {actual:.4g} shown, {expected:.4g} reported")
        if not (expected > 0 and abs(actual - expected) <= TOLERANCE * expected):
            wrong.append(title)
    if wrong:
        raise Failure(f"not within {TOLERANCE:.0%} of the reported value: {', '.join(wrong)}")


def shown(overview: Dashboard) -> dict[str, float]:
    def tile(title: str) -> float:
        value = overview.tile(title)[0].value
        if value is None:
            raise Failure(f'tile "{title}" has no data')
        return value

    return {
        **{title: tile(title) for title in ("Request rate", "Hit ratio", "Error rate", "Database query rate")},
        "Requests by outcome": sum(overview.graph("Requests by outcome").values()),
        "Failed and degraded responses": overview.graph("Failed and degraded responses").get("failed", 0),
        "1 - Availability": 1 - tile("Availability"),
    }


def statements(database: Postgres) -> int:
    """Executions so far of the statements that read the table under load."""
    return int(database.sql("select sum(calls) from pg_stat_statements where query ~ 'items'"))


def client_rates(timeline: Path, start: float, end: float) -> tuple[float, float, float]:
    """Responses, hits and 5xx responses per second between two Unix times, from a loadgen timeline."""
    complete_lines = timeline.read_text().split("\n")[:-1]
    seconds = [line for line in map(json.loads, complete_lines) if start < line["ended_unix_ms"] / 1000 <= end]
    if not seconds:
        raise Failure(f"{timeline} has no entries for the measured period")
    return (
        statistics.fmean(line["answered_requests"] for line in seconds),
        statistics.fmean(line["answered_requests"] * (line["hit_ratio"] or 0) for line in seconds),
        statistics.fmean(sum(n for status, n in line["statuses"].items() if int(status) >= 500) for line in seconds),
    )
