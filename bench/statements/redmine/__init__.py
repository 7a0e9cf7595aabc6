"""Redmine from Debian, an issue tracker on Rails."""

import json
import random
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from testkit import HOST, Postgres, Supervisor

from ..application import Application, Response, Session, Setup, Write, direct_writer
from ..trace import WORDS, Request, Visit, Zipf, visits

HERE = Path(__file__).parent
USERS, PROJECTS, ISSUES = 40, 10, 20_000
# Requests of each kind per hundred.
MIX = {"issue": 48, "issues": 21, "project": 9, "mine": 6, "projects": 4, "home": 3, "roadmap": 4, "note": 5}
# Redmine's own bundle has a driver only if the machine's installation has a database.
GEMFILE = 'eval_gemfile "/usr/share/redmine/Gemfile"\ngem "pg" unless dependencies.map(&:name).include?("pg")\n'
# The newest are the most popular.
POPULAR_ISSUES = Zipf(range(ISSUES, ISSUES - 2000, -1))


class RedmineServer:
    """One single-threaded process for each client, called through Rails's integration session."""

    def __init__(self, supervisor: Supervisor, setup: Setup) -> None:
        url = f"postgres://app:gcache@{HOST}:{setup.database_port}/postgres?sslmode=disable&gssencmode=disable"
        env = {"DATABASE_URL": url, "RAILS_ENV": "production", "SECRET_KEY_BASE": "benchmark" * 8}
        gemfile = supervisor.directory / "Gemfile"
        gemfile.write_text(GEMFILE)
        env["BUNDLE_GEMFILE"] = str(gemfile)
        pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        command = "ruby", "-W0", "-C/usr/share/redmine", HERE / "worker.rb"
        self.workers = [supervisor.spawn(*command, env=env, **pipes) for _ in range(setup.clients)]

    def call(self, client: int, *command: object) -> Any:
        worker = self.workers[client]
        assert worker.stdout
        print(json.dumps(command), file=worker.stdin, flush=True)
        return json.loads(worker.stdout.readline())

    def pids(self) -> list[int]:
        return [it.pid for it in self.workers]

    def sign_in(self, client: int, user: int) -> Session:
        form = {"username": f"user{user}", "password": "benchmark"}
        return dict(self.call(client, "fetch", "post", "/login", form, {})[2])

    def fetch(self, client: int, request: Request, session: Session) -> Response:
        method = "patch" if request.is_write else "get"
        status, page, cookies = self.call(client, "fetch", method, request.target, request.data, session)
        is_ok = status == (302 if request.is_write else 200)
        return Response(page if is_ok else f"status {status}", cookies, is_ok)

    def hook_counters(self) -> dict[str, float]:
        raise ValueError("Rails has no hook; choose the sides direct, proxy, proxy-cluster or pgpool")

    def sql_seconds(self) -> float:
        return float(sum(self.call(client, "sql_seconds") for client in range(len(self.workers))))


def generate(supervisor: Supervisor, database: Postgres, files: Path) -> None:
    RedmineServer(supervisor, Setup(files, database.port)).call(0, "generate", USERS, PROJECTS, ISSUES)


def show(issue: int) -> Request:
    return Request(Visit(-1, None), f"/issues/{issue}", subject=issue)


def trace(seed: int) -> Iterator[Request]:
    rng, projects = random.Random(seed), Zipf(range(1, PROJECTS + 1))
    for visit, kind in visits(rng, MIX, USERS, signed_in=1):
        issue, project = POPULAR_ISSUES.draw(rng), f"/projects/project{projects.draw(rng)}"
        note = {"issue": {"notes": " ".join(rng.choices(WORDS, k=12))}}
        yield {
            "issue": show(issue)._replace(visit=visit),
            "issues": Request(visit, f"{project}/issues"),
            "project": Request(visit, project),
            "mine": Request(visit, "/my/page"),
            "projects": Request(visit, "/projects"),
            "home": Request(visit, "/"),
            "roadmap": Request(visit, f"{project}/roadmap"),
            "note": Request(visit, f"/issues/{issue}", note, is_write=True),
        }[kind]


APPLICATION = Application(
    name="redmine",
    title="Redmine",
    sources=[HERE / "__init__.py", HERE / "worker.rb"],
    generate=generate,
    start=RedmineServer,
    connect_writer=direct_writer,
    trace=trace,
    subjects=POPULAR_ISSUES,
    show=show,
    writes=[Write(1, "UPDATE issues SET description = 'Notice {number}' WHERE id = {subject}", r"Notice (\d+)")],
    supports_cachalot=False,
    writes_only_in_checks=True,
    other_commits=100,
)
