"""Whether the last sync may still be used: for as long as this process can know of no later commit."""

import time

MAX_AGE_SECONDS = 0.25

# An epoch, and when it expires.
Ticket = tuple[object, float]

# Each event replaces it, so threads need no lock.
_epoch = object()
_synced: Ticket = (None, 0)


def invalidate() -> None:
    """Called whenever the process may have learned of a commit."""
    global _epoch
    _epoch = object()


def ticket() -> Ticket:
    """Taken before a sync is sent, so that an event during the sync invalidates it."""
    return _epoch, time.monotonic() + MAX_AGE_SECONDS


def record_sync(taken: Ticket) -> None:
    global _synced
    _synced = taken


def is_synced() -> bool:
    epoch, expires_at = _synced
    return epoch is _epoch and time.monotonic() < expires_at
