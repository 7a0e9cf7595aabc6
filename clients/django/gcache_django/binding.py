"""Converts psycopg's placeholders and values to the parameters and arguments of GCACHE.QUERY."""

import re
import sys
from collections.abc import Mapping
from typing import Any

import psycopg
from psycopg.adapt import PyFormat, Transformer

from .client import Statement
from .memo import remember
from .sql import MAX_CHARS, outline, unquoted

PLACEHOLDER = re.compile(r"%(?:\(([^)]+)\))?(.?)", re.S)
PARAMETER = re.compile(r"(?<![\w$])\$([\w$]*)")


def bind(cursor: psycopg.Cursor[Any], query: str, params: Any, zone: str = "") -> Statement | None:
    """Returns None unless the statement is certain to mean the same with bound arguments."""
    if not (parsed := _parse(query, params is not None)):
        return None
    template, keys = parsed
    fits = len(params) == len(keys) if isinstance(params, list | tuple) else isinstance(params, Mapping | None)
    if not fits:
        return None
    transformer, casts, size = Transformer(cursor), [], 0
    arguments: list[bytes | None] = []
    cast = _literal_cast if isinstance(cursor, psycopg.ClientCursor) else _parameter_cast
    try:
        for key in keys:
            value = params[key]
            if value is None:
                arguments.append(None)
                casts.append("")
                continue
            if (argument := transformer.get_dumper(value, PyFormat.TEXT).dump(value)) is None:
                return None
            arguments.append(bytes(argument))
            casts.append(sys.intern(cast(transformer, value)))
            size += len(argument)
    except (psycopg.Error, ArithmeticError, LookupError, TypeError, ValueError):  # psycopg raises it again.
        return None
    text, added_types = _with_casts(template, tuple(casts), cast is _literal_cast)
    return Statement(text, tuple(arguments), size, zone, added_types) if size <= MAX_CHARS else None


@remember
def _with_casts(template: str, casts: tuple[str, ...], are_literals: bool) -> tuple[str, frozenset[str]]:
    text = template % casts
    types = frozenset(suffix.strip(":[]") for suffix in casts) if _may_select_parameter(text) else frozenset()
    return text, types & {"int4", "int8", "numeric", "bool"} if are_literals else types


def _may_select_parameter(text: str) -> bool:
    depth = 0
    for word in outline(text).split():
        depth += (word == "(") - (word == ")")
        if word[0] in "$*" or (word == "from" and not depth):
            return word != "from"
    return True


@remember
def _parse(query: str, has_params: bool) -> tuple[str, list[int | str]] | None:
    """Returns a format string that takes each parameter's cast, and the parameters' keys."""
    keys: list[int | str] = []

    def number(match: re.Match[str]) -> str:
        if match[0] == "%%":
            return "%%"
        keys.append(match[1] or len(keys))
        return f"${len(keys)}%s" if match[2] == "s" else "%s"

    template = PLACEHOLDER.sub(number, query) if has_params else query.replace("%", "%%")
    words = outline(text := template % (("",) * len(keys)))
    # These differ for an unsupported placeholder, and for one inside a string, name or comment.
    if PARAMETER.findall(unquoted(text)) != [str(index + 1) for index in range(len(keys))]:
        return None
    # A health check such as SELECT 1 must reach the database.
    return (template, keys) if " from " in words and not _has_column_position(words) else None


def _has_column_position(words: str) -> bool:
    """Finds `ORDER BY %s` and its relatives, where an integer literal names a column but a parameter does not."""
    in_list, last = [False], ""
    for word in words.replace("distinct on", "by").split():
        starts_item = in_list[-1] and last in ("by", ",", "(")
        if word[0] == "$" and starts_item:
            return True
        if word == "(":
            in_list.append(starts_item)
        elif word == ")" and len(in_list) > 1:
            in_list.pop()
        elif word == "by":
            in_list[-1] = True
        last = word
    return False


def _literal_cast(transformer: psycopg.abc.Transformer, value: Any) -> str:
    """The type that PostgreSQL gives the literal that psycopg would send."""
    literal = transformer.as_literal(value).strip()
    if literal.lstrip(b"-").isdigit():
        number = int(literal)
        return "::int4" if -(2**31) <= number < 2**31 else "::int8" if -(2**63) <= number < 2**63 else "::numeric"
    if b"'" in literal:
        return literal.rpartition(b"'")[2].decode()
    if literal in (b"true", b"false"):
        return "::bool"
    float(literal)  # A custom dumper can emit any SQL.
    return "::numeric"


def _parameter_cast(transformer: psycopg.abc.Transformer, value: Any) -> str:
    """The type that psycopg would declare with server-side binding."""
    if not (oid := transformer.get_dumper(value, PyFormat.AUTO).oid):
        return ""
    known = transformer.adapters.types[oid]
    return f"::{known.name}[]" if oid == known.array_oid else f"::{known.name}"
