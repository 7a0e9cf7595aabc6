"""Writes the files that explain a side's result: per-statement tables, the group and the logs."""

import json
import shutil
from pathlib import Path
from typing import Any

from testkit import Postgres

from .ceiling import Proxy

OUTCOMES = ["repeated", "changed", "first", "other"]
EXECUTED = r"""COPY (
    SELECT userid::regrole AS role, calls, round((total_plan_time + total_exec_time)::numeric, 1) AS elapsed_ms, rows,
        regexp_replace(query, '\s+', ' ', 'g') AS text
    FROM pg_stat_statements WHERE userid <> 'postgres'::regrole ORDER BY 3 DESC
) TO STDOUT (HEADER)"""


def copy_files(directory: Path, output: Path) -> None:
    for pattern in "*.log", "*.sql", "*.toml":
        for file in directory.glob(pattern):
            shutil.copy(file, output)


def write_executed(database: Postgres, output: Path) -> None:
    (output / "executed.tsv").write_text(database.sql(EXECUTED) + "\n")


def write_report(report: dict[str, Any], file: Path) -> None:
    file.write_text(json.dumps(report, indent=1))


def write_repeatable(proxy: Proxy, database_seconds: float, output: Path) -> dict[str, float]:
    """Every share is a percentage of all database CPU. Returns the CPU seconds of each outcome."""
    lines = ["calls\trepeated_calls\tcpu_percent\trepeated_percent\tchanged_percent\tfirst_percent\ttext"]
    for text, seconds in sorted(proxy.cpu_seconds.items(), key=lambda item: -sum(item[1].values())):
        parts = [sum(seconds.values()), *(seconds[outcome] for outcome in OUTCOMES[:-1])]
        shares = "\t".join(f"{100 * part / database_seconds:.2f}" for part in parts)
        lines.append(f"{proxy.calls[text].total()}\t{proxy.calls[text]['repeated']}\t{shares}\t{text}")
    (output / "repeatable.tsv").write_text("\n".join(lines) + "\n")
    return {outcome: sum(seconds[outcome] for seconds in proxy.cpu_seconds.values()) for outcome in OUTCOMES}
