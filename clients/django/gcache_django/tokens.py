"""The token that this process's scopes share, for as long as the process can know of no later commit."""

import time
from typing import NamedTuple

MAX_AGE_SECONDS = 0.25


class Ticket(NamedTuple):
    """Taken before a token query, so that an event during the query invalidates its token."""

    epoch: object
    expires_at: float

    def is_valid(self) -> bool:
        return self.epoch is _epoch and time.monotonic() < self.expires_at


# An identity instead of a counter, so that threads need no lock.
_epoch = object()
_shared = (Ticket(None, 0), "")


def invalidate() -> None:
    """Called whenever the process may have learned of a commit."""
    global _epoch
    _epoch = object()


def ticket() -> Ticket:
    return Ticket(_epoch, time.monotonic() + MAX_AGE_SECONDS)


def share(ticket: Ticket, token: str) -> None:
    global _shared
    if ticket.is_valid():
        _shared = (ticket, token)


def shared() -> str | None:
    ticket, token = _shared
    return token if ticket.is_valid() else None
