"""Starts PostgreSQL and gcache for the Python tests and benchmarks. Needs only the standard library.

An entry point adds the repository's root to `sys.path`, and then:

    with Supervisor() as supervisor:
        database = Postgres(supervisor).start()
        server = Gcache(supervisor, executable, "serve", f"--origin={database.url}", f"--groups={file}").wait_ready()

`Cluster` runs nodes and frontends as separate processes.
"""

from .cluster import Cluster
from .gcache import Gcache, fetch, free_ports
from .pgbouncer import start_pgbouncer
from .postgres import Postgres
from .processes import HOST, ROOT, TIMEOUT_SECONDS, Failure, Supervisor, run, until
from .proxy import Proxy
from .relay import Relay

__all__ = [
    "HOST", "ROOT", "TIMEOUT_SECONDS", "Cluster", "Failure", "Gcache", "Postgres", "Proxy", "Relay", "Supervisor",
    "fetch", "free_ports", "run", "start_pgbouncer", "until",
]  # fmt: skip
