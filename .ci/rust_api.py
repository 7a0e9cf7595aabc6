"""Lists the public Rust API of the gcache library, hidden items included, from rustdoc's JSON output."""

import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

from rust_types import Item, Renderer, tagged

PUBLIC_FLAGS = ["-Zunstable-options", "--output-format=json", "--document-hidden-items"]
RUSTDOC_FLAGS = [*PUBLIC_FLAGS, "--document-private-items"]

# Programs on stable Rust cannot name these.
UNSTABLE_TRAITS = {"Freeze", "UnsafeUnpin", "TrivialClone"}

# The released names of renamed types that have no public path. Other crates can use them, but cannot name them.
RELEASED_NAMES = {
    "AutopilotInputs": "Facts",
    "ClientResults": "Served",
    "ClusterNameInterceptor": "Naming",
    "FinalState": "Afterwards",
    "TermObservations": "Noted",
}


class PrivateItem(Exception):
    """A declaration mentions an item that other crates cannot use."""


def is_public(item: Item) -> bool:
    """Variants, their fields and trait items have the default visibility."""
    return item["visibility"] in ("public", "default")


class Api:
    """The public API of one crate."""

    def __init__(self, crate: Item) -> None:
        self.index: dict[int, Item] = {int(key): item for key, item in crate["index"].items()}
        self.definitions: dict[int, Item] = {int(key): item for key, item in crate["paths"].items()}
        root = self.index[crate["root"]]
        self.exports = list(self.walk(root, root["name"]))
        # An item is known by its shortest public path, wherever it is defined.
        self.names: dict[int, str] = {}
        for path, item in sorted(self.exports, key=lambda export: (export[0].count("::"), export[0])):
            self.names.setdefault(item, path.partition("::")[2])
        self.has_all_names = False
        self.render = Renderer(self.name_of)

    def fields(self, inner: Item) -> list[Item]:
        kind, shape = tagged(inner["kind"])
        ids = shape if kind == "tuple" else shape["fields"] if shape else []
        # With PUBLIC_FLAGS, a private tuple field has no ID.
        return [self.index[each] for each in ids if each is not None]

    def children(self, item: Item) -> Iterator[tuple[str, int]]:
        """The name and id of each public item directly below `item`."""
        kind, inner = tagged(item["inner"])
        ids: list[int] = []
        if kind in ("module", "trait"):
            ids = inner["items"]
        elif kind == "type_alias":
            if aliased := self.index.get(inner["type"].get("resolved_path", {}).get("id")):
                yield from self.children(aliased)
        elif kind in ("struct", "enum", "variant"):
            ids = [*inner["variants"]] if kind == "enum" else [field["id"] for field in self.fields(inner)]
            for block in (self.index[each]["inner"]["impl"] for each in inner.get("impls", [])):
                ids += [] if block["trait"] else block["items"]
        for child in filter(is_public, (self.index[each] for each in ids if each in self.index)):
            if use := child["inner"].get("use"):
                target = self.index.get(use["id"])
                yield from self.children(target) if use["is_glob"] and target else [(use["name"], use["id"])]
            else:
                yield child["name"], child["id"]

    def walk(self, item: Item, prefix: str) -> Iterator[tuple[str, int]]:
        for name, child in self.children(item):
            yield f"{prefix}::{name}", child
            if child in self.index:
                yield from self.walk(self.index[child], f"{prefix}::{name}")

    def name_of(self, item: int) -> str:
        if item in self.names:
            return self.names[item]
        # Types declared inside a function have no definition path.
        if not (definition := self.definitions.get(item)):
            raise PrivateItem(item)
        crate, *_, name = definition["path"]
        if definition["crate_id"] != 0:
            return str(name) if crate in ("std", "core", "alloc") else f"{crate}::{name}"
        local = self.index.get(item)
        if local and (alias := local["inner"].get("type_alias")):
            return self.render.type(alias["type"])
        if not local or not is_public(local) or self.has_all_names:
            raise PrivateItem(name)
        # A type without a public path is still usable through the signature that returns it.
        self.names[item] = f"_::{RELEASED_NAMES.get(name, name)}"
        for path, child in self.walk(local, self.names[item]):
            self.names.setdefault(child, path)
        return self.names[item]

    def declaration(self, item: Item, name: str) -> str:
        kind, inner = tagged(item["inner"])
        render = self.render
        generics = render.generics(inner["generics"]) if "generics" in inner else ""
        if kind == "function":
            qualifiers = "".join(f"{word} " for word in ("const", "async", "unsafe") if inner["header"][f"is_{word}"])
            shape = f"{qualifiers}fn{generics}{render.signature(inner['sig'])}{'' if inner['has_body'] else ';'}"
        elif kind == "struct_field":
            shape = f"field {render.type(inner)}"
        elif kind in ("struct", "variant"):
            fields = sorted({field["name"] if is_public(field) else ".." for field in self.fields(inner)})
            value = f" = {inner['discriminant']['value']}" if inner.get("discriminant") else ""
            form = "opaque" if fields == [".."] else f"{tagged(inner['kind'])[0]} {{{', '.join(fields)}}}"
            shape = f"{kind}{generics} {form}{value}"
        elif kind == "enum":
            # The order determines casts and derived comparisons.
            shape = f"enum{generics} {{{', '.join(self.index[each]['name'] for each in inner['variants'])}}}"
        elif kind == "trait":
            shape = f"{'dyn ' if inner['is_dyn_compatible'] else ''}trait{generics} {render.bounds(inner['bounds'])}"
        elif kind in ("module", "macro"):
            shape = kind
        else:
            target = render.type(inner["type"]) if inner["type"] else render.bounds(inner["bounds"])
            shape = f"{kind}{generics} {target}"
        return f"{name}: {'non_exhaustive ' if 'non_exhaustive' in item['attrs'] else ''}{shape}".rstrip()

    def implementations(self, item: Item, name: str) -> Iterator[str]:
        """The trait implementations of a type or trait, and the bounds on a generic type's methods."""
        kind, inner = tagged(item["inner"])
        if kind not in ("struct", "enum", "trait"):
            return
        auto_traits = []
        for block in (self.index[each]["inner"]["impl"] for each in inner.get("impls", inner.get("implementations"))):
            if block["blanket_impl"] or block["is_negative"]:
                continue
            members = [self.index[each] for each in block["items"] if is_public(self.index[each])]
            try:
                generics, target = self.render.generics(block["generics"]), self.render.type(block["for"])
                trait = block["trait"] and self.render.path(block["trait"])
                types = [self.declaration(each, each["name"]) for each in members if "assoc_type" in each["inner"]]
            except PrivateItem:
                continue
            if not trait:
                yield from (f"{name}::{each['name']}: in impl{generics} {target}" for each in members if "<" in target)
            elif trait in UNSTABLE_TRAITS:
                continue
            elif block["is_synthetic"]:
                auto_traits.append(trait)
            else:
                yield "; ".join([f"{target}: impl{generics} {trait}", *sorted(types)])
        if auto_traits:
            yield f"{name}: auto {' + '.join(sorted(auto_traits))}"

    def paths(self) -> set[str]:
        """Every public path: modules, items, variants, fields and inherent methods."""
        return {path for path, _ in self.exports}

    def shapes(self) -> set[str]:
        """One line for each signature, field, variant, trait implementation and re-export."""
        lines = set()
        for path, item in self.exports:
            name = path.partition("::")[2]
            is_member = any(part[0].isupper() for part in name.split("::")[:-1])
            if item not in self.index:
                lines.add(f"{name}: use of another crate")
            elif not is_member and self.names[item] != name:
                lines.add(f"{name}: use {self.names[item]}")
        done: set[int] = set()
        # Rendering adds the types that have no public path.
        while pending := (self.names.keys() & self.index.keys()) - done:
            lines.update(self.declaration(self.index[item], self.names[item]) for item in pending)
            done |= pending
        # An implementation for a type that no signature mentions is out of other crates' reach.
        self.has_all_names = True
        for item in done:
            lines.update(self.implementations(self.index[item], self.names[item]))
        return lines


def rust_api(tree: Path, scratch: Path, features: str = "simulation", private: bool = True) -> Api:
    """The API of the package in `tree`, with `features` besides the defaults. Fails on any rustdoc warning.

    `private` also documents private items, to check their links. Without it, only `paths` is complete.
    """
    flags = RUSTDOC_FLAGS if private else PUBLIC_FLAGS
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
        ["cargo", "rustdoc", "--locked", "--quiet", "--lib", "--examples", f"--features={features}",
         f"--target-dir={target}", f"--manifest-path={tree}/Cargo.toml", "--", *flags, "-Dwarnings"],
        env={**os.environ, "RUSTDOC": str(wrapper)}, check=True,
    )  # fmt: skip
    return Api(json.loads(output.read_text()))
