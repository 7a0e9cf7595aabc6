"""Transfers lose no update and reads see every earlier commit, with two proxies, three nodes, a standby and faults."""

import itertools
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from random import Random

from testkit import HOST, Gcache, free_ports, until

from .site import LOOKUPS, SERVED, Site, scenario
from .store_faults import frozen
from .wire import Wire, error_code, extended, rows

ACCOUNTS = 20
ACCOUNT = "SELECT balance, version FROM accounts WHERE id = $1 ORDER BY id"
TOTAL = "SELECT sum(balance), sum(version) FROM accounts"
MIGRATION = "ALTER TABLE accounts ADD note text; ALTER TABLE accounts DROP note; CREATE TABLE a (); DROP TABLE a"
# How a transfer begins its writes, and how it ends.
ENDINGS = [
    ("SELECT", ["COMMIT"]),
    ("SET LOCAL synchronous_commit = off", ["COMMIT"]),
    ("SAVEPOINT a; UPDATE accounts SET version = -1 WHERE id = {}; ROLLBACK TO a", ["COMMIT"]),
    ("SELECT", ["PREPARE TRANSACTION '{}'", "COMMIT PREPARED '{}'"]),
]
ELSEWHERE_PAUSE_SECONDS = 0.2
# Reads of gcache between two faults, at most and in a short run.
MAX_FAULT_INTERVAL = 25_000


class Cluster(Site):
    def __init__(self, executable, flags):
        super().__init__(executable)
        self.flags = flags

    def serve(self):
        ports = free_ports(3)
        seeds, flags = ",".join(f"{HOST}:{port}" for port in ports), ["--config=gcache.toml", "--bootstrap-expect=3"]
        self.nodes = [
            Gcache(self, self.executable, "node", *flags, f"--id=n{it}", f"--data-dir=n{it}", **address)
            for it in ports
            for address in [{"name": f"node-{it}", "seeds": seeds, "grpc_port": it}]
        ]
        for node in self.nodes:
            node.wait_ready()
        self.nodes[0].control("group", "apply", "groups.toml")
        self.gcache = Gcache(self, self.executable, "frontend", seeds=seeds).wait_ready()
        self.proxies = [self.new_proxy(*self.flags).wait_ready() for _ in range(2)]
        return self

    def add_standby(self):
        self.standby = self.new_server("standby").start(follow=self.postgres)
        self.sql("ALTER SYSTEM SET synchronous_standby_names = walreceiver; SELECT pg_reload_conf()")
        until("it is synchronous", lambda: self.sql("SELECT 1 FROM pg_stat_replication WHERE sync_state = 'sync'"))

    def stall_standby(self):
        """The stream then delivers commits that no snapshot shows."""
        with frozen(int(self.standby.sql("SELECT pid FROM pg_stat_wal_receiver"))):
            self.sleep(1)

    def outcomes(self):
        return sum((it.outcomes() for it in self.proxies), Counter())

    def restart(self, process):
        self.kill(process.name)
        self.sleep(0.5)
        process.process = self.start(process.name, *process.process.args)

    def freeze(self, process):
        with frozen(process.process.pid):
            self.sleep(1)

    def faults(self, random):
        return [
            lambda: self.freeze(random.choice(self.nodes)),
            lambda: self.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_replication WHERE sync_state = 'async'"),
            self.stall_standby,
            lambda: self.restart(random.choice(self.nodes)),
            lambda: self.restart(self.gcache),
            lambda: self.freeze(self.gcache),
            lambda: self.sql(MIGRATION),
        ]


class Bank:
    def __init__(self, seed, pause_seconds):
        self.pause_seconds = pause_seconds
        self.seed, self.stop, self.lock = seed, threading.Event(), threading.Lock()
        # The last committed version of each account.
        self.versions, self.transfers = [0] * ACCOUNTS, 0

    def transfer(self, port):
        """Writes values that it has read. Advisory locks give the transaction no ID, so its reads can be hits."""
        random = Random(f"{self.seed} {port}")
        with Wire(port) as wire:
            while not self.stop.wait(random.uniform(0, 2 * self.pause_seconds)):
                pair = sorted(random.sample(range(ACCOUNTS // 2), 2))
                wire.value(f"BEGIN; SELECT {', '.join(f'pg_advisory_xact_lock({it})' for it in pair)}")
                read = [[int(cell) for cell in rows(wire.run(extended(ACCOUNT, it)))[0]] for it in pair]
                beginning, endings = random.choice(ENDINGS)
                assert not error_code(wire.run(beginning.format(pair[0])))
                for account, (balance, version), change in zip(pair, read, [-7, 7], strict=True):
                    values = f"balance = {balance + change}, version = {version + 1}"
                    wire.run(f"UPDATE accounts SET {values} WHERE id = {account}")
                replies = [wire.run(it.format(port)) for it in endings][-1]
                assert any(kind == "C" and body.startswith(b"COMMIT") for kind, body in replies), replies
                with self.lock:
                    self.transfers += 1
                    for account, (_, version) in zip(pair, read, strict=True):
                        self.versions[account] = max(self.versions[account], version + 1)

    def write_elsewhere(self, port):
        """The change stream omits the first commit, and no read uses the second's column."""
        with Wire(port, "postgres", database="template1") as other, Wire(port) as wire:
            while not self.stop.wait(ELSEWHERE_PAUSE_SECONDS):
                other.value("SELECT pg_current_xact_id()")
                wire.value(f"UPDATE accounts SET visits = visits + 1 WHERE id = {ACCOUNTS - 1} RETURNING visits")

    def read(self, proxy):
        random = Random(f"{self.seed} reader {proxy.port}")
        with Wire(proxy.port) as wire:
            while not self.stop.is_set():
                account, is_total = random.randrange(ACCOUNTS), random.random() < 0.1
                least = 2 * self.transfers if is_total else self.versions[account]
                replies = wire.run(TOTAL if is_total else extended(ACCOUNT, account))
                assert not error_code(replies), replies
                [[balance, version]] = rows(replies)
                assert int(version) >= least, f"account {account} has version {version} after {least} was committed"
                assert not is_total or int(balance) == 1000 * ACCOUNTS, balance
                # While gcache is down, the reads would only keep it from recovering.
                if random.random() < 0.01:
                    time.sleep(0.005)


def check(site, flags, pause_seconds):
    """Returns the hits of the stores."""
    options, bank = site.options, Bank(site.options.seed, pause_seconds)
    with Cluster(site.executable, flags) as cluster, ThreadPoolExecutor(6) as pool:
        cluster.prepare().sql("ALTER TABLE accounts ADD visits int DEFAULT 0, REPLICA IDENTITY FULL")
        cluster.serve().add_standby()
        for proxy in cluster.proxies:
            cluster.warm(TOTAL, extended(ACCOUNT, 1), proxy=proxy)
        writers = [pool.submit(bank.transfer, it.port) for it in [*cluster.proxies, cluster.postgres]]
        tasks = writers + [pool.submit(bank.read, it) for it in cluster.proxies]
        tasks.append(pool.submit(bank.write_elsewhere, cluster.postgres.port))
        faults = cluster.faults(Random(options.seed))
        interval = min(options.reads // (len(faults) + 1), MAX_FAULT_INTERVAL)

        def has_served(count):
            assert not [it.result() for it in tasks if it.done()]
            return sum(cluster.outcomes()[it] for it in SERVED) >= count

        try:
            for count, fault in zip(range(interval, options.reads, interval), itertools.cycle(faults)):
                until(f"gcache has served {count} reads", lambda count=count: has_served(count), 300)
                fault()
            until("gcache has served all reads", lambda: has_served(options.reads), 300)
        finally:
            bank.stop.set()
        assert not any(it.result() for it in tasks)
        assert cluster.sql(TOTAL) == f"{1000 * ACCOUNTS}|{2 * bank.transfers}"
        print(f"{bank.transfers} transfers: {dict(cluster.outcomes().most_common())}")
        return sum(it.metric("store_hits_total") for it in cluster.proxies)


@scenario
def no_update_is_lost_and_no_read_is_stale(site):
    assert not check(site, LOOKUPS, 0.02)


@scenario
def no_update_is_lost_and_no_read_is_stale_with_the_store(site):
    """Each transfer ends the hits of all accounts, so there are fewer."""
    assert check(site, ["--threshold=0s"], 0.25) > site.options.reads / 2
