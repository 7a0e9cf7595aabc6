"""Each limit of the proxy either relays the statement or gives the client an error."""

import contextlib
import socket
from struct import pack

from testkit import HOST, until

from .relaying import login_error, memory_bytes
from .site import EAGER, NAME, is_hit, scenario
from .wire import SYNC, TIMEOUT_SECONDS, Wire, bind, error_code, execute, parse, query


def long_reads(count, length, first=0):
    """Prepares reads that differ only in a comment."""
    return [*(parse(f"{NAME} /* {first + it:{length}} */", f"s{it}") for it in range(count)), SYNC]


@scenario
def at_the_file_limit_only_new_sessions_are_refused(site):
    site.warm(NAME)
    # A session takes two descriptors.
    for files in 100, 101:
        limit = ["prlimit", f"--nofile={files}"]
        with site.own_proxy(*EAGER, wrapper=limit) as proxy, contextlib.ExitStack() as stack:
            wires, refusal = [], None
            try:
                while len(wires) < files:
                    wires.append(stack.enter_context(Wire(proxy.port)))
            except ConnectionRefusedError as error:
                refusal = dict(error.args[0])
            assert refusal["C"] == "53300" and f"limit is {len(wires)}" in refusal["M"], refusal
            for mute in [stack.enter_context(socket.create_connection((HOST, proxy.port), 60)) for _ in range(4)]:
                assert b"C53300\0" in mute.recv(1024)
            until("a read is a hit", lambda proxy=proxy, wire=wires[1]: is_hit(proxy, wire, NAME))
            wires[0].send(query("SELECT pg_sleep(50)"))
            until("it sleeps", lambda: site.sql("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'"))
            wires[0].cancel()
            assert error_code(wires[0].until_ready()) == "57014"
            wires[0].socket.shutdown(socket.SHUT_RDWR)
            until("a session is free again", lambda proxy=proxy: not login_error(proxy.url_of("app")))


@scenario
def connections_share_their_prepared_statements(site):
    with site.own_proxy(*EAGER) as proxy, contextlib.ExitStack() as stack:
        wires = [stack.enter_context(Wire(proxy.port)) for _ in range(30)]
        before = memory_bytes(proxy)
        assert not any(error_code(it.run(long_reads(40, 50_000))) for it in wires)
        # Their texts have 57 MiB.
        assert memory_bytes(proxy) - before < 24 << 20
        until("a read is a hit", lambda: is_hit(proxy, wires[-1], [bind(name="s39"), execute(), SYNC]))


@scenario
def surplus_prepared_statements_are_relayed(site):
    run = [bind(name="s59"), execute(), SYNC]
    with site.own_proxy(*EAGER) as proxy, contextlib.ExitStack() as stack:
        site.warm(NAME, proxy=proxy)
        # Each has 3.4 MiB, and all exceed the proxy's limit.
        wires = [stack.enter_context(Wire(proxy.port)) for _ in range(40)]
        assert not any(error_code(it.run(long_reads(60, 60_000, 60 * number))) for number, it in enumerate(wires))
        assert not is_hit(proxy, wires[-1], run) and wires[-1].value(run) == "item 1"
        until("an earlier one is a hit", lambda: is_hit(proxy, wires[0], run))
        site.wait_for_log(proxy.name, "more prepared statements")


@scenario
def a_long_reply_to_a_check_is_discarded(site):
    prepare = (
        "SELECT count(run(format('PREPARE s%s AS SELECT', lpad(n::text, 60, '0')))) FROM generate_series(1, 9000) n"
    )
    site.warm(NAME)
    steps = [NAME, prepare, [parse(NAME, "a"), SYNC], NAME, "BEGIN", NAME, [bind(name="a"), execute(), SYNC], "COMMIT"]
    site.compare(steps, served=1)
    site.wait_for_log(site.proxy.name, "more prepared statements")


@scenario
def an_invalid_startup_gets_an_error(site):
    tls_request, tls_handshake = pack("!ii", 8, 80877103), b"\x16\x03\x01\x02"
    for start in pack("!i", 10_001), tls_handshake, tls_request * 3:
        with socket.create_connection((HOST, site.proxy.port), TIMEOUT_SECONDS) as client:
            client.sendall(start)
            assert b"C08P01\0" in client.makefile("rb").read(), start
