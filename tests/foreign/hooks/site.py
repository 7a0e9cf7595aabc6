"""Installs the hooks, and runs the servers that the applications use."""

import contextlib
import shutil
import socket
from pathlib import Path

import psycopg
import redis
from resp.servers import TOKEN, issue_certificate, start_redis, start_secure_frontend
from testkit import HOST, ROOT, Gcache, Postgres, Supervisor, start_pgbouncer

HERE = Path(__file__).parent
# The oldest release whose hooks must work with this server.
RELEASE = "d935b66a"
# What install-drivers has made, by stack.
DRIVERS = {"oldest": "oldest", "newest": "newest", "pure-python": "newest", "released": "newest"}
# Long enough that a busy machine causes no failure or fallback.
TIMEOUTS = ["--set=resp.deadline=1m", "--set=changes.wait=20s", "--set=pipeline.ping_timeout=1m"]
# Not the default date order.
SERVER_OPTIONS = ["--", "-c", "DateStyle=DMY"]
POOLER = {"auth_type": "any", "pool_mode": "transaction", "default_pool_size": 1}


def prefix(stack):
    return Path.home() / ".cache/gcache/tools/hooks" / DRIVERS[stack]


class Site(Supervisor):
    def __init__(self, executable):
        super().__init__()
        self.executable, self.resp_port, self.gcache = executable.resolve(), 0, None
        # What each language's workload returns from the database, with each set of drivers.
        self.results = {}

    def install_hooks(self):
        """From the packages, from their former paths, and from RELEASE."""
        self.run(ROOT / "config/package/hooks", ".")
        packages = [*self.directory.glob("*.whl"), *self.directory.glob("*.tgz")]
        hooks = ["django", "node-postgres"]
        self.run("git", "-C", ROOT, "archive", f"--output={self.directory}/source.tar", RELEASE, "clients")
        self.run("tar", "--one-top-level", "-xf", "source.tar")
        folders = {"oldest": ROOT / "examples", "released": self.directory / "source/clients"}
        sources = {stack: [folder / it for it in hooks] for stack, folder in folders.items()}
        (self.directory / "pure-python").symlink_to("newest")
        for stack in "oldest", "newest", "released":
            python, node = sources.get(stack, packages)
            # Without an index, a dependency fails the installation.
            flags = ["--no-index", "--no-build-isolation"]
            self.run(prefix(stack) / "bin/python", "-m", "pip", "install", f"--target={stack}/python", *flags, python)
            self.run("npm", "install", "--offline", "--no-audit", "--install-links", f"--prefix={stack}", node)
            for module in (prefix(stack) / "node_modules").glob("[!.]*"):
                (self.directory / stack / "node_modules" / module.name).symlink_to(module)
            shutil.copytree(HERE / "apps", self.directory / stack, dirs_exist_ok=True)

    def start_databases(self):
        self.primary = Postgres(self, *SERVER_OPTIONS).start()
        self.url = self.primary.url
        self.database = self.enter_context(psycopg.connect(self.url, autocommit=True))
        self.database.execute((HERE / "schema.sql").read_text())
        self.database.execute("CREATE DATABASE elsewhere TEMPLATE postgres")
        replica, copy = (Postgres(self, *SERVER_OPTIONS, name=it).start(self.primary) for it in ("replica", "copy"))
        copy.sql("SELECT pg_promote()")
        self.replica_url, self.copy_url = replica.url, copy.url
        port, _ = start_pgbouncer(self, self.primary.port, POOLER, "user=app password=gcache")
        self.pooler_url = f"postgres://{HOST}:{port}/postgres"
        start_redis(self, "redis")

    def generate_group(self):
        self.origin = self.primary.url_of("cache")
        groups = self.run(self.executable, "group", "init", "--origin", self.origin, "--statements", "shop.sql").stdout
        (self.directory / "groups.toml").write_text(groups)
        # No session check or DDL bypass expires during a scenario.
        (self.directory / "slow.toml").write_text(
            groups.replace("follow = true", 'follow = true\nmax_staleness = "1h"\nnear_cache = true')
        )
        self.primary.publish(self.executable, groups)
        issue_certificate(self)

    def start_gcache(self, topology):
        """Replaces gcache by `gcache serve` or three nodes, and a second frontend that requires TLS and a token."""
        if self.gcache:
            self.kill("secure", self.gcache.name)
        # The hooks identify the server among the origin's hosts, the first of which refuses connections.
        down = self.enter_context(socket.socket())
        down.bind((HOST, 0))
        flags = ["--origin", self.origin.replace("@", f"@{HOST}:{down.getsockname()[1]},")]
        flags += ["--groups=groups.toml"] if topology == "defaults" else ["--groups=slow.toml", *TIMEOUTS]
        command = ["dev", "--nodes=3"] if topology == "cluster" else ["serve", f"--data-dir={topology}"]
        self.gcache = Gcache(self, self.executable, *command, *flags, name=topology).wait_ready()
        self.resp_port = self.gcache.resp_port
        self.until("the frontend matches statements", self.matches_statements)
        secure = start_secure_frontend(self.gcache, *TIMEOUTS).wait_ready()
        self.secure_url = f"rediss://:{TOKEN}@{HOST}:{secure.resp_port}"

    def matches_statements(self):
        with contextlib.suppress(redis.RedisError), redis.Redis(HOST, self.resp_port) as client:
            return client.execute_command("GCACHE.QUERY", "shop", "SELECT name FROM items WHERE id = 1", "AFTER", "now")
