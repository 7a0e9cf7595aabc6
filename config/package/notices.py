"""Prints the licenses of the crates in the executable, which most of them require a binary distribution to carry."""

import json
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from typing import Any

LICENSE_FILE = re.compile(r"(LICEN[CS]E|COPYING|COPYRIGHT|NOTICE|UNLICENSE)([-._].*)?", re.IGNORECASE)


def dependencies(metadata: dict[str, Any]) -> list[dict[str, Any]]:
    """The packages that gcache depends on, without those that only tests and build scripts use."""
    nodes = {node["id"]: node for node in metadata["resolve"]["nodes"]}
    found: set[str] = set()
    pending = [metadata["resolve"]["root"]]
    while pending:
        for dependency in nodes[pending.pop()]["deps"]:
            if dependency["pkg"] not in found and any(kind["kind"] is None for kind in dependency["dep_kinds"]):
                found.add(dependency["pkg"])
                pending.append(dependency["pkg"])
    packages = [package for package in metadata["packages"] if package["id"] in found and package["source"]]
    return sorted(packages, key=lambda package: (package["name"], package["version"]))


def notices(packages: list[dict[str, Any]]) -> str:
    """Lists the packages, then each distinct license text once."""
    lines = ["gcache contains the following software. Given a choice of licenses, it uses a permissive one.", ""]
    users: defaultdict[str, list[str]] = defaultdict(list)
    for package in packages:
        name = f"{package['name']} {package['version']}"
        lines.append(f"{name}: {package['license'] or 'see below'} {package['repository'] or ''}".rstrip())
        root = Path(package["manifest_path"]).parent
        # The second level has the licenses of bundled C and C++ libraries, such as RocksDB and jemalloc.
        for path in sorted([*root.glob("*"), *root.glob("*/*")]):
            if path.is_file() and path.suffix != ".rs" and LICENSE_FILE.fullmatch(path.name):
                users[path.read_text(errors="replace").strip()].append(f"{name}: {path.relative_to(root)}")
    for text, names in users.items():
        lines += ["", "=" * 80, *names, "", text]
    return "\n".join(lines) + "\n"


if __name__ == "__main__":
    command = ["cargo", "metadata", "--locked", "--format-version=1", "--filter-platform=host-tuple"]
    sys.stdout.write(notices(dependencies(json.loads(subprocess.check_output(command)))))
