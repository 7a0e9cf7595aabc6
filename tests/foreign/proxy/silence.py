"""A server that stops answering ends its connections, and one that is only busy does not."""

import contextlib
import ctypes
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from struct import pack

from testkit import HOST, Relay, until

from .site import scenario
from .wire import SYNC, Wire, encode, error_code, extended, query, rows

SO_ATTACH_FILTER = 26
# The BPF program `ret #0`.
DROP_ALL = ctypes.create_string_buffer(pack("HBBI", 6, 0, 0, 0))
# Longer than each of the proxy's limits.
BUSY_SECONDS = 55
# The limits are below a minute. The rest is for a busy machine.
TIMEOUT_SECONDS = 90
# It exceeds the socket buffers on the way.
PIPELINE = [*extended("SELECT length($1)", b"x" * (32 << 20))]


def drop_packets(end):
    """The kernel no longer acknowledges anything for this socket. Unlike a firewall, that needs no privilege."""
    end.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, pack("HP", 1, ctypes.addressof(DROP_ALL)))


class Path(Relay):
    """The network between the proxy and the server."""

    def __init__(self, site):
        self.ends = []
        super().__init__((HOST, site.postgres.port), "postgres")

    def forward(self, client, server, connection):
        self.ends.append(client)
        super().forward(client, server, connection)

    def cut(self):
        for end in self.socket, *self.ends:
            with contextlib.suppress(OSError):
                drop_packets(end)


def exchange(wire, *messages):
    """Returns the replies up to an error, or to the last ReadyForQuery. It reads while it sends."""

    def send():
        with contextlib.suppress(OSError):
            wire.send(*messages)

    wire.socket.settimeout(TIMEOUT_SECONDS)
    threading.Thread(target=send, daemon=True).start()
    replies, count = [wire.receive()], sum(kind in "QS" for kind, _ in messages)
    while replies[-1][0] != "E" and sum(kind == "Z" for kind, _ in replies) < count:
        replies.append(wire.receive())
    return replies


ACCEPTING = threading.Lock()


def stall_login(listener, port, greeting):
    """Returns all that a client gets if the server sends only `greeting`."""
    with socket.create_connection((HOST, port), TIMEOUT_SECONDS) as client:
        # Otherwise this thread could accept another login's connection, and close it before that one times out.
        with ACCEPTING:
            client.sendall(pack("!ii", 18, 3 << 16) + b"user\0app\0\0")
            server = listener.accept()[0]
        with server:
            server.sendall(greeting)
            return client.makefile("rb").read()


@scenario
def a_silent_server_ends_each_wait_but_a_busy_one_does_not(site):
    """The cases run side by side, because each takes most of a minute."""
    with ThreadPoolExecutor(16) as pool, contextlib.ExitStack() as stack:
        enter = stack.enter_context
        path, frozen = enter(Path(site)), enter(socket.create_server((HOST, 0)))
        silent, healthy = (
            enter(site.own_proxy(upstream=path.url)),
            enter(site.own_proxy(f"--socket-dir={site.directory}")),
        )
        stalled = enter(site.own_proxy(upstream=f"postgres://{HOST}:{frozen.getsockname()[1]}?sslmode=disable"))
        idle, reading, waiting, blocked, closing = (enter(Wire(silent.port)) for _ in range(5))
        slow, pipelined = (enter(Wire(healthy.port)) for _ in range(2))
        addresses = healthy.port, str(site.directory / f".s.PGSQL.{healthy.port}")
        abandoned, half_closed = ([enter(Wire(it)) for it in addresses] for _ in range(2))
        stack.callback(site.sql, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'")

        busy, endless = (query(f"SELECT pg_sleep({BUSY_SECONDS})"), query("SELECT pg_sleep(3600)"))
        answers = [pool.submit(exchange, slow, busy), pool.submit(exchange, pipelined, busy, *PIPELINE)]
        logins = [pool.submit(stall_login, frozen, stalled.port, it) for it in (b"", encode([("R", bytes(4))]))]
        failures = [pool.submit(exchange, waiting, endless), pool.submit(exchange, blocked, endless, *PIPELINE)]
        for wire in abandoned:
            wire.send(endless)
            wire.__exit__()
        for wire in half_closed:
            wire.socket.settimeout(TIMEOUT_SECONDS)
            wire.send(busy)
            wire.socket.shutdown(socket.SHUT_WR)
        sleeping = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
        until("the statements run", lambda: site.sql(sleeping) == "8")
        path.cut()
        failures += [pool.submit(exchange, idle), pool.submit(exchange, reading, *extended("SELECT 1"), SYNC)]
        closing.send(query("SELECT 1"))
        closing.socket.shutdown(socket.SHUT_RDWR)
        waiting.cancel()

        assert [error_code(it.result()) for it in failures] == ["08006"] * 4
        assert all(b"C57P03\0" in it.result() and b"timed out" in it.result() for it in logins)
        assert [rows(it.result()) for it in answers] == [[[b""]], [[b""], [b"%d" % (32 << 20)]]]
        assert [rows(it.until_ready()) for it in half_closed] == [[[b""]]] * 2
        until("only two sessions remain", lambda: [it.metric("connections") for it in (silent, healthy)] == [0, 2])
