"""Lists the public Rust paths of the gcache library, from rustdoc's JSON output."""

import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Item = dict[str, Any]


def children(index: dict[str, Item], item: Item) -> Iterator[tuple[str, Item | None]]:
    """The items that can be named below `item`; None for a re-export from another crate."""
    ((kind, inner),) = item["inner"].items()
    ids: list[int | None] = []
    if kind in ("module", "trait"):
        ids = inner["items"]
    elif kind == "type_alias":
        if aliased := index.get(str(inner["type"].get("resolved_path", {}).get("id"))):
            yield from children(index, aliased)
    elif kind in ("struct", "enum", "variant"):
        shape = inner["kind"] if isinstance(inner.get("kind"), dict) else {}
        ids = [*inner.get("variants", []), *(shape.get("plain") or shape.get("struct") or {}).get("fields", [])]
        for block in (index[str(each)]["inner"]["impl"] for each in inner.get("impls", [])):
            ids += [] if block["trait"] else block["items"]
    for child in (index[str(each)] for each in ids if str(each) in index):
        if use := child["inner"].get("use"):
            target = index.get(str(use["id"]))
            yield from children(index, target) if use["is_glob"] and target else [(use["name"], target)]
        else:
            yield child["name"], child


def paths(index: dict[str, Item], item: Item, prefix: str) -> Iterator[str]:
    """Every path below `item`: modules, items, variants, named fields and inherent methods."""
    for name, child in children(index, item):
        yield f"{prefix}::{name}"
        if child:
            yield from paths(index, child, f"{prefix}::{name}")


def rust_api(tree: Path, scratch: Path) -> set[str]:
    """The public paths of the package in `tree`, with the feature `simulation`."""
    # JSON output is unstable. Enabling it for Cargo as well would rebuild dependencies.
    wrapper = scratch / "rustdoc"
    wrapper.write_text('#!/bin/sh\nRUSTC_BOOTSTRAP=1 exec rustdoc "$@"\n')
    wrapper.chmod(0o755)
    target = Path(os.environ.get("CARGO_TARGET_DIR", "target"))
    output = target / "doc/gcache.json"
    output.unlink(missing_ok=True)
    # Cargo tracks this file, and skips rustdoc while it is up to date.
    (target / "doc/gcache/index.html").unlink(missing_ok=True)
    # For --examples, see `shared` in the justfile.
    subprocess.run(
        ["cargo", "rustdoc", "--locked", "--quiet", "--lib", "--examples", "--features=simulation",
         f"--target-dir={target}", f"--manifest-path={tree}/Cargo.toml",
         "--", "-Zunstable-options", "--output-format=json", "--cap-lints=allow"],
        env={**os.environ, "RUSTDOC": str(wrapper)}, check=True,
    )  # fmt: skip
    crate = json.loads(output.read_text())
    return set(paths(crate["index"], crate["index"][str(crate["root"])], "gcache"))
