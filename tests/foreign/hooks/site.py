"""Installs the hooks, and runs the servers that the applications use."""

import contextlib
import os
import shutil
import socket
import subprocess
from pathlib import Path

import psycopg
import redis
from cluster import ROOT, until
from resp.servers import HOST, TOKEN, issue_certificate, spawn, wait_for

HERE = Path(__file__).parent
RELEASE = "c14010a0"
# What install-drivers has made, by stack.
DRIVERS = {"oldest": "oldest", "newest": "newest", "pure-python": "newest", "released": "newest"}
# Long enough that a busy machine causes no failure or fallback.
TIMEOUTS = ["--set=resp.deadline=1m", "--set=changes.wait=20s", "--set=pipeline.ping_timeout=1m"]
# Not the default date order.
SERVER_OPTIONS = ["--", "-c", "DateStyle=DMY"]
POOLER = """[databases]
postgres = host={host} port={port} user=app password=gcache
[pgbouncer]
listen_addr = {host}
listen_port = {listen_port}
unix_socket_dir =
auth_type = any
pool_mode = transaction
default_pool_size = 1
"""


def prefix(stack):
    return Path.home() / ".cache/gcache/tools/hooks" / DRIVERS[stack]


def free_ports(count):
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server((HOST, 0))).getsockname()[1] for _ in range(count)]


class Site(contextlib.ExitStack):
    def __init__(self, folder, executable):
        super().__init__()
        self.folder, self.executable, self.resp_port = folder, executable.resolve(), 0
        # What each language's workload returns from the database, with each set of drivers.
        self.results = {}

    def run(self, *command):
        done = subprocess.run(command, cwd=self.folder, text=True, capture_output=True)
        assert done.returncode == 0, (command, done.stderr)
        return done.stdout

    def start(self, name, *command, stack=None):
        return (stack or self).enter_context(spawn(self.folder, name, *command))

    def install_hooks(self):
        """From the packages, from their former paths, and from the release."""
        self.run(ROOT / "config/package/hooks", ".")
        self.run("git", "-C", ROOT, "archive", f"--output={self.folder}/release.tar", RELEASE, "examples")
        self.run("tar", "-xf", "release.tar")
        packages = [*self.folder.glob("*.whl"), *self.folder.glob("*.tgz")]
        paths = ["examples/django", "examples/node-postgres"]
        sources = {"oldest": [ROOT / it for it in paths], "released": [self.folder / it for it in paths]}
        for stack in DRIVERS:
            python, node = sources.get(stack, packages)
            # Without an index, a dependency fails the installation.
            flags = ["--no-index", "--no-build-isolation", *["--no-deps"] * (stack == "released")]
            self.run(prefix(stack) / "bin/python", "-m", "pip", "install", f"--target={stack}/python", *flags, python)
            self.run("npm", "install", "--offline", "--no-audit", "--install-links", f"--prefix={stack}", node)
            for module in (prefix(stack) / "node_modules").glob("[!.]*"):
                (self.folder / stack / "node_modules" / module.name).symlink_to(module)
            shutil.copytree(HERE / "apps", self.folder / stack, dirs_exist_ok=True)

    def start_databases(self):
        def start_postgres(name, *options):
            log = self.start(name, ROOT / "tests/postgres", "--port", "0", "--until-eof", *options, *SERVER_OPTIONS)
            return wait_for(log, r"(postgres://\S+)\n")

        self.url = start_postgres("primary")
        self.database = self.enter_context(psycopg.connect(self.url, autocommit=True))
        self.database.execute((HERE / "schema.sql").read_text())
        self.database.execute("CREATE DATABASE elsewhere TEMPLATE postgres")
        self.replica_url, self.copy_url = (start_postgres(name, "--follow", self.url) for name in ("replica", "copy"))
        self.run("psql", "-Xc", "SELECT pg_promote()", self.copy_url)
        [port] = free_ports(1)
        pooler = POOLER.format(host=HOST, port=self.database.info.port, listen_port=port)
        (self.folder / "pooler.ini").write_text(pooler)
        # PgBouncer refuses to run as root.
        user = ["--user=nobody"] * (os.geteuid() == 0)
        wait_for(self.start("pooler", "/usr/sbin/pgbouncer", *user, "pooler.ini"), "(process up)")
        self.pooler_url = f"postgres://{HOST}:{port}/postgres"
        log = self.start("redis", "redis-server", "--port", "0", "--save", "", "--unixsocket", "redis.sock")
        wait_for(log, r"(?i)(ready to accept connections)")

    def generate_group(self):
        self.origin = self.url.replace("//postgres:", "//cache:")
        groups = self.run(self.executable, "group", "init", "--origin", self.origin, "--statements", "shop.sql")
        (self.folder / "groups.toml").write_text(groups)
        # No session check or DDL bypass expires during a scenario.
        (self.folder / "slow.toml").write_text(groups.replace("follow = true", 'follow = true\nmax_staleness = "1h"'))
        script = self.run(self.executable, "changes", "sql", "groups.toml", "--origin", self.origin)
        (self.folder / "follow.sql").write_text(script)
        self.run("psql", "-Xq", "-v", "ON_ERROR_STOP=1", "-f", "follow.sql", self.url)
        issue_certificate(self.folder)

    def start_gcache(self, stack, topology):
        """Runs `gcache serve` or three nodes, and a second frontend that requires TLS and a token."""
        # The hooks identify the server among the origin's hosts, the first of which refuses connections.
        down = stack.enter_context(socket.socket())
        down.bind((HOST, 0))
        origin = self.origin.replace("@", f"@{HOST}:{down.getsockname()[1]},")
        common = ["--host", HOST, "--port=0", "--admin-port=0"]
        self.resp_port, grpc, raft = free_ports(3)
        flags = [*common, f"--resp-port={self.resp_port}", "--origin", origin]
        flags += ["--groups=groups.toml"] if topology == "defaults" else ["--groups=slow.toml", *TIMEOUTS]
        if topology == "cluster":
            log = self.start(topology, self.executable, "dev", "--nodes=3", *flags, stack=stack)
            seeds = wait_for(log, r"--seeds (\S+)\s")
        else:
            flags += [f"--data-dir={topology}", f"--grpc-port={grpc}", f"--raft-port={raft}"]
            self.start(topology, self.executable, "serve", *flags, stack=stack)
            seeds = f"{HOST}:{grpc}"
        until("the group has started", self.has_started)
        settings = "access=all tokens=name=app;env=TOKEN tls_certificate=server.pem tls_key=server.key drain_delay=0s"
        common += ["--resp-port=0", "--seeds", seeds, *TIMEOUTS, *(f"--set=frontend.{it}" for it in settings.split())]
        log = self.start("secure", self.executable, "frontend", *common, stack=stack)
        self.secure_url = f"rediss://:{TOKEN}@" + wait_for(log, r"resp=([\d.]+:\d+)\s")

    def has_started(self):
        with contextlib.suppress(redis.RedisError), redis.Redis(HOST, self.resp_port) as client:
            return client.execute_command("GCACHE.QUERY", "shop", "SELECT name FROM items WHERE id = 1", "AFTER", "now")
