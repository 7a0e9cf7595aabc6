"""Checks the surface against that of the last release, or records a new release. See docs/internals/testing.md."""

import argparse
import json
import shutil
import sys
import tarfile
import tempfile
from pathlib import Path

from record_setup import record_setup
from surface import GROUPS, STATEMENT_GROUP, start_dev, surface

ROOT = Path(__file__).resolve().parent.parent
RELEASES = ROOT / "tests/data/releases"

FIRST_GROUPS = f"""{STATEMENT_GROUP}
[groups.followed]
table = "dev"
key_column = "name"
columns = ["score", "name"]
ttl = "1h"
follow = true
max_staleness = "3s"
on_change = "refresh"
near_cache = true
"""

LAST_GROUPS = f"""{GROUPS}copies = 2
on_isolated = "refuse"
max_value_bytes = "4KiB"
max_age = "7s"
admission = "lru"
on_oversize = "refuse"
on_primary_down = "replica"
near_cache = true

[groups.joined]
query = "SELECT id, score FROM teams JOIN dev ON name = captain WHERE id = ANY($1)"
key_type = "integer"
ttl = "1h"
on_behind = "origin"
consistency = "strict"
follow = [
  {{ table = "teams", columns = ["id"] }},
  {{ table = "dev", columns = ["name"], keys = "SELECT id FROM teams WHERE captain = ANY($1)" }},
]

[groups.reports]
ttl = "1h"
follow = true
memory_share = 0.25
statements.captains = "SELECT id, score FROM teams JOIN dev ON name = captain WHERE id = ANY($1)"
"""


def listing() -> Path:
    """The surface of the newest release, which is the only one that has this file."""
    (path,) = RELEASES.glob("*/surface.txt")
    return path


def require_surface(current: set[str]) -> None:
    """Exits with the released items that `current` lacks, if any."""
    path = listing()
    if lost := sorted(set(path.read_text().splitlines()) - current):
        sys.exit("\n".join(f"missing, but offered by {path.parent.name}: {item}" for item in lost))


def record_data(executable: Path, scratch: Path, out: Path) -> None:
    """Has a release write a data directory and a snapshot, and saves them with what it reports about them."""
    shutil.copy(ROOT / "config/groups.example.toml", scratch / "example.toml")
    (scratch / "first.toml").write_text(FIRST_GROUPS)
    (scratch / "groups.toml").write_text(LAST_GROUPS)
    flags = ["--data-dir=data", "--groups=first.toml", "--set=raft.snapshot_entries=30", "--set=raft.kept_entries=5"]
    with start_dev(executable, scratch, *flags, with_database=True) as dev:
        dev.run("group apply example.toml --unchecked --note example")
        # Enough entries for a Raft snapshot. The changes after them are only in the log.
        for _ in range(20):
            dev.run("group reset accounts")
        dev.run("group apply groups.toml --note last")
        # The replicated state changes until the stream covers every followed group.
        dev.wait_ready()
        dev.run("group reset documents")
        dev.run("settings set origin.connections=60")
        queries = ["group list", "cluster status", "group history", "settings show", "cluster audit"]
        queries += [f"group show {row['name']}" for row in json.loads(dev.run("group list --json").stdout)["groups"]]
        expected = {query: json.loads(dev.run(f"{query} --json").stdout) for query in queries}
        dev.run("cluster snapshot cluster.snapshot")
    (out / "expected.json").write_text(json.dumps(expected, indent=1, sort_keys=True) + "\n")
    with tarfile.open(out / "data.tar.gz", "w:gz") as archive:
        for name in ("data", "cluster.snapshot", "groups.toml"):
            # RocksDB's diagnostic log describes the machine and is not data.
            archive.add(scratch / name, name, filter=lambda file: None if "/LOG" in file.name else file)


def record(name: str, executable: Path, scratch: Path) -> None:
    """Writes the fixtures of a new release, whose listing replaces the earlier one. Fails if they exist."""
    earlier, current = listing(), surface(executable, scratch)
    require_surface(current)
    out = RELEASES / name
    out.mkdir()
    with tempfile.TemporaryDirectory() as folder:
        record_data(executable, Path(folder), out)
    record_setup(executable, out)
    earlier.rename(out / earlier.name).write_text("".join(f"{item}\n" for item in sorted(current)))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("check", help="check an executable").add_argument("executable", type=Path)
    recording = commands.add_parser("record", help="record this checkout as a release")
    recording.add_argument("name")
    recording.add_argument("executable", type=Path)
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        if args.command == "record":
            record(args.name, args.executable.resolve(), Path(folder))
        else:
            require_surface(surface(args.executable.resolve(), Path(folder)))
            print(f"compatibility: every item of {listing().relative_to(ROOT)} still exists")


if __name__ == "__main__":
    main()
