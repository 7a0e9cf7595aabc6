"""A scope is a read-only request or job, whose reads may use the store and share a sync."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

from asgiref.sync import iscoroutinefunction
from django.conf import settings
from django.utils.decorators import sync_and_async_middleware

from . import freshness
from .costs import Budget

SAFE_METHODS = ("GET", "HEAD", "OPTIONS")
# For how long a request bypasses gcache after a futile wait.
PAUSE_SECONDS = 10


@dataclass
class Scope:
    is_open: bool
    budget: Budget = field(default_factory=lambda: Budget(PAUSE_SECONDS))


_current: ContextVar[Scope | None] = ContextVar("gcache_scope", default=None)


current = _current.get


def is_open() -> bool:
    found = _current.get()
    return bool(found and found.is_open)


def budget(default: Budget) -> Budget:
    """That of the current request of any method, or scope."""
    found = _current.get()
    return found.budget if found else default


@contextmanager
def _enter(inner: Scope) -> Iterator[None]:
    freshness.invalidate()
    reset = _current.set(inner)
    try:
        yield
    finally:
        inner.is_open = False  # A task that copied the context can outlive it.
        _current.reset(reset)


@contextmanager
def scope() -> Iterator[None]:
    """For code that does not write what it has read. Also decorates a synchronous function.

    Reads inside reflect every commit before the scope began, but can miss another process's of the last 250 ms.
    """
    with _enter(Scope(is_open=True)):
        yield


@sync_and_async_middleware
def middleware(get_response: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Limits each request's waits for gcache. With `share_tokens`, a GET, HEAD or OPTIONS request is also a scope."""
    # Not by default: a GET can save a row that it has read, and would then overwrite a commit that it has missed.
    scoped_methods = SAFE_METHODS if getattr(settings, "GCACHE", {}).get("share_tokens") is True else ()

    def enter(request: Any) -> AbstractContextManager[None]:
        return _enter(Scope(is_open=getattr(request, "method", None) in scoped_methods))

    def handle(request: Any) -> Any:
        with enter(request):
            return get_response(request)

    async def handle_async(request: Any) -> Any:
        with enter(request):
            return await get_response(request)

    return handle_async if iscoroutinefunction(get_response) else handle
