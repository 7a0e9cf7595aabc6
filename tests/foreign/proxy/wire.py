"""A client that sends PostgreSQL's messages as given, and returns the replies undecoded."""

import base64
import functools
import hashlib
import hmac
import socket
from struct import pack, unpack_from

from testkit import HOST

TIMEOUT_SECONDS = 60
SYNC, FLUSH, TERMINATE = ("S", b""), ("H", b""), ("X", b"")
CLEARTEXT = 3
# An error's source location depends on the message that has raised it.
COMPARED_FIELDS = b"SVCMDHP"


def string(text):
    return text.encode() + b"\0"


def numbers(code, values):
    return pack(f"!H{len(values)}{code}", len(values), *values)


def query(sql):
    return "Q", string(sql)


def parse(sql, name="", types=()):
    return "P", string(name) + string(sql) + numbers("I", types)


def bind(*values, name="", portal="", formats=(), results=()):
    """Bytes are sent as they are, and other values as their text."""
    cells = [it if it is None or isinstance(it, bytes) else str(it).encode() for it in values]
    body = b"".join(pack("!i", -1) if it is None else pack("!i", len(it)) + it for it in cells)
    return "B", string(portal) + string(name) + numbers("H", formats) + pack("!H", len(cells)) + body + numbers(
        "H", results
    )


def describe(kind="P", name=""):
    return "D", string(kind + name)


def execute(portal="", limit=0):
    return "E", string(portal) + pack("!i", limit)


def close(kind, name=""):
    return "C", string(kind + name)


def extended(sql, *values, types=(), **options):
    """The batch of libpq's PQexecParams."""
    return [parse(sql, types=types), bind(*values, **options), describe(), execute(), SYNC]


def encode(messages):
    return b"".join(kind.encode() + pack("!i", len(body) + 4) + body for kind, body in messages)


def rows(replies):
    found = []
    for body in (body for kind, body in replies if kind == "D"):
        row, at = [], 2
        while at < len(body):
            [length], at = unpack_from("!i", body, at), at + 4
            row.append(None if length < 0 else body[at : at + length])
            at += max(length, 0)
        found.append(row)
    return found


def error_code(replies):
    return next((dict(fields)["C"] for kind, fields in replies if kind == "E"), None)


@functools.cache
def salted_password(password, salt, iterations):
    return hashlib.pbkdf2_hmac("sha256", password.encode(), base64.b64decode(salt), int(iterations))


class Wire:
    def __init__(
        self, port, user="app", binding_flag=b"n", password="gcache", host=HOST, tls=None, is_direct=False, **parameters
    ):
        """`port` can also be the path of a Unix socket. `tls` is an SSLContext."""
        if isinstance(port, str):
            self.socket = socket.socket(socket.AF_UNIX)
            self.socket.settimeout(TIMEOUT_SECONDS)
            self.socket.connect(port)
        else:
            self.port, self.socket = port, socket.create_connection((host, port), TIMEOUT_SECONDS)
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls and not is_direct:
            self.socket.sendall(pack("!ii", 8, 80877103))
            assert self.socket.recv(1) == b"S"
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname=host)
        self.file = self.socket.makefile("rb")
        pairs = {"user": user, "database": "postgres", **parameters}
        body = pack("!i", 3 << 16) + b"".join(string(name) + string(value) for name, value in pairs.items()) + b"\0"
        self.socket.sendall(pack("!i", len(body) + 4) + body)
        self._log_in(binding_flag + b",,", password)
        replies = [self._accepted()]
        while replies[-1][0] != "Z":
            replies.append(self._accepted())
        self.key, self.greeting = dict(replies)["K"], [it for it in replies if it[0] != "K"]
        self.pid = int.from_bytes(self.key[:4])

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.file.close()
        self.socket.close()

    def _accepted(self):
        kind, body = self.receive()
        if kind == "E":
            raise ConnectionRefusedError(body)
        return kind, body

    def _authentication(self):
        kind, body = self._accepted()
        assert kind == "R", (kind, body)
        return int.from_bytes(body[:4]), body[4:]

    def _log_in(self, header, password):
        method, _ = self._authentication()
        if method == CLEARTEXT:
            self.send(("p", string(password)))
            method, _ = self._authentication()
        if not method:
            return
        first = b"n=,r=test"
        self.send(("p", b"SCRAM-SHA-256\0" + pack("!i", len(header + first)) + header + first))
        _, challenge = self._authentication()
        nonce, salt, iterations = (it[2:] for it in challenge.split(b","))
        final = b"c=" + base64.b64encode(header) + b",r=" + nonce
        key = hmac.digest(salted_password(password, salt, iterations), b"Client Key", "sha256")
        signature = hmac.digest(hashlib.sha256(key).digest(), b",".join([first, challenge, final]), "sha256")
        proof = bytes(a ^ b for a, b in zip(key, signature, strict=True))
        self.send(("p", final + b",p=" + base64.b64encode(proof)))
        self._authentication()
        self._authentication()

    def send(self, *messages):
        self.socket.sendall(encode(messages))

    def receive(self):
        if len(header := self.file.read(5)) < 5:
            raise ConnectionResetError("the connection is closed")
        kind, body = chr(header[0]), self.file.read(int.from_bytes(header[1:]) - 4)
        if kind in "EN":
            fields = [it for it in body.split(b"\0") if it and it[0] in COMPARED_FIELDS]
            return kind, tuple((chr(it[0]), it[1:].decode(errors="replace")) for it in fields)
        return kind, body

    def until_ready(self, count=1):
        replies = []
        while count:
            replies.append(self.receive())
            count -= replies[-1][0] == "Z"
        return replies

    def run(self, step):
        """Sends SQL or messages, and returns their replies. After a final Flush, that is up to a description."""
        messages = [query(step)] if isinstance(step, str) else step
        self.send(*messages)
        replies = self.until_ready(sum(kind in "QSF" for kind, _ in messages))
        while messages[-1] == FLUSH and (not replies or replies[-1][0] not in "TnE"):
            replies.append(self.receive())
        return replies

    def value(self, step):
        replies = self.run(step)
        assert not error_code(replies), (step, replies)
        return rows(replies)[0][0].decode()

    def cancel(self):
        with socket.create_connection((HOST, self.port), TIMEOUT_SECONDS) as other:
            other.sendall(pack("!ii", 8 + len(self.key), 80877102) + self.key)
            other.recv(1)
