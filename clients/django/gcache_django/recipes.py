"""Derives a result's tags from a reply to GCACHE.RECIPE."""

import itertools
import math
import re
from collections.abc import Sequence
from typing import Any
from zlib import crc32

# gcache ignores longer keys. Beyond this many, checking the tags would cost more than a hit saves.
MAX_VALUES_BYTES = 400
MAX_KEYS = 256
# The spellings that equal the change stream's. Any other value makes the result depend on the whole table.
CANONICAL = {
    "integer": re.compile(rb"0|-?[1-9]\d*"),
    "uuid": re.compile(rb"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"),
    "date": re.compile(rb"\d{4}-\d\d-\d\d"),
    "text": re.compile(rb".*", re.S),
}
COMPACT_UUID = re.compile(rb"(\w{8})(\w{4})(\w{4})(\w{4})(\w{12})")
SIMPLE_ARRAY = re.compile(rb'\{(?:("?)[\w.@-]+\1(?:,(?!\})|(?=\})))+\}')
RELATIVE_DATE = re.compile(rb"(?<![a-z])(now|today|tomorrow|yesterday)(?![a-z])", re.I)


def tags_of(recipe: dict[str, Any], arguments: Sequence[bytes | None]) -> list[int] | None:
    """None if the result must not be stored."""
    if RELATIVE_DATE.search(b" ".join(filter(None, arguments)).translate(None, b'\\"')):
        return None
    tags = []
    for dependency in recipe["dependencies"]:
        columns = [_values(column, arguments) for column in dependency["columns"]]
        keys = list(map(b"".join, itertools.product(*columns))) if math.prod(map(len, columns)) <= MAX_KEYS else []
        if not keys or max(map(len, keys)) > MAX_VALUES_BYTES:
            keys = [b""]
        tags += [dependency["bulk"], *(crc32(key, dependency["seed"]) for key in keys)]
    return tags


def _values(column: dict[str, Any], arguments: Sequence[bytes | None]) -> list[bytes]:
    """The column's parts of the keys, or none if one is unknown."""
    given = [it.encode() if isinstance(it, str) else arguments[it] for it in column["values"]]
    if len(values := [it for it in given if it is not None]) < len(given):
        return []
    if column["array"]:
        values = values[0][1:-1].replace(b'"', b"").split(b",") if SIMPLE_ARRAY.fullmatch(values[0]) else []
    if column["type"] == "uuid":
        values = [b"-".join(it.groups()) if (it := COMPACT_UUID.fullmatch(value)) else value for value in values]
    if not all(map(CANONICAL[column["type"]].fullmatch, values)):
        return []
    return [b"/" + it.replace(b"~", b"~0").replace(b"/", b"~1") for it in values]
