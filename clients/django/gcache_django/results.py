"""Presents gcache's answers to a psycopg cursor as if they came from libpq."""

from typing import Any

import psycopg
from psycopg import pq
from psycopg.adapt import Transformer
from psycopg.rows import RowMaker

from .client import Answer


class CachedResult:
    """The part of psycopg's PGresult that a cursor reads."""

    status = pq.ExecStatus.TUPLES_OK

    def __init__(self, answer: Answer) -> None:
        self.names, self.types, self.rows = answer.names, answer.types, answer.rows
        self.nfields, self.ntuples = len(answer.names), len(answer.rows)
        self.command_status = b"SELECT %d" % self.ntuples

    def get_value(self, row: int, column: int) -> bytes | None:
        value = self.rows[row][column]
        return None if value is None else value.encode()

    def fname(self, column: int) -> bytes:
        return self.names[column].encode()

    def ftype(self, column: int) -> int:
        return self.types[column]

    def fformat(self, column: int) -> int:
        return pq.Format.TEXT

    def fmod(self, column: int) -> int:
        return -1

    fsize = fmod


class RowLoader:
    """Stands in for a cursor's Transformer, which reads only libpq's results."""

    def __init__(self, cursor: psycopg.Cursor[Any]) -> None:
        self._transformer = Transformer(cursor)
        self._decoded: dict[int, tuple[Any, ...]] = {}

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transformer, name)

    def set_pgresult(self, result: CachedResult | None, **_: Any) -> None:
        self._rows, self._width = (result.rows, result.nfields) if result else ([], 0)
        if result and result.rows:
            self._transformer.set_loader_types(list(result.types), pq.Format.TEXT)

    def decode(self) -> None:
        """Decodes before the application fetches, while a failure can still fall back to the database."""
        self._decoded = dict(enumerate(map(self._load, self._rows)))

    def _load(self, row: list[str | None]) -> tuple[Any, ...]:
        if len(row) != self._width:
            raise ValueError("a row does not match the columns")
        return self._transformer.load_sequence([None if value is None else value.encode() for value in row])

    def load_row(self, row: int, make_row: RowMaker[Any]) -> Any:
        if row >= len(self._rows):
            return None
        return make_row(self._decoded.pop(row, ()) or self._load(self._rows[row]))

    def load_rows(self, start: int, end: int, make_row: RowMaker[Any]) -> list[Any]:
        return [self.load_row(row, make_row) for row in range(start, end)]
