"""Controls a Django application, which has one single-threaded worker process per client."""

import os
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from pathlib import Path

from testkit import TIMEOUT_SECONDS, Postgres, Supervisor

from . import django_worker
from .application import Response, Session, Setup
from .trace import Request

HERE = Path(__file__).parent
SOURCES = [HERE / "requirements.txt", HERE / "django_rows.py"]


class DjangoServer:
    def __init__(self, package: str, supervisor: Supervisor, setup: Setup) -> None:
        context = get_context("spawn")
        self.workers = [supervisor.enter_context(ProcessPoolExecutor(1, context)) for _ in range(setup.clients)]
        for started in [worker.submit(django_worker.start, package, setup) for worker in self.workers]:
            started.result(TIMEOUT_SECONDS)

    def pids(self) -> list[int]:
        return [worker.submit(os.getpid).result(TIMEOUT_SECONDS) for worker in self.workers]

    def sign_in(self, client: int, user: int) -> Session:
        return self.workers[client].submit(django_worker.sign_in, user).result(TIMEOUT_SECONDS)

    def fetch(self, client: int, request: Request, session: Session) -> Response:
        return self.workers[client].submit(django_worker.fetch, request, session).result(TIMEOUT_SECONDS)

    def hook_counters(self) -> dict[str, float]:
        each = [worker.submit(django_worker.hook_counters).result(TIMEOUT_SECONDS) for worker in self.workers]
        return {name: sum(counters[name] for counters in each) for name in each[0]}

    def sql_seconds(self) -> float:
        return sum(worker.submit(django_worker.sql_seconds).result(TIMEOUT_SECONDS) for worker in self.workers)


def generate(package: str, supervisor: Supervisor, database: Postgres, files: Path) -> None:
    [worker] = DjangoServer(package, supervisor, Setup(files, database.port)).workers
    worker.submit(django_worker.generate, package).result()


def connect_writer(package: str, supervisor: Supervisor, setup: Setup) -> Callable[[str], object]:
    [worker] = DjangoServer(package, supervisor, setup).workers
    return lambda script: worker.submit(django_worker.commit, script).result(TIMEOUT_SECONDS)
