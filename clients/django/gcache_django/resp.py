"""A minimal RESP2 client. A page sends dozens of commands, so redis-py's overhead per command would slow it down."""

import os
import socket
import ssl
from contextlib import suppress
from typing import Any
from urllib.parse import unquote, urlsplit

from .failures import is_interruption
from .waiting import Wait

Command = tuple[str | bytes, ...]
RECEIVE_BYTES = 65536


class ReplyError(Exception):
    pass


def _encode(command: Command) -> bytes:
    parts = [part.encode() if isinstance(part, str) else part for part in command]
    return b"*%d\r\n%b" % (len(parts), b"".join([b"$%d\r\n%b\r\n" % (len(part), part) for part in parts]))


class Connection:
    def __init__(self, stream: socket.socket, timeout: float) -> None:
        self._socket, self._timeout, self._buffer = stream, timeout, bytearray()

    def exchange(self, commands: list[Command], wait: Wait | None = None) -> list[Any]:
        """Raises the first command's error, and returns those of the others.

        Closes the connection after any failure, so that no later command gets these replies.
        """
        try:
            self._socket.settimeout(self._timeout)
            self._socket.sendall(b"".join(map(_encode, commands)))
            if wait:
                wait.until(self._receive)
            if isinstance(first := self._read(), ReplyError):
                raise first
            return [first, *(self._read() for _ in commands[1:])]
        except BaseException:
            self._socket.close()
            raise

    def _receive(self, timeout: float) -> bool:
        self._socket.settimeout(timeout)
        try:
            data = self._socket.recv(RECEIVE_BYTES)
        except (TimeoutError, BlockingIOError, ssl.SSLWantReadError) as error:
            if is_interruption(error):
                raise
            return False
        if not data:
            raise ConnectionError("connection closed")
        self._buffer += data
        return True

    def _take(self, length: int | None = None) -> bytes:
        """Consumes a line, or that many bytes, and the line ending."""
        buffer = self._buffer
        while not 0 <= (end := buffer.find(b"\r\n") if length is None else length) <= len(buffer) - 2:
            if not self._receive(self._timeout):
                raise TimeoutError("timed out")
        data = bytes(buffer[:end])
        del buffer[: end + 2]
        return data

    def _read(self) -> Any:
        line = self._take()
        kind, rest = line[:1] or b"?", line[1:]
        if kind in b"+:":
            return rest
        if kind == b"-":
            return ReplyError(rest.decode(errors="replace"))
        if kind not in b"$*":
            raise ReplyError("invalid reply")
        if (length := int(rest)) < 0:
            return None
        return self._take(length) if kind == b"$" else [self._read() for _ in range(length)]


class RespPool:
    """Each connection serves one caller at a time, so that a miss delays no other thread."""

    def __init__(self, url: str, timeout: float) -> None:
        self._url, self._timeout = urlsplit(url), timeout
        self._tls = ssl.create_default_context() if self._url.scheme == "rediss" else None
        # By process ID, because a forked worker must not share its parent's connections.
        self._idle: dict[int, list[Connection]] = {}

    def send(self, command: Command) -> Any:
        return self.send_all([command])[0]

    def send_all(self, commands: list[Command], wait: Wait | None = None) -> list[Any]:
        idle = self._idle.setdefault(os.getpid(), [])

        def exchange(connection: Connection) -> list[Any]:
            replies = connection.exchange(commands, wait)
            idle.append(connection)
            return replies

        # There may be no idle connection, or the frontend may have closed it.
        with suppress(IndexError, ConnectionError, ssl.SSLError):
            return exchange(idle.pop())
        return exchange(self._connect())

    def _connect(self) -> Connection:
        url = self._url
        stream = socket.create_connection((url.hostname, url.port or 9379), self._timeout)
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self._tls:
            stream = self._tls.wrap_socket(stream, server_hostname=url.hostname)
        connection = Connection(stream, self._timeout)
        if url.password:
            connection.exchange([("AUTH", unquote(url.username or "default"), unquote(url.password))])
        return connection
