"""A proxy without a group, and pairs of connections that compare it with its server.

A busy machine can make the proxy pause a read as slower, so a test waits until a read is prepared. Each case has a new
role, because the proxy also pauses a role whose prepared statements fail often.
"""

import contextlib
import functools
import itertools
from pathlib import Path
from string import Template

from testkit import HOST, Postgres, Proxy, until

from .wire import Wire, error_code, extended, query

SETTINGS = ["jit=off", "max_parallel_workers_per_gather=0", "autovacuum=off"]
SHARED = """CREATE ROLE auditor; CREATE ROLE guest; CREATE ROLE app LOGIN PASSWORD 'gcache';
    ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO PUBLIC;
    CREATE SCHEMA kept; GRANT USAGE ON SCHEMA kept TO PUBLIC; CREATE TABLE kept.log (n int);
    ALTER EXTENSION pg_stat_statements SET SCHEMA kept"""
TABLES = Template(Path(__file__).with_name("plain.sql").read_text())
OPENINGS = [[], ["BEGIN"], ["BEGIN", "INSERT INTO kept.log VALUES (1)"]]
# Enough for a new connection to prepare a read, and for the server to choose a generic plan.
REPEATS, CUSTOM_PLANS = 18, 5
# The proxy's reads, without their guards. It does not take VALUES for a read.
PREPARED = """VALUES ((SELECT coalesce({}, '0') FROM pg_catalog.pg_prepared_statements
    WHERE name ~ '^_gcache_proxy_[0-9]+$' AND statement !~ '^WITH _gcache_proxy'))"""
RETRIES = itertools.count(1)
LOADED_AT = "SELECT extract(epoch FROM pg_conf_load_time())"


def simple(sql, value):
    return sql.replace("$1", f"'{value}'" if isinstance(value, str) else str(value))


def unnamed(sql, value):
    return extended(sql, *[value] * ("$1" in sql))


FORMS = [simple, unnamed]


def hidden(command):
    """The command in a form that the proxy does not recognize."""
    return f"DO $do$ BEGIN EXECUTE $it${command}$it$; END $do$"


def send(wire, step):
    wire.send(*[query(step)] if isinstance(step, str) else step)


def succeed(wire, *steps):
    for step in steps:
        assert not error_code(replies := wire.run(step)), (step, replies)


def prepared_runs(wire):
    return int(wire.value(PREPARED.format("sum(generic_plans + custom_plans)")))


def is_prepared(wire, step):
    """Runs the step twice, because one execution can be a sample of the original."""
    before = prepared_runs(wire)
    succeed(wire, step, step)
    return prepared_runs(wire) > before


def warm(wires, steps):
    """Repeats the steps, which have one shape, until each connection runs them as a prepared statement."""

    def is_warm(wire):
        before = prepared_runs(wire)
        succeed(wire, *(steps[it % len(steps)] for it in range(REPEATS)))
        return prepared_runs(wire) > before + CUSTOM_PLANS and is_prepared(wire, steps[0])

    def start_over():
        """A pause can last minutes, but does not apply to a session with other settings."""
        setting = f"SET geqo_generations = {next(RETRIES)}"
        for wire in wires:
            succeed(wire, setting)

    until(f"{steps[0]} is prepared", lambda: all(map(is_warm, wires)), pause=start_over)


class Pair(contextlib.ExitStack):
    def __init__(self, proxy, server, role, **parameters):
        super().__init__()
        self.role = role
        self.proxied, self.direct = (self.enter_context(Wire(it.port, role, **parameters)) for it in (proxy, server))

    def same(self, step, is_reloaded=False):
        """Returns the replies, which must be equal. After a reload, ParameterStatus may have any position."""
        expected, replies = (
            sorted(wire.run(step), key=lambda it: is_reloaded and it[0] == "S") for wire in (self.direct, self.proxied)
        )
        assert replies == expected, (step, replies, expected)
        return replies

    def succeed(self, *steps):
        for step in steps:
            assert not error_code(replies := self.same(step)), (step, replies)

    def warm(self, *steps):
        warm([self.proxied], steps)


@functools.cache
def own_server(site):
    """Keeps these scenarios' migrations, reloads and errors away from the others."""
    server = Postgres(site, "--", *(f"-c{it}" for it in SETTINGS), name="plain").start()
    server.sql(SHARED)
    return server


@contextlib.contextmanager
def lone_proxy(site, upstream, *flags):
    proxy = Proxy(site, site.executable, upstream, *flags, name=f"proxy-{next(site.numbers)}")
    try:
        yield proxy.wait_ready()
    finally:
        if proxy.name in site.servers:
            site.kill(proxy.name)


class Lab(contextlib.ExitStack):
    """A new proxy, and a superuser's direct connection."""

    def __init__(self, site, *flags):
        super().__init__()
        self.site, self.server, self.has_reloaded = site, own_server(site), False
        self.admin = self.enter_context(Wire(self.server.port, "postgres"))
        self.proxy = self.new_proxy(self.server.port, *flags)
        # All roles share it, so that no password is hashed again.
        self.verifier = self.admin.value("SELECT rolpassword FROM pg_authid WHERE rolname = 'app'")

    def new_proxy(self, port, *flags):
        return self.enter_context(lone_proxy(self.site, f"postgres://{HOST}:{port}", *flags))

    def sql(self, script):
        succeed(self.admin, script)

    def reset(self, setup=""):
        """Creates the tables again, and returns a new role."""
        role = f"role_{next(self.site.numbers)}"
        self.sql(f"{TABLES.substitute(role=role, verifier=self.verifier)} {setup.replace('$role', role)}")
        return role

    def pair(self, setup=""):
        return Pair(self.proxy, self.server, self.reset(setup))

    def reload(self, command):
        """Returns once every backend has the signal. The server accepts no connection while it sends them."""
        before, self.has_reloaded = self.admin.value(LOADED_AT), True
        succeed(self.admin, command, "SELECT pg_reload_conf()")

        def is_reloaded():
            with Wire(self.server.port) as wire:
                return wire.value(LOADED_AT) != before

        until("the server has reloaded", is_reloaded)

    def wait_for_lock(self, wire):
        waits = f"SELECT count(*) FROM pg_locks WHERE pid = {wire.pid} AND NOT granted"
        until("the read waits", lambda: self.admin.value(waits) == "1", pause=lambda: self.site.sleep(0.005))

    def errors(self, text=b""):
        """How many errors that start with the text the server has logged."""
        return (self.server.directory / "log").read_bytes().count(b"ERROR:  " + text)

    def count_reasons(self, words):
        return sum(words in (it["reason"] or "") for it in self.proxy.report()["statements"])

    def check_all(self, check, cases):
        """Runs every case, and then raises all failures."""
        failures = []
        for case in cases:
            try:
                check(self, *case)
            except Exception as error:
                error.add_note(f"in {case}")
                failures.append(error)
            self.sql("ROLLBACK")
            if self.has_reloaded:
                self.reload("ALTER SYSTEM RESET ALL")
                self.has_reloaded = False
        if failures:
            raise ExceptionGroup("cases have failed", failures)
