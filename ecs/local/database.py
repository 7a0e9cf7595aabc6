"""PostgreSQL as RDS: an instance with a standby in another zone, and replicas that are read.

Each server is one of `tests/postgres`, in its own namespace, with a certificate of the authority that tasks trust here.
A name stays and its address changes, as in a failover of RDS.
"""

import concurrent.futures
import os
import pathlib
import subprocess
import threading
import time

from .limits import Limits
from .network import Host
from .refused import Refused

SCRIPT = pathlib.Path(__file__).resolve().parents[2] / "tests/postgres"

# Below it each instance has its name. Their certificates are for all of it.
DOMAIN = "rds.internal"

# Seconds until the standby has the place of a lost primary.
FAILS_OVER_IN = 5

# As data.yaml has them. Without wal_keep_size, the checkpoint of a base backup can remove WAL that a replica still needs.
SETTINGS = ["-c", "max_connections=200", "-c", "synchronous_commit=on", "-c", "wal_keep_size=128MB"]

# What config/compose/groups.toml asks for.
EXAMPLE = [
    "create table scores (name text primary key, score bigint not null)",
    "insert into scores select 'key-' || n, n from generate_series(1, 100000) as n",
]

# It runs as a user of its own, who may not read the certificates of ours.
OWN = {**os.environ, "HOME": "/nonexistent"}


class Server:
    """One PostgreSQL."""

    def __init__(self, region, zone, password, follows=None, name="replica", certificate="server", port=5432):
        self.region, self.zone, self.password, self.port = region, zone, password, port
        self.address = region.free_address(zone)
        self.host = Host(self.address)
        place = self.address.replace(".", "-")
        # RDS has its own cores. By default, all backends together would get the CPU share of one process.
        self.limits = Limits(f"postgres-{place}", weight=16)
        command = [*self.limits.join(), *self.host.inside(), str(SCRIPT), "--host", self.address, "--password", password, "--until-eof", "--dir", str(region.folder / f"postgres-{place}")]
        command += ["--port", str(port), "--tls-cert", str(region.folder / f"{certificate}.pem"), "--tls-key", str(region.folder / f"{certificate}.key")]
        if follows:
            command += ["--follow", follows.url()]
        settings = [*SETTINGS, "-c", f"cluster_name={name}", "-c", f"wal_level={region.databases.wal_level}"]
        with open(region.folder / "logs" / f"postgres-{place}.log", "ab") as log:
            self.process = subprocess.Popen([*command, "--", *settings], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, env=OWN)
        if not self.process.stdout.readline():
            raise RuntimeError(f"PostgreSQL failed to start; see {log.name}")

    def url(self, database="postgres"):
        return f"postgres://postgres:{self.password}@{self.address}:{self.port}/{database}?sslmode=require&connect_timeout=2"

    def run(self, *statements, database="postgres"):
        """Runs statements, one by one, from its own namespace, which no partition separates from it; what they print."""
        commands = [argument for each in statements for argument in ("-c", each)]
        done = subprocess.run([*self.host.inside(), "psql", "-XAtq", "-v", "ON_ERROR_STOP=1", *commands, self.url(database)], capture_output=True, text=True, check=True)
        return done.stdout.strip()

    @property
    def is_alive(self):
        return self.process.poll() is None

    def kill(self):
        """Ends it without a word, as a machine that breaks."""
        for process in self.processes():
            try:
                os.kill(process, 9)
            except ProcessLookupError:
                pass
        self.process.wait()

    def processes(self):
        """Whatever runs in its namespace but the one that holds it."""
        wanted = os.readlink(f"/proc/{self.host.holder.pid}/ns/net")
        found = []
        for each in filter(str.isdigit, os.listdir("/proc")):
            try:
                if int(each) != self.host.holder.pid and os.readlink(f"/proc/{each}/ns/net") == wanted:
                    found.append(int(each))
            except OSError:
                continue
        return found

    def close(self):
        self.process.stdin.close()
        self.process.wait()
        self.host.close()
        self.limits.close()


class Databases:
    """All instances by their identifier."""

    def __init__(self, region):
        self.region = region
        self.servers, self.standby, self.primary = {}, None, None
        # The servers of `ecs-local existing` by host name, and the URL of their database's owner.
        self.external, self.owner_url = {}, None
        # Of servers that start from now on. Like a static parameter of RDS, it does not affect running ones.
        self.wal_level = "replica"
        # A lost zone may need a failover.
        self.lock = threading.RLock()
        # The result of the last `begin_failover`, and the thread that runs it.
        self.failover, self.background = None, concurrent.futures.ThreadPoolExecutor(1)

    def set_parameters(self, _name, properties, _attributes):
        is_logical = properties["Parameters"].get("rds.logical_replication") == "1"
        self.wal_level = "logical" if is_logical else "replica"

    def make(self, identifier, properties, attributes):
        """Starts a server for a new instance; a change of its size changes nothing here."""
        attributes["Endpoint.Address"] = f"{identifier}.{DOMAIN}"
        if identifier in self.servers:
            return
        if "SourceDBInstanceIdentifier" in properties:
            primary = self.servers[properties["SourceDBInstanceIdentifier"]]
            self.servers[identifier] = Server(self.region, self.free_zone(), primary.password, primary)
            return
        first = Server(self.region, "a", properties["MasterUserPassword"])
        first.run(f"create database {properties['DBName']}")
        first.run(*EXAMPLE, database=properties["DBName"])
        self.servers[identifier], self.primary = first, identifier
        self.region.balancer.let_through("postgres", first.address, 5432)
        if properties.get("MultiAZ") in (True, "true"):
            self.stand_by(first)

    def free_zone(self):
        """The zone with the fewest servers."""
        taken = [each.zone for each in [*self.servers.values(), *([self.standby] if self.standby else [])]]
        return min((zone for zone in self.region.zones if zone not in self.region.down), key=taken.count)

    def stand_by(self, primary):
        """Has a second server ready, without which nothing is committed; none if there is no other zone."""
        zones = [zone for zone in self.region.zones if zone != primary.zone and zone not in self.region.down]
        if not zones:
            return
        self.standby = Server(self.region, zones[0], primary.password, primary, "standby")
        primary.run("alter system set synchronous_standby_names = 'FIRST 1 (standby)'", "select pg_reload_conf()")

    def drop(self, identifier):
        with self.lock:
            server = self.servers.pop(identifier, None)
            if server:
                server.close()
            if identifier == self.primary and self.standby:
                self.standby.close()
                self.standby = None

    def look_up(self, name):
        if name in self.external:
            return [self.external[name].address]
        identifier = name.removesuffix(f".{DOMAIN}")
        return [self.servers[identifier].address] if identifier in self.servers else None

    def fail_over(self, outage):
        """The primary's machine breaks; after `outage` seconds its name is that of the standby, which others follow then."""
        with self.lock:
            lost, heir = self.servers[self.primary], self.require_standby()
            lost.kill()
            lost.close()
            time.sleep(outage)
            self.promote(heir)
            self.stand_by(heir)
        return f"{self.primary} (failed over from {lost.address} in zone {lost.zone} to {heir.address} in zone {heir.zone})"

    def require_standby(self):
        if self.has_pending_failover():
            raise Refused(f"{self.primary} is already failing over; wait until './justw ecs-local is-failing-over' prints no")
        if not self.standby:
            raise Refused(f"{self.primary} has no standby to fail over to; restore one with 'zone-up'")
        return self.standby

    def promote(self, heir):
        heir.run("select pg_promote()", "alter system reset synchronous_standby_names", "select pg_reload_conf()")
        self.servers[self.primary], self.standby = heir, None
        self.region.balancer.let_through("postgres", heir.address, 5432)
        for identifier, server in self.servers.items():
            if identifier != self.primary and server.is_alive:
                server.run(f"alter system set primary_conninfo = '{heir.url()}'", "select pg_reload_conf()")

    def begin_failover(self, outage):
        """After `outage` seconds, fences the primary's zone and promotes the standby. `bring_back` replaces the fenced servers."""

        def finish():
            time.sleep(outage)
            with self.lock:
                if not self.standby:
                    raise Refused(f"{self.primary} lost its standby during the failover")
                lost = self.servers[self.primary]
                # A replica beside the old primary may have WAL that the standby lacks, and could not follow it.
                for server in self.servers.values():
                    if server.zone == lost.zone:
                        server.kill()
                lost.close()
                self.promote(self.standby)

        with self.lock:
            self.require_standby()
            self.failover = self.background.submit(finish)

    def has_pending_failover(self):
        return bool(self.failover) and not self.failover.done()

    def is_failing_over(self):
        """Raises the error of a failover that has failed."""
        if self.has_pending_failover():
            return True
        if self.failover:
            self.failover.result()
        return False

    def lose(self, zone):
        """Ends all servers of a zone; what was lost, and what came instead."""
        told = []
        with self.lock:
            for identifier, server in list(self.servers.items()):
                if server.zone == zone and identifier != self.primary and server.is_alive:
                    server.kill()
                    told.append(identifier)
            primary = self.servers.get(self.primary)
            if self.standby and self.standby.zone == zone:
                self.standby.kill()
                self.standby.close()
                self.standby = None
                primary.run("alter system reset synchronous_standby_names", "select pg_reload_conf()")
                self.stand_by(primary)
                told.append("the database standby")
            if primary and primary.zone == zone:
                if self.has_pending_failover():
                    primary.kill()
                    told.append(self.primary)
                else:
                    told.append(self.fail_over(FAILS_OVER_IN))
        return told

    def bring_back(self, zone):
        """Restarts the database servers of a lost zone, after any failover in progress has finished."""
        concurrent.futures.wait([self.failover] if self.failover else [])
        told = []
        with self.lock:
            primary = self.servers.get(self.primary)
            for identifier, server in list(self.servers.items()):
                if server is not primary and not server.is_alive:
                    server.close()
                    self.servers[identifier] = Server(self.region, zone, primary.password, primary)
                    told.append(identifier)
            if primary and not self.standby:
                self.stand_by(primary)
                told.append("the database standby")
        return told
