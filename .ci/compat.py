"""Checks that everything a release offered still exists, or records a new release. See docs/testing.md."""

import argparse
import json
import shutil
import sys
import tarfile
import tempfile
from collections.abc import Iterator
from pathlib import Path

from rust_api import rust_api
from surface import GROUPS, start_dev, surface

ROOT = Path(__file__).resolve().parent.parent
RELEASES = ROOT / "tests/data/releases"


def missing(current: set[str], listing: str) -> Iterator[str]:
    """Yields each item in the releases' files named `listing` that `current` lacks."""
    for release in sorted(RELEASES.iterdir()):
        for item in (release / listing).read_text().splitlines():
            if item not in current:
                yield f"missing, but offered by {release.name}: {item}"


def record_data(executable: Path, tree: Path, scratch: Path, out: Path) -> None:
    """Has a release write a data directory and a snapshot, and saves them with what it reports about them."""
    shutil.copy(tree / "config/groups.example.toml", scratch / "example.toml")
    extra = 'copies = 2\non_isolated = "refuse"\nmax_value_bytes = "4KiB"\n'
    options = (scratch / "example.toml").read_text()
    for option in ('max_age = "7s"', 'admission = "lru"', 'on_oversize = "refuse"'):
        extra += f"{option}\n" if f"\n{option.split()[0]} =" in options else ""
    (scratch / "groups.toml").write_text(GROUPS + extra)
    flags = ["--data-dir=data", "--set=raft.snapshot_entries=30", "--set=raft.kept_entries=5"]
    with start_dev(executable, scratch, *flags) as dev:
        dev.run("group apply example.toml --unchecked --note example")
        # Enough entries for a Raft snapshot. The changes after them are only in the log.
        for _ in range(20):
            dev.run("group reset accounts")
        dev.run("group apply groups.toml --note last")
        dev.run("group reset documents")
        queries = ["group list", "cluster status"]
        # a1f2860 has none of these commands.
        if dev.run("settings set origin.connections=60", check=False).returncode == 0:
            queries += ["group history", "settings show", "cluster audit"]
        queries += [f"group show {row['name']}" for row in json.loads(dev.run("group list --json").stdout)["groups"]]
        expected = {query: json.loads(dev.run(f"{query} --json").stdout) for query in queries}
        dev.run("cluster snapshot cluster.snapshot")
    (out / "expected.json").write_text(json.dumps(expected, indent=1, sort_keys=True) + "\n")
    with tarfile.open(out / "data.tar.gz", "w:gz") as archive:
        for name in ("data", "cluster.snapshot", "groups.toml"):
            # RocksDB's diagnostic log describes the machine and is not data.
            archive.add(scratch / name, name, filter=lambda file: None if "/LOG" in file.name else file)


def record(name: str, executable: Path, tree: Path, scratch: Path) -> None:
    """Writes the fixtures of a new release. Fails if they exist."""
    out = RELEASES / name
    out.mkdir(parents=True)
    record_data(executable, tree, scratch, out)
    for listing, items in (("surface.txt", surface(executable, tree, scratch)), ("rust.txt", rust_api(tree, scratch))):
        (out / listing).write_text("".join(f"{item}\n" for item in sorted(items)))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("check", help="check all but the Rust API").add_argument("executable", type=Path)
    commands.add_parser("check-rust", help="check the public Rust paths")
    recording = commands.add_parser("record", help="record this checkout as a release")
    recording.add_argument("name")
    recording.add_argument("executable", type=Path)
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        if args.command == "record":
            record(args.name, args.executable.resolve(), ROOT, Path(folder))
            return
        if args.command == "check":
            listing, current = "surface.txt", surface(args.executable.resolve(), ROOT, Path(folder))
        else:
            listing, current = "rust.txt", rust_api(ROOT, Path(folder))
    if lost := list(missing(current, listing)):
        sys.exit("\n".join(lost))
    print(f"compatibility: every item of tests/data/releases/*/{listing} still exists")


if __name__ == "__main__":
    main()
