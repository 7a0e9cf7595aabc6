"""Tests redis-cli and redis-benchmark."""

import csv
import os
import pty
import re
import subprocess

from .framing import encode
from .servers import HOST, ROWS, TIMEOUT_SECONDS, TOKEN, USER, Servers

# Keeps redis-cli away from the user's password, preferences and history.
ENV = {"PATH": os.environ["PATH"], "TERM": "dumb", "REDISCLI_RCFILE": os.devnull, "REDISCLI_HISTFILE": os.devnull}


def run(command: list[str], stdin: bytes = b"", status: int = 0) -> bytes:
    """Returns the standard output, or the standard error if `status` is a failure."""
    done = subprocess.run(command, input=stdin, env=ENV, capture_output=True, timeout=TIMEOUT_SECONDS)
    assert done.returncode == status, done
    return done.stderr if status else done.stdout


def addresses(servers: Servers) -> tuple[list[str], list[str]]:
    """Returns the options for the plaintext server and for the TLS server, without a password."""
    tls = ["--tls", "--cacert", str(servers.ca)]
    return ["-h", HOST, "-p", str(servers.open_port)], ["-h", HOST, "-p", str(servers.secure_port), *tls]


def check_commands(cli: list[str]) -> None:
    assert run([*cli, "GET", "rows:binary"]) == ROWS["binary"] + b"\n"
    assert b"\nrole:master" in run([*cli, "INFO"])
    # One process reads the whole session from standard input, so every error leaves the connection usable.
    session = [
        ("PING", "PONG"),
        ("GET rows:text", '"hello"'),
        ("GET rows:absent", "(nil)"),
        ("MGET rows:text rows:absent rows:empty", '1) "hello"', "2) (nil)", '3) ""'),
        ("EXISTS rows:text rows:absent", "(integer) 1"),
        ("GCACHE.GET rows:text", '1) "hello"', '2) "gcache; hit', "3) (integer) "),
        ("GET clock:cli", '"2'),
        ("TTL clock:cli", "(integer) 3"),
        ("DEL clock:cli", "(integer) 1"),
        ("TTL clock:cli", "(integer) -2"),
        ("SET rows:text changed", "(error) ERR gcache is read-through"),
        ("GET nowhere:text", "(error) NOSUCHGROUP no-such-group"),
        ("MULTI", "OK"),
        ("UNLINK clock:cli", "QUEUED"),
        ("GET rows:text", "QUEUED"),
        ("EXEC", "1) (integer) 1", '2) "hello"'),
    ]
    output = run([*cli, "--no-raw"], "".join(f"{command}\n" for command, *_ in session).encode()).decode()
    # redis-cli adds a line with the duration of a slow command.
    lines = [line for line in output.splitlines() if not line.endswith("s)")]
    expected = [line for _, *reply in session for line in reply]
    assert len(lines) == len(expected) and all(map(str.startswith, lines, expected)), output


def check_terminal(cli: list[str]) -> None:
    """On a terminal, redis-cli first asks for the server's command documentation."""
    keyboard, terminal = pty.openpty()
    try:
        os.write(keyboard, b"GET rows:text\nquit\n")
        done = subprocess.run(cli, stdin=terminal, env=ENV, capture_output=True, timeout=TIMEOUT_SECONDS)
    finally:
        os.close(keyboard)
        os.close(terminal)
    assert done.returncode == 0 and b"hello" in done.stdout and not done.stderr, done


def check_statistics(cli: list[str]) -> None:
    """`redis-cli --stat` prints a huge negative number for a field that `INFO` lacks."""
    with subprocess.Popen(["stdbuf", "-oL", *cli, "--stat"], env=ENV, stdout=subprocess.PIPE, text=True) as process:
        try:
            *_, row = (process.stdout.readline() for _ in range(3))
        finally:
            process.terminate()
    assert re.fullmatch(r"0 +[\d.]+[KMG] +[1-9]\d* +0 +[1-9]\d* \(\+0\) +[1-9]\d*", row.strip()), row


def check_cli(servers: Servers) -> None:
    plaintext, tls = (["redis-cli", *options] for options in addresses(servers))
    for cli in plaintext, [*plaintext, "-3"], [*tls, "-a", TOKEN], [*tls, "-3", "--user", USER, "--pass", TOKEN]:
        check_commands(cli)
    check_terminal(plaintext)
    check_statistics(plaintext)
    assert b"NOAUTH" in run([*tls, "-e", "GET", "rows:text"], status=1)
    assert b"WRONGPASS" in run([*tls, "-e", "-a", f"wrong-{TOKEN}", "GET", "rows:text"], status=1)

    # More invalidations than a connection may have in flight.
    keys = [f"clock:pipe-{number}" for number in range(2000)]
    cached = run([*plaintext, "GET", keys[-1]])
    output = run([*plaintext, "--pipe"], b"".join(encode("DEL", key) for key in keys))
    assert f"errors: 0, replies: {len(keys)}".encode() in output, output
    assert run([*plaintext, "GET", keys[-1]]) > cached


def check_benchmark(servers: Servers) -> None:
    """redis-benchmark exits with status 1 at the first error reply."""
    plaintext, tls = (["redis-benchmark", *options, "--csv", "-n", "1000"] for options in addresses(servers))
    for command, tests in [
        ([*plaintext, "-t", "ping"], ["PING_INLINE", "PING_MBULK"]),
        ([*plaintext, "GET", "rows:text"], ["GET rows:text"]),
        ([*plaintext, "-3", "-P", "16", "MGET", "rows:text", "rows:absent"], ["MGET rows:text rows:absent"]),
        ([*tls, "-a", TOKEN, "-c", "4", "GET", "rows:text"], ["GET rows:text"]),
    ]:
        results = list(csv.DictReader(run(command).decode().splitlines()))
        assert [result["test"] for result in results] == tests, results
        assert all(float(result["rps"]) > 0 for result in results), results
    assert b"read-through" in run([*plaintext, "-t", "set"], status=1)
