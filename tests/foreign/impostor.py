"""A listener that does not know the token, for the tests of the hooks and the proxy."""

import contextlib
import socket

from testkit import HOST, Relay
from testkit.relay import Connection

# What it may answer to a challenge.
REPLIES = {
    "ok": b"+OK\r\n",
    "old server": b"-ERR unknown command 'GCACHE.PROVE'\r\n",
    "unknown token": b"-WRONGPASS bad-token\r\n",
    "starting": b"-LOADING no-groups: wait\r\n",
    "forged proof": b"*5\r\n" + b"$9\r\n127.0.0.1\r\n$4\r\n9379\r\n" * 2 + b"$64\r\n" + b"0" * 64 + b"\r\n",
    "endless": b"*5\r\n$1000000\r\n" + b"0" * 4096,
}


class Impostor(Relay):
    """Gives every command the same reply, and forwards nothing."""

    def __init__(self, reply: bytes) -> None:
        self.reply = reply
        super().__init__((HOST, 0), "redis")

    def finish_request(self, client: socket.socket, _address: object) -> None:
        self.connections.append(connection := Connection())
        with contextlib.suppress(ConnectionError):
            while data := client.recv(65536):
                connection.sent += data
                client.sendall(self.reply)


def has_only_challenges(listener: Relay) -> bool:
    """Whether it has received challenges, and no other command."""
    return 0 < listener.count_sent(b"*3\r\n$12\r\nGCACHE.PROVE\r\n") == listener.count_sent(b"*")
