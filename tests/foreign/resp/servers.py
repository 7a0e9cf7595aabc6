"""Runs PostgreSQL, three gcache frontends and two Redis servers. One of each kind requires a password."""

import contextlib
import dataclasses
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from cluster import ROOT, until

HOST = "127.0.0.1"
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
    distinct_port: int  # Has `resp.distinct_errors`.
    ca: Path
    open_redis: Path  # A Unix socket.
    secure_redis: Path  # Requires the token as its password.


@contextlib.contextmanager
def spawn(folder: Path, name: str, *command: str | Path) -> Iterator[Path]:
    """Runs a server and yields the file with its output, the end of which is printed after a failure."""
    log = folder / f"{name}.log"
    env = {name: value for name, value in os.environ.items() if not name.startswith("GCACHE__")} | {"TOKEN": TOKEN}
    with log.open("w") as output:
        process = subprocess.Popen(command, cwd=folder, env=env, stdin=subprocess.PIPE, stdout=output, stderr=output)
    with process:
        try:
            yield log
        except BaseException:
            print(f"{log.name}:\n{log.read_text()[-1500:]}", file=sys.stderr)
            raise
        finally:
            process.terminate()
            process.wait(timeout=TIMEOUT_SECONDS)


def wait_for(log: Path, pattern: str) -> str:
    """Returns the first group of `pattern` once a server has printed it."""
    return until(f"{log.name} matches {pattern}", lambda: re.search(pattern, log.read_text(), re.S))[1]


def issue_certificate(folder: Path) -> None:
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    for options in [
        "-subj /CN=ca -keyout ca.key -out ca.pem -addext keyUsage=keyCertSign",
        "-subj /CN=gcache -keyout server.key -out server.pem -CA ca.pem -CAkey ca.key"
        f" -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:{HOST}",
    ]:
        subprocess.run(f"{request} {options}".split(), cwd=folder, check=True, capture_output=True)


def create_rows(database_url: str) -> None:
    rows = ", ".join(f"('{name}', '\\x{value.hex()}')" for name, value in ROWS.items())
    script = f"CREATE TABLE rows (name text PRIMARY KEY, value bytea); INSERT INTO rows VALUES {rows};"
    env = {**os.environ, "PGCLIENTENCODING": "UTF8"}
    subprocess.run(["psql", "-Xq", "-v", "ON_ERROR_STOP=1", database_url], input=script.encode(), env=env, check=True)


@contextlib.contextmanager
def start(executable: Path, folder: Path) -> Iterator[Servers]:
    with contextlib.ExitStack() as stack:

        def run(name: str, *command: str | Path) -> Path:
            return stack.enter_context(spawn(folder, name, *command))

        postgres = run("postgres", ROOT / "tests/postgres", "--port", "0", "--until-eof")
        redis = ["redis-server", "--port", "0", "--save", "", "--unixsocket"]
        references = [
            run("open-redis", *redis, "open.sock"),
            run("secure-redis", *redis, "secure.sock", "--requirepass", TOKEN),
        ]
        issue_certificate(folder)
        (folder / "groups.toml").write_text(GROUPS)
        database_url = wait_for(postgres, r"(postgres(?:ql)?://\S+)\n")
        create_rows(database_url)

        common = ["--host", HOST, "--port", "0", "--admin-port", "0", "--resp-port", "0", "--set=resp.deadline=10s"]
        cluster = ["--nodes", "1", "--origin", database_url, "--groups", "groups.toml"]
        dev = run("dev", executable, "dev", *common, *cluster)
        open_port = int(wait_for(dev, r"redis://[\d.]+:(\d+).*Ctrl-C stops"))
        # `gcache dev` does not serve TLS, so a second frontend joins its cluster.
        settings = [
            "frontend.access=all",
            f"frontend.tokens=name={USER};env=TOKEN",
            "frontend.tls_certificate=server.pem",
            "frontend.tls_key=server.key",
        ]
        join = [executable, "frontend", *common, "--seeds", wait_for(dev, r"--seeds (\S+)")]
        join += ["--set=frontend.drain_delay=0s"]
        secure = run("secure", *join, *(f"--set={setting}" for setting in settings))
        distinct = run("distinct", *join, "--set=resp.distinct_errors=true")
        secure_port, distinct_port = (int(wait_for(log, r"resp=[\d.]+:(\d+)\s")) for log in (secure, distinct))
        for port, options in (secure_port, ["--tls", "--cacert", "ca.pem", "-a", TOKEN]), (distinct_port, []):
            read = ["redis-cli", "-e", "-h", HOST, "-p", str(port), *options, "GET", "rows:text"]
            until("the frontend serves", partial(subprocess.run, read, cwd=folder, check=True, capture_output=True))
        for log in references:
            wait_for(log, r"(?i)(ready to accept connections)")
        sockets = folder / "open.sock", folder / "secure.sock"
        yield Servers(open_port, secure_port, distinct_port, folder / "ca.pem", *sockets)
