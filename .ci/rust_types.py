"""Renders the types and signatures in rustdoc's JSON output as text that survives moves and private renames."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

Item = dict[str, Any]


def tagged(value: Item | str) -> tuple[str, Any]:
    """The variant and the content of a serialized enum."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def angled(parts: Iterable[str]) -> str:
    """A generic argument list, or nothing if it is empty."""
    return f"<{text}>" if (text := ", ".join(parts)) else ""


@dataclass
class Renderer:
    """Renders without parameter names, which callers cannot depend on. Raises ValueError for unknown syntax."""

    name_of: Callable[[int], str]

    def type(self, value: Item | str) -> str:
        kind, inner = tagged(value)
        renderers: dict[str, Callable[[], str]] = {
            "generic": lambda: str(inner),
            "primitive": lambda: str(inner),
            "lifetime": lambda: str(inner),
            "const": lambda: str(inner["value"] or inner["expr"]),
            "type": lambda: self.type(inner),
            "resolved_path": lambda: self.path(inner),
            "tuple": lambda: f"({self.types(inner)})",
            "slice": lambda: f"[{self.type(inner)}]",
            "array": lambda: f"[{self.type(inner['type'])}; {inner['len']}]",
            "impl_trait": lambda: f"impl {self.bounds(inner)}",
            "function_pointer": lambda: f"fn{self.signature(inner['sig'])}",
            "borrowed_ref": lambda: self.reference(inner),
            "dyn_trait": lambda: self.trait_object(inner),
            "qualified_path": lambda: f"{self.type(inner['self_type'])}::{inner['name']}{self.args(inner['args'])}",
        }
        if kind not in renderers:
            raise ValueError(f"unsupported type in the public API: {value}")
        return renderers[kind]()

    def types(self, values: Iterable[Item]) -> str:
        return ", ".join(map(self.type, values))

    def reference(self, inner: Item) -> str:
        words = [inner["lifetime"], inner["is_mutable"] and "mut", self.type(inner["type"])]
        return "&" + " ".join(filter(None, words))

    def trait_object(self, inner: Item) -> str:
        bounds = [*(self.path(each["trait"]) for each in inner["traits"]), inner["lifetime"]]
        return "dyn " + " + ".join(filter(None, bounds))

    def path(self, path: Item) -> str:
        return self.name_of(path["id"]) + self.args(path["args"])

    def args(self, args: Item | None) -> str:
        if not args:
            return ""
        kind, inner = tagged(args)
        if kind == "parenthesized":
            return f"({self.types(inner['inputs'])}){self.output(inner['output'])}"
        return angled([*map(self.type, inner["args"]), *map(self.constraint, inner["constraints"])])

    def constraint(self, constraint: Item) -> str:
        kind, inner = tagged(constraint["binding"])
        binding = f" = {self.type(inner)}" if kind == "equality" else f": {self.bounds(inner)}"
        return f"{constraint['name']}{binding}"

    def bounds(self, bounds: list[Item]) -> str:
        return " + ".join(map(self.bound, bounds))

    def bound(self, bound: Item) -> str:
        kind, inner = tagged(bound)
        if kind == "trait_bound":
            return ("?" if inner["modifier"] == "maybe" else "") + self.path(inner["trait"])
        return f"use<{', '.join(tagged(each)[1] for each in inner)}>" if kind == "use" else str(inner)

    def generics(self, generics: Item) -> str:
        """The parameters, followed by the predicates of the `where` clause."""
        parts = []
        for param in generics["params"]:
            kind, inner = tagged(param["kind"])
            if kind == "lifetime":
                parts.append(": ".join([param["name"], *inner["outlives"]]))
            elif kind == "const":
                parts.append(f"const {param['name']}: {self.type(inner['type'])}")
            elif not inner["is_synthetic"]:
                default = f" = {self.type(inner['default'])}" if inner["default"] else ""
                parts.append(f"{param['name']}: {self.bounds(inner['bounds'])}".removesuffix(": ") + default)
        for kind, inner in map(tagged, generics["where_predicates"]):
            if kind == "bound_predicate":
                parts.append(f"where {self.type(inner['type'])}: {self.bounds(inner['bounds'])}")
            else:
                parts.append(f"where {inner['lifetime']}: {' + '.join(inner['outlives'])}")
        return angled(parts)

    def output(self, output: Item | None) -> str:
        return f" -> {self.type(output)}" if output else ""

    def signature(self, sig: Item) -> str:
        inputs = (("self: " if name == "self" else "") + self.type(each) for name, each in sig["inputs"])
        return f"({', '.join(inputs)}){self.output(sig['output'])}"
