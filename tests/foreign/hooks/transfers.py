"""Concurrent requests in two processes transfer amounts by reading and then writing balances, beside cached GETs.

Each request reads before it takes its lock or starts its job, so a sync from that read would lose updates.
"""

import contextlib
import json
import random
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import redis
from testkit import HOST

from .application import Application
from .scenarios import served

# Each kind has its own wallets, because one kind's locks do not exclude another's.
KINDS = ["row_lock", "advisory_lock", "redis_lock", "optimistic", "job"]
WALLETS, BUSY_WALLETS, BATCH = 50, 3, 250
STATEMENTS = {
    "read": "SELECT balance, version FROM wallets WHERE id = %s",
    "total": "SELECT sum(balance)::int FROM wallets",
    "write": "UPDATE wallets SET balance = %s, version = version + 1 WHERE id = %s",
    "row_lock": "SELECT id FROM wallets WHERE id = %s FOR UPDATE",
    "advisory_lock": "SELECT pg_advisory_xact_lock(%s)",
}
STATEMENTS["swap"] = STATEMENTS["write"] + " AND version = %s RETURNING id"
LISTED = [(STATEMENTS["read"], 0), (STATEMENTS["total"],)]


def generate(count, seed):
    """Yields each operation's number, kind, changes as pairs of wallet and amount, and the text of its reads."""
    rng = random.Random(seed)
    for number in range(count):
        if rng.random() < 0.5:
            yield number, "get", [(wallet, 0) for wallet in rng.sample(range(WALLETS), 4)], STATEMENTS["read"]
        else:
            kind, amount = rng.randrange(len(KINDS)), rng.randint(1, 99)
            wallets = rng.sample(range(kind * BUSY_WALLETS, (kind + 1) * BUSY_WALLETS), 2)
            # A hook sends the first reads of each spelling to gcache, even if the database is faster.
            respelled = "".join(rng.choice([it, it.upper()]) for it in STATEMENTS["read"]).replace("%S", "%s")
            text = rng.choice([respelled, STATEMENTS["read"]])
            yield number, KINDS[kind], sorted(zip(wallets, [amount, -amount], strict=True)), text


def run_jobs(database, queue):
    """Replies to each job with the versions that it has committed."""
    update = "UPDATE wallets SET balance = balance + %s, version = version + 1 WHERE id = %s RETURNING version"
    while job := json.loads(queue.blpop("jobs")[1]):
        number, changes = job
        with database.transaction():
            versions = [database.execute(update, [amount, wallet]).fetchone()[0] for wallet, amount in changes]
        queue.rpush(f"done:{number}", json.dumps(versions))


def check(site, language, stack, count, seed):
    operations = list(generate(count, seed))
    site.database.execute("UPDATE wallets SET balance = 0, version = 0")
    with contextlib.ExitStack() as cleanup:
        queue = redis.Redis(unix_socket_path=str(site.directory / "redis.sock"), socket_timeout=None)
        cleanup.enter_context(queue).flushall()
        threads = cleanup.enter_context(ThreadPoolExecutor(3))
        threads.submit(run_jobs, site.database, queue)
        cleanup.callback(queue.rpush, "jobs", "null")
        options = {"url": f"redis://{HOST}:{site.resp_port}", "timeout": 0.5, "share_tokens": True}
        apps = [cleanup.enter_context(Application(site, language, stack, **options)) for _ in range(2)]

        def run(app, own):
            served(app)
            batches = [own[start : start + BATCH] for start in range(0, len(own), BATCH)]
            return [failure for batch in batches for failure in app.call("transfers", STATEMENTS, batch)]

        failures = sum(threads.map(run, apps, [operations[::2], operations[1::2]]), [])
        counters = {name: sum(app.count(name) for app in apps) for name in ("hits", "misses", "uncached", "errors")}
    expected = Counter()
    for _, _, changes, _ in operations:
        expected.update(dict(changes))
    wrong = [it for it in site.database.execute("SELECT id, balance FROM wallets") if it[1] != expected[it[0]]]
    print(f"{count} operations, seed {seed}: {len(failures)} failed, {len(wrong)} wrong balances; {counters}")
    assert not failures and not wrong, (Counter(failures).most_common(5), wrong)
    assert counters["hits"] > count / 10, "too few reads were cached to prove anything"
