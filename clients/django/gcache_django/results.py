"""Presents cached results to a psycopg cursor as if they came from libpq."""

import marshal
import sys
from collections.abc import Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import lru_cache
from itertools import chain
from typing import Any, NamedTuple
from uuid import UUID

import psycopg
from psycopg import pq
from psycopg.adapt import AdaptersMap, Transformer
from psycopg.rows import RowMaker
from psycopg.types.string import ByteaBinaryLoader

from .client import Contents
from .store import Decoded, Entry

IMMUTABLE = frozenset([int, float, bool, str, bytes, type(None), Decimal, UUID, date, datetime, time, timedelta])
OWN_MODULES = ("psycopg.", "psycopg_c.", "psycopg_binary.", "django.db.backends.postgresql.")
# The memory of decoded rows besides that of their values: in all, for each row or UUID, and for each value.
DECODED_BYTES = 600
OBJECT_BYTES = 64
VALUE_BYTES = 16
# Rows are copied this many at a time, so that a result over the limit is not copied whole.
COPIED_ROWS = 16
BYTEA = 17
RAW_ADAPTERS = AdaptersMap()
RAW_ADAPTERS.register_loader(BYTEA, ByteaBinaryLoader)


class CachedResult:
    """The part of psycopg's PGresult that a cursor reads. Serialized contents are loaded only if they are needed."""

    status = pq.ExecStatus.TUPLES_OK

    def __init__(self, contents: Contents | bytes, ntuples: int) -> None:
        self._contents, self.ntuples, self.command_status = contents, ntuples, b"SELECT %d" % ntuples

    @property
    def contents(self) -> Contents:
        contents = self._contents = marshal.loads(it) if isinstance(it := self._contents, bytes) else it
        return contents

    @property
    def nfields(self) -> int:
        return len(self.contents[0])

    def get_value(self, row: int, column: int) -> bytes | None:
        return self.contents[2][row][column]

    def fname(self, column: int) -> bytes:
        return self.contents[0][column].encode()

    def ftype(self, column: int) -> int:
        return self.contents[1][column]

    def fformat(self, column: int) -> int:
        return pq.Format.TEXT

    def fmod(self, column: int) -> int:
        return -1

    fsize = fmod


class Context(NamedTuple):
    """A cursor's adaptation context. A reference to the cursor itself would be a cycle."""

    adapters: AdaptersMap
    connection: Any


class RowLoader:
    """Stands in for a cursor's Transformer, which reads only libpq's results."""

    def __init__(self, cursor: psycopg.Cursor[Any], result: CachedResult, decoded: Sequence[tuple[Any, ...]]) -> None:
        self._context, self._result, self._decoded = (cursor._adapters, cursor.connection), result, decoded
        # A row that is fetched again gets new values.
        self._fetched = 0

    def __getattr__(self, name: str) -> Any:
        return getattr(Transformer(Context(*self._context)), name)

    def set_pgresult(self, *_: Any, **__: Any) -> None:
        """Each result has its own loader."""

    def load_row(self, row: int, make_row: RowMaker[Any]) -> Any:
        return self.load_rows(row, row + 1, make_row)[0] if row < self._result.ntuples else None

    def load_rows(self, start: int, end: int, make_row: RowMaker[Any]) -> list[Any]:
        if self._fetched <= start and end <= len(self._decoded):
            self._fetched = end
            return list(map(make_row, self._decoded[start:end]))
        _, types, rows = self._result.contents
        return list(map(make_row, decode(Context(*self._context), types, rows[start:end])))


def contents_of(source: Contents | Entry) -> Contents:
    return marshal.loads(source.data) if isinstance(source, Entry) else source


def decode(context: Any, types: Sequence[int], rows: Sequence[Sequence[bytes | None]]) -> tuple[tuple[Any, ...], ...]:
    """Applies the loaders of a cursor or a `Context`."""
    if not rows:
        return ()
    if set(map(len, rows)) != {len(types)}:
        raise ValueError("a row does not match the columns")
    transformer = Transformer(context)
    transformer.set_loader_types(list(types), pq.Format.TEXT)
    return tuple(map(transformer.load_sequence, rows))


def shareable(loaders: dict[int, Any], types: Sequence[int], rows: tuple[tuple[Any, ...], ...]) -> Decoded | None:
    """None unless every later read with the same loaders may get these very values."""
    # A type without a loader gets that of OID 0.
    oids = (0, *set(types)) if rows else ()
    if not all(map(_is_pure, used := tuple(map(loaders.get, oids)))):
        return None
    values = list(chain.from_iterable(rows))
    if not IMMUTABLE.issuperset(kinds := list(map(type, values))):
        return None
    size = DECODED_BYTES + OBJECT_BYTES * (len(rows) + kinds.count(UUID)) + VALUE_BYTES * len(values)
    return Decoded(oids, used, rows, size + sum(map(sys.getsizeof, values)))


@lru_cache(256)
def _is_pure(loader: type | None) -> bool:
    """The application's own loader can depend on anything, and so can the function that it sets for JSON."""
    return not loader or (loader.__module__.startswith(OWN_MODULES) and "Json" not in loader.__name__)


def copy(result: Any, max_bytes: float) -> Contents | None:
    """Takes libpq's result. None if its values exceed the limit."""
    transformer, columns, count, size = Transformer(RAW_ADAPTERS), range(result.nfields), result.ntuples, 0
    transformer.set_pgresult(result, set_loaders=False)
    transformer.set_loader_types([BYTEA] * len(columns), pq.Format.BINARY)
    rows: list[Sequence[bytes | None]] = []
    for start in range(0, count, COPIED_ROWS):
        rows += (copied := transformer.load_rows(start, min(start + COPIED_ROWS, count), tuple))
        if (size := size + sum(map(len, filter(None, chain.from_iterable(copied))))) > max_bytes:
            return None
    return tuple(map(bytes.decode, map(result.fname, columns))), tuple(map(result.ftype, columns)), rows
