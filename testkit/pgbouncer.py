"""A PgBouncer process."""

import os
from collections.abc import Mapping

from .gcache import free_ports
from .processes import HOST, Supervisor


def start_pgbouncer(
    supervisor: Supervisor, database_port: int, settings: Mapping[str, object], login: str = ""
) -> tuple[int, int]:
    """Returns its port and process ID. It knows the user `app`, and `login` has options of the server connections."""
    [port], home = free_ports(1), supervisor.directory / "pgbouncer"
    home.mkdir(mode=0o755)
    (home / "users").write_text('"app" "gcache"\n')
    own = {"listen_addr": HOST, "listen_port": port, "unix_socket_dir": "", "auth_file": home / "users"}
    lines = ["[databases]", f"postgres = host={HOST} port={database_port} {login}", "[pgbouncer]"]
    lines += [f"{name} = {value}" for name, value in {**own, **settings}.items()]
    (home / "pgbouncer.ini").write_text("\n".join(lines) + "\n")
    # PgBouncer refuses to run as root.
    user = ["--user=nobody"] * (os.geteuid() == 0)
    process = supervisor.start("pgbouncer", "/usr/sbin/pgbouncer", *user, home / "pgbouncer.ini")
    supervisor.wait_for_log("pgbouncer", "process up")
    return port, process.pid
