"""Load on the local ECS through its balancer, and what the cluster says of itself meanwhile."""

import collections
import json
import os
import pathlib
import re
import subprocess
import tempfile
import threading
import time

from local import where
from local.ask import call
from tool import aws

from .exposition import parse

# The hit ratio counts in windows of so many seconds.
WINDOW = 5

KEYS = 2000

# Rows of the local ECS. Of so many hardly one is asked for twice.
ROWS = 100_000

# How the balancer's request to a frontend ended, by the letters of HAProxy's log, where it gave the answer itself.
ENDS = {
    "SC": "no frontend took the connection",
    "SH": "the frontend ended that had the request",
    "sH": "the frontend took too long",
}

GROUPS = pathlib.Path(__file__).with_name("week.toml")


def secret(name):
    return aws.call("secretsmanager", "get-secret-value", "--secret-id", f"gcache/local/{name}")["SecretString"]


def tasks(*services, ends=False, env="local"):
    """The addresses of the running tasks of services, by their names; or of those that end at present."""
    state = ["--desired-status", "STOPPED"] if ends else []
    arns = [arn for each in services for arn in aws.call("ecs", "list-tasks", "--cluster", f"gcache-{env}", "--service-name", each, *state)["taskArns"]]
    found = aws.call("ecs", "describe-tasks", "--cluster", f"gcache-{env}", "--tasks", *arns)["tasks"] if arns else []
    wanted = ["DEACTIVATING", "STOPPING"] if ends else ["RUNNING"]
    return {each["taskArn"].rsplit("/", 1)[1]: each["attachments"][0]["details"][0]["value"] for each in found if each["lastStatus"] in wanted and "attachments" in each}


def metrics(address):
    """What a node says of its part; nothing if it does not answer."""
    code, text = call("get", f"http://{address}:2112/metrics")
    return {sample.name: sample.value for sample in parse(text)} if code == 0 else {}


class Watch:
    """Looks every half second whether the cluster has a leader that most voters answer."""

    def __init__(self):
        self.longest, self.broken = 0, None
        self.ends = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self):
        try:
            self.look()
        except Exception as error:
            self.broken = error

    def end(self):
        """The longest time without such a leader, in seconds. Fails if it could not look."""
        self.ends.set()
        self.thread.join()
        if self.broken:
            raise self.broken
        return round(self.longest, 1)

    def look(self):
        since = None
        while not self.ends.wait(0.5):
            # Whoever leaves may lead until another can.
            both = {**tasks("nodes", "spot-nodes"), **tasks("nodes", "spot-nodes", ends=True)}
            found = [metrics(address) for address in both.values()]
            leads = any(each.get("gcache_raft_leader_info") and each["gcache_raft_active_voters"] * 2 > each["gcache_raft_voters"] for each in found)
            since = None if leads else since or time.monotonic()
            self.longest = max(self.longest, time.monotonic() - since if since else 0)


def blame(log, since):
    """Who has answered with a 5xx since a time, and why, by the balancer's log; all clients are in it."""
    found = collections.Counter()
    for status, end, problem, at in re.findall(r"^\S+ (5\d\d) (\S\S) \S+ (\S+) (\d+\.\d+)$", log, re.M):
        if float(at) > since:
            who, why = ("frontends", problem.removeprefix("urn:gcache:problem:")) if end == "--" else ("the balancer", ENDS.get(end, end))
            found[f"{status} by {who}: {why}"] += 1
    return "; ".join(f"{count} x {what}" for what, count in found.items())


class Load:
    """Requests for existing rows. Those of the group `scores` are soon hits, and each answer is compared with the database
    at the end. Those of `slow` are nearly all misses, which the database takes long for."""

    def __init__(self, gcache, rate, group="scores"):
        ports, folder = where.ports(), where.folder()
        password = json.loads(secret("database-master"))["password"]
        origin = f"postgres://postgres:{password}@127.0.0.1:{ports['postgres']}/gcache?sslmode=require"
        command = [
            gcache, "loadgen", "--url", f"https://127.0.0.1:{ports['alb']}", "--ca", f"{folder}/ca.pem", "--group", group, "--distribution", "uniform",
            "--keys", str(KEYS if group == "scores" else ROWS), "--key-format", "key-{}", "--timeout", "10s",
        ]  # fmt: skip
        is_cached = group == "scores"
        self.start(command, secret("token"), rate, ["--verify-with", origin, "--groups", str(GROUPS)] if is_cached else [], fills=is_cached)

    def start(self, command, token, rate, verify, fills=False):
        """Runs a loadgen command at `rate` requests per second until `end`; with `fills`, after filling the cache."""
        self.folder = tempfile.TemporaryDirectory()
        paced = ["--rate", str(rate), "--duration", "2h", "--timeline", f"{self.folder.name}/timeline", "--json", f"{self.folder.name}/report"]
        own = {"cwd": where.HERE.parent, "env": {**os.environ, "GCACHE_TOKEN": token}, "stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        if fills:
            self.fill(command, own)
        self.process = subprocess.Popen([*command, *paced, *verify], **own)

    def is_running(self):
        """Whether the first second has been measured."""
        return os.path.exists(f"{self.folder.name}/timeline") and bool(self.seconds())

    def fill(self, command, own):
        """Asks as fast as it goes, until nearly all keys are there."""
        told, end = f"{self.folder.name}/warming", time.monotonic() + 120
        while time.monotonic() < end:
            subprocess.run([*command, "--connections", "8", "--duration", "5s", "--json", told], **own, check=True)
            with open(told) as file:
                if json.load(file)["hit_ratio"] > 0.99:
                    break

    def seconds(self):
        with open(f"{self.folder.name}/timeline") as file:
            lines = [json.loads(line) for line in file if line.endswith("\n")]
        return [line for line in lines if line["second"]]

    def ratio(self, seconds):
        """The share of answers that did not wait for the origin."""
        answered = sum(each["answered_requests"] for each in seconds)
        return sum((each["hit_ratio"] or 0) * each["answered_requests"] for each in seconds) / answered if answered else 0

    def warm(self):
        """Waits until nearly everything is a hit."""
        end = time.monotonic() + 120
        while time.monotonic() < end:
            time.sleep(1)
            if os.path.exists(f"{self.folder.name}/timeline") and self.ratio(self.seconds()[-3:]) > 0.995:
                return
        raise TimeoutError("the cache is not warm after two minutes")

    def judge(self, since):
        """How it went since a time: failures, and the worst window beside the time before."""
        seconds = self.seconds()
        before = [each for each in seconds if each["ended_unix_ms"] <= 1000 * since][-10:]
        after = [each for each in seconds if each["ended_unix_ms"] > 1000 * since]
        causes = collections.Counter()
        for each in after:
            causes.update({cause: count for cause, count in {**each["failures"], **each["statuses"]}.items() if count and cause != "200"})
        windows = [self.ratio(after[at : at + WINDOW]) for at in range(max(1, len(after) - WINDOW + 1))]
        first = next((each["ended_unix_ms"] for each in after if any(each["failures"].values()) or set(each["statuses"]) - {"200"}), None)
        slowest = max((each["latency_us"]["p99"] for each in after if each["latency_us"]), default=0)
        told = {"requests": sum(each["requests"] for each in after), "failed": sum(causes.values()), "causes": dict(causes), "first_failure_s": first and round(first / 1000 - since, 1), "hit_ratio_before": round(self.ratio(before), 4)}
        blamed = blame((where.folder() / "logs/haproxy.log").read_text(errors="replace"), since)
        return {**told, "hit_ratio_worst": round(min(windows), 4), "slowest_second_p99_ms": slowest / 1000, **({"failed answers": blamed} if blamed else {})}

    def end(self):
        """Ends the load; how many answers were not those of the database."""
        self.process.send_signal(2)
        self.process.wait(60)
        with open(f"{self.folder.name}/report") as file:
            report = json.load(file)
        self.folder.cleanup()
        return report
