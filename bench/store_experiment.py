"""Copies a report of `./justw experiment` to bench/results/experiments/, without local paths."""

import argparse
import json
import re
import shutil
from pathlib import Path

RESULTS = Path(__file__).resolve().parent / "results/experiments"


def without_local_paths(command: str) -> str:
    """Names the executable `gcache`, and removes `--out` and the directory of `--ca`."""
    command = re.sub(r"^.*? loadgen ", "gcache loadgen ", command)
    command = re.sub(r" --out .*?(?= --|$)", "", command)
    return re.sub(r" --ca .*?(?= --|$)", " --ca ca.pem", command)


def store(run: Path, results: Path) -> None:
    """Stores the JSON as one line, with the Markdown and a chart. A `--quick` run has only the JSON."""
    text = (run / "report.json").read_text()
    report = json.loads(text)
    name, command = report["experiment"], report["command"]
    neutral = without_local_paths(command)
    # Editing the text keeps the notation of the numbers. A JSON string contains no raw newline.
    text = text.replace(json.dumps(command, ensure_ascii=False), json.dumps(neutral, ensure_ascii=False))
    line = "".join(part.strip() for part in text.split("\n")) + "\n"
    if "--quick" in command.split():
        (results / f"{name}-quick.json").write_text(line)
        return
    (results / f"{name}.json").write_text(line)
    (results / f"{name}.md").write_text((run / "report.md").read_text().replace(command, neutral))
    shutil.copy(run / ("curves.svg" if name == "fault" else "summary.svg"), results / f"{name}.svg")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("run", type=Path, help="report directory, such as experiment-fault")
    store(parser.parse_args().run, RESULTS)
