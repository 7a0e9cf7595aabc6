"""An experiment against an environment: its load comes from a task inside the VPC, its report by way of S3."""

import pathlib
import re
import subprocess
import time

from . import aws, presign, services, stacks, tasks
from .aws import Failed, Lacking, say

# What ECS's API cannot do to a cluster: it ends tasks in order.
CANNOT = ["kill-follower", "kill-leader", "lose-zone", "cut-zone", "mute-zone", "freeze-leader", "size 1024 2048", "size 4096 8192"]

# How long one may take, in seconds.
PATIENCE = 2 * 3600

# Where the local ECS has S3, as its tasks and as people see it.
LOCAL_S3 = "http://169.254.170.2:4566"


class Hands:
    """Does what the experiment asks a person for, and brings the numbers back at the end."""

    def __init__(self, env):
        self.env, self.changed = env, {}
        found = aws.call("ecs", "describe-services", "--cluster", f"gcache-{env}", "--services", "spot-nodes", "frontends")
        wanted = {each["serviceName"]: str(each["desiredCount"]) for each in found["services"]}
        self.spot, self.frontends = wanted["spot-nodes"], wanted["frontends"]

    def want(self, service, before, count):
        self.changed[service] = before
        services.want(self.env, service, count)

    def hear(self, line):
        """Looks whether a line of the task's log asks for something."""
        found = re.search(r"please do now: (\S+)(?: (\d+))?(?:: (.*))?$", line)
        if not found:
            return
        action, count, names = found.groups()
        if action == "nodes":
            self.want("spot-nodes", self.spot, max(0, int(count) - 3))
        elif action == "frontends":
            self.want("frontends", self.frontends, count)
        elif action == "roll":
            services.update(self.env, "nodes", "--force-new-deployment")
        elif action == "spot":
            for name in names.split(", "):
                aws.call("ecs", "stop-task", "--cluster", f"gcache-{self.env}", "--task", name)

    def end(self):
        for service, before in self.changed.items():
            try:
                services.want(self.env, service, before)
            except Failed as failed:
                say(f"failed to restore service {service} to {before} tasks: {failed}")


def run(env, name, flags, may_change, gcache):
    """Runs it, and writes its report to experiment-NAME."""
    aws.need()
    bucket = (stacks.outputs(env, "monitoring") or {}).get("Snapshots")
    if not bucket:
        raise Lacking(f"environment {env} has no monitoring stack, whose bucket stores the report; run './justw deploy {env}' first")
    if not pathlib.Path(gcache).exists():
        raise Lacking(f"{gcache} is required to render the report; build it with './justw release'")
    key = f"experiments/{name}-{time.strftime('%Y-%m-%dT%H%M%SZ', time.gmtime())}.json"
    url = presign.put(bucket, key, LOCAL_S3 if env == "local" else None)
    # Tasks of the local ECS do not see its balancer, which is where people are; and a crowd's cost of TLS is only its own.
    is_direct = env == "local" or name == "stampede"
    clients = f"http://frontends.gcache-{env}.internal:9999" if is_direct else f"https://{stacks.held(env, 'cluster')['DomainName']}"
    command = ["loadgen", "--experiment", name, "--url", clients, "--upload", url, *flags]
    hands = Hands(env)
    if may_change and hands.spot != "0":
        raise Lacking(f"the experiment must start with 3 nodes, but {env} also has {hands.spot} Spot nodes, which it would remove")
    if may_change:
        command += ["--driver", "manual", "--without", ",".join(CANNOT)]
    try:
        tasks.run(env, "loadgen", command, patience=PATIENCE, hear=hands.hear)
    except Failed as failed:
        # It ends so if a hypothesis is refuted, too.
        say(str(failed))
    finally:
        hands.end()
    folder = pathlib.Path(f"experiment-{name}")
    folder.mkdir(exist_ok=True)
    aws.run_quietly(["s3", "cp", f"s3://{bucket}/{key}", str(folder / "report.json")])
    done = subprocess.run([gcache, "loadgen", "render", str(folder)], stdout=subprocess.DEVNULL, check=False)
    if done.returncode != 0:
        raise Failed(f"{gcache} failed to render the report in {folder}")
    say(f"report written to {folder}/report.html")
    if '"verdict": "refuted"' in (folder / "report.json").read_text():
        raise Failed("at least one hypothesis was refuted")
