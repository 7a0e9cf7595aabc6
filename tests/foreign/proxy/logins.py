"""Logins that depend on the connection between the proxy and the server."""

import contextlib
import os
import socket
from concurrent.futures import ThreadPoolExecutor
from struct import pack

from testkit import HOST, Postgres, until

from .site import scenario
from .wire import TERMINATE, TIMEOUT_SECONDS, Wire, encode

IS_ENCRYPTED = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()"


def set_rules(server, *rules):
    loaded_at = server.sql("SELECT pg_conf_load_time()")
    (server.directory / "data/pg_hba.conf").write_text("\n".join([*rules, ""]))
    server.sql("SELECT pg_reload_conf()")
    until("the rules apply", lambda: server.sql("SELECT pg_conf_load_time()") != loaded_at)


def refusal(port, user, **options):
    try:
        Wire(port, user, **options).__exit__()
    except ConnectionRefusedError as error:
        return dict(error.args[0])
    return {}


@scenario
def a_client_may_announce_channel_binding(site):
    """Npgsql sends the flag `y` whenever it is offered none."""
    files = ["-keyout", "binding.key", "-out", "binding.crt"]
    site.run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=test", *files)
    tls = ["--tls-cert", str(site.directory / "binding.crt"), "--tls-key", str(site.directory / "binding.key")]
    server = Postgres(site, *tls, name="binding").start()
    upstream = f"postgres://{HOST}:{server.port}"

    def assert_refused(proxy):
        error = refusal(proxy.port, "postgres", binding_flag=b"y")
        assert error["C"] == "28000" and "announces channel binding" in error["M"], error

    with site.own_proxy(upstream=upstream) as proxy:
        # The server accepts only TLS.
        assert_refused(proxy)
        set_rules(server, "host all all all scram-sha-256")
        for flag, is_encrypted in (b"n", "t"), (b"y", "f"):
            with Wire(proxy.port, "postgres", binding_flag=flag) as wire:
                assert wire.value(IS_ENCRYPTED) == is_encrypted
        assert refusal(proxy.port, "unknown", binding_flag=b"y")["C"] == "28P01"
    with site.own_proxy(upstream=f"{upstream}?sslmode=require") as proxy:
        assert_refused(proxy)
    server.stop()


@scenario
def the_second_login_keeps_the_servers_error(site):
    """A driver retries after 53300, but not after 28000."""
    offer, error = ("R", pack("!i", 10) + b"SCRAM-SHA-256-PLUS\0SCRAM-SHA-256\0\0"), ("E", b"SFATAL\0C53300\0Mfull\0\0")
    with socket.create_server((HOST, 0)) as listener, ThreadPoolExecutor() as pool:
        listener.settimeout(TIMEOUT_SECONDS)
        with site.own_proxy(upstream=f"postgres://{HOST}:{listener.getsockname()[1]}") as proxy:
            refused = pool.submit(refusal, proxy.port, "app", binding_flag=b"y")
            for greeting in offer, error:
                with listener.accept()[0] as server:
                    if server.recv(1024) == pack("!ii", 8, 80877103):
                        server.sendall(b"N")
                        server.recv(1024)
                    server.sendall(encode([greeting]))
                    assert not server.recv(1024)
            assert refused.result()["C"] == "53300"


@scenario
def a_client_that_ends_before_its_startup_gets_no_error(site):
    for port in site.postgres.port, site.proxy.port:
        with socket.create_connection((HOST, port), TIMEOUT_SECONDS) as client:
            client.sendall(encode([TERMINATE]))
            assert not client.recv(1024)


@contextlib.contextmanager
def as_user(uid):
    os.seteuid(uid)
    try:
        yield
    finally:
        os.seteuid(0)


@scenario
def another_user_needs_a_password(site):
    """To the proxy, `trust` looks like `ident`, which would identify the proxy's user."""
    server = Postgres(site, name="trusting").start()
    server.sql("CREATE ROLE trusted LOGIN")
    set_rules(server, "host all trusted all trust", "host all all all scram-sha-256")
    with site.own_proxy(f"--socket-dir={site.directory}", upstream=f"postgres://{HOST}:{server.port}") as proxy:
        addresses = proxy.port, str(site.directory / f".s.PGSQL.{proxy.port}")
        assert not any(refusal(it, "trusted") for it in addresses)
        if os.geteuid() == 0:
            with as_user(65534):
                assert all("require a password" in refusal(it, "trusted").get("M", "") for it in addresses)
                assert not any(refusal(it, "postgres") for it in addresses)
    server.stop()
