"""Configures gcache and the hooks as docs/statements.md does. No other file has their flags or options."""

import shutil
from pathlib import Path
from typing import Any

from testkit import HOST, Gcache, Postgres, Supervisor

from .network import Network
from .servers import start_hosts

GROUP = "app"
TOKEN = "token-of-the-benchmark"


def record_options(file: Path, with_literals: bool) -> dict[str, object]:
    return {"mode": "record", "file": str(file), "record_literals": with_literals}


def hook_options(gcache: Gcache, mode: str) -> dict[str, object]:
    return {"mode": mode, "group": GROUP, "roles": ["app"], "url": f"redis://:{TOKEN}@{HOST}:{gcache.resp_port}"}


def report(gcache: Gcache) -> dict[str, Any]:
    """The output of `group report --json` for the last hour."""
    return dict(gcache.control("group", "report", GROUP, "--minutes=60"))


def start(
    supervisor: Supervisor, executable: Path, database: Postgres, network: Network, recording: Path, is_cluster: bool
) -> list[Gcache]:
    """Generates the group, prepares the database, and starts gcache. Its files are in the supervisor's directory.

    Returns its processes. The first is on the application's host, and serves the hook.
    """
    origin = f"--origin={database.url_of('cache')}"
    statements, groups = supervisor.directory / f"{GROUP}.sql", supervisor.directory / "groups.toml"
    shutil.copy(recording, statements)
    (token := supervisor.directory / f"{GROUP}.token").write_text(TOKEN)
    # Eight sides take turns, so the default of an hour would expire results after a few minutes of a side's traffic.
    flags = [f"--statements={statements}", f"--token-file={token}", "--include-secrets", "--ttl=8h"]
    done = supervisor.run(executable, "group", "init", origin, *flags)
    groups.write_text(done.stdout.replace("follow = true", "follow = true\nnear_cache = true", int(is_cluster)))
    supervisor.log("group-init").write_text(done.stderr)
    database.sql(supervisor.run(executable, "changes", "sql", groups, origin).stdout)
    if is_cluster:
        return start_hosts(supervisor, executable, network, groups)
    origin = f"--origin={network.database_url('cache')}"
    return [Gcache(supervisor, executable, "serve", origin, f"--groups={groups}").wait_ready()]
