"""A TCP relay that records the traffic, counts round trips, and can delay a reply or drop connections."""

import contextlib
import select
import socket
import socketserver
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any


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
            server = socket.create_connection(self.target)
        except ConnectionError:
            connection.is_refused = True
            return
        with server, contextlib.suppress(ConnectionError):
            self.forward(client, server, connection)

    def forward(self, client: socket.socket, server: socket.socket, connection: Connection) -> None:
        """Copies bytes in both directions. A subclass overrides it to parse a protocol."""
        for end in client, server:
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        last = None
        while True:
            source = select.select([client, server], [], [])[0][0]
            if not (data := source.recv(65536)) or connection.is_expired:
                return
            if source is client:
                self.round_trips += last is not client
                connection.sent += data
                server.sendall(data)
            else:
                if action := self.before_reply:
                    self.before_reply = None
                    action()
                connection.received += data
                client.sendall(data)
            last = source
