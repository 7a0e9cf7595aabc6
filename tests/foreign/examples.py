"""Checks that the clients in examples/http/ follow the client rules of docs/reference/clients.md."""

import contextlib
import re
import socket
from unittest import TestCase

from cluster import FRONTEND, READ_ONLY_TOKEN, post, read
from drivers import NO_HEDGING, Driver
from testkit import Relay, until

UNUSUAL_KEYS = [".", "..", "a/b", "../scores/Tom", "delete", "Zoë 東京 🦀", "a b+c?expire#%41", '"\\', "9" * 30]
# The drivers also pass these as a UUID and an integer, where the language has such keys.
TYPED_KEYS = ["01890a5d-ac96-774b-bcce-b302099a8057", "9007199254740993"]
# More than `frontend.multi_get_max_keys`.
MANY = 1100
CONCURRENCY = 8
# These occur once per request, and once per result with status 503 in a multi-key response.
REQUEST = b" HTTP/1.1\r\n"
UNAVAILABLE_KEY = b'"status":503,"problem"'

assert_equal = TestCase().assertEqual


def assert_error(reply, pattern, keys=None):
    assert re.search(pattern, reply.get("error", "")), f"expected an error with {pattern!r}, got {reply}"
    assert_equal(sorted(reply.get("keys") or []), sorted(keys or []))


def write(cluster, keys, score):
    rows = ", ".join(f"($key${key}$key$, {score})" for key in keys)
    cluster.database.sql(f"INSERT INTO scores VALUES {rows} ON CONFLICT (name) DO UPDATE SET score = {score}")


def stale(keys, score):
    return [key for key, value in zip(keys, read(keys), strict=True) if value != str(score)]


class Example(Driver):
    """A running example with its own relay and rows."""

    def __init__(self, cluster, language, command):
        self.language, self.command, self.relay = language, command, Relay(FRONTEND)
        self.keys = [f"{language}-{number}" for number in range(MANY)]
        super().__init__(cluster, command, self.relay.url, env=NO_HEDGING)


def any_key_is_read_and_invalidated(cluster, example):
    keys = UNUSUAL_KEYS + TYPED_KEYS
    for score in 1, 2:
        write(cluster, keys, score)
        assert_equal(example.call("invalidate", keys), {})
        assert_equal(example.call("get", keys), {"values": [str(score)] * len(keys)})
    assert_equal(example.call("get", ["nobody"]), {"values": [None]})
    assert_equal(example.call("invalidate", []), {})
    # JSON needs six bytes for each of these characters, so that the list exceeds `frontend.max_body_bytes`.
    assert_equal(example.call("invalidate", ["\x01" * 512] * 400), {})
    assert_equal(example.call("native", TYPED_KEYS), {})


def permanent_errors_are_not_retried(cluster, example):
    def assert_rejected(driver, op, keys, group, problem):
        before = example.relay.count_sent(REQUEST)
        assert_error(driver.call(op, keys, group), problem, keys if op == "invalidate" else None)
        assert_equal(example.relay.count_sent(REQUEST) - before, 1, problem)

    unknown = Driver(cluster, example.command, example.relay.url, "unknown-0123456789abcdef", NO_HEDGING)
    read_only = Driver(cluster, example.command, example.relay.url, READ_ONLY_TOKEN, NO_HEDGING)
    for op in "get", "invalidate":
        assert_rejected(example, op, ["Tom"], "scroes", "no-such-group")
        assert_rejected(example, op, [""], "scores", "bad-key")
        assert_rejected(unknown, op, ["Tom"], "scores", "bad-token")
    assert_rejected(read_only, "invalidate", ["Tom"], "scores", "not-allowed")


def a_bad_key_does_not_leave_other_keys_stale(cluster, example):
    write(cluster, example.keys, 1)
    assert_equal(stale(example.keys, 1), [])
    write(cluster, example.keys, 2)
    assert_error(example.call("invalidate", ["", *example.keys]), "bad-key", [""])
    assert_equal(stale(example.keys, 2), [])


def assert_concurrent_reads(example, count=CONCURRENCY):
    keys = example.keys[:count] + ["nobody"]
    assert_equal(example.call("get", keys), {"values": read(keys)})


def connections_are_reused(cluster, example):
    before = len(example.relay.connections)
    for _ in range(10):
        assert_equal(example.call("get", ["Ada"]), {"values": ["2"]})
        assert_equal(example.call("invalidate", ["Ada"]), {})
    assert_equal(len(example.relay.connections), before)
    for _ in range(20):
        assert_concurrent_reads(example)
    # Go can open a spare connection if another becomes idle while it connects.
    opened = len(example.relay.connections) - before
    assert opened <= 2 * CONCURRENCY, f"20 rounds of concurrent reads opened {opened} connections"


def closed_connections_are_replaced(cluster, example):
    for op, reply in ("get", {"values": ["2"]}), ("invalidate", {}):
        # So many connections that an invalidation would miss its deadline if it paused after each closed one.
        assert_concurrent_reads(example, 90)
        example.relay.expire_connections()
        assert_equal(example.call(op, ["Ada"]), reply)


def invalidations_survive_a_frontend_restart(cluster, examples):
    for example in examples:
        assert_concurrent_reads(example)
        write(cluster, example.keys[:CONCURRENCY], 3)
    cluster.kill("frontend")
    for example in examples:
        assert_error(example.call("get", ["Ada"]), ".")
        example.relay.connections.clear()
        example.send("invalidate", example.keys[:CONCURRENCY])
    until("every example has been refused", lambda: all(example.relay.refusals() for example in examples))
    cluster.start_frontend()
    for example in examples:
        assert_equal(example.receive(), {}, example.language)
        assert_equal(stale(example.keys[:CONCURRENCY], 3), [], example.language)
        assert_concurrent_reads(example)


def invalidations_survive_a_failover(cluster, examples):
    lists = [[f"failover-{key}" for key in example.keys] for example in examples]
    control = [f"control-{number}" for number in range(100)]
    keys = sum(lists, control)
    write(cluster, keys, 1)
    copies = cluster.copies()
    assert_equal(stale(keys, 1), [])
    until("the standbys have copies", lambda: cluster.copies() >= copies + len(keys))
    write(cluster, keys, 2)
    before = [example.relay.count_received(UNAVAILABLE_KEY) for example in examples]

    # Every node owns a third of the keys. Failover is quicker if the Raft leader survives.
    leader = cluster.status()["leader"]
    probe, owner = next((key, owner) for key in control if (owner := cluster.owner(key)) != leader)
    cluster.kill(owner)
    # Until the frontend sees the closed connection, the status is 504.
    until("the owner is unreachable", lambda: post("/v1/scores/delete", [probe])[0]["status"] == 503)
    for example, own_keys in zip(examples, lists, strict=True):
        example.send("invalidate", own_keys)
    # The control is a client that checks only the HTTP status.
    post("/v1/scores/delete", control)

    for example, own_keys, earlier in zip(examples, lists, before, strict=True):
        assert_equal(example.receive(), {}, example.language)
        assert example.relay.count_received(UNAVAILABLE_KEY) > earlier, f"{example.language}: no key had status 503"
        assert_equal(stale(own_keys, 2), [], example.language)
    assert stale(control, 2), "a lost invalidation left no stale value, so this test cannot detect one"


@contextlib.contextmanager
def calls_time_out(cluster, commands):
    """Calls a server that never responds. The calls wait while the body of the `with` statement runs."""
    keys = [str(number) for number in range(10 * MANY)]
    with socket.create_server((FRONTEND[0], 0)) as server:
        url = "http://{}:{}".format(*server.getsockname())
        pairs = [[Driver(cluster, command, url) for _ in range(2)] for command in commands.values()]
        for reader, writer in pairs:
            reader.send("get", ["Tom"])
            writer.send("invalidate", keys)
        yield
        for reader, writer in pairs:
            assert_error(reader.receive(), "(?i)timed out|timeout|aborted")
            assert_error(writer.receive(), "503", keys)
    print("examples: calls_time_out", flush=True)


def check(cluster, commands):
    """Runs the checks that need a cluster, and leaves it with two nodes."""
    examples = [Example(cluster, language, command) for language, command in commands.items()]
    for example in examples:
        for test in (
            any_key_is_read_and_invalidated,
            permanent_errors_are_not_retried,
            a_bad_key_does_not_leave_other_keys_stale,
            connections_are_reused,
            closed_connections_are_replaced,
        ):
            print(f"{example.language}: {test.__name__}", flush=True)
            test(cluster, example)
    for test in invalidations_survive_a_frontend_restart, invalidations_survive_a_failover:
        print(f"examples: {test.__name__}", flush=True)
        test(cluster, examples)
