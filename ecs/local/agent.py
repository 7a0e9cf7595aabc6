"""What a task can ask at 169.254.170.2: its metadata (version 4), credentials, protection against its end, faults."""

import datetime
import http.server
import json
import re
import time

from .network import AGENT

# Unless a task says how long.
PROTECTION_MINUTES = 120


def metadata(task, container=None):
    """What there is to know, with a field that nobody knows yet: AWS adds some as it likes."""
    definition, properties = task.definition, task.definition.properties
    if container:
        networks = [{"NetworkMode": "awsvpc", "IPv4Addresses": [task.address]}]
        told = {"DockerId": f"{task.name}-{container.name}", "Name": container.name, "Image": container.about["Image"], "Networks": networks}
        return {**told, "DesiredStatus": "RUNNING", "KnownStatus": "RUNNING", "New": {"field": 1}}
    return {
        "Cluster": task.region.cluster,
        "TaskARN": task.arn,
        "Family": definition.family,
        "Revision": str(definition.revision),
        "DesiredStatus": "RUNNING",
        "KnownStatus": task.status,
        "Limits": {"CPU": int(properties["Cpu"]) / 1024, "Memory": int(properties["Memory"])},
        "AvailabilityZone": f"us-east-1{task.zone}",
        "LaunchType": "FARGATE",
        "Containers": [metadata(task, each) for each in task.containers],
        "New": {"field": 1},
    }


def protect(task, wanted=None):
    """Takes a wish over, if there is one; says how it is."""
    if wanted is not None:
        minutes = wanted.get("ExpiresInMinutes", PROTECTION_MINUTES)
        task.protected_until = time.time() + 60 * minutes if wanted["ProtectionEnabled"] else 0
    until = datetime.datetime.fromtimestamp(task.protected_until, datetime.timezone.utc).isoformat() if task.is_protected else None
    return {"protection": {"ProtectionEnabled": task.is_protected, "ExpirationDate": until, "TaskArn": task.arn}}


def black_hole(task, action, asked):
    """Fault injection: drops what comes to a port of the task, or what it sends to one."""
    if task.definition.properties.get("EnableFaultInjection") not in (True, "true"):
        return 400, {"Error": "enableFaultInjection is not set for this task"}
    way = "to" if asked["TrafficType"] == "ingress" else "from"
    rule = f"{way} {task.address} ipproto {asked['Protocol']} dport {asked['Port']}"
    cuts = task.region.cuts
    if action == "start":
        cuts.add(rule)
    elif action == "stop":
        cuts.remove(rule)
    return 200, {"Status": {"start": "running", "stop": "stopped"}.get(action, "running" if rule in cuts.rules else "not-running")}


class Agent(http.server.BaseHTTPRequestHandler):
    """Answers for all tasks; each finds itself by the path."""

    region = None
    protocol_version = "HTTP/1.1"

    def answer(self, body):
        """The status and the answer to a request."""
        if self.path == "/metrics":
            return 200, self.region.metrics.text()
        found = re.fullmatch(r"/(v4|api|v2/credentials)/([0-9a-f]{32})(?:-([\w-]+?))?(/.*)?", self.path)
        task = found and self.region.tasks.get(found[2])
        if not task:
            return 404, {"Error": "no such task"}
        kind, rest = found[1], found[4] or ""
        if kind == "v2/credentials":
            until = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 6 * 3600))
            return 200, {"AccessKeyId": "local", "SecretAccessKey": "local", "Token": "local", "Expiration": until}
        if kind == "v4":
            container = next(each for each in task.containers if each.name == found[3])
            return (200, metadata(task, None if rest else container)) if rest in ("", "/task") else (404, {})
        if rest == "/task-protection/v1/state":
            return 200, protect(task, body)
        if fault := re.fullmatch(r"/fault/v1/network-blackhole-port/(start|stop|status)", rest):
            return black_hole(task, fault[1], body)
        return 404, {"Error": f"path {rest} not found"}

    def respond(self):
        length = int(self.headers.get("content-length", 0))
        status, answer = self.answer(json.loads(self.rfile.read(length)) if length else None)
        text = (answer if isinstance(answer, str) else json.dumps(answer)).encode()
        self.send_response(status)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)

    do_GET = do_PUT = do_POST = respond

    def log_message(self, *_):
        """Says nothing."""


def serve(region):
    """Answers for ever."""
    Agent.region = region
    http.server.ThreadingHTTPServer((AGENT, 80), Agent).serve_forever()
