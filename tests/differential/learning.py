"""Compares a group that learns with PostgreSQL. It reads by text, and starts while the statements are being learned."""

import hashlib
import json
from collections import Counter
from random import Random

import redis
import workload
from deployment import pipelined
from testkit import HOST, until

TOKEN = "token-of-the-differential-test"
TRANSACTIONS = 50
SUMMARY = "{learned} statements learned and {refused} refused, {served} reads served, {hits} hits, none stale"


def groups_file(tables):
    return f"""[groups.learning]
ttl = "1h"
follow = true
max_staleness = "1h"
near_cache = true
token_sha256 = "{hashlib.sha256(TOKEN.encode()).hexdigest()}"
learn = {json.dumps(tables)}
learn_secrets = true
"""


def compare(site, client, reads, counts):
    """gcache goes first, so that its reads race with the invalidations."""
    options = ["AFTER", site.token(), "STATUS", "ARGS"]
    commands = [("GCACHE.QUERY", "learning", sql, *options, *arguments) for _, sql, arguments in reads]
    for (name, sql, arguments), reply in zip(reads, pipelined(client, commands), strict=True):
        assert not isinstance(reply, Exception), (sql, arguments, str(reply))
        if reply and reply[0]:
            execute = f"EXECUTE {name}({', '.join(map(workload.literal, arguments))})".removesuffix("()")
            result = site.database.pgconn.exec_(execute.encode())
            cells = [[result.get_value(row, it) for it in range(result.nfields)] for row in range(result.ntuples)]
            expected = [[None if it is None else it.decode() for it in row] for row in cells]
            assert result.nfields and json.loads(reply[0])["rows"] == expected, (sql, arguments, reply, expected)
            counts.update(served=1, hits=b"; hit" in reply[1])


def check(site, seed):
    random, counts = Random(seed), Counter()
    statements, writer = list(workload.statements(random)), workload.Writer(random)
    site.database.execute("DEALLOCATE ALL;" + writer.populate())
    reads = []
    for index, statement in enumerate(statements):
        site.database.execute(f"PREPARE s{index} AS {statement.sql}")
        reads += [(f"s{index}", statement.sql, arguments) for arguments in statement.arguments]
    groups = groups_file(["t1", "t2", "t3", "t4", "t5", "typed"])
    site.publish(groups)
    site.gcache.control("group", "apply", "-", "--prune", stdin=groups)
    site.gcache.wait_ready()
    with redis.Redis(HOST, site.gcache.resp_port, password=TOKEN, protocol=2, socket_timeout=None) as client:

        def step():
            site.database.execute(writer.transaction())
            compare(site, client, reads, counts)

        def has_learned():
            step()
            learning = site.gcache.control("group", "report", "learning")["learning"]
            counts["learned"], counts["refused"] = len(learning["learned"]), len(learning["refused"])
            return counts["learned"] + counts["refused"] > 0.8 * len(statements)

        until("most statements are learned or refused", has_learned)
        for _ in range(TRANSACTIONS):
            step()
        has_learned()
    assert counts["learned"] > len(statements) / 3 and counts["hits"] > counts["served"] / 2, counts
    return counts
