"""Short sessions through a proxy with a pool."""

import contextlib

from testkit import until

from .pairs import succeed
from .wire import TERMINATE, Wire


def settle(proxy):
    """Waits until each server connection is idle or closed."""

    def is_settled():
        return not proxy.metric("pool_connections", state="active")

    until("the pool is idle", is_settled, pause=lambda: proxy.supervisor.sleep(0.002))


@contextlib.contextmanager
def visit(proxy, role, **options):
    with Wire(proxy.port, role, **options) as wire:
        yield wire
        wire.send(TERMINATE)
    settle(proxy)


def leave(proxy, role, *steps, **options):
    """Runs the steps in a session, and returns its backend's process ID."""
    with visit(proxy, role, **options) as wire:
        succeed(wire, *steps)
        return wire.pid


def until_reused(attempt):
    """`attempt` returns the process IDs of its sessions. On a slow machine, a repeated login can replace a backend."""
    until("the sessions share a backend", lambda: len(set(attempt())) == 1)
