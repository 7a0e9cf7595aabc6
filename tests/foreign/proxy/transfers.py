"""Transfers lose no update and reads see every earlier commit, with two proxies, three nodes, writers and faults."""

import itertools
import signal
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from random import Random

from testkit import HOST, Gcache, free_ports, until

from .site import SERVED, Site, scenario
from .wire import Wire, error_code, extended, rows

ACCOUNTS = 20
ACCOUNT = "SELECT balance, version FROM accounts WHERE id = $1"
TOTAL = "SELECT sum(balance), sum(version) FROM accounts"
WRITE_PAUSE_SECONDS = 0.02
# Reads of gcache between two faults, at most and in a short run.
MAX_FAULT_INTERVAL = 25_000


class Cluster(Site):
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
        self.proxies = [self.new_proxy("--threshold=0s").wait_ready() for _ in range(2)]
        return self

    def outcomes(self):
        return sum((it.outcomes() for it in self.proxies), Counter())

    def restart(self, process):
        self.kill(process.name)
        self.sleep(0.5)
        process.process = self.start(process.name, *process.process.args)

    def freeze(self, process):
        process.process.send_signal(signal.SIGSTOP)
        self.sleep(1)
        process.process.send_signal(signal.SIGCONT)

    def faults(self, random):
        return [
            lambda: self.freeze(random.choice(self.nodes)),
            lambda: self.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_replication"),
            lambda: self.restart(random.choice(self.nodes)),
            lambda: self.restart(self.gcache),
            lambda: self.freeze(self.gcache),
        ]


class Bank:
    def __init__(self, seed):
        self.seed, self.stop, self.lock = seed, threading.Event(), threading.Lock()
        # The last committed version of each account.
        self.versions, self.transfers = [0] * ACCOUNTS, 0

    def transfer(self, port):
        """Writes values that it has read. Advisory locks give the transaction no ID, so its reads can be hits."""
        random = Random(f"{self.seed} {port}")
        with Wire(port) as wire:
            while not self.stop.wait(WRITE_PAUSE_SECONDS):
                pair = sorted(random.sample(range(ACCOUNTS // 2), 2))
                wire.value(f"BEGIN; SELECT {', '.join(f'pg_advisory_xact_lock({it})' for it in pair)}")
                read = [[int(cell) for cell in rows(wire.run(extended(ACCOUNT, it)))[0]] for it in pair]
                for account, (balance, version), change in zip(pair, read, [-7, 7], strict=True):
                    values = f"balance = {balance + change}, version = {version + 1}"
                    wire.run(f"UPDATE accounts SET {values} WHERE id = {account}")
                assert ("C", b"COMMIT\0") in wire.run("COMMIT")
                with self.lock:
                    self.transfers += 1
                    for account, (_, version) in zip(pair, read, strict=True):
                        self.versions[account] = max(self.versions[account], version + 1)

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


@scenario
def no_update_is_lost_and_no_read_is_stale(site):
    options, bank = site.options, Bank(site.options.seed)
    with Cluster(site.executable) as cluster, ThreadPoolExecutor(5) as pool:
        cluster.prepare().serve()
        for proxy in cluster.proxies:
            cluster.warm(TOTAL, extended(ACCOUNT, 1), proxy=proxy)
        writers = [pool.submit(bank.transfer, it.port) for it in [*cluster.proxies, cluster.postgres]]
        tasks = writers + [pool.submit(bank.read, it) for it in cluster.proxies]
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
