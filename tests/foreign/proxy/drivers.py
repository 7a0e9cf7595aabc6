"""Real drivers with their default settings get hits, and print what they print directly."""

import os
import sys
from pathlib import Path

from testkit import HOST, until

from .encryption import certificate
from .pairs import lone_proxy
from .site import SERVED, also_stored, scenario

HERE = Path(__file__).with_name("programs")
STACKS = Path.home() / ".cache/gcache/tools/hooks"
# Each program runs this many reads, half of them in transactions. JDBC and psycopg 3 prepare from the fifth on.
READS = 16
PSQL = "SELECT id, name, at, took FROM items WHERE shelf = 1 AND name LIKE 'item%' ORDER BY id;"


def programs(site):
    """Yields each driver's name, and its command without the last argument: the port."""
    script = site.directory / "reads.sql"
    script.write_text(f"{PSQL} BEGIN; {PSQL} COMMIT;" * (READS // 2))
    yield "psql", ["env", "PGPASSWORD=gcache", "psql", f"-Xf{script}", "-Uapp", f"-h{HOST}", "-dpostgres", "-p"]
    for name in "psycopg2", "psycopg", "psycopg-binary-format", "asyncpg", "asyncpg-without-cache":
        yield name, [sys.executable, HERE / "reads.py", name]
    for stack in "oldest", "newest":
        runtime = ["env", f"NODE_PATH={STACKS / stack}/node_modules", STACKS / stack / "bin/node"]
        yield f"node-postgres, {stack}", [*runtime, HERE / "reads.cjs"]
    if site.options.all_drivers:
        site.run("javac", "-d", site.directory, HERE / "Reads.java")
        yield "JDBC", ["java", "-Duser.timezone=Asia/Tokyo", "-cp", "/usr/share/java/postgresql.jar:.", "Reads"]
        yield "PDO", ["php", HERE / "reads.php"]
        yield "Ruby's pg", ["ruby", HERE / "reads.rb"]
        go = ["env", "GO111MODULE=off", "GOFLAGS=", f"GOPATH={os.environ.get('GOPATH', '')}:/usr/share/gocode", "go"]
        site.run(*go, "build", "-o", "pgx", HERE / "reads.go")
        yield "pgx", ["./pgx"]


@also_stored
def each_driver_gets_hits(site):
    for name, command in programs(site):
        expected = site.run(*command, str(site.postgres.port)).stdout
        assert expected.count("item 4") == READS, (name, expected)

        def is_served(name=name, command=command, expected=expected):
            before = site.proxy.outcomes()
            output = site.run(*command, str(site.proxy.port)).stdout
            assert output == expected, (name, output, expected)
            outcomes = site.proxy.outcomes() - before
            return outcomes["hit"] and sum(outcomes[it] for it in SERVED) == READS

        until(f"every read of {name} is served", is_served)
        print(f"served {READS} of {READS} reads: {name}")


@scenario
def each_driver_reuses_a_connection_with_and_without_tls(site):
    """Most drivers prefer TLS by default. The variables ask the others for it."""
    flags = certificate(site, "drivers")
    variables = ["env", "PGSSLMODE=require", "NODE_EXTRA_CA_CERTS=drivers.crt"]
    for name, command in programs(site):
        expected = site.run(*command, str(site.postgres.port)).stdout
        for tls, prefix in ([], []), (flags, variables):
            with lone_proxy(site, site.upstream, "--pool", *tls) as proxy:

                def is_reused(line=(*prefix, *command, str(proxy.port)), proxy=proxy, expected=expected):
                    assert site.run(*line).stdout == expected, line
                    return proxy.metric("pool_clients_total", outcome="reused")

                until(f"{name} gets a used connection", is_reused)
