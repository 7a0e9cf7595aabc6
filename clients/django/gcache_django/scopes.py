"""A scope is a request or job, whose reads share a token."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

from asgiref.sync import iscoroutinefunction
from django.utils.decorators import sync_and_async_middleware

from .prefetch import Answers


@dataclass
class Scope:
    is_open: bool = True
    # The process's last commit and the scope's last uncached statement when the token was requested, and the token.
    token: tuple[object, str] = (None, "")
    last_statement: object = None
    _answers: Answers | None = None

    def answers(self, token: str) -> Answers:
        if not ((answers := self._answers) and answers.serves(token)):
            answers = self._answers = Answers(token)
        return answers


_current: ContextVar[Scope | None] = ContextVar("gcache_scope", default=None)


def current() -> Scope | None:
    found = _current.get()
    return found if found and found.is_open else None


@contextmanager
def scope() -> Iterator[None]:
    """Reads inside reflect every commit before the scope began. Also decorates a synchronous function."""
    outer, inner = current(), Scope()
    reset = _current.set(inner)
    try:
        yield
    finally:
        inner.is_open = False  # A task that copied the context can outlive it.
        if outer:
            outer.last_statement = object()
        _current.reset(reset)


@sync_and_async_middleware
def middleware(get_response: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Makes each request a scope."""

    def handle(request: Any) -> Any:
        with scope():
            return get_response(request)

    async def handle_async(request: Any) -> Any:
        with scope():
            return await get_response(request)

    return handle_async if iscoroutinefunction(get_response) else handle
