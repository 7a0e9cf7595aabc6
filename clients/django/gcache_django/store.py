"""The results that this process keeps between requests. docs/internals/change-stream.md says why they are current."""

import marshal
import os
import threading
import time
from array import array
from collections import OrderedDict
from collections.abc import Hashable
from dataclasses import dataclass
from typing import Any, NamedTuple

# The table of changes takes up to this share of the limit, and one result this share.
TABLE_SHARE = 1 / 8
ENTRY_SHARE = 1 / 32
MAX_SLOTS = 1 << 20
# The memory of an entry besides its result, and that of each of its tags and arguments.
ENTRY_BYTES = 800
ITEM_BYTES = 100
# A later miss asks for the recipe again, which tells gcache that the statement is still in use.
MAX_AGE_SECONDS = 600


class Cursor(NamedTuple):
    """The state after a sync. Every commit up to `position` is visible, invalidated in gcache, and applied here."""

    text: str = "0"
    position: str = ""
    epoch: str = ""
    number: int = 0
    # Entries with a lower number are of an earlier era.
    floor: int = 0
    statements: frozenset[str] = frozenset()


class Stamp(NamedTuple):
    """Taken before a read is sent, so that a change that overtakes the read counts against its result."""

    statement: str
    tags: tuple[int, ...]
    number: int
    sent_at: float
    key_bytes: int
    # For how long gcache has had the result.
    age: float = 0


class Decoded(NamedTuple):
    """A result's immutable rows, for the cursors that have these loaders for these types."""

    oids: tuple[int, ...]
    loaders: tuple[type | None, ...]
    rows: tuple[tuple[Any, ...], ...]
    size: int


@dataclass(slots=True)
class Entry:
    key: Hashable
    stamp: Stamp
    data: bytes
    size: int
    # The first hit decides whether to keep its rows. Most results that never hit would not repay the memory.
    has_hit: bool = False
    decoded: Decoded | None = None


class Store:
    """Evicts the least recently used entries. Results are serialized, so that their size is known."""

    def __init__(self, limit: int) -> None:
        slots = 1 << max(min(int(limit * TABLE_SHARE) // 8, MAX_SLOTS).bit_length() - 1, 0)
        # By tag, the number of the last sync that has reported it.
        self._changed, self._mask = array("Q", [0]) * slots, slots - 1
        self._last_change = self._changed.__getitem__
        self.limit, self.cursor = max(limit - 8 * slots, 0), Cursor()
        self.max_result_bytes = self.limit * ENTRY_SHARE
        # Earlier reads may have run in a session that had changed unnoticed.
        self.distrusted_at = 0.0
        self._reset()
        os.register_at_fork(after_in_child=self._reset)

    def _reset(self) -> None:
        """A fork can interrupt another thread that holds a lock."""
        self._entries: OrderedDict[Hashable, Entry] = OrderedDict()
        self._bytes, self._lock, self.sync_lock = 0, threading.Lock(), threading.Lock()

    def apply(self, reply: dict[str, Any]) -> None:
        """Takes a reply to GCACHE.SYNC. The caller holds `sync_lock`."""
        old, tags, statements = self.cursor, reply["tags"], reply["statements"]
        number, changed, mask = old.number + 1, self._changed, self._mask
        for tag in tags or ():
            changed[tag & mask] = number
        admitted = old.statements if statements is None else frozenset(statements)
        floor = number if tags is None else old.floor
        self.cursor = Cursor(reply["cursor"], reply["position"], reply["epoch"], number, floor, admitted)

    def stamp(self, statement: str, tags: list[int], arguments: int, argument_bytes: int) -> Stamp | None:
        """None unless the statement is admitted, without which no sync reports its changes."""
        if statement not in (cursor := self.cursor).statements:
            return None
        slots = tuple({tag & self._mask for tag in tags})
        size = ENTRY_BYTES + ITEM_BYTES * (len(slots) + arguments) + 4 * argument_bytes
        return Stamp(statement, slots, cursor.number, time.monotonic(), size)

    def get(self, key: Hashable, ttl: float) -> Entry | None:
        """The result, unless a sync has reported a change of it."""
        if (entry := self._entries.get(key)) is None:
            return None
        (statement, tags, number, sent_at, _, age), cursor = entry.stamp, self.cursor
        if number < cursor.floor or sent_at <= self.distrusted_at or statement not in cursor.statements:
            return None
        if time.monotonic() >= sent_at + min(ttl - age, MAX_AGE_SECONDS):
            return None
        if max(map(self._last_change, tags), default=0) > number:
            return None
        try:
            self._entries.move_to_end(key)
        except KeyError:  # Another thread has evicted it.
            return None
        return entry

    def put(self, key: Hashable, stamp: Stamp, result: tuple[Any, ...]) -> int:
        """Returns the size of the entry, even if it is not kept."""
        size = len(data := marshal.dumps(result)) + stamp.key_bytes
        self._insert(Entry(key, stamp, data, size))
        return size

    def record_first_hit(self, entry: Entry, decoded: Decoded | None) -> None:
        entry.has_hit = True
        if decoded:
            self._insert(Entry(entry.key, entry.stamp, entry.data, entry.size + decoded.size, True, decoded), entry)

    def _insert(self, entry: Entry, replaced: Entry | None = None) -> None:
        # It never waits, because a signal handler can run a query in the thread that holds the lock.
        if entry.size > self.max_result_bytes or not self._lock.acquire(blocking=False):
            return
        try:
            if replaced and self._entries.get(entry.key) is not replaced:
                return
            old = self._entries.pop(entry.key, None)
            self._entries[entry.key] = entry
            self._bytes += entry.size - (old.size if old else 0)
            while self._bytes > self.limit:
                self._bytes -= self._entries.popitem(last=False)[1].size
        finally:
            self._lock.release()
