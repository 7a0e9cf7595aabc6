"""Other programs on the database's port: Pgpool-II's query cache, and writers that only add commits."""

import signal
from pathlib import Path

from testkit import HOST, Postgres, Supervisor, free_ports

# Each transaction stays open for a moment, as an application's does.
OTHER_WRITERS = 8
OTHER_TRANSACTION = """\\set id random(1, 20000)
BEGIN;
UPDATE other_commits SET total = total + 1 WHERE id = :id;
\\sleep 10 ms
COMMIT;
"""
OTHER_TABLE = """CREATE TABLE other_commits (id int PRIMARY KEY, total int);
    INSERT INTO other_commits SELECT n, 0 FROM generate_series(1, 20000) n; ANALYZE other_commits"""
PGBOUNCER_SETTINGS = {
    "pool_mode": "session",
    "auth_type": "scram-sha-256",
    "log_connections": 0,
    "log_disconnections": 0,
}


def start_other_writers(supervisor: Supervisor, database: Postgres, rate: int) -> list[int]:
    """Commits to a table that the application does not read, but gcache follows. Returns the backends' process IDs."""
    database.sql(OTHER_TABLE, "app")
    (supervisor.directory / "other.pgbench").write_text(OTHER_TRANSACTION)
    flags = [f"--client={OTHER_WRITERS}", f"--rate={rate}", "--time=86400", "--no-vacuum", "--file=other.pgbench"]
    supervisor.start("other-writers", "pgbench", *flags, database.url)

    def backends() -> list[int] | None:
        pids = database.sql("SELECT pid FROM pg_stat_activity WHERE application_name = 'pgbench'").split()
        return [*map(int, pids)] if len(pids) == OTHER_WRITERS else None

    return supervisor.until("the other writers are connected", backends)


def _directory(supervisor: Supervisor, name: str, files: dict[str, str]) -> Path:
    (directory := supervisor.directory / name).mkdir(mode=0o755)
    for file, text in files.items():
        (directory / file).write_text(text)
    return directory


def start_pgpool(supervisor: Supervisor, database_port: int) -> tuple[int, int]:
    """Returns the port and the process ID of Pgpool-II, whose query cache sees only its own clients' writes."""
    port, control_port = free_ports(2)
    home = supervisor.directory / "pgpool"
    settings = {
        "backend_clustering_mode": "raw",
        "backend_hostname0": HOST,
        "backend_port0": database_port,
        "listen_addresses": HOST,
        "port": port,
        "pcp_listen_addresses": HOST,
        "pcp_port": control_port,
        "memory_cache_enabled": "on",
        "memqcache_total_size": "256MB",
        "memqcache_maxcache": "1000kB",
        "memqcache_oiddir": home / "oids",
        "pid_file_name": home / "pid",
        **dict.fromkeys(["socket_dir", "pcp_socket_dir", "logdir"], home),
    }
    conf = "".join(f"{name} = '{value}'\n" for name, value in settings.items())
    _directory(supervisor, "pgpool", {"pgpool.conf": conf, "pcp.conf": "", "pool_passwd": "app:TEXTgcache\n"})
    process = supervisor.start("pgpool", "pgpool", "-n", "-f", home / "pgpool.conf", "-F", home / "pcp.conf")
    # A killed parent would leave its children and its shared memory.
    supervisor.callback(supervisor.stop, "pgpool", how=signal.SIGINT)
    supervisor.wait_for_log("pgpool", "successfully started")
    return port, process.pid
