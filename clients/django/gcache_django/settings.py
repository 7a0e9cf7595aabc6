"""Compares the settings of a database session with those of gcache's sessions."""

import hashlib
import json
import math
import re
from collections.abc import Iterable
from contextlib import suppress
from functools import lru_cache
from string import ascii_letters, digits
from typing import Any, NamedTuple

REQUIRED = {
    "role": "none",
    "default_transaction_isolation": "read committed",
    "standard_conforming_strings": "on",
    "client_encoding": "UTF8",
}
SYNONYMS = {"Etc/UTC": "UTC"}
TIMEOUTS = ("idle_session_timeout", "idle_in_transaction_session_timeout", "statement_timeout")
SELECT_TIMEOUTS = "SELECT " + ", ".join(f"current_setting('{name}') AS {name}" for name in TIMEOUTS)
UNIT_SECONDS = {"": 0, "ms": 0.001, "s": 1, "min": 60, "h": 3600, "d": 86400}
MAX_CUSTOM_NAMES = 64
NAME = re.compile(r"[\w$.\x80-\U0010ffff]+")
# A call whose effect may outlast its transaction.
SET_CONFIG = re.compile(
    r"""set_config"?\s*\((?!(?:[^()]|\([^()]*\)){0,256},\s*true\s*\))
    (?:\s*(?:e?'(?P<literal>[^']*)'|(?P<placeholder>%(?:\((?P<key>\w+)\))?s))(?:::\w+)?\s*,)?""",
    re.I | re.X,
)
# Stands for a name that the text does not show.
COMPUTED = "gcache.computed"


class Timeouts(NamedTuple):
    """In seconds, in the order of TIMEOUTS."""

    idle: float
    idle_in_transaction: float
    statement: float


class Expected:
    """A reply to GCACHE.SESSION."""

    def __init__(self, reply: bytes) -> None:
        self.reply, fields = reply, json.loads(reply)
        self.max_staleness: float = fields["max_staleness_ms"] / 1000
        self.max_wait: float = fields.get("max_wait_ms", 0) / 1000
        # The start time identifies the server, even among copies that share a system identifier.
        self.facts = {name: str(fields[name]) for name in ("database_oid", "server_started_us", "schemas")}
        self.fixed: dict[str, str] = REQUIRED | fields["settings"]
        self.comparison: dict[str, Any] = fields.get("comparison") or {}
        self._identities: tuple[float, dict[object, dict[str, str]]] = (-math.inf, {})

    def identities(self, now: float) -> tuple[float, dict[object, dict[str, str]]]:
        """The identities that this process's checks have looked up, and since when. They expire together."""
        if now > self._identities[0] + self.max_staleness:
            self._identities = (now, {})
        return self._identities


@lru_cache(16)
def _names(expected: Expected, custom: frozenset[str]) -> list[str]:
    ignored = tuple(expected.comparison["ignored_prefixes"])
    unlisted = sorted(name for name in custom if not name.startswith(ignored))
    return list(dict.fromkeys([*TIMEOUTS, *expected.fixed, *expected.comparison["digests"], *unlisted]))


@lru_cache(16)
def column(expected: Expected, custom: frozenset[str]) -> str:
    """Reads by name, because pg_settings is slow and hides the settings of a library that is not loaded yet."""
    names = _names(expected, custom)
    if not all(map(NAME.fullmatch, names)):
        raise ValueError("invalid setting name")
    values = f"SELECT current_setting(unnest('{{{','.join(names)}}}'::text[]), true)"
    return f"array_to_json(ARRAY({values})) AS settings"


@lru_cache(64)
def compare(expected: Expected, custom: frozenset[str], settings: str) -> tuple[list[str], Timeouts]:
    """Returns a cause, with its remedy, for each setting that differs. `settings` is the value of `column`."""
    values = {name: value or "" for name, value in zip(_names(expected, custom), json.loads(settings), strict=True)}
    limits = timeouts(map(values.pop, TIMEOUTS))
    differences = []
    role = expected.comparison["role"].replace('"', '""')
    for name, value in values.items():
        if (wanted := expected.fixed.get(name)) is not None:
            if SYNONYMS.get(value, value) != wanted:
                differences.append(f"{name}, which must be {wanted}")
        elif _digest(value) not in expected.comparison["digests"].get(name, [_digest("")]):
            # The value can be private, such as a tenant or an API key.
            remedy = f'ALTER ROLE "{role}" SET {name} = <value>'
            differences.append(f"{name}. To give gcache this connection's value, a superuser can run: {remedy}")
    if len(custom) > MAX_CUSTOM_NAMES:
        differences.append(f"more than {MAX_CUSTOM_NAMES} custom settings")
    if COMPUTED in custom:
        differences.append("set_config() with a computed name")
    return differences, limits


def _digest(value: str) -> str:
    return hashlib.sha256(value.encode()).hexdigest()[:16]


def timeouts(values: Iterable[str]) -> Timeouts:
    return Timeouts(*(int(it.rstrip(ascii_letters)) * UNIT_SECONDS[it.lstrip(digits)] or math.inf for it in values))


def custom_names(text: str, params: Any) -> set[str]:
    """The dotted names that a statement may set. PostgreSQL has no way to list them."""
    lower = text.lower()
    if "." not in lower and "set_config" not in lower:
        return set()
    names = re.findall(r'set\s+(?:session\s+|local\s+)?([\w$"]+\.[\w$".]+)\s*(?:=|to\b)', lower)
    for match in SET_CONFIG.finditer(text) if "set_config" in lower else ():
        name = match["literal"]
        if match["placeholder"]:
            with suppress(LookupError, TypeError):
                name = str(params[match["key"] or text[: match.start()].replace("%%", "").count("%")])
        names.append(name or COMPUTED)
    return _valid(names)


def option_names(options: str) -> set[str]:
    """The dotted names in a connection's `options` parameter."""
    return _valid([name.replace("-", "_") for name in re.findall(r"(?:^|\s)(?:-c|--)?([^\s=]+)=", options)])


def _valid(names: list[str]) -> set[str]:
    unquoted = (name.replace('"', "").lower() for name in names)
    return {name for name in unquoted if "." in name and NAME.fullmatch(name)}
