"""What the comparison needs from an application."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple, Protocol

import psycopg
from testkit import HOST, Postgres, Supervisor

from .trace import Request, Zipf

# A visit's cookies or bearer token.
Session = dict[str, str]


@dataclass(frozen=True)
class Setup:
    """The configuration of an application's processes."""

    # The dataset's files other than the database.
    files: Path
    database_port: int
    clients: int = 1
    # If set, one client's requests go to this many Django workers in turn, which restart after `restart` requests.
    workers: int | None = None
    restart: int | None = None
    # Whether Django connects for each request.
    reconnects: bool = False
    is_prepared: bool = False
    # Whether Django uses psycopg2, which has no hook.
    uses_psycopg2: bool = False
    # The hook's options, under their names in Django.
    hook: dict[str, object] | None = None
    # django-cachalot's server.
    valkey_url: str | None = None
    # Reads bypass every cache. Writes still notify django-cachalot, which does not observe the database.
    is_reference: bool = False


class Response(NamedTuple):
    # Without the parts that differ at each request. If the request failed, the cause.
    text: str
    session: Session
    is_ok: bool = True


class Server(Protocol):
    """A running application. Each client, numbered from 0, makes one call at a time."""

    def pids(self) -> list[int]: ...

    def sign_in(self, client: int, user: int) -> Session: ...

    def fetch(self, client: int, request: Request, session: Session) -> Response: ...

    def hook_counters(self) -> dict[str, float]: ...

    def sql_seconds(self) -> float:
        """The total duration of the application's statements and commits, whether or not a hook answered them."""


class Write(NamedTuple):
    """A transaction of the background writer."""

    weight: int
    # With the fields {subject} and {number}. The number grows with each write.
    sql: str
    # Finds the number in a response. Only for rows that the application never writes, as it could undo the write.
    pattern: str | None = None


@dataclass(frozen=True)
class Application:
    name: str
    title: str
    # The files that determine the dataset.
    sources: list[Path]
    # Fills an empty database, and a directory for other files.
    generate: Callable[[Supervisor, Postgres, Path], None]
    start: Callable[[Supervisor, Setup], Server]
    # Returns a function that commits a script in a process without the hook.
    connect_writer: Callable[[Supervisor, Setup], Callable[[str], object]]
    trace: Callable[[int], Iterator[Request]]
    subjects: Zipf[int]
    # An anonymous or signed-in request that shows a subject.
    show: Callable[[int], Request]
    writes: list[Write]
    supports_cachalot: bool
    # Whether the background writer pauses until the checks, so that only the trace's requests write.
    writes_only_in_checks: bool = False
    # The commits per second of writers that the application's reads do not depend on.
    other_commits: int = 0


def connect(supervisor: Supervisor, setup: Setup) -> psycopg.Connection:
    url = f"postgres://app:gcache@{HOST}:{setup.database_port}/postgres?sslmode=disable&gssencmode=disable"
    return supervisor.enter_context(psycopg.connect(url, autocommit=True, prepare_threshold=None))


def direct_writer(supervisor: Supervisor, setup: Setup) -> Callable[[str], object]:
    connection = connect(supervisor, setup)
    return lambda script: connection.execute(script.encode())
