"""What a multi-host guide assumes: Debian hosts with names, a PostgreSQL server, and the package.

The page's own namespaces are the reader's workstation, and everything here ends with its PID namespace.
"""

import atexit
import shlex
import subprocess
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))

from testkit import Postgres, Supervisor

HERE = Path(__file__).resolve().parent

WORKSTATION, DATABASE = "192.0.2.2", "192.0.2.3"

SCHEMA = """
CREATE ROLE owner LOGIN CREATEROLE PASSWORD 'PASSWORD';
CREATE DATABASE app OWNER owner;
\\connect app
ALTER ROLE postgres PASSWORD 'PASSWORD';
SET ROLE owner;
CREATE TABLE users (id int PRIMARY KEY, name text);
INSERT INTO users VALUES (1, 'Ann'), (2, 'Bea');
"""


def provide(names: list[str], scratch: Path, env: dict[str, str]) -> str:
    """Starts the hosts and the database. Returns the commands that complete the setup in the page's shell."""
    state = scratch / "hosts"
    connect(names, state)
    certificate, key = str(state / "db.pem"), str(state / "db.key")
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=db".split()
    request += ["-addext", "subjectAltName=DNS:db", "-out", certificate, "-keyout", key]
    subprocess.run(request, check=True, capture_output=True)
    return f"""
{start_database(DATABASE, env, "--tls-cert", certificate, "--tls-key", key)}
cp {shlex.quote(certificate)} db-ca.pem
config/package/build --quick target/tested/gcache .
export PATH={shlex.quote(str(HERE))}:$PATH TEST_HOSTS={shlex.quote(str(state))}
"""


def start_database(address: str, env: dict[str, str], *options: str) -> str:
    """Starts PostgreSQL with options of tests/postgres. Returns the command that creates the guides' database."""
    supervisor = Supervisor(Path(env["TMPDIR"]))
    atexit.register(supervisor.close)
    database = Postgres(supervisor, "--host", address, "--port", "5432", *options).start()
    return f"{shlex.join(database.psql())} <<<{shlex.quote(SCHEMA)}"


def connect(names: list[str], state: Path) -> None:
    """Starts a host for each name, on a bridge in the current network namespace, and replaces /etc/hosts."""
    addresses = {name: f"192.0.2.{number}" for number, name in enumerate(names, 11)} | {"db": DATABASE}
    state.mkdir()
    (state / "names").write_text(hosts_file(addresses))
    subprocess.run(["mount", "--bind", state / "names", "/etc/hosts"], check=True)
    ip("link add name lan up type bridge", f"addr add {WORKSTATION}/24 dev lan", f"addr add {DATABASE}/24 dev lan")
    for name in names:
        (state / name).mkdir()
        command = ["unshare", "--net", "--mount", "--uts", str(HERE / "boot"), str(state / name), name]
        # Debian's installer maps a host's own name to a loopback address.
        own_names = hosts_file(addresses | {name: "127.0.1.1"})
        host = subprocess.Popen([*command, own_names], stdout=subprocess.PIPE)
        assert host.stdout
        with host.stdout:
            if not host.stdout.readline():
                raise subprocess.CalledProcessError(host.wait(), command)
        (state / f"{name}.pid").write_text(str(host.pid))
        ip(f"link add name {name} up master lan type veth peer name eth0 netns {host.pid}")
        ip(f"addr add {addresses[name]}/24 dev eth0", "link set eth0 up", pid=str(host.pid))


def hosts_file(addresses: dict[str, str]) -> str:
    return "127.0.0.1 localhost\n" + "".join(f"{address} {name}\n" for name, address in addresses.items())


def ip(*commands: str, pid: str = "self") -> None:
    """Runs `ip` commands in the network namespace of a process."""
    batch = ["nsenter", f"--net=/proc/{pid}/ns/net", "ip", "-batch", "-"]
    subprocess.run(batch, input="\n".join(commands), text=True, check=True)


def logs(scratch: Path) -> str:
    """The end of each service's log, for a failure report."""
    return "".join(
        f"\n--- {host.stem}: {log.stem} ---\n{log.read_text(errors='replace')[-3000:]}"
        for host in sorted(scratch.glob("hosts/*.pid"))
        for log in sorted(Path(f"/proc/{host.read_text()}/root/var/log").glob("gcache*.log"))
    )
