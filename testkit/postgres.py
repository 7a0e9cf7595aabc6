"""A PostgreSQL server, run by tests/postgres."""

from pathlib import Path
from typing import Self

from .processes import ROOT, Supervisor

TEMPLATES = Path.home() / ".cache/gcache/postgres-templates"


class Postgres:
    """A server whose files are in the supervisor's subdirectory `name`, where they survive `stop`.

    Servers of one name share a cached result of initdb, and therefore a system identifier.
    """

    url: str
    port: int = 0

    def __init__(self, supervisor: Supervisor, *options: str, name: str = "postgres") -> None:
        """`options` are those of tests/postgres."""
        self._supervisor, self._options, self._name = supervisor, options, name
        self.directory = supervisor.directory / name

    def start(self, follow: "Postgres | None" = None) -> Self:
        """Returns once the server accepts connections. A restart keeps the port. `follow` makes it a replica."""
        options = ["--port", str(self.port), "--dir", str(self.directory), "--keep", "--until-eof"]
        options += ["--follow", follow.url] if follow else ["--template", str(TEMPLATES / self._name)]
        self._supervisor.log(self._name).write_text("")
        self._supervisor.start(self._name, ROOT / "tests/postgres", *options, *self._options)
        # If the script were killed, the server would still be writing while its directory is removed.
        self._supervisor.callback(self.stop)
        found = self._supervisor.wait_for_log(self._name, r"(postgres://\S+:(\d+)/postgres)\n")
        self.url, self.port = found[1], int(found[2])
        return self

    def stop(self) -> None:
        if self._name in self._supervisor.servers:
            self._supervisor.stop(self._name)

    @property
    def pid(self) -> int:
        return int((self.directory / "data/postmaster.pid").read_text().split()[0])

    def url_of(self, role: str) -> str:
        """The URL for a role whose password is `gcache`."""
        return self.url.replace("//postgres:", f"//{role}:")

    def psql(self, role: str = "postgres") -> list[str]:
        """The command that runs a script from stdin, prints unaligned rows and stops at the first error."""
        return ["psql", "-XAtq", "-vON_ERROR_STOP=1", self.url_of(role)]

    def sql(self, script: str, role: str = "postgres") -> str:
        """Runs a script in autocommit mode, and returns its rows."""
        return self._supervisor.run(*self.psql(role), input=script).stdout.strip()

    def publish(self, executable: Path, groups: str, role: str = "cache") -> None:
        """Prepares the database for the text of a groups file, which gcache will follow as `role`."""
        script = self._supervisor.run(executable, "changes", "sql", "-", f"--origin={self.url_of(role)}", input=groups)
        self.sql(script.stdout)
