"""The token that this process's scopes share, for as long as the process can know of no later commit."""

import time

MAX_AGE_SECONDS = 0.25


class Ticket:
    """Taken before a token query, so that an event during the query invalidates its token."""

    def __init__(self) -> None:
        self._expires_at = time.monotonic() + MAX_AGE_SECONDS
        _valid.add(self)

    def is_valid(self) -> bool:
        return self in _valid and time.monotonic() < self._expires_at


# A ticket never returns to this set, so threads need no lock.
_valid: set[Ticket] = set()
_shared = (Ticket(), "")


def invalidate(keep: Ticket | None = None) -> None:
    """Called whenever the process may have learned of a commit. `keep` is for a token taken behind that event."""
    _valid.difference_update(_valid.copy() - {keep})


def share(ticket: Ticket, token: str) -> None:
    global _shared
    if ticket.is_valid():
        _valid.discard(_shared[0])
        _shared = (ticket, token)


def shared() -> str | None:
    ticket, token = _shared
    return token if ticket.is_valid() else None
