"""Tests the driver hooks as a user adopts them: install, record, generate a group, then verify and serve."""

import contextlib
import os
import socket
import subprocess
import sys
from pathlib import Path

import psycopg
from cluster import ROOT
from resp.servers import HOST, TOKEN, issue_certificate, spawn, wait_for

from . import rules
from .application import COMMANDS, Application, Site

HERE = Path(__file__).parent
# Long enough that a busy machine causes no failure or fallback.
TIMEOUTS = ["resp.deadline=1m", "changes.wait=20s", "pipeline.ping_timeout=1m"]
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


def check(executable, folder):
    folder.mkdir()
    executable = Path(executable).resolve()

    def run(*command):
        done = subprocess.run(command, cwd=folder, text=True, capture_output=True)
        assert done.returncode == 0, (command, done.stderr)
        return done.stdout

    with contextlib.ExitStack() as stack:

        def start(name, *command):
            return stack.enter_context(spawn(folder, name, *command))

        def start_postgres(name, *options):
            log = start(name, ROOT / "tests/postgres", "--port", "0", "--until-eof", *options, *SERVER_OPTIONS)
            return wait_for(log, r"(postgres://\S+)\n")

        pip = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--target=python"]
        run(*pip, "--no-index", "--no-deps", "--no-build-isolation", ROOT / "clients/django")
        npm = ["npm", "install", "--offline", "--no-audit", "--no-fund", "--install-links", "--prefix=."]
        run(*npm, ROOT / "clients/node-postgres")
        for name in "pg", "knex", "drizzle-orm":
            (folder / "node_modules" / name).symlink_to(Path(os.environ["NODE_MODULES"], "node_modules", name))
        for script in HERE.glob("*.mjs"):
            (folder / script.name).write_text(script.read_text())

        url = start_postgres("primary")
        database = stack.enter_context(psycopg.connect(url, autocommit=True))
        database.execute((HERE / "schema.sql").read_text())
        database.execute("CREATE DATABASE elsewhere TEMPLATE postgres")
        site = Site(folder, database, url, replica_url=start_postgres("replica", "--follow", url))
        with socket.create_server((HOST, 0)) as listener:
            port = listener.getsockname()[1]
        (folder / "pooler.ini").write_text(POOLER.format(host=HOST, port=database.info.port, listen_port=port))
        # PgBouncer refuses to run as root.
        user = ["--user=nobody"] * (os.geteuid() == 0)
        wait_for(start("pooler", "/usr/sbin/pgbouncer", *user, "pooler.ini"), "(process up)")
        site.pooler_url = f"postgres://{HOST}:{port}/postgres"

        for language in COMMANDS:
            with Application(site, language, mode="record", file="shop.sql") as app:
                site.results[language] = app.call("workload")
                for statement in rules.LISTED:
                    app.sql(*statement)
        groups = run(executable, "group", "init", "--origin", url, "--statements", "shop.sql")
        # No session check or DDL bypass expires during a test.
        (folder / "groups.toml").write_text(groups.replace("follow = true", 'follow = true\nmax_staleness = "1h"'))
        (folder / "follow.sql").write_text(run(executable, "changes", "sql", "groups.toml", "--origin", url))
        run("psql", "-Xq", "-v", "ON_ERROR_STOP=1", "-f", "follow.sql", url)

        common = ["--host", HOST, "--port=0", "--admin-port=0", "--resp-port=0", *(f"--set={it}" for it in TIMEOUTS)]
        # The hooks identify the server among the origin's hosts, the first of which refuses connections.
        down = stack.enter_context(socket.socket())
        down.bind((HOST, 0))
        origin = url.replace("@", f"@{HOST}:{down.getsockname()[1]},")
        dev = start("dev", executable, "dev", *common, "--nodes=1", "--origin", origin, "--groups=groups.toml")
        site.resp_port = int(wait_for(dev, r"redis://[\d.]+:(\d+).*Ctrl-C stops"))
        issue_certificate(folder)
        settings = "access=all tokens=name=app;env=TOKEN tls_certificate=server.pem tls_key=server.key drain_delay=0s"
        common += ["--seeds", wait_for(dev, r"--seeds (\S+)"), *(f"--set=frontend.{it}" for it in settings.split())]
        address = wait_for(start("secure", executable, "frontend", *common), r"resp=([\d.]+:\d+)\s")
        site.secure_url = f"rediss://:{TOKEN}@{address}"

        for language in COMMANDS:
            rules.check(site, language)
            print(f"hooks: {language} follows the rules", flush=True)
        rules.prefetched_and_reused_answers_are_current(site)
        with psycopg.connect(site.replica_url, autocommit=True) as replica:
            replica.execute("SELECT pg_promote()")
        for language in COMMANDS:
            rules.a_copy_of_the_database_is_not_served(site, language)
