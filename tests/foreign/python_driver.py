"""Runs the Python example; drivers.py describes the commands."""

import json
import os
import socket
import sys
import uuid
from concurrent.futures import ThreadPoolExecutor
from unittest import TestCase, mock

import gcache

raises = TestCase().assertRaisesRegex


def get(group, keys):
    with ThreadPoolExecutor(len(keys)) as threads:
        values = threads.map(lambda key: gcache.get(group, key), keys)
        return {"values": [value and value.decode() for value in values]}


def invalidate(group, keys):
    gcache.invalidate(group, keys)
    return {}


def assert_fork_opens_connection(group, key):
    with mock.patch.object(socket, "create_connection", wraps=socket.create_connection) as connect:
        gcache.get(group, key)
        if os.fork() == 0:
            try:
                connect.reset_mock()
                gcache.get(group, key)
            finally:
                os._exit(0 if connect.called else 1)
    assert os.wait()[1] == 0, "a forked process used its parent's connection"


def native(group, keys):
    # Slow to import, and most drivers do not need it.
    from sqlalchemy import create_engine, text
    from sqlalchemy.orm import sessionmaker

    sessions = sessionmaker(create_engine(os.environ["DATABASE_URL"].replace("postgres://", "postgresql+psycopg://")))
    change = text("UPDATE scores SET score = score + 1 WHERE name = :name")
    for key in uuid.UUID(keys[0]), int(keys[1]):
        before = int(gcache.get(group, key))
        with raises(ValueError, "roll back"), gcache.transaction(sessions, group) as (session, changed):
            session.execute(change, {"name": str(key)})
            changed += [key, ""]  # The failed invalidation must not hide the transaction's error.
            raise ValueError("roll back")
        with gcache.transaction(sessions, group) as (session, changed):
            session.execute(change, {"name": str(key)})
            changed.append(key)
            assert int(gcache.get(group, key)) == before
        assert int(gcache.get(group, key)) == before + 1
    with raises(gcache.InvalidationError, "bad-key"), gcache.transaction(sessions, group) as (_, changed):
        changed.append("")
    for wrong in "Tom", [b"Tom"], [None]:
        with raises(TypeError, "gcache"):
            gcache.invalidate(group, wrong)
    before = int(gcache.get(group, keys[0]))
    with raises(TypeError, "gcache"), gcache.transaction(sessions, group) as (session, changed):
        session.execute(change, {"name": keys[0]})
        changed += [None, keys[0]]
    assert int(gcache.get(group, keys[0])) == before + 1, "a key of the wrong type left another key stale"
    assert_fork_opens_connection(group, keys[0])
    return {}


def resolve_to(ips):
    lookup = socket.getaddrinfo

    def getaddrinfo(host, *arguments, **options):
        return [record for ip in ([host] if host in ips else ips) for record in lookup(ip, *arguments, **options)]

    socket.getaddrinfo = getaddrinfo


if "TEST_ADDRESSES" in os.environ:
    resolve_to(os.environ["TEST_ADDRESSES"].split(","))
for line in sys.stdin:
    command = json.loads(line)
    operation = {"get": get, "invalidate": invalidate, "native": native}[command["op"]]
    try:
        reply = operation(command["group"], command["keys"])
    except RuntimeError as error:
        reply = {"error": str(error), "keys": getattr(error, "keys", None)}
    print(json.dumps(reply), flush=True)
