"""A TCP relay that adds latency, or records the traffic, counts round trips, holds a reply and drops connections.

Tests use `Relay`. For latency, run relay.py HOST LISTEN_PORT TARGET_PORT ONE_WAY_SECONDS, which needs no privileges or
kernel module, unlike netem.
"""

import contextlib
import select
import socket
import socketserver
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

CHUNK_BYTES = 1 << 18
MAX_HELD_CHUNKS = 1024
SEND_TIMEOUT_SECONDS = 30


@dataclass
class Connection:
    sent: bytearray = field(default_factory=bytearray)
    received: bytearray = field(default_factory=bytearray)
    is_expired: bool = False
    is_refused: bool = False


class Relay(socketserver.ThreadingTCPServer):
    """Opens one connection to `target` per client connection, and closes each when the other closes."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, target: tuple[str, int], scheme: str = "http") -> None:
        super().__init__((target[0], 0), socketserver.BaseRequestHandler)
        self.target, self.round_trips = target, 0
        self.url = f"{scheme}://{target[0]}:{self.server_address[1]}"
        self.connections: list[Connection] = []
        # Called once, before the next reply is forwarded.
        self.before_reply: Callable[[], object] | None = None
        threading.Thread(target=self.serve_forever, args=[0.02], daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def count_sent(self, text: bytes) -> int:
        return sum(connection.sent.count(text) for connection in self.connections)

    def count_received(self, text: bytes) -> int:
        return sum(connection.received.count(text) for connection in self.connections)

    def refusals(self) -> int:
        return sum(connection.is_refused for connection in self.connections)

    def expire_connections(self) -> None:
        """Closes each open connection when its next request arrives, as if the idle timeout had just passed."""
        for connection in self.connections:
            connection.is_expired = True

    def finish_request(self, client: Any, _address: object) -> None:
        self.connections.append(connection := Connection())
        try:
            server = _connect(client, self.target)
        except ConnectionError:
            connection.is_refused = True
            return
        with server, contextlib.suppress(ConnectionError):
            self.forward(client, server, connection)

    def forward(self, client: socket.socket, server: socket.socket, connection: Connection) -> None:
        """Copies bytes in both directions. A subclass overrides it to parse a protocol."""
        last = None
        for source, chunk in _chunks([client, server]):
            if not chunk or connection.is_expired:
                return
            if source is client:
                self.round_trips += last is not client
                connection.sent += chunk
                server.sendall(chunk)
            else:
                if action := self.before_reply:
                    self.before_reply = None
                    action()
                connection.received += chunk
                client.sendall(chunk)
            last = source


def _connect(client: socket.socket, target: tuple[str, int]) -> socket.socket:
    server = socket.create_connection(target)
    for end in client, server:
        end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return server


def _chunks(
    sources: list[socket.socket], delay: float = 0, listener: socket.socket | None = None
) -> Iterator[tuple[socket.socket, bytes]]:
    """Yields each chunk `delay` seconds after it arrives. An empty chunk ends its source. `sources` may grow.

    `listener`, one of the sources, is yielded at once when a client is waiting.
    """
    held: deque[tuple[float, socket.socket, bytes]] = deque()
    while True:
        # `select` is used because epoll's timeouts are whole milliseconds.
        timeout = max(0, held[0][0] - time.monotonic()) if held else None
        for source in select.select(sources if len(held) < MAX_HELD_CHUNKS else [], [], [], timeout)[0]:
            if source is listener:
                yield source, b""
                continue
            due, chunk = time.monotonic() + delay, b""
            with contextlib.suppress(OSError):
                chunk = source.recv(CHUNK_BYTES)
            if not chunk:
                sources.remove(source)
            held.append((due, source, chunk))
        while held and held[0][0] <= time.monotonic():
            yield held.popleft()[1:]


def main(host: str, listen_port: int, target_port: int, delay: float) -> None:
    """Serves all connections on one thread, because threads that wait for the GIL would add to the delay."""
    # The default slack adds 50 µs to each timeout.
    Path("/proc/self/timerslack_ns").write_text("1")
    listener = socket.create_server((host, listen_port))
    sources = [listener]
    peers: dict[socket.socket, socket.socket] = {}

    def accept() -> None:
        server = _connect(client := listener.accept()[0], (host, target_port))
        for end, peer in (client, server), (server, client):
            end.settimeout(SEND_TIMEOUT_SECONDS)
            sources.append(end)
            peers[end] = peer

    print("listening", flush=True)
    for source, chunk in _chunks(sources, delay, listener):
        with contextlib.suppress(OSError):
            if source is listener:
                accept()
            elif chunk:
                peers[source].sendall(chunk)
            else:
                # A socket is closed with its last reference, once both directions have ended.
                peers.pop(source).shutdown(socket.SHUT_WR)


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]), float(sys.argv[4]))
