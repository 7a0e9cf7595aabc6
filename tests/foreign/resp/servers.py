"""Runs PostgreSQL, three gcache frontends and two Redis servers. One of each kind requires a password."""

import dataclasses
from pathlib import Path

from testkit import HOST, Gcache, Postgres, Supervisor

USER = "app"
TOKEN = "clients-0123456789abcdef"
TIMEOUT_SECONDS = 60

# The client programs repeat these values. `rows:absent` has no row.
ROWS = {
    "text": b"hello",
    "empty": b"",
    "binary": bytes(range(256)),
    "large": bytes(range(256)) * 1024,
    "framed": b"\r\n$-1\r\n+OK\r\n",
    "ü: /%20\r\n": b"unusual key",
}
# Every key of `clock` has a row, whose value shows whether it was loaded again. The query of `failing` fails for a key
# that names no setting.
GROUPS = """
[groups.rows]
table = "rows"
key_column = "name"
value_column = "value"
ttl = "1h"

[groups.clock]
query = "SELECT key, clock_timestamp()::text FROM unnest($1::text[]) AS key"
ttl = "1h"

[groups.failing]
query = "SELECT key, current_setting(key) FROM unnest($1::text[]) AS key"
ttl = "1h"
"""


@dataclasses.dataclass(frozen=True)
class Servers:
    open_port: int
    secure_port: int  # Requires TLS and a token.
    generic_port: int  # Has `resp.distinct_errors = false`.
    ca: Path
    open_redis: Path  # A Unix socket.
    secure_redis: Path  # Requires the token as its password.


def issue_certificate(supervisor: Supervisor) -> None:
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    for options in [
        "-subj /CN=ca -keyout ca.key -out ca.pem -addext keyUsage=keyCertSign",
        "-subj /CN=gcache -keyout server.key -out server.pem -CA ca.pem -CAkey ca.key"
        f" -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:{HOST}",
    ]:
        supervisor.run(*f"{request} {options}".split())


def start_redis(supervisor: Supervisor, name: str, *options: str) -> Path:
    """Returns the server's Unix socket."""
    supervisor.start(name, "redis-server", "--port", "0", "--save", "", "--unixsocket", f"{name}.sock", *options)
    supervisor.wait_for_log(name, "(?i)ready to accept connections")
    return supervisor.directory / f"{name}.sock"


def start_secure_frontend(cluster: Gcache, *flags: str) -> Gcache:
    """Adds a frontend that requires TOKEN, and TLS with the certificate of `issue_certificate`."""
    settings = "access=all", f"tokens=name={USER};env=TOKEN", "tls_certificate=server.pem", "tls_key=server.key"
    flags += tuple(f"--set=frontend.{setting}" for setting in settings)
    cluster.supervisor.env["TOKEN"] = TOKEN
    return Gcache(cluster.supervisor, cluster.executable, "frontend", *flags, name="secure", seeds=cluster.seeds)


def start(supervisor: Supervisor, executable: Path) -> Servers:
    database = Postgres(supervisor).start()
    rows = ", ".join(f"('{name}', '\\x{value.hex()}')" for name, value in ROWS.items())
    database.sql(f"CREATE TABLE rows (name text PRIMARY KEY, value bytea); INSERT INTO rows VALUES {rows};")
    (supervisor.directory / "groups.toml").write_text(GROUPS)
    deadline = "--set=resp.deadline=10s"
    dev = Gcache(supervisor, executable, "dev", deadline, "--nodes=1", "--origin", database.url, "--groups=groups.toml")
    sockets = start_redis(supervisor, "open-redis"), start_redis(supervisor, "secure-redis", "--requirepass", TOKEN)
    issue_certificate(supervisor)
    # `gcache dev` does not serve TLS, so a second frontend joins its cluster.
    secure = start_secure_frontend(dev.wait_ready(), deadline)
    generic = Gcache(supervisor, executable, "frontend", deadline, "--set=resp.distinct_errors=false", seeds=dev.seeds)
    ports = dev.resp_port, secure.wait_ready().resp_port, generic.wait_ready().resp_port
    return Servers(*ports, supervisor.directory / "ca.pem", *sockets)
