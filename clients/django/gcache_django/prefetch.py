"""Saves round trips within a scope: it reuses answers, and requests a read's usual successors together with it.

Every answer is requested after the token under which it is used, so the guarantee is that of a single read.
"""

import time
from collections.abc import Container

from .client import Answer, Client, Decline, Statement
from .waiting import Waiter

# Reuse ends after this time, even if new tokens are equal, so that a long job notices a reset.
REUSE_SECONDS = 1
MAX_REUSED_BYTES = 4 << 20
MAX_PREFETCHED = 32
# Other threads can replace the token before each read, which discards what was prefetched.
MAX_DISCARDED = 64
MAX_SUCCESSORS = 8192
# Larger results, texts and arguments are not worth the memory or a wrong guess.
MAX_PREFETCHED_BYTES = 16 << 10
MAX_ARGUMENT_BYTES = 512

# The read that last followed each read, and whether a different one had followed before that.
_successors: dict[Statement, tuple[Statement, bool]] = {}


class Answers:
    """The answers that a scope has received after one token."""

    def __init__(self, token: str, previous: "Answers | None") -> None:
        self._token, self._expires_at = token, time.monotonic() + REUSE_SECONDS
        self._answers: dict[Statement, Answer] = {}
        self._bytes = 0
        self._discarded: int = previous._discarded + len(previous._answers) - len(previous._seen) if previous else 0
        self._requested: set[Statement] = set()
        self._seen: set[Statement] = set()
        self._previous: Statement | None = None

    def serves(self, token: str) -> bool:
        return token == self._token and self._bytes < MAX_REUSED_BYTES and time.monotonic() < self._expires_at

    def read(self, client: Client, statement: Statement, waiter: Waiter | None) -> Answer | Decline:
        answer: Answer | Decline | None = self._answers.get(statement)
        if answer is None:
            predicted = _predict(statement, self._requested) if self._discarded < MAX_DISCARDED else []
            statements = [statement, *predicted]
            self._requested.update(statements)
            answers = client.query_all(statements, self._token, waiter)
            for key, value in zip(statements, answers, strict=True):
                if value:
                    self._answers[key] = value if value.is_hit else value._replace(is_hit=True, outcome="hit")
                    self._bytes += value.size
            self._bytes += len(statement.text) + statement.argument_bytes
            answer = answers[0]
        if answer and statement not in self._seen:
            self._learn(statement, answer)
        return answer

    def _learn(self, statement: Statement, answer: Answer) -> None:
        self._seen.add(statement)
        if (
            max(answer.size, len(statement.text)) > MAX_PREFETCHED_BYTES
            or statement.argument_bytes > MAX_ARGUMENT_BYTES
        ):
            return
        if previous := self._previous:
            if len(_successors) >= MAX_SUCCESSORS:
                _successors.clear()
            last, _ = _successors.get(previous, (statement, False))
            _successors[previous] = (statement, last != statement)
        self._previous = statement


def _predict(statement: Statement, known: Container[Statement]) -> list[Statement]:
    if _successors.get(statement, (statement, True))[1]:
        return []
    chain = {statement: None}
    while len(chain) <= MAX_PREFETCHED:
        statement, varies = _successors.get(statement, (statement, True))
        if varies or statement in chain:
            break
        chain[statement] = None
    return [it for it in list(chain)[1:] if it not in known]
