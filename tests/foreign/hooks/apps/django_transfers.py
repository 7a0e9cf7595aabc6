"""The requests of transfers.py, in Django."""

import json
from concurrent.futures import ThreadPoolExecutor

from django.db import transaction

MAX_ATTEMPTS, WAIT_SECONDS = 200, 60
threads = ThreadPoolExecutor(4)


def run(statements, operations, handle, fetch):
    """Returns the failures."""
    import redis

    queue = redis.Redis(unix_socket_path="redis.sock", socket_timeout=None)

    def request(operation):
        number, kind, changes, text = operation
        wallets = [wallet for wallet, _ in changes]

        def read(floors=None):
            rows = [fetch(text, [wallet])[0] for wallet in wallets]
            for (_, version), floor in zip(rows, floors or [], strict=False):
                assert version >= int(floor or 0), "a read missed an earlier commit"
            return rows

        @transaction.atomic
        def transfer():
            for wallet in wallets if kind in statements else []:
                fetch(statements[kind], [wallet])
            for (wallet, amount), (balance, version) in zip(changes, read(), strict=True):
                if kind != "optimistic":
                    fetch(statements["write"], [balance + amount, wallet])
                elif not fetch(statements["swap"], [balance + amount, wallet, version]):
                    transaction.set_rollback(True)
                    return False
            return True

        def view():
            rows = read(floors)
            if kind == "get":
                assert fetch(statements["total"]) == [(0,)], "the total is wrong"
                return
            versions = [version + 1 for _, version in rows]
            if kind == "job":
                queue.rpush("jobs", json.dumps([number, changes]))
                read(versions := json.loads(queue.blpop(f"done:{number}", WAIT_SECONDS)[1]))
            elif kind == "redis_lock":
                with queue.lock("lock", sleep=0.002, blocking_timeout=WAIT_SECONDS):
                    transfer()
            else:
                assert any(transfer() for _ in range(MAX_ATTEMPTS)), "too many conflicts"
            queue.mset(dict(zip(wallets, versions, strict=True)))

        try:
            floors = queue.mget(wallets)
            handle("GET" if kind == "get" else "POST", view)
        except Exception as error:
            return f"{kind}: {error!r}"

    with queue:
        return list(filter(None, threads.map(request, operations)))
