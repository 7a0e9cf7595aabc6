"""What people and tests ask of the local ECS beside what AWS can be asked for."""

import itertools
import os
import pathlib
import secrets
import shutil
import signal
import urllib.request

from . import existing
from .refused import Refused

# The longest database outage that a command accepts, in seconds.
MAX_OUTAGE = 3600


def seconds(text):
    try:
        if 0 <= float(text) <= MAX_OUTAGE:
            return float(text)
    except ValueError:
        pass
    raise Refused(f"invalid duration {text!r}; expected 0 to {MAX_OUTAGE} seconds")


class Commands:
    """One method for each command; what it returns is printed."""

    def __init__(self, region):
        self.region = region
        # How services were defined before something was set.
        self.before, self.wanted_before = {}, {}

    def run(self, name, arguments):
        return getattr(self, name.replace("-", "_"))(*arguments)

    def find(self, what):
        """The tasks that are meant: one by the beginning of its id, or all of a service."""
        living = [task for task in list(self.region.tasks.values()) if not task.asked.is_set()]
        found = [task for task in living if task.name.startswith(what) or task.service and task.service.name == what]
        if not found:
            raise Refused(f"no task or service matches {what!r}; see './justw ecs-local status'")
        return found

    def status(self):
        region, lines = self.region, []
        for service in region.services.values():
            tasks = service.tasks()
            lines.append(f"{service.name}: {sum(task.is_healthy for task in tasks)} of {service.wanted} are healthy, {service.definition.name} {service.rollout.lower()} {service.why}")
        for task in list(region.tasks.values()):
            if task.status != "STOPPED":
                lines.append(f"  {task.name[:12]}  zone {task.zone}  {task.address or '':<12}  {task.status.lower()}, {task.health.lower()}  {task.group}  {task.capacity}")
        for identifier, server in region.databases.servers.items():
            lines.append(f"  {identifier}  zone {server.zone}  {server.address}")
        for host, server in region.databases.external.items():
            lines.append(f"  {host}  zone {server.zone}  {server.address}")
        for zone, node in region.balancer.zonal.items():
            lines.append(f"  load balancer  zone {zone}  {node.host.address}")
        lines += [f"  {each}" for each in self.changes().splitlines()[-10:]]
        if region.down:
            lines.append(f"zones down: {', '.join(sorted(region.down))}")
        return "\n".join(lines) or "nothing is deployed; run './justw deploy local'"

    def environment(self):
        """The name of the deployed environment; empty if there is none."""
        return (self.region.cluster or "").removeprefix("gcache-")

    def token(self):
        if not self.environment():
            raise Refused("nothing is deployed yet; run './justw deploy local'")
        return self.region.secret(f"gcache/{self.environment()}/token")

    def existing(self):
        """Creates a VPC, a database and a reader's secret outside any stack."""
        return existing.create(self.region, self.region.databases)

    def owner_url(self):
        """The URL by which the owner reaches the database of `existing` from inside the VPC."""
        if not self.region.databases.owner_url:
            raise Refused("there is no pgbench database; create it with './justw ecs-local existing'")
        return self.region.databases.owner_url

    def reader_password(self):
        """The password in the reader's secret of `existing`."""
        self.owner_url()
        return existing.reader_password(self.region)

    def admin_url(self):
        """The URL by which the superuser reaches the database of `existing` from inside the VPC."""
        login = f"postgres:{self.region.databases.external[existing.PRIMARY].password}"
        return f"postgres://{login}@{self.owner_url().partition('@')[2]}"

    def database_cpu(self):
        """The CPU time of the databases of `existing`, in seconds."""
        used = [server.limits.seconds() for server in self.region.databases.external.values()]
        if None in used:
            raise Refused("the databases' CPU time is unknown, because no cgroup could be created")
        return str(sum(used))

    def variables(self):
        """The shell variables of the AWS guide, for the environment of `existing`."""
        self.owner_url()
        return existing.variables(self.region.databases)

    def changes(self):
        """How many tasks services were to have since the beginning, and which policy said so."""
        return "\n".join(f"{service}: from {before} to {after} tasks by {why}" for _, service, before, after, why in self.region.scaling.history)

    def kill_task(self, what="nodes"):
        """Ends one task without a word."""
        task = self.find(what)[0]
        task.kill("killed by user")
        return f"killed {task.name} in zone {task.zone}"

    def stop_task(self, what="nodes"):
        """Stops one task as `aws ecs stop-task` does: SIGTERM, before the balancer knows."""
        task = self.find(what)[0]
        task.ask_to_end("stopped by user", "UserInitiated")
        return f"stopping {task.name} in zone {task.zone}"

    def spot(self, count="1"):
        """Takes so many tasks of Spot away at once."""
        found = [task for task in list(self.region.tasks.values()) if task.capacity == "FARGATE_SPOT" and not task.asked.is_set()]
        if not count.isdigit() or not 1 <= int(count) <= len(found):
            raise Refused(f"cannot interrupt {count!r} tasks: {len(found)} Spot tasks are running")
        for task in found[: int(count)]:
            task.ask_to_end("Your Spot Task was interrupted.", "SpotInterruption")
        return "\n".join(f"interrupted {task.name} in zone {task.zone}" for task in found[: int(count)])

    def interrupt(self, what):
        """Takes one task away as Spot does, whatever it runs on."""
        task = self.find(what)[0]
        task.ask_to_end("Your Spot Task was interrupted.", "SpotInterruption")
        return f"interrupted {task.name} in zone {task.zone}"

    def freeze(self, what):
        """Stops the processes of a task, which keep their connections."""
        task = self.find(what)[0]
        task.signal(signal.SIGSTOP)
        return f"froze {task.name} in zone {task.zone}"

    def thaw(self, what):
        """Lets them go on, if ECS has not ended the task meanwhile."""
        for task in [task for task in list(self.region.tasks.values()) if task.name.startswith(what)]:
            task.signal(signal.SIGCONT)
        return f"resumed {what}"

    def service(self, name):
        if name not in self.region.services:
            raise Refused(f"unknown service {name!r}; expected one of {', '.join(self.region.services)}")
        return self.region.services[name]

    def want_as_before(self, name):
        """Has a service run as many tasks as before the first `want`."""
        count = self.wanted_before.pop(name, None)
        return f"{name}: task count unchanged" if count is None else self.want_now(name, count)

    def want(self, name, count):
        """Has a service run so many tasks."""
        self.wanted_before.setdefault(name, self.service(name).wanted)
        return self.want_now(name, count)

    def want_now(self, name, count):
        self.service(name).change(wanted=int(count))
        return f"{name}: {count} tasks"

    def set(self, name, *changes):
        """Has a service replace its tasks by such with another Cpu=UNITS, Memory=MIB, or VARIABLE=VALUE of its first container."""
        service = self.service(name)
        changes = dict(each.split("=", 1) for each in changes)
        sizes = {word: changes.pop(word) for word in ("Cpu", "Memory") if word in changes}
        first, *others = service.definition.properties["ContainerDefinitions"]
        kept = [each for each in first.get("Environment", []) if each["Name"] not in changes]
        first = {**first, "Environment": [*kept, *({"Name": word, "Value": value} for word, value in changes.items())]}
        self.before.setdefault(name, service.definition)
        service.change(service.definition.with_properties(**sizes, ContainerDefinitions=[first, *others]))
        return f"{name}: replacing all tasks"

    def cap_nodes(self, share=None):
        """Limits each vCPU of the running nodes to this share of a host core, or to the share that tasks start with."""
        cores = float(share) if share else self.region.delays.core
        cpus = os.sched_getaffinity(0)
        tasks = [task for name in ("nodes", "spot-nodes") for task in self.service(name).tasks() if task.limits]
        for task, cpu in zip(tasks, itertools.cycle(cpus)):
            units = int(int(task.definition.properties["Cpu"]) * cores)
            # Raft's work does not shrink with the cap, so it goes first. That needs one CPU, because the kernel gives a
            # small quota as a whole to the CPU of the busy worker.
            task.limits.schedule(*(({cpu}, 19) if share and units < 1024 else (cpus, 0)))
            task.limits.cap(units)
        return f"host cores per node vCPU: {cores}"

    def reset(self, name):
        """Undoes all that was set."""
        before = self.before.pop(name, None)
        if before:
            self.service(name).change(before)
        return f"{name}: reset to the stack's task definition"

    def is_steady(self, name):
        """Whether a service has finished its last deployment: yes or no."""
        return "yes" if self.service(name).rollout == "COMPLETED" else "no"

    def roll(self, name):
        """Has a service replace all its tasks, one after the other."""
        service = self.service(name)
        service.change(service.definition, is_forced=True)
        return f"{name}: replacing all tasks"

    def zone(self, name):
        if name not in self.region.zones:
            raise Refused(f"unknown zone {name!r}; expected one of {', '.join(self.region.zones)}")
        return name

    def zone_down(self, zone):
        """Ends all that runs in a zone, and starts nothing there."""
        region = self.region
        region.down.add(self.zone(zone))
        region.balancer.lose(zone)
        region.nlb.lose(zone)
        tasks = [task for task in list(region.tasks.values()) if task.zone == zone and task.status != "STOPPED"]
        for task in tasks:
            task.kill(f"zone {zone} is down")
        lost = region.databases.lose(zone)
        return f"zone {zone} is down; killed {len(tasks)} tasks{''.join(f', {each}' for each in lost)}"

    def zone_up(self, zone):
        self.region.down.discard(self.zone(zone))
        self.region.balancer.bring_back(zone)
        self.region.nlb.bring_back(zone)
        back = self.region.databases.bring_back(zone)
        return f"zone {zone} is up{''.join(f', restored {each}' for each in back)}"

    def cut(self, one, other):
        """Lets nothing get from one zone to another, and leaves the way back."""
        for rule in self.between(self.zone(one), self.zone(other)):
            self.region.cuts.add(rule)
        return f"dropping traffic from zone {one} to zone {other}"

    def isolate(self, zone):
        """Silently drops all traffic to and from a zone, including that of load balancers, clients and AWS APIs."""
        self.zone(zone)
        for network, where in self.region.subnets.values():
            if where == zone:
                self.region.cuts.isolate(network)
        return f"dropping all traffic to and from zone {zone}"

    def heal(self):
        """Undoes all cuts."""
        self.region.cuts.clear()
        return "removed all network partitions"

    def between(self, one, other):
        nets = {zone: [net for net, where in self.region.subnets.values() if where == zone] for zone in (one, other)}
        return [f"from {sender} to {receiver}" for sender in nets[one] for receiver in nets[other]]

    def failover_db(self, outage="5"):
        """The primary's machine breaks; its standby takes over after so many seconds. RDS says 60 to 120."""
        return self.databases().fail_over(seconds(outage))

    def begin_failover(self, outage="60"):
        """Promotes the standby after so many seconds, in the background. Only another fault makes the primary unreachable."""
        self.databases().begin_failover(seconds(outage))
        return f"promoting the standby in {outage} s"

    def is_failing_over(self):
        """Whether `begin-failover` is still in progress: yes or no. Fails if the failover has failed."""
        return "yes" if self.databases().is_failing_over() else "no"

    def databases(self):
        if self.region.databases.primary not in self.region.databases.servers:
            raise Refused("no database is deployed; run './justw deploy local'")
        return self.region.databases

    def primary_zone(self):
        databases = self.databases()
        return databases.servers[databases.primary].zone

    def frontend_zones(self):
        """The zones with a running frontend."""
        return " ".join(sorted({task.zone for task in self.service("frontends").tasks() if task.status == "RUNNING"}))

    def zonal_balancers(self):
        """Starts a load balancer node in each zone, unless there are some; their URLs."""
        region = self.region
        if not region.balancer.default:
            raise Refused("no load balancer is deployed; run './justw deploy local'")
        if not region.balancer.zonal:
            if region.down:
                raise Refused(f"zone {min(region.down)} is down; restore it with './justw ecs-local zone-up {min(region.down)}'")
            region.balancer.add_zones({zone: region.free_address(zone) for zone in region.zones})
        return "\n".join(f"https://{node.host.address}" for node in region.balancer.zonal.values())

    def are_targets_healthy(self):
        """Whether every load balancer node has found every frontend healthy: yes or no."""
        return "yes" if self.region.balancer.has_converged() else "no"

    def lose_files(self):
        """The file systems are gone for good, and with them all tasks that have files there. Others get empty ones."""
        region = self.region
        tasks = [task for task in list(region.tasks.values()) if task.status != "STOPPED" and task.is_on_efs]
        for task in tasks:
            task.kill("EFS file system lost")
        # At once: whoever comes next finds nothing, and whoever ends may write on.
        lost = (region.folder / "efs").rename(region.folder / f"lost-{secrets.token_hex(4)}")
        (region.folder / "efs").mkdir()
        shutil.rmtree(lost, ignore_errors=True)
        return f"deleted all files on EFS and killed {len(tasks)} tasks"

    def due(self):
        """Starts the tasks that EventBridge starts by the clock, as if it were time."""
        region, started = self.region, []
        for target in [target for rule in region.rules.values() for target in rule["Targets"]]:
            if not target["Arn"].endswith(f":cluster/{region.cluster}"):
                raise Refused(f"EventBridge target {target['Arn']} is not this cluster, so no task would start")
            started.append(region.start_once(region.definitions[target["EcsParameters"]["TaskDefinitionArn"]]))
        return "\n".join(task.name for task in started)

    def stop_order(self, order):
        """Whether a service's task leaves the balancer before it gets SIGTERM, or after it has ended."""
        if order not in ("drain-first", "sigterm-first"):
            raise Refused(f"invalid order {order!r}; expected drain-first or sigterm-first")
        self.region.drains_first = order == "drain-first"
        return order

    def get(self, url):
        """Asks a URL from inside the VPC, such as the metrics of a task."""
        with urllib.request.urlopen(url, timeout=5) as answer:
            return answer.read().decode()

    def image(self, executable):
        """Makes an image of an executable; its name is what `just deploy local Image=…` takes."""
        if not pathlib.Path(executable).is_file():
            raise Refused(f"executable {executable} not found")
        return self.region.images.of_executable(executable)

    def push(self, archive, repository, tag):
        """Takes an archive of `just image` into the registry."""
        return self.region.push(archive, repository, tag)
