"""Why a connection bypasses gcache, for the log and the report."""

import re
import time
from collections.abc import Collection

from .explanations import EXPLANATIONS
from .report import warn_once
from .settings import Cause, Expected

# Captures the first schema.
SET_PATH = re.compile(r"""\s*set\s+search_path\s*(?:=|to\b)\s*(?!default\b)['"]?(\w+)[\w\s'",$-]*;?""", re.I)
MAX_SET_PATH_CHARS = 512


def of_check(row: dict[str, str], expected: Expected, roles: Collection[str]) -> list[Cause]:
    """The causes in a session check, apart from settings. Another server or database explains all other differences."""
    differs = {name for name, value in expected.facts.items() if row.get(name) != value}
    if row["replica"] != "f":
        return [("replica",)]
    if "server_started_us" in differs:
        return [("server",)]
    if "database_oid" in differs:
        return [("database",)]
    applies: dict[Cause, bool] = {
        ("role", row["user"]): row["user"] not in roles,
        ("search-path", expected.facts["schemas"]): "schemas" in differs,
        ("temporary-table",): row["temporary_schema"] != "0",
        ("advisory-lock",): row["advisory_lock"] != "f",
    }
    return [cause for cause in applies if applies[cause]]


def _log(name: str, *arguments: str) -> None:
    cause, remedy = (it.format(*arguments) for it in EXPLANATIONS[name])
    warn_once(f"a connection bypasses gcache, because {cause}; remedy: {remedy}")


class Bypasses:
    """The causes of one connection."""

    def __init__(self) -> None:
        self._checked: list[Cause] = []
        self._noted: list[Cause] = []
        # The first schema that the running statement sets, and that the last one other than a read has set.
        self._next_schema = self._schema = ""
        self._gcache_schemas, self._has_tenants_until = "", 0.0

    @property
    def causes(self) -> list[Cause]:
        """Those of the read that has just had the outcome `session`."""
        return self._checked or self._noted

    def note(self, *cause: str) -> None:
        """Records a cause that no session check has found."""
        if self._noted != [cause]:
            self._noted = [cause]
            _log(*cause)

    def record_check(self, causes: list[Cause], expected: Expected) -> None:
        self._checked = causes
        for cause in causes:
            _log(*cause)
            if cause[0] == "search-path":
                self._gcache_schemas, self._has_tenants_until = cause[1], time.monotonic() + expected.max_staleness

    def before_write(self, text: str) -> None:
        match = SET_PATH.fullmatch(text) if len(text) <= MAX_SET_PATH_CHARS else None
        self._next_schema = match[1].lower() if match else ""

    def after_command(self) -> None:
        """Called after anything but a read."""
        self._schema, self._next_schema = self._next_schema, ""

    def is_in_tenant_schema(self, now: float) -> bool:
        """Predicts that a check would fail like a recent one. It is wrong if the schema does not exist."""
        if now >= self._has_tenants_until or self._schema in self._gcache_schemas.lower():
            return False
        self.note("search-path", self._gcache_schemas)
        return True
