"""Plays a trace with concurrent clients and a background writer, and checks each response for earlier commits."""

import itertools
import random
import re
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable
from concurrent.futures import Future, ThreadPoolExecutor
from queue import SimpleQueue

from .application import Application, Response, Server, Session, Write
from .report import progress
from .trace import Request, Visit

REQUESTS_PER_BACKGROUND_WRITE = 20
# Above every generated number that a write's pattern can match.
FIRST_NUMBER = 10000
MAX_LOGGED_FAULTS = 3


class Writer:
    """Commits an application's background writes, one at a time, and remembers what responses must show."""

    def __init__(
        self, application: Application, commit: Callable[[str], object], seed: int, first_number: int = FIRST_NUMBER
    ) -> None:
        self._application, self._commit = application, commit
        self.is_concurrent = not application.writes_only_in_checks
        self._rng, self._numbers = random.Random(f"writer {seed}"), itertools.count(first_number)
        # By subject and pattern. The inner dictionaries are replaced, never changed, because clients read them.
        self.committed: dict[int | None, dict[str, int]] = {}

    def write(self, write: Write, subject: int) -> None:
        number = next(self._numbers)
        self._commit(write.sql.format(subject=subject, number=number))
        if write.pattern:
            self.committed[subject] = {**self.committed.get(subject, {}), write.pattern: number}

    def write_next(self) -> None:
        writes = self._application.writes
        [write] = self._rng.choices(writes, [write.weight for write in writes])
        self.write(write, self._application.subjects.draw(self._rng))


class Load:
    def __init__(self, server: Server, writer: Writer, clients: int) -> None:
        self.server, self.writer, self.clients = server, writer, clients
        self._sessions: dict[Visit, Session] = {}
        self._played = 0
        # It is not part of a latency.
        self.before_request: Callable[[], None] = lambda: None
        self._lock = threading.Lock()
        # How many responses were checked, and how many were wrong, by the name of the check.
        self.checked: Counter[str] = Counter()
        self.wrong: Counter[str] = Counter()

    def judge(self, check: str, request: Request, fault: str | None) -> None:
        with self._lock:
            self.checked[check] += 1
            self.wrong[check] += fault is not None
            if fault is not None and self.wrong[check] <= MAX_LOGGED_FAULTS:
                progress(f"{check}: {request}\n{fault}")

    def session(self, client: int, visit: Visit) -> Session:
        if visit not in self._sessions:
            self._sessions[visit] = self.server.sign_in(client, visit.user) if visit.user else {}
        return self._sessions[visit]

    def fetch(self, client: int, request: Request) -> tuple[Response, float]:
        """Returns the response and its latency in seconds."""
        self.before_request()
        session = self.session(client, request.visit)
        expected, started_at = self.writer.committed.get(request.subject, {}), time.perf_counter()
        response = self.server.fetch(client, request, session)
        seconds = time.perf_counter() - started_at
        self._sessions[request.visit] = response.session
        self.judge("failed", request, None if response.is_ok else response.text)
        if expected and response.is_ok:
            shown = {pattern: min(map(int, re.findall(pattern, response.text)), default=0) for pattern in expected}
            is_stale = any(shown[pattern] < number for pattern, number in expected.items())
            self.judge("stale", request, f"shows {shown} after {expected}" if is_stale else None)
        return response, seconds

    def play(self, requests: Iterable[Request], rate: float | None = None) -> list[float]:
        """Starts the requests in order, each once a client is free and its visit's previous request has ended.

        Returns their latencies in seconds. `rate` limits the requests per second.
        """
        free: SimpleQueue[int] = SimpleQueue()
        for client in range(self.clients):
            free.put(client)

        def send(client: int, request: Request) -> float:
            try:
                return self.fetch(client, request)[1]
            finally:
                free.put(client)

        sent, writes, started_at = [], [], time.monotonic()
        # By user if there is one, because a visit can begin while that user's previous one is ending.
        latest: dict[object, Future[float]] = {}
        with ThreadPoolExecutor(self.clients) as clients, ThreadPoolExecutor(1) as background:
            for number, request in enumerate(requests):
                if rate:
                    time.sleep(max(0, started_at + number / rate - time.monotonic()))
                visitor = request.visit.user or request.visit
                if visitor in latest:
                    latest[visitor].result()
                sent.append(clients.submit(send, free.get(), request))
                latest[visitor] = sent[-1]
                self._played += 1
                if self.writer.is_concurrent and self._played % REQUESTS_PER_BACKGROUND_WRITE == 0:
                    writes.append(background.submit(self.writer.write_next))
        for write in writes:
            write.result()
        return [response.result() for response in sent]
