"""A mock of a frontend's RESP port, for replies that a real frontend cannot be made to send on demand."""

import contextlib
import socket
import socketserver
import time

SILENT = b""
HEALTHY = None
VALUE = 42
REPLIES = {
    b"HELLO": b"%3\r\n+server\r\n+gcache\r\n+version\r\n+7.2.4\r\n+proto\r\n:3\r\n",
    b"GET": b"$2\r\n%d\r\n" % VALUE,
    b"DEL": b":1\r\n",
}


class MockFrontend(socketserver.ThreadingTCPServer):
    """Answers GET and DEL with `reply`, which a test may change. With `at_accept`, sends it at once and closes.

    A test may also set `commands`, which get `reply`, and `delay_seconds`, which each of them takes.
    """

    daemon_threads = True
    request_queue_size = 256
    commands = (b"GET", b"DEL")
    delay_seconds = 0.0

    def __init__(self, reply: bytes | None, at_accept: bool = False) -> None:
        super().__init__(("127.0.0.1", 0), Connection)
        self.url = "redis://{}:{}".format(*self.server_address)
        self.reply, self.at_accept = reply, at_accept
        self.connections: list[Connection] = []

    def count(self, command: bytes) -> int:
        return sum(connection.commands.count(command) for connection in self.connections)

    def close_connections(self) -> None:
        for connection in self.connections:
            with contextlib.suppress(OSError):
                connection.request.shutdown(socket.SHUT_RDWR)


class Connection(socketserver.StreamRequestHandler):
    server: MockFrontend
    disable_nagle_algorithm = True

    def handle(self) -> None:
        self.commands: list[bytes] = []
        self.is_open = True
        self.server.connections.append(self)
        with contextlib.suppress(OSError):
            if self.server.at_accept:
                self.wfile.write(self.server.reply)
            else:
                self.serve()
        self.is_open = False

    def serve(self) -> None:
        while header := self.rfile.readline():
            command, *_ = [self.read_argument() for _ in range(int(header[1:]))]
            reply = self.server.reply
            if reply is HEALTHY or command not in self.server.commands:
                reply = REPLIES.get(command, b"+OK\r\n")
            self.commands.append(command)
            if command in self.server.commands:
                time.sleep(self.server.delay_seconds)
            self.wfile.write(reply)
            if b"too-many-connections" in reply:
                # As a frontend does. Closing with unread input could discard the reply.
                self.request.shutdown(socket.SHUT_WR)
                self.rfile.read()

    def read_argument(self) -> bytes:
        length = int(self.rfile.readline()[1:])
        return self.rfile.read(length + 2)[:length]
