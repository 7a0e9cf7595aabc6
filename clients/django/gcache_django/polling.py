"""Background work that advances whenever the application's threads poll it.

The hook starts no thread. Any process may fork later, and its child would inherit the locks of that thread.
"""

from collections.abc import Generator
from typing import Generic, TypeVar

from .failures import is_interruption

T = TypeVar("T")
# Yields wherever it would block.
Steps = Generator[None, None, T]


class Task(Generic[T]):
    """One thread at a time may poll it, and only in the process that made it."""

    def __init__(self, steps: Steps[T]) -> None:
        self._steps: Steps[T] | None = steps
        self.has_succeeded = False
        self.result: T | None = None

    def poll(self) -> bool:
        """Returns whether it has ended. Raises only the application's interruptions."""
        steps, self._steps = self._steps, None
        try:
            if steps:
                next(steps)
                self._steps = steps
        except StopIteration as end:
            self.has_succeeded, self.result = True, end.value
        except Exception as error:
            if is_interruption(error):
                raise
        return not self._steps
