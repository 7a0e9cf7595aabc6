"""Asks the database which of the functions that the hook does not list are read-only, such as those of PostGIS."""

import math
import re
import time
from collections.abc import Callable

MAX_NAMES = 256
# The interval between lookups while no function is trusted.
RETRY_SECONDS = 60
NAME = re.compile(r"[a-z_][a-z0-9_]{0,62}")
# Every overload in every schema must qualify. An application's own function can take a lock whatever it declares.
# A stable function that returns a set, such as crosstab, may run SQL from a string.
COLUMN = """array_to_string(ARRAY(SELECT proname FROM pg_catalog.pg_proc p WHERE proname = ANY ('{%s}') GROUP BY 1
    HAVING bool_and(provolatile = 'i' AND p.oid < 16384
      OR (provolatile = 'i' OR provolatile = 's' AND NOT proretset) AND EXISTS (SELECT
        FROM pg_catalog.pg_depend WHERE classid = p.tableoid AND objid = p.oid AND deptype = 'e'))), ' ') AS names"""

_seen: set[str] = set()
_trusted: frozenset[str] = frozenset()
_due_at = math.inf


def trusts(names: frozenset[str]) -> bool:
    """Whether all are known to be read-only. The next session check looks up the new ones."""
    global _due_at
    for name in names - _seen:
        if len(_seen) < MAX_NAMES and NAME.fullmatch(name):
            _seen.add(name)
            _due_at = 0
    return names <= _trusted


def forget() -> None:
    """Called after DDL, which can add an overload."""
    global _trusted
    _trusted = frozenset()
    _seen.clear()


def look_up_if_due(select: Callable[[str], dict[str, str]], max_staleness: float) -> None:
    """`select` returns a row with the given column from gcache's database."""
    global _trusted, _due_at
    if _seen and (now := time.monotonic()) >= _due_at:
        _due_at = now + RETRY_SECONDS
        if _trusted := frozenset(select(COLUMN % ",".join(_seen.copy())).get("names", "").split()):
            _due_at = min(_due_at, now + max_staleness)
