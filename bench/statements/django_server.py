"""Controls a Django application, which has single-threaded worker processes: by default, one for each client."""

import os
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from pathlib import Path

from testkit import TIMEOUT_SECONDS, Postgres, Supervisor

from . import django_worker
from .application import Response, Session, Setup
from .servers import own_seconds
from .trace import Request

HERE = Path(__file__).parent
SOURCES = [HERE / "requirements.txt", HERE / "django_rows.py"]


class DjangoServer:
    def __init__(self, package: str, supervisor: Supervisor, setup: Setup) -> None:
        self._package, self._supervisor, self._setup = package, supervisor, setup
        self.workers = self._start(setup.workers or setup.clients)
        self._requests = 0
        # The totals of the workers that have exited. The CPU is without that of starting their successors.
        self.retired_cpu_seconds = self._retired_sql_seconds = 0.0
        self._retired_counters: dict[str, float] = defaultdict(float)

    def _start(self, count: int) -> list[ProcessPoolExecutor]:
        workers = [self._supervisor.enter_context(ProcessPoolExecutor(1, get_context("spawn"))) for _ in range(count)]
        for started in [worker.submit(django_worker.start, self._package, self._setup) for worker in workers]:
            started.result(TIMEOUT_SECONDS)
        return workers

    def restart_due_worker(self) -> None:
        """Called between requests. The workers' ages are evenly spread, as with gunicorn's jitter."""
        served, index = divmod(self._requests, len(self.workers))
        if not (limit := self._setup.restart) or not served or (served + index * limit // len(self.workers)) % limit:
            return
        old, [new] = self.workers[index], self._start(1)
        self._retired_sql_seconds += old.submit(django_worker.sql_seconds).result(TIMEOUT_SECONDS)
        if self._setup.hook:
            for name, count in old.submit(django_worker.hook_counters).result(TIMEOUT_SECONDS).items():
                self._retired_counters[name] += count
        self.retired_cpu_seconds += own_seconds(self.pids()[index])
        self.workers[index] = new
        self.retired_cpu_seconds -= own_seconds(self.pids()[index])
        old.shutdown()

    def pids(self) -> list[int]:
        return [worker.submit(os.getpid).result(TIMEOUT_SECONDS) for worker in self.workers]

    def sign_in(self, client: int, user: int) -> Session:
        return self.workers[client].submit(django_worker.sign_in, user).result(TIMEOUT_SECONDS)

    def fetch(self, client: int, request: Request, session: Session) -> Response:
        if self._setup.workers:
            client, self._requests = self._requests % len(self.workers), self._requests + 1
        return self.workers[client].submit(django_worker.fetch, request, session).result(TIMEOUT_SECONDS)

    def hook_counters(self) -> dict[str, float]:
        each = [worker.submit(django_worker.hook_counters).result(TIMEOUT_SECONDS) for worker in self.workers]
        return {name: sum(counters[name] for counters in [*each, self._retired_counters]) for name in each[0]}

    def sql_seconds(self) -> float:
        each = (worker.submit(django_worker.sql_seconds).result(TIMEOUT_SECONDS) for worker in self.workers)
        return self._retired_sql_seconds + sum(each)


def generate(package: str, supervisor: Supervisor, database: Postgres, files: Path) -> None:
    [worker] = DjangoServer(package, supervisor, Setup(files, database.port)).workers
    worker.submit(django_worker.generate, package).result()


def connect_writer(package: str, supervisor: Supervisor, setup: Setup) -> Callable[[str], object]:
    [worker] = DjangoServer(package, supervisor, setup).workers
    return lambda script: worker.submit(django_worker.commit, script).result(TIMEOUT_SECONDS)
