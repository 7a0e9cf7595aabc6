"""Clients with TLS, on this machine and on others."""

import ctypes
import fcntl
import os
import signal
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from struct import pack

from testkit import HOST, Postgres

from .logins import IS_ENCRYPTED, refusal, set_rules
from .pairs import Lab, lone_proxy, simple, warm
from .site import scenario
from .wire import Wire, error_code, query

CLONE_NEWNET, SIOCSIFFLAGS, SIOCSIFADDR, IFF_UP = 0x40000000, 0x8914, 0x8916, 1
# It exists only in the test's own network namespace.
REMOTE = "192.0.2.1"


def certificate(site, name, curve="P-256", digest="sha256"):
    """Writes a new one, and returns the proxy's flags."""
    key = ["-newkey", "ec", "-pkeyopt", f"ec_paramgen_curve:{curve}", "-noenc", "-keyout", f"{name}.key", f"-{digest}"]
    names = ["-subj", f"/CN={name}", "-addext", f"subjectAltName=DNS:localhost,IP:{HOST},IP:{REMOTE}"]
    site.run("openssl", "req", "-x509", *key, *names, "-out", f"{name}.crt")
    return [f"--tls-certificate={name}.crt", f"--tls-key={name}.key"]


def trusting(site, name, *protocols):
    context = ssl.create_default_context(cafile=site.directory / f"{name}.crt")
    context.set_alpn_protocols(protocols)
    return context


@scenario
def a_login_has_tls_on_both_connections(site):
    certificate(site, "database", "P-384", "sha384")
    files = ["--tls-cert", f"{site.directory}/database.crt", "--tls-key", f"{site.directory}/database.key"]
    server, flags = Postgres(site, *files, name="encrypted").start(), certificate(site, "proxy")
    upstream = f"postgres://{HOST}:{server.port}?sslmode=verify-full&sslrootcert=database.crt"
    for pool in [], ["--pool"]:
        with lone_proxy(site, upstream, *flags, *pool) as proxy:
            for mode in "require", "verify-full&sslrootcert=proxy.crt":
                url = f"{proxy.url_of('postgres')}?sslmode={mode}"
                assert site.run("psql", "-XAtc", IS_ENCRYPTED, url).stdout == "t\n"
            direct = {"tls": trusting(site, "proxy", "postgresql"), "is_direct": True}
            for options in [{"tls": trusting(site, "proxy")}, direct] + [{}] * len(pool):
                # Npgsql has this flag.
                with Wire(proxy.port, "postgres", binding_flag=b"y", **options) as wire:
                    assert wire.value(IS_ENCRYPTED) == "t"
                    assert len(wire.value("SELECT repeat('x', 20000000)")) == 20_000_000
                assert refusal(proxy.port, "postgres", password="wrong", **options)["C"] == "28P01"
    server.stop()


@scenario
def direct_tls_needs_alpn_and_no_plain_byte_counts_as_encrypted(site):
    def fails(connect):
        try:
            connect()
        except OSError:
            return True
        return False

    with Lab(site, *certificate(site, "proxy")) as lab:
        for protocols in [], ["h2"]:
            assert fails(lambda it=protocols: Wire(lab.proxy.port, tls=trusting(site, "proxy", *it), is_direct=True))
        with socket.create_connection((HOST, lab.proxy.port), 60) as client:
            client.sendall(pack("!ii", 8, 80877103) + pack("!ii", 18, 3 << 16) + b"user\0app\0\0")
            assert client.recv(1) == b"S"
            assert fails(lambda: trusting(site, "proxy").wrap_socket(client, server_hostname=HOST))


@scenario
def a_session_with_tls_prepares_and_cancels_and_outlasts_its_certificate(site):
    with Lab(site, *certificate(site, "proxy"), "--pool") as lab:
        with Wire(lab.proxy.port, lab.reset(), tls=trusting(site, "proxy")) as wire:
            certificate(site, "proxy")
            lab.proxy.process.send_signal(signal.SIGHUP)
            site.wait_for_log(lab.proxy.name, "TLS certificate reloaded")
            warm([wire], [simple("SELECT code FROM t WHERE id = $1", it) for it in (1, 2)])
            lab.sql("BEGIN; LOCK t")
            wire.send(query("TABLE t"))
            lab.wait_for_lock(wire)
            wire.cancel()
            assert error_code(wire.until_ready()) == "57014"
            lab.sql("COMMIT")
        renewed = trusting(site, "proxy")
        (site.directory / "proxy.key").write_text("half of a key")
        lab.proxy.process.send_signal(signal.SIGHUP)
        site.wait_for_log(lab.proxy.name, "keeping the previous one")
        assert not refusal(lab.proxy.port, "app", tls=renewed)


@scenario
def a_network_address_needs_a_usable_certificate(site):
    certificate(site, "other")
    own, _ = certificate(site, "proxy")
    for flags, message in [
        (["--host=0.0.0.0"], "add --tls-certificate and --tls-key"),
        ([own], "--tls-key"),
        ([own, "--tls-key=other.key"], "failed to load --tls-certificate"),
        ([own, "--tls-key=missing.key"], "--tls-key"),
    ]:
        done = site.run(site.executable, "proxy", f"--upstream={site.upstream}", *flags, check=False)
        assert done.returncode == 2 and message in done.stderr, (flags, done.stderr)


def enter_new_network():
    """Applies to this thread, and to the processes that it starts."""
    assert not ctypes.CDLL(None).unshare(CLONE_NEWNET), "root may not create a network namespace"
    with socket.socket() as control:
        fcntl.ioctl(control, SIOCSIFFLAGS, pack("16sH22x", b"lo", IFF_UP))
        fcntl.ioctl(control, SIOCSIFADDR, pack("16sH2x4s16x", b"lo:1", socket.AF_INET, socket.inet_aton(REMOTE)))


@scenario
def a_remote_client_needs_tls_and_a_password(site):
    def check():
        enter_new_network()
        server, flags = Postgres(site, name="remote").start(), [*certificate(site, "proxy"), "--host=0.0.0.0"]
        server.sql("CREATE ROLE trusted LOGIN")
        set_rules(server, "host all trusted all trust", "host all all all scram-sha-256")
        remote = {"host": REMOTE, "tls": trusting(site, "proxy")}
        for pool in [], ["--pool"]:
            with lone_proxy(site, f"postgres://{HOST}:{server.port}", *flags, *pool) as proxy:
                assert not refusal(proxy.port, "trusted") and not refusal(proxy.port, "postgres", **remote)
                assert "only with TLS" in refusal(proxy.port, "postgres", host=REMOTE)["M"]
                for database in "postgres", "missing":
                    assert "require a password" in refusal(proxy.port, "trusted", database=database, **remote)["M"]
                with socket.create_connection((REMOTE, proxy.port), 60) as client:
                    client.sendall(pack("!ii", 8, 1234 << 16 | 9432))
                    assert b"only root" in client.recv(1024)
        own = ["proxy", f"--upstream=postgres://{REMOTE}:9432", *flags]
        assert "own address" in site.run(site.executable, *own, check=False).stderr
        server.stop()

    if os.geteuid():
        print("skipped: only root can create a network namespace")
        return
    with ThreadPoolExecutor(1) as thread:
        thread.submit(check).result()
