"""Sends the same bytes to gcache and to a Redis that holds the same keys, and compares the replies."""

import contextlib
import io
import socket
import ssl
from collections.abc import Callable

from .servers import HOST, ROWS, TIMEOUT_SECONDS, TOKEN, Servers

Connect = Callable[[], socket.socket]
# Reduces a connection's replies to the part that must be equal.
View = Callable[[bytes], object]


def encode(*arguments: str | bytes) -> bytes:
    parts = [argument.encode() if isinstance(argument, str) else argument for argument in arguments]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in parts)


def commands(script: str) -> bytes:
    """Encodes commands that are separated by semicolons."""
    return b"".join(encode(*command.split()) for command in script.split(";"))


# The replies are equal byte for byte.
IDENTICAL = [
    *(encode("GET", f"rows:{name}") for name in [*ROWS, "absent"]),
    encode("MGET", *(f"rows:{name}" for name in ["absent", *ROWS, "text"])),
    encode("ECHO", ROWS["binary"]),
    encode("ECHO", ""),
    encode("CLIENT", "SETNAME", "two words"),
    encode("CLIENT", "SETNAME", "first") + encode("CLIENT", "SETNAME", "") + encode("CLIENT", "GETNAME"),
    *map(
        commands,
        [
            "gEt rows:text; mget rows:absent",
            "EXISTS rows:text; EXISTS rows:absent; EXISTS rows:text rows:absent rows:empty rows:text",
            "DEL clock:a; UNLINK clock:b; TTL clock:a; PTTL clock:b",
            "DEL clock:a clock:b",
            "GET rows:absent; TTL rows:absent; PTTL rows:absent",
            "PING; PING hello; SELECT 0",
            "CLIENT GETNAME; CLIENT SETNAME app; client getname",
            "QUIT; PING",
            "AUTH password; AUTH default password; PING",
            "HELLO 1; HELLO 4; HELLO three; GET rows:absent",
            # Transactions.
            "MULTI; EXEC",
            "MULTI; GET rows:text; MGET rows:absent rows:empty; DEL clock:a; PING; ECHO a; EXEC; GET rows:absent",
            "MULTI; GET rows:text; DISCARD; EXEC",
            "MULTI; MULTI; GET rows:text; EXEC",
            "MULTI; GET; GET rows:text; EXEC; GET rows:text",
            "MULTI; GET; DISCARD; MULTI; PING; EXEC",
            "MULTI; CLIENT SETNAME app; CLIENT GETNAME; SELECT 0; EXEC",
            "MULTI; GET rows:text",
            "EXEC; DISCARD",
            "MULTI; PING; EXEC now; PING",
            "MULTI; PING; DISCARD now; PING; EXEC",
            # Errors that leave the connection open.
            "GET; GET a b; MGET; EXISTS; DEL; UNLINK; TTL; TTL a b; PTTL; ECHO; ECHO a b; PING a b",
            "SELECT; MULTI now; DISCARD now; AUTH; CLIENT; CLIENT SETNAME; CLIENT GETNAME a; CLIENT ID a",
        ],
    ),
    # Inline commands and empty requests.
    b"PING\r\nGET rows:text\nMGET  rows:absent \t rows:empty \r\n",
    b"\r\n\n  \r\n*0\r\n*-1\r\nPING\r\n",
    b'ECHO "two words"\r\nECHO \'it\\\'s\'\r\nECHO "\\x41\\r\\n\\""\r\nECHO ""\r\n',
    # Malformed framing closes the connection, after the replies to earlier commands.
    commands("GET rows:text") + b"*x\r\n",
    b"*99999999999999999999\r\n",
    b"*1\r\n*1\r\n$4\r\nPING\r\n",
    b"*1\r\n+PING\r\n",
    b"*1\r\n$x\r\n",
    b"*1\r\n$-1\r\n",
    b'ECHO "unbalanced\r\n',
    b'ECHO "a"b\r\n',
]

# The values or messages differ, but the types, the error codes and the closing of the connection do not.
SAME_TYPES = [
    *map(
        commands,
        [
            "HELLO",
            "HELLO 2; GET rows:absent; HELLO 3; GET rows:absent; HELLO",
            "HELLO 3 SETNAME app; CLIENT GETNAME",
            "HELLO 3 AUTH default password",
            "HELLO 3 AUTH default; HELLO 3 SETNAME; HELLO 3 NONSENSE; GET rows:absent",
            "CLIENT ID; CLIENT NONSENSE",
            "MULTI; GET rows:absent; HELLO 3; GET rows:absent; INFO; EXEC; GET rows:absent",
            "NONSENSE; nonsense first second; MULTI; NONSENSE; EXEC",
            "INFO; INFO replication; INFO server clients; INFO nonsense",
            "GET clock:a; TTL clock:a; PTTL clock:a",
            "SELECT 99; SELECT first; AUTH a b c",
        ],
    ),
    encode("NON\r\nSENSE", "\r\n+OK\r\n"),
    b"*1\r\n$9999999999\r\n",
    b"*9999999999\r\n",
]

# With a password. Only the messages of authentication errors differ.
SAME_TYPES_WITH_PASSWORD = [
    *map(
        commands,
        [
            "PING; GET rows:text; MULTI; INFO; HELLO; HELLO 3",
            f"AUTH wrong; GET rows:text; AUTH {TOKEN}; GET rows:text",
            f"AUTH nobody {TOKEN}; GET rows:text; AUTH default {TOKEN}; GET rows:text",
            f"AUTH {TOKEN}; AUTH wrong; GET rows:text",
            f"HELLO 3 AUTH default wrong; GET rows:absent; AUTH {TOKEN}; GET rows:absent",
            f"HELLO 3 AUTH default {TOKEN} SETNAME app; GET rows:absent; CLIENT GETNAME",
            f"HELLO 4 AUTH default {TOKEN}; GET rows:text",
        ],
    ),
    b"*2\r\n$4\r\nAUTH\r\n$100000\r\n",
]

# Where gcache differs on purpose: the request, and the start of each line of its replies.
DELIBERATE = {
    # Arguments are not repeated, because they may be secrets.
    "NONSENSE secret": ["-ERR unknown command 'NONSENSE'\r\n"],
    # The count is that of the keys named, whether or not they were cached.
    "DEL rows:absent clock:a clock:a": [":3\r\n"],
    # Arguments and groups are checked when a command is queued.
    "MULTI; SELECT 99; EXEC": ["+OK", "-ERR DB index", "-EXECABORT"],
    "MULTI; GET nowhere:a; EXEC": ["+OK", "-NOSUCHGROUP no-such-group", "-EXECABORT"],
    # There is no transaction to discard.
    "EXEC now": ["-ERR wrong number of arguments for 'exec' command"],
    # Null would hide the mistake.
    "GET nowhere:a; GET text": ["-NOSUCHGROUP no-such-group", "-BADKEY bad-key"],
}


def read_type(stream: io.BytesIO) -> object:
    """Consumes one reply, checks its framing, and returns its type, with an error's code and a map's keys."""
    line = stream.readline()
    assert line.endswith(b"\r\n") and line.count(b"\r") == 1, f"malformed line {line!r}"
    kind, text = line[:1].decode(), line[1:-2].decode(errors="replace")
    if kind == "-":
        return f"-{text.split()[0]}"
    if kind in "+_" or (kind in "$*" and text == "-1"):
        return kind + text
    number = int(text)
    if kind in "$=":
        data = stream.read(number + 2)
        assert data[number:] == b"\r\n", f"{line!r} is followed by {data!r}"
        return f"={data[:4].decode()}" if kind == "=" else kind
    if kind == "*":
        return [read_type(stream) for _ in range(number)]
    if kind == "%":
        return [(stream.readline() + stream.readline(), read_type(stream)) for _ in range(number)]
    assert kind == ":", f"unknown type {line!r}"
    return kind


def types(replies: bytes) -> list[object]:
    stream, found = io.BytesIO(replies), []
    while stream.tell() < len(replies):
        found.append(read_type(stream))
    return found


def exchange(connect: Connect, request: bytes, protocol: int = 2) -> bytes:
    """Returns all replies to `request` and a final QUIT, whose `+OK` is missing if the server closed earlier."""
    with connect() as connection, connection.makefile("rb") as reader:
        connection.sendall((commands("HELLO 3") if protocol == 3 else b"") + request + commands("QUIT"))
        replies = io.BytesIO(reader.read())
    if protocol == 3:
        read_type(replies)
    return replies.read()


def difference(view: View, request: bytes, actual: bytes, expected: bytes) -> str | None:
    with contextlib.suppress(AssertionError, ValueError):
        if view(actual) == view(expected):
            return None
    return f"request {request[:600]!r}\n gcache {actual[:900]!r}\n  Redis {expected[:900]!r}"


def check_comparison() -> None:
    """The comparison by type ignores values, and nothing else."""
    assert not difference(types, b"", b":1\r\n$1\r\na\r\n-ERR a\r\n", b":2\r\n$2\r\nbc\r\n-ERR b\r\n")
    for actual, expected in [
        (b"$-1\r\n", b"_\r\n"),
        (b"$-1\r\n", b"$0\r\n\r\n"),
        (b"$1\r\n1\r\n", b":1\r\n"),
        (b"$1\r\nab\r\n", b"$2\r\nab\r\n"),
        (b"-ERR a\r\n", b"-NOAUTH a\r\n"),
        (b"-ERR a\r\n+OK\r\n", b"-ERR a\r\n"),
        (b"%1\r\n$1\r\na\r\n:1\r\n", b"%1\r\n$1\r\nb\r\n:1\r\n"),
    ]:
        assert difference(types, b"", actual, expected), (actual, expected)


def check(servers: Servers) -> None:
    def gcache(has_password: bool) -> socket.socket:
        port = servers.secure_port if has_password else servers.open_port
        connection = socket.create_connection((HOST, port), TIMEOUT_SECONDS)
        return tls.wrap_socket(connection, server_hostname=HOST) if has_password else connection

    def redis(has_password: bool) -> socket.socket:
        connection = socket.socket(socket.AF_UNIX)
        connection.settimeout(TIMEOUT_SECONDS)
        connection.connect(str(servers.secure_redis if has_password else servers.open_redis))
        return connection

    def compare(view: View, request: bytes, protocol: int, has_password: bool = False) -> str | None:
        # Restores the keys that an earlier request deleted.
        exchange(lambda: redis(has_password), commands(f"AUTH {TOKEN}") + fill)
        actual = exchange(lambda: gcache(has_password), request, protocol)
        # The prefix differs on purpose, because phpredis takes ERR for a missing row.
        actual = actual.replace(b"-PROTOCOL Protocol error", b"-ERR Protocol error")
        found = difference(view, request, actual, exchange(lambda: redis(has_password), request, protocol))
        return found and f"RESP{protocol} {found}"

    check_comparison()
    tls = ssl.create_default_context(cafile=servers.ca)
    keys = {f"rows:{name}": value for name, value in ROWS.items()} | {"clock:a": b"now", "clock:b": b"now"}
    fill = b"".join(encode("SET", key, value, "EX", "3600") for key, value in keys.items())
    results = [
        *(compare(bytes, request, protocol) for request in IDENTICAL for protocol in (2, 3)),
        *(compare(types, request, protocol) for request in SAME_TYPES for protocol in (2, 3)),
        *(compare(types, request, 2, has_password=True) for request in SAME_TYPES_WITH_PASSWORD),
    ]
    for script, expected in DELIBERATE.items():
        lines = exchange(lambda: gcache(False), commands(script)).decode().splitlines(keepends=True)[:-1]
        assert len(lines) == len(expected) and all(map(str.startswith, lines, expected)), (script, lines)
    assert not any(results), "replies differ:\n" + "\n".join(filter(None, results))
