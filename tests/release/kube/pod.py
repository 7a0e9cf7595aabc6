"""Runs one pod as the kubelet would: network, volumes, environment, probes, restarts and graceful termination."""

import base64
import http.client
import json
import math
import os
import re
import signal
import subprocess
import sys
import threading
import time
from dataclasses import dataclass
from pathlib import Path

from .control_plane import GATEWAY, ApiError, ControlPlane, Failure, Json, run
from .dns import DOMAIN

# The image's ENTRYPOINT and USER.
ENTRYPOINT = ["/gcache"]
IMAGE_USER = {"runAsUser": 65532, "runAsGroup": 65532}

# Any other field would be ignored here but not by a kubelet, so it fails the check.
CONTAINER_FIELDS = {
    "name", "image", "imagePullPolicy", "args", "env", "envFrom", "ports", "resources", "securityContext",
    "startupProbe", "livenessProbe", "readinessProbe", "volumeMounts", "terminationMessagePath",
    "terminationMessagePolicy", "restartPolicy",
}  # fmt: skip

UNITS = {"": 1, "m": 0.001, "Mi": 2**20, "Gi": 2**30}


def quantity(text: str) -> int:
    """A resource quantity, rounded up."""
    number = text.rstrip("mMGi")
    return math.ceil(int(number) * UNITS[text[len(number) :]])


def now() -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())


@dataclass
class Probe:
    """The state of an HTTP probe."""

    spec: Json
    port: int
    due: float = 0
    failures: int = 0
    passing: bool = False

    def poll(self, address: str) -> None:
        if time.monotonic() < self.due:
            return
        self.due = time.monotonic() + self.spec["periodSeconds"]
        connection = http.client.HTTPConnection(address, self.port, timeout=self.spec["timeoutSeconds"])
        try:
            connection.request("GET", self.spec["httpGet"]["path"])
            succeeded = 200 <= connection.getresponse().status < 400
        except (OSError, http.client.HTTPException):
            succeeded = False
        connection.close()
        self.failures = 0 if succeeded else self.failures + 1
        self.passing = succeeded or self.passing and not self.failed()

    def failed(self) -> bool:
        return self.failures >= self.spec["failureThreshold"]


class Pod:
    """Runs a pod's one container, or only its sidecar.

    `problems` receives every crash, failed liveness probe and expired grace period.
    """

    def __init__(self, api: ControlPlane, manifest: Json, number: int, image: Path, problems: list[str]) -> None:
        self.api, self.manifest, self.image, self.problems = api, manifest, image, problems
        self.name, self.namespace = manifest["metadata"]["name"], manifest["metadata"]["namespace"]
        self.spec = manifest["spec"]
        (self.container,) = self.spec.get("initContainers") or self.spec["containers"]
        self.security = IMAGE_USER | self.spec["securityContext"] | self.container["securityContext"]
        # No address is ever used twice.
        self.address, self.network = f"10.244.1.{number}", f"pod{number}"
        self.directory = image.parent / "pods" / f"{number}-{self.name}"
        self.log = self.directory / "log"
        self.environment: dict[str, str] = {}
        self.pid = 0
        self.deleted, self.killed = threading.Event(), threading.Event()

    def path(self, resource: str, name: str) -> str:
        return f"/api/v1/namespaces/{self.namespace}/{resource}/{name}"

    def run(self) -> None:
        if unsupported := set(self.container) - CONTAINER_FIELDS or set(self.spec) & {"dnsConfig"}:
            raise Failure(f"the kubelet substitute does not implement {unsupported}")
        if self.spec["enableServiceLinks"] and self.namespace == "gcache":
            raise Failure("service links add GCACHE_* variables to the environment")
        self.directory.mkdir(parents=True)
        self.connect()
        self.write_container_spec()
        while True:
            code = self.supervise()
            if code != 0 and not self.killed.is_set():
                self.problems.append(f"{self.name} exited with {code}")
            if self.spec["restartPolicy"] == "Never" or self.deleted.is_set():
                break
            self.report("Running", ready=False)
            if self.deleted.wait(10):
                break
        run("ip", "link", "delete", self.network)
        run("ip", "netns", "delete", self.network)
        self.report("Succeeded" if code == 0 else "Failed", ready=False)
        self.deleted.wait()
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.manifest["metadata"]["uid"]}}
        self.update("DELETE", self.name, options)

    def connect(self) -> None:
        """Gives the pod a routed link, so that all its traffic passes kube-proxy's rules."""
        commands = f"""netns add {self.network}
            link add {self.network} type veth peer name eth0 netns {self.network}
            address add {GATEWAY}/32 dev {self.network}
            link set {self.network} up
            route add {self.address}/32 dev {self.network}"""
        run("ip", "-batch", "-", stdin=commands + "\n")
        commands = f"""link set lo up
            address add {self.address}/32 dev eth0
            link set eth0 up
            route add default via {GATEWAY} dev eth0 onlink"""
        run("ip", "-netns", self.network, "-batch", "-", stdin=commands + "\n")

    def secret(self, name: str) -> dict[str, bytes]:
        data = self.api.call("GET", self.path("secrets", name))["data"]
        return {key: base64.b64decode(value) for key, value in data.items()}

    def variable(self, entry: Json) -> str:
        match entry.get("valueFrom"):
            case None if "$(" not in entry["value"]:
                return entry["value"]
            case {"secretKeyRef": reference}:
                return self.secret(reference["name"])[reference["key"]].decode()
            case {"resourceFieldRef": {"resource": resource, "divisor": "0" | "1"}}:
                kind, name = resource.split(".")
                return str(quantity(self.container["resources"][kind][name]))
            case {"fieldRef": {"fieldPath": "status.podIP"}}:
                return self.address
            case {"fieldRef": {"fieldPath": path}} if label := re.fullmatch(r"metadata\.labels\['(.*)'\]", path):
                return self.manifest["metadata"]["labels"].get(label[1], "")
        raise Failure(f"the kubelet substitute does not implement {entry}")

    def volume(self, volume: Json) -> Path:
        """Prepares a volume. Its files belong to root, and to the pod's fsGroup if it has one."""
        group = self.security.get("fsGroup", 0)
        if "secret" in volume:
            directory = self.directory / volume["name"]
            (directory / "..data").mkdir(parents=True)
            for key, content in self.secret(volume["secret"]["secretName"]).items():
                file = directory / "..data" / key
                file.write_bytes(content)
                file.chmod(volume["secret"]["defaultMode"] | (0o440 if group else 0))
                os.chown(file, 0, group)
                (directory / key).symlink_to(f"..data/{key}")
            return directory
        # The service account's token, which gcache does not read.
        if "projected" in volume:
            (directory := self.directory / volume["name"]).mkdir()
            return directory
        claim = self.api.call("GET", self.path("persistentvolumeclaims", volume["persistentVolumeClaim"]["claimName"]))
        bound = self.api.call("GET", f"/api/v1/persistentvolumes/{claim['spec']['volumeName']}")
        directory = Path(bound["spec"]["local"]["path"])
        if group:
            os.chown(directory, 0, group)
            directory.chmod(0o2775)
        return directory

    def write_container_spec(self) -> None:
        self.environment = {"HOSTNAME": self.name, "HOME": "/data"}
        for source in self.container.get("envFrom", []):
            self.environment |= self.api.call("GET", self.path("configmaps", source["configMapRef"]["name"]))["data"]
        self.environment |= {entry["name"]: self.variable(entry) for entry in self.container.get("env", [])}
        volumes = {volume["name"]: self.volume(volume) for volume in self.spec["volumes"]}
        mounts = [
            {"source": str(volumes[mount["name"]]), "target": mount["mountPath"], "read_only": "readOnly" in mount}
            for mount in self.container["volumeMounts"]
        ]
        domain = f"{self.namespace}.svc.{DOMAIN}"
        qualified = f"{self.name}.{self.spec['subdomain']}.{domain}" if "subdomain" in self.spec else ""
        files = {
            "hosts": f"127.0.0.1 localhost\n{self.address} {qualified} {self.name}\n",
            "hostname": f"{self.name}\n",
            "resolv.conf": f"search {domain} svc.{DOMAIN} {DOMAIN}\nnameserver {GATEWAY}\noptions ndots:5\n",
        }
        for name, text in files.items():
            (self.directory / name).write_text(text)
            mounts.append({"source": str(self.directory / name), "target": f"/etc/{name}", "read_only": True})
        # The process can read its memory limit, but nothing enforces it.
        cgroup = self.directory / "cgroup"
        cgroup.mkdir()
        (cgroup / "cgroup.controllers").write_text("memory\n")
        (cgroup / "memory.max").write_text(f"{quantity(self.container['resources']['limits']['memory'])}\n")
        mounts.append({"source": str(cgroup), "target": "/sys/fs/cgroup", "read_only": True})
        spec = {
            "image": str(self.image),
            "mounts": mounts,
            "read_only": self.security["readOnlyRootFilesystem"],
            "hostname": self.name,
            "user": self.security["runAsUser"],
            "group": self.security["runAsGroup"],
            "groups": [self.security["fsGroup"]] if "fsGroup" in self.security else [],
            "command": ENTRYPOINT + self.container["args"],
            "environment": self.environment,
        }
        (self.directory / "spec.json").write_text(json.dumps(spec))

    def start(self) -> subprocess.Popen[bytes]:
        command = ["nsenter", f"--net=/run/netns/{self.network}", "unshare", "--mount", "--uts", "--pid", "--fork"]
        command += [sys.executable, "-I", str(Path(__file__).with_name("container.py")), f"{self.directory}/spec.json"]
        with self.log.open("a") as log:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        while process.poll() is None:
            if children := Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text():
                self.pid = int(children)
                break
            time.sleep(0.01)
        return process

    def probe(self, kind: str) -> Probe | None:
        if not (spec := self.container.get(kind)):
            return None
        ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        return Probe(spec, ports[spec["httpGet"]["port"]])

    def supervise(self) -> int:
        """Runs the container once, and returns its exit code."""
        process = self.start()
        startup, liveness, readiness = map(self.probe, ("startupProbe", "livenessProbe", "readinessProbe"))
        ready, deadline = False, math.inf
        self.report("Running", ready)
        while process.poll() is None:
            terminating = deadline != math.inf
            if self.deleted.is_set() and not terminating:
                self.signal(signal.SIGTERM)
                deadline = time.monotonic() + self.spec["terminationGracePeriodSeconds"]
            health = startup if startup and not startup.passing else liveness
            if health and not terminating:
                health.poll(self.address)
            if time.monotonic() > deadline or health and health.failed():
                self.problems.append(f"{self.name} failed a probe or outlasted its grace period")
                self.signal(signal.SIGKILL)
                break
            if readiness and (not startup or startup.passing):
                readiness.poll(self.address)
                if readiness.passing != ready:
                    ready = readiness.passing
                    self.report("Running", ready)
            elif startup and startup.passing and not ready:
                self.report("Running", ready := True)
            time.sleep(0.1)
        return process.wait()

    def signal(self, number: int) -> None:
        try:
            os.kill(self.pid, number)
        except ProcessLookupError:
            pass

    def crash(self) -> None:
        """Kills the container as a power failure would."""
        self.killed.set()
        self.signal(signal.SIGKILL)

    def report(self, phase: str, ready: bool) -> None:
        condition = {"type": "Ready", "status": str(ready), "lastTransitionTime": now()}
        status = {"phase": phase, "podIP": self.address, "podIPs": [{"ip": self.address}], "conditions": [condition]}
        self.update("PATCH", f"{self.name}/status", {"status": status})

    def update(self, method: str, name: str, body: Json) -> None:
        try:
            self.api.call(method, self.path("pods", name), body)
        except ApiError as error:
            # The pod is already gone, or replaced by another of its name.
            if error.status not in (404, 409):
                raise

    def exec_command(self, command: list[str]) -> list[str]:
        """The command line that runs `command` in the container. It needs the pod's `environment`."""
        namespaces = ["--mount", "--uts", "--net", "--pid", "--root", "--wd"]
        user = [f"--setuid={self.security['runAsUser']}", f"--setgid={self.security['runAsGroup']}"]
        return ["nsenter", f"--target={self.pid}", *namespaces, *user, *command]
