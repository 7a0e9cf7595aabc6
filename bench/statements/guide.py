"""Configures gcache, the proxy and the hooks as the guides do. No other file has their flags or options."""

import shutil
from pathlib import Path
from typing import Any

from testkit import HOST, Gcache, Postgres, Proxy, Supervisor

from .network import Network
from .servers import start_hosts

GROUP = "app"
TOKEN = "token-of-the-benchmark"


def record_options(file: Path, with_literals: bool) -> dict[str, object]:
    return {"mode": "record", "file": str(file), "record_literals": with_literals}


def hook_options(gcache: Gcache, mode: str, share_tokens: bool) -> dict[str, object]:
    url, sharing = f"redis://:{TOKEN}@{HOST}:{gcache.resp_port}", {"share_tokens": True} if share_tokens else {}
    return {"mode": mode, "group": GROUP, "roles": ["app"], "url": url, **sharing}


def start_proxy(supervisor: Supervisor, gcache: Gcache | Path, network: Network, *flags: str) -> Proxy:
    """Given only the executable, the proxy has no group."""
    upstream, token = f"postgres://{HOST}:{network.database_port}", [f"--token-file={GROUP}.token"]
    return Proxy(supervisor, gcache, upstream, *token * isinstance(gcache, Gcache), *flags, group=GROUP).wait_ready()


def proxy_counters(proxy: Proxy) -> dict[str, float]:
    """Its statements, the prepared ones and, with a group, the counters that a hook has."""
    outcomes = proxy.outcomes()
    counters = {"statements": outcomes.total(), "prepared": proxy.report()["prepared_executions"]}
    if not proxy.has_group:
        return counters
    hits, misses = outcomes["hit"], outcomes["miss"] + outcomes["invalidated"]
    uncached = outcomes.total() - hits - misses - outcomes["write"] - outcomes["token"]
    return counters | {"hits": hits, "misses": misses, "uncached": uncached, "errors": outcomes["unavailable"]}


def report(gcache: Gcache) -> dict[str, Any]:
    """The output of `group report --json` for the last hour."""
    return dict(gcache.control("group", "report", GROUP, "--minutes=60"))


def list_statements(supervisor: Supervisor, executable: Path, database: Postgres, recording: Path, *more: str) -> None:
    origin, statements = f"--origin={database.url_of('cache')}", supervisor.directory / f"{GROUP}.sql"
    shutil.copy(recording, statements)
    flags = [f"--statements={statements}", f"--token-file={GROUP}.token", *more]
    done = supervisor.run(executable, "group", "init", origin, *flags)
    (supervisor.directory / "groups.toml").write_text(done.stdout)
    supervisor.log("group-init").write_text(done.stderr)
    database.publish(executable, done.stdout)


def set_up(supervisor: Supervisor, executable: Path, database: Postgres, *more: str) -> None:
    """The statements are counted by role, so gcache then runs as the dataset's `cache`, and not as the new one."""
    # `cache` can read the tables too, so the application's role must be named.
    flags = [*more, "--yes", "--app-role=app"]
    done = supervisor.run(executable, "setup", f"--origin={database.url}", *flags)
    supervisor.log("setup").write_text(done.stdout + done.stderr)
    database.sql("ALTER ROLE cache REPLICATION")


def start(
    supervisor: Supervisor,
    executable: Path,
    database: Postgres,
    network: Network,
    recording: Path | None,
    is_cluster: bool,
    include_secrets: bool = False,
) -> list[Gcache]:
    """Prepares the group and the database, and starts gcache. Without a recording, the group learns its statements.

    Returns its processes. The first is on the application's host, and serves the hook.
    """
    (supervisor.directory / f"{GROUP}.token").write_text(TOKEN)
    flags = ["--include-secrets"] * include_secrets
    if recording:
        list_statements(supervisor, executable, database, recording, *flags)
    else:
        set_up(supervisor, executable, database, *flags)
    groups = supervisor.directory / "groups.toml"
    # The sides take turns, so the default of an hour would expire results after a few minutes of a side's traffic.
    groups.write_text(groups.read_text().replace('ttl = "1h"', 'ttl = "8h"' + "\nnear_cache = true" * is_cluster, 1))
    if is_cluster:
        return start_hosts(supervisor, executable, network, groups)
    origin = f"--origin={network.database_url('cache')}"
    return [Gcache(supervisor, executable, "serve", origin, f"--groups={groups}").wait_ready()]
