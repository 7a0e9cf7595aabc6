"""What an ordinary week on ECS does to a cluster, on the local one: `just ecs-week [NAME ...]`.

Each part runs under load through the balancer, and tells what failed, how the hit ratio went, how long the cluster was
without a leader, and whether every answer was the database's. Results go to bench/results/ecs/.
"""

import itertools
import json
import os
import pathlib
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.request

from local import launch, where
from local.ask import call
from tool import aws, stacks

from .load import GROUPS, Load, Watch, metrics, secret, tasks
from .verdict import problems

ROOT = pathlib.Path(__file__).resolve().parents[2]
RESULTS = ROOT / "bench/results/ecs"

# Requests a second, which two cores can bear beside all of this.
RATE = 300

# What raises frontends from two to ten, with cores that are worth a seventh: so many requests a second beside the others,
# or so many that the database takes long for.
CROWD = 2000
SLOW = 30

# For parts that are about autoscaling, whose policies wait for up to 15 minutes. Within one of these a frontend starts.
SCALING = ["--minute", "3", "--core", "0.15"]

# Keys from here on are asked for by no load.
UNASKED = 50_000


def ask(*words):
    code, said = call(*words)
    if code:
        raise RuntimeError(f"{' '.join(words)}: {said}")
    return said


def until(what, is_so, seconds=120):
    """Waits for a condition; how long that took."""
    begun = time.monotonic()
    while not is_so():
        if time.monotonic() - begun > seconds:
            raise TimeoutError(f"{what}: not within {seconds} s")
        time.sleep(0.2)
    return round(time.monotonic() - begun, 1)


def owns(address):
    return metrics(address).get("gcache_node_owned_partitions", 0) > 0


def is_whole(count, gone=()):
    """Whether so many nodes run, none of those that had to go, and all of them own partitions."""
    found = tasks("nodes", "spot-nodes")
    return len(found) == count and not set(found) & set(gone) and all(map(owns, found.values()))


def changes():
    """How many frontends were to run since the beginning, and by which policy."""
    return [line.removeprefix("frontends: from ") for line in ask("changes").splitlines() if line.startswith("frontends: ")]


def snapshots(env):
    """The dated snapshots in an environment's bucket."""
    bucket = stacks.outputs(env, "snapshots")["Snapshots"]
    return [each for each in aws.call("s3api", "list-objects-v2", "--bucket", bucket).get("Contents", []) if each["Key"][0].isdigit()]


def kept(task):
    """Waits for the end of the task that takes the daily snapshot, and looks for that in S3: its name and its size."""

    def found():
        return aws.call("ecs", "describe-tasks", "--cluster", "gcache-local", "--tasks", task)["tasks"][0]

    until("the snapshot's task ends", lambda: found()["lastStatus"] == "STOPPED")
    there = snapshots("local")
    if any(each.get("exitCode") != 0 for each in found()["containers"]) or not there:
        said = "".join(file.read_text() for file in (where.folder() / "logs").glob(f"*-{task}.log"))
        raise RuntimeError(f"no snapshot is in S3: {found()['stoppedReason']}\n{said}")
    newest = max(there, key=lambda each: each["LastModified"])
    return newest["Key"], newest["Size"]


class Rows:
    """Rows as clients get them."""

    def __init__(self):
        self.url = f"https://localhost:{where.ports()['alb']}/v1/scores/key-"
        self.head = {"authorization": f"Bearer {secret('token')}"}
        self.trust = ssl.create_default_context(cafile=f"{where.folder()}/ca.pem")

    def answers(self, key):
        """Whether a row comes within two seconds."""
        try:
            with urllib.request.urlopen(urllib.request.Request(f"{self.url}{key}", headers=self.head), timeout=2, context=self.trust):
                return True
        except (urllib.error.URLError, OSError):
            return False


class Misses:
    """Asks for a key that no node has, ten times a second: what the database alone can answer."""

    def __init__(self):
        self.answers, self.ends = [], threading.Event()
        self.thread = threading.Thread(target=self.ask, args=(Rows(),), daemon=True)
        self.thread.start()

    def ask(self, rows):
        for key in itertools.count(UNASKED):
            if self.ends.wait(0.1):
                return
            begun = time.monotonic()
            self.answers.append((begun, rows.answers(key)))

    def end(self):
        """How many there were and failed, and between the first and the last failure how many seconds."""
        self.ends.set()
        self.thread.join()
        failed = [at for at, is_answered in self.answers if not is_answered]
        return {"misses asked for": len(self.answers), "failed of them": len(failed), "from the first to the last of these, s": round(failed[-1] - failed[0], 1) if failed else 0}


def sigterm_first(work):
    """Does something with the other order in which ECS ends tasks."""
    ask("stop-order", "sigterm-first")
    try:
        work()
    finally:
        ask("stop-order", "drain-first")


class Week:
    """Each method is a part; its words say what happens, and what it returns is told beside the numbers."""

    def __init__(self, gcache):
        self.gcache, self.images = gcache, 0

    def tool(self, *arguments):
        done = subprocess.run([sys.executable, "-m", "local.launch", "--gcache", self.gcache, *arguments], cwd=ROOT / "ecs", capture_output=True, text=True, check=False)
        if done.returncode:
            raise RuntimeError(f"{' '.join(arguments)}: {done.stdout}{done.stderr}")
        return done.stdout

    def service(self, name, *words):
        return aws.call("ecs", "update-service", "--cluster", "gcache-local", "--service", name, *words)

    def deploy(self):
        """Another image: all nodes are replaced, then all frontends."""
        before = tasks("nodes", "frontends")
        self.images += 1
        image = ask("image", self.gcache).replace("gcache@", f"gcache-{self.images}@")
        self.tool("deploy", "local", f"Image={image}")
        assert not set(before) & set(tasks("nodes", "frontends"))

    def deploy_sigterm_first(self):
        """The same, where tasks get SIGTERM before the balancer knows."""
        sigterm_first(self.deploy)

    def larger(self):
        """Nodes get twice the processor time and memory, and then half of it again."""
        self.tool("scale", "local", "cpu=1024", "memory=2048")
        self.tool("scale", "local", "cpu=512", "memory=1024")

    def larger_sigterm_first(self):
        """The same, where tasks get SIGTERM before names and the balancer know."""
        sigterm_first(self.larger)

    def rollovers(self):
        """All voters are replaced within 5 s, ten times: three new ones run, and the old ones are stopped at once."""
        owned, left = [], []
        for _ in range(10):
            old = tasks("nodes")
            # ECS itself ends none of them so.
            self.service("nodes", "--force-new-deployment", "--deployment-configuration", "maximumPercent=200,minimumHealthyPercent=200")
            until("three more own partitions", lambda: is_whole(6))
            for task in old:
                aws.call("ecs", "stop-task", "--cluster", "gcache-local", "--task", task)
            owned.append(until("the new ones own all", lambda old=old: is_whole(3, old), 180))
            left.append(until("the old ones have left", lambda: not tasks("nodes", ends=True), 180))
        self.service("nodes", "--deployment-configuration", "maximumPercent=134,minimumHealthyPercent=100")
        return {"the new ones own all after, s": owned, "the old ones have left after, s": left}

    def database(self):
        """The database's primary is lost, and its standby takes over after 30 s; a replica is there."""
        misses = Misses()
        time.sleep(2)
        ask("failover-db", "30")
        time.sleep(5)
        return misses.end()

    def frontends(self):
        """2,000 requests a second more: frontends grow from 2 to 10 by themselves, and shrink again when it ends."""
        return self.grow(Load(self.gcache, CROWD))

    def slow(self):
        """30 requests a second more for what the database takes long for, while processors are idle: again from 2 to 10 and back."""
        return self.grow(Load(self.gcache, SLOW, "slow"))

    def grow(self, more):
        """Waits until there are ten frontends, ends what has brought them, and waits until there are two."""
        before = len(changes())
        try:
            grown = until("there are ten", lambda: len(tasks("frontends")) == 10, 200)
            time.sleep(5)
            judged = more.judge(0)
        except TimeoutError as late:
            raise TimeoutError(f"{late}; what changed: {changes()[before:]}") from None
        finally:
            more.end()
        shrunk = until("there are two", lambda: len(tasks("frontends")) == 2, 300)
        told = {"ten after, s": grown, "two again after, s": shrunk, "frontends": ", ".join(changes()[before:])}
        return {**told, "requests more": judged["requests"], "failed of them": judged["failed"]}

    frontends.up = slow.up = SCALING
    # Two frontends can bear it with such cores.
    frontends.rate = slow.rate = 150

    def recover(self):
        """All nodes are gone at once, and the Raft logs stay: the documented recovery."""
        for task in tasks("nodes"):
            ask("kill-task", task)
        until("three others wait", lambda: len(tasks("nodes")) == 3)
        time.sleep(5)
        begun = time.monotonic()
        self.tool("recover", "local", "--yes")
        rows = Rows()
        until("rows are served", lambda: rows.answers(1), 180)
        return {"serves after, s": round(time.monotonic() - begun, 1)}

    def restore(self):
        """All nodes are gone at once, and their files too: recovery from the daily snapshot."""
        name, size = kept(ask("due"))
        ask("lose-files")
        begun = time.monotonic()
        self.tool("recover", "local", "--from", "latest", "--yes")
        rows = Rows()
        until("rows are served", lambda: rows.answers(1), 180)
        return {"the snapshot": f"{name}, {size} bytes", "serves after, s": round(time.monotonic() - begun, 1)}


PARTS = ["deploy", "deploy_sigterm_first", "larger", "larger_sigterm_first", "rollovers", "database", "recover", "restore", "frontends", "slow"]


def part(week, name):
    """Runs one part under load."""
    work = getattr(Week, name)
    what = {"name": name, "what": work.__doc__.splitlines()[0]}
    load = Load(week.gcache, getattr(work, "rate", RATE))
    try:
        load.warm()
        time.sleep(10)
        watch, begun = Watch(), time.time()
        told = work(week) or {}
        took = round(time.time() - begun, 1)
        # What it has left behind shows a little later.
        time.sleep(10)
        leaderless = watch.end()
        judged = load.judge(begun)
    finally:
        verified = load.end()["verification"]
    judged |= {"took_s": took, "without_leader_s": leaderless, "verified_keys": verified["keys_compared"], "different": verified["keys_different"]}
    return {**what, **judged, **told}


def table(results):
    """The results for people."""
    columns = {"requests": "requests", "failed": "failed", "hit_ratio_before": "hits before", "hit_ratio_worst": "worst 5 s", "without_leader_s": "no leader, s", "took_s": "took, s", "different": "wrong"}
    lines = ["| what | " + " | ".join(columns.values()) + " | |", "|---" * (len(columns) + 2) + "|"]
    for each in results:
        more = ", ".join(f"{key}: {value}" for key, value in each.items() if " " in key)
        lines.append(f"| {each['what']} | " + " | ".join(str(each.get(key, "")) for key in columns) + f" | {more} |")
    return "\n".join(lines) + "\n"


def surroundings(name):
    """What a part needs of the local ECS: parts that need the same one after the other share it."""
    return getattr(getattr(Week, name), "up", [])


def live(gcache, names, options, keep):
    """Brings a local ECS up for some parts, and hands each result to `keep`."""
    with tempfile.TemporaryDirectory(prefix="gcache-week-") as folder:
        # PostgreSQL's user has to get through.
        os.chmod(folder, 0o711)
        os.environ["GCACHE_ECS_LOCAL"] = f"{folder}/local"
        try:
            subprocess.run([sys.executable, "-m", "local", "up", *options], cwd=ROOT / "ecs", stdout=subprocess.DEVNULL, check=True)
            launch.connect()
            week = Week(gcache)
            week.tool("deploy", "local", f"Image={ask('image', gcache)}", "--groups", str(GROUPS))
            for name in names:
                keep(part(week, name))
        finally:
            subprocess.run([sys.executable, "-m", "local", "down"], cwd=ROOT / "ecs", stderr=subprocess.DEVNULL, check=False)


def main():
    gcache, *names = sys.argv[1:]
    if unknown := set(names) - set(PARTS):
        sys.exit(f"unknown scenario {', '.join(unknown)}; expected one of {', '.join(PARTS)}")
    names = names or PARTS
    RESULTS.mkdir(parents=True, exist_ok=True)
    file, environment = RESULTS / "week.json", ROOT / "ecs/env/local.json"
    kept = {each["name"]: each for each in json.loads(file.read_text())} if file.exists() else {}
    written = environment.read_text()

    def keep(result):
        print(json.dumps(result), flush=True)
        kept[result["name"]] = result
        results = [kept[name] for name in PARTS if name in kept]
        file.write_text(json.dumps(results) + "\n")
        (RESULTS / "week.md").write_text(f"# An ordinary week on the local ECS\n\n`just ecs-week`; [check/week.py](../../../ecs/check/week.py) says what each line does.\n\n{table(results)}")

    try:
        for options, some in itertools.groupby(names, surroundings):
            # `scale` writes to it.
            environment.write_text(written)
            live(gcache, list(some), options, keep)
    finally:
        environment.write_text(written)
    found = [problem for name in names for problem in problems(kept[name])]
    if found:
        sys.exit("\n".join(found))


if __name__ == "__main__":
    main()
