"""What the proxy only forwards, its limits, and its start and stop."""

import contextlib
import re
import signal
import socket
import threading
from pathlib import Path

import psycopg
from testkit import HOST, Postgres, fetch, free_ports, until

from .site import COUNTER, EAGER, NAME, also_stored, scenario
from .wire import FLUSH, SYNC, Wire, bind, encode, error_code, execute, extended, parse, query

COPY = "COPY counters FROM STDIN"
DONE = ("c", b"")
OWN_HOSTS = ["localhost", "0.0.0.0", "127.1", "[::ffff:127.0.0.1]"]


def memory_bytes(proxy, field="VmRSS"):
    return 1024 * int(re.search(rf"{field}:\s*(\d+)", Path(f"/proc/{proxy.process.pid}/status").read_text())[1])


def login_error(url):
    try:
        psycopg.connect(url).close()
    except psycopg.OperationalError as error:
        return str(error)
    return ""


@also_stored
def copy_and_pipelines_leave_the_connection_cacheable(site):
    site.warm(NAME)
    row, bad = ("d", b"20\t1\n"), ("d", b"x\n")
    failing = [parse("SELECT 1 / 0"), bind(), execute(), parse(NAME), bind(), execute(), SYNC]
    steps = ["BEGIN", [query(COPY), row, DONE], "ROLLBACK", [query(COPY), bad, DONE], "COPY items TO STDOUT"]
    site.compare([*steps, failing + extended(NAME), [*extended(NAME), query("SELECT 2")], NAME], served=1)
    with site.connect() as wire:
        # The server ignores the first Sync.
        wire.run("BEGIN")
        wire.send(*extended(COPY), row, DONE, SYNC)
        assert ("C", b"COPY 1\0") in wire.until_ready()
        wire.run("ROLLBACK")
        hits = site.proxy.outcomes()["hit"]
        until("a read is a hit", lambda: wire.run(NAME) and site.proxy.outcomes()["hit"] > hits)
        wire.send(*extended(COPY), bad, DONE, SYNC)
        assert error_code(wire.until_ready()) == "22P02"
        assert wire.value(NAME) == "item 1"


@also_stored
def a_batch_may_arrive_in_single_bytes(site):
    site.warm(NAME)
    [expected] = site.compare([extended(NAME)], served=1)
    with site.connect() as wire:
        for byte in encode(extended(NAME)):
            wire.socket.sendall(bytes([byte]))
        assert wire.until_ready() == expected
        # The proxy does not wait for a Sync.
        wire.send(parse(NAME), bind(), execute(), FLUSH)
        assert [wire.receive()[0] for _ in range(4)] == list("12DC")


@scenario
def a_batch_without_its_sync_reaches_the_server(site):
    site.warm(NAME)
    with site.connect(application_name="unsynced") as wire:
        wire.send(*extended(NAME)[:-1])
        locks = "SELECT count(*) FROM pg_locks JOIN pg_stat_activity USING (pid) WHERE application_name = 'unsynced'"
        # Its Parse locks only the table.
        until("the server runs the read", lambda: int(site.sql(f"{locks} AND relation = 'items_pkey'::regclass")))


@scenario
def notifications_and_cancel_requests_arrive(site):
    with site.connect() as wire:
        wire.run("LISTEN news")
        wire.run(NAME)
        site.sql("NOTIFY news, 'now'")
        assert wire.receive()[1].endswith(b"news\0now\0")
        wire.send(query("SELECT pg_sleep(50)"))
        until("it sleeps", lambda: site.sql("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'"))
        wire.cancel()
        assert error_code(wire.until_ready()) == "57014"
    with site.connect("postgres", replication="database") as wire:
        assert wire.value("IDENTIFY_SYSTEM").isdigit()


@scenario
def the_server_judges_logins_and_malformed_input(site):
    assert "password authentication failed" in login_error(site.proxy.url_of("app").replace(":gcache@", ":wrong@"))
    for garbage in b"?\0\0\0\x04", b"Q\0\0\0\x01", b"Q\xff\xff\xff\xff", encode([("Q", b"SELECT FROM items")]):
        replies = []
        for wire in site.direct(), site.connect():
            with wire:
                wire.socket.sendall(garbage)
                wire.socket.shutdown(socket.SHUT_WR)
                replies.append(wire.file.read())
        assert replies[0] == replies[1], (garbage, replies)


@scenario
def large_transfers_and_slow_readers_need_little_memory(site):
    size, line = 1 << 26, b"1" + b" " * 8190 + b"\n"
    with site.own_proxy(*EAGER) as proxy, Wire(proxy.port) as wire:
        before = memory_bytes(proxy, "VmHWM")
        wire.send(query(f"SELECT repeat('x', {size})"))
        is_blocked = f"SELECT 1 FROM pg_stat_activity WHERE pid = {wire.pid} AND wait_event = 'ClientWrite'"
        until("the server waits for the client", lambda: site.sql(is_blocked))
        assert len(dict(wire.until_ready())["D"]) > size
        assert wire.value(extended("SELECT length($1)", b"x" * size)) == str(size)
        wire.run([*[parse(f"SELECT 1 FROM items /* {'x' * 60_000} */")] * 800, SYNC])
        wire.run("CREATE TEMP TABLE copied (n int)")
        assert ("C", b"COPY 8192\0") in wire.run([query("COPY copied FROM STDIN"), *[("d", line)] * 8192, DONE])
        assert memory_bytes(proxy, "VmHWM") - before < 16 << 20


@scenario
def sigterm_closes_connections_between_transactions(site):
    with site.own_proxy(*EAGER) as proxy, Wire(proxy.port) as idle, Wire(proxy.port) as busy:
        busy.run("BEGIN; UPDATE counters SET n = 7 WHERE id = 1")
        del site.servers[proxy.name]
        proxy.process.send_signal(signal.SIGTERM)
        assert error_code([idle.receive()]) == "57P01"
        assert "shutting down" in login_error(proxy.url_of("app"))
        assert busy.value(COUNTER) == "7"
        assert ("C", b"COMMIT\0") in busy.run("COMMIT")
        assert error_code([busy.receive()]) == "57P01"
        assert proxy.process.wait(60) == 0
    assert site.sql(f"{COUNTER}; UPDATE counters SET n = 0") == "7"


@scenario
def a_unix_socket_serves_hits(site):
    with site.own_proxy(*EAGER, f"--socket-dir={site.directory}") as proxy:
        url = f"postgres://app:gcache@/postgres?host={site.directory}&port={proxy.port}"
        with psycopg.connect(url, autocommit=True) as connection:
            until("a read is a hit", lambda: connection.execute(NAME) and proxy.outcomes()["hit"])
        site.stop(proxy.name)
    assert not list(site.directory.glob(f".s.PGSQL.{proxy.port}"))


@scenario
def without_a_server_clients_try_their_next_host(site):
    with site.own_proxy(upstream=f"postgres://{HOST}:{free_ports(1)[0]}") as proxy:
        assert "gcache proxy cannot connect to PostgreSQL" in login_error(proxy.url_of("app"))
        assert not login_error(f"postgres://app:gcache@{HOST}:{proxy.port},{HOST}:{site.postgres.port}/postgres")
        assert "[!] upstream" in fetch(f"{proxy.admin}/readyz?verbose")


@scenario
def the_servers_certificate_is_verified(site):
    for name in "server", "stranger":
        files = ["-keyout", f"{name}.key", "-out", f"{name}.crt"]
        subject = ["-subj", "/CN=test", "-addext", f"subjectAltName=IP:{HOST}"]
        site.run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", *subject, *files)
    tls = ["--tls-cert", str(site.directory / "server.crt"), "--tls-key", str(site.directory / "server.key")]
    server = Postgres(site, *tls, name="encrypted").start()
    upstream = f"postgres://{HOST}:{server.port}?sslmode=verify-full&sslrootcert="
    with site.own_proxy(upstream=upstream + "stranger.crt") as proxy:
        assert "certificate" in login_error(proxy.url_of("postgres"))
    with site.own_proxy(upstream=upstream + "server.crt") as proxy, contextlib.ExitStack() as stack:
        # libpq refuses an offer of channel binding without TLS.
        connection = stack.enter_context(psycopg.connect(proxy.url_of("postgres"), autocommit=True))
        assert connection.execute("SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()").fetchone() == (True,)
        assert len(connection.execute("SELECT %s", ["x" * (1 << 22)]).fetchone()[0]) == 1 << 22
        sleeping = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
        threading.Thread(
            target=lambda: until("it sleeps", lambda: server.sql(sleeping)) and connection.cancel()
        ).start()
        with contextlib.suppress(psycopg.errors.QueryCanceled):
            assert not connection.execute("SELECT pg_sleep(50)")
    server.stop()


@scenario
def unsafe_flags_are_refused(site):
    for flags, cause in [
        (["--upstream=postgres://app:hunter2@db"], "password is not allowed"),
        (["--upstream=postgres:///app"], "TCP host"),
        (["--upstream=postgres://db?channel_binding=require"], "remove it"),
        *(([f"--upstream=postgres://{it}:9432"], "own address") for it in OWN_HOSTS),
        ([f"--upstream={site.upstream}", "--host=0.0.0.0"], "loopback"),
        ([f"--upstream={site.upstream}", "--cache=redis://:hunter2@localhost"], "--token-file"),
        ([f"--upstream={site.upstream}", "--token-file=missing"], "cannot read"),
    ]:
        done = site.run(site.executable, "proxy", "--group=app", *flags, check=False)
        assert done.returncode == 2 and cause in done.stderr and "hunter2" not in done.stderr, done
