"""Gives commands to the local ECS."""

import json
import socket
import sys

from . import where


class NotUp(Exception):
    """There is no local ECS."""


def call(*words):
    """The exit code and the words of a command."""
    with socket.socket(socket.AF_UNIX) as line:
        try:
            line.connect(str(where.folder() / "control.sock"))
        except OSError:
            raise NotUp("the local ECS is not running; start it with './justw ecs-local up'") from None
        line.sendall(json.dumps(words).encode() + b"\n")
        answer = json.loads(b"".join(iter(lambda: line.recv(65536), b"")))
    return answer["code"], answer["said"]


def ask(*words):
    """Gives a command to the local ECS and prints what it says; the exit code."""
    try:
        code, said = call(*words)
    except NotUp as error:
        code, said = 2, str(error)
    print(said, file=sys.stderr if code else sys.stdout)
    return code
