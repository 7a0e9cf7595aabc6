"""Starts etcd, kube-apiserver, the controller manager, the scheduler and kube-proxy in this network namespace."""

import http.client
import json
import secrets
import ssl
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

Json = dict[str, Any]
T = TypeVar("T")

PROGRAMS = ("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy", "kubectl")
API_PORT = 6443

# The address at which pods reach this namespace, with its DNS server and database.
GATEWAY = "10.244.0.1"

# Not the node lifecycle controller: the kubelet substitute sends no heartbeats.
CONTROLLERS = (
    "statefulset,deployment,replicaset,disruption,endpointslice,garbagecollector,namespace,serviceaccount,"
    "persistentvolume-binder,pvc-protection,pv-protection"
)


class Failure(Exception):
    """The manifests or the guide do not work."""


class ApiError(Failure):
    """The API server refused a request."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(f"{status}: {message}")
        self.status = status


def run(*command: str | Path, stdin: str = "") -> str:
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=300, check=False)
    if done.returncode != 0:
        raise Failure(f"{' '.join(map(str, command))} exited with {done.returncode}: {done.stdout}{done.stderr}")
    return done.stdout


def wait_for(what: str, condition: Callable[[], T | None], timeout: float = 180) -> T:
    """Returns the first true result of `condition`. An error counts as false, and is reported at the timeout."""
    deadline, last = time.monotonic() + timeout, ""
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except (Failure, OSError) as error:
            last = f": {error}"
        time.sleep(0.5)
    raise Failure(f"timed out waiting for {what}{last}")


def issue_certificate(ca: Path, path: Path, names: str) -> None:
    """Writes `path`.pem and `path`.key for the subject alternative `names`. Creates the CA `ca` if it is missing."""
    request = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days=2"]
    if not ca.with_suffix(".pem").exists():
        run(*request, "-subj", f"/CN={ca.name}", "-out", f"{ca}.pem", "-keyout", f"{ca}.key")
    run(
        *request, "-subj", f"/CN={path.name}", "-out", f"{path}.pem", "-keyout", f"{path}.key",
        "-CA", f"{ca}.pem", "-CAkey", f"{ca}.key",
        "-addext", f"subjectAltName={names}", "-addext", "basicConstraints=critical,CA:FALSE",
    )  # fmt: skip


class ControlPlane:
    """The running control plane, and a client of its API. The processes end with the PID namespace."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.kubeconfig = directory / "kubeconfig"
        self.certificate, self.key = directory / "server.pem", directory / "server.key"
        self.token = secrets.token_hex(16)
        self.local = threading.local()
        issue_certificate(directory / "ca", directory / "server", "IP:127.0.0.1")
        self.tls = ssl.create_default_context(cafile=directory / "ca.pem")
        self.write_credentials()
        self.start_api_server()
        client = [f"--kubeconfig={self.kubeconfig}", "--leader-elect=false", "--secure-port=0"]
        self.start("kube-controller-manager", *client, f"--controllers={CONTROLLERS}")
        self.start("kube-scheduler", *client)

    def write_credentials(self) -> None:
        (self.directory / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        cluster = {"server": f"https://127.0.0.1:{API_PORT}", "certificate-authority": str(self.directory / "ca.pem")}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.kubeconfig.write_text(json.dumps(config))

    def start_api_server(self) -> None:
        signing_key = self.directory / "service-account.key"
        run("openssl", "genrsa", "-out", signing_key)
        self.start("etcd", f"--data-dir={self.directory}/etcd", "--unsafe-no-fsync")
        self.start(
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            "--bind-address=127.0.0.1",
            f"--secure-port={API_PORT}",
            f"--advertise-address={GATEWAY}",
            f"--tls-cert-file={self.certificate}",
            f"--tls-private-key-file={self.key}",
            f"--token-auth-file={self.directory}/tokens",
            "--authorization-mode=RBAC",
            "--service-cluster-ip-range=10.96.0.0/24",
            "--service-account-issuer=https://kubernetes.default.svc",
            f"--service-account-key-file={signing_key}",
            f"--service-account-signing-key-file={signing_key}",
            "--kubelet-preferred-address-types=InternalIP",
            "--disable-admission-plugins=TaintNodesByCondition",
            # Without translation to SPDY, the WebSocket of `kubectl exec` reaches the kubelet as it is.
            "--feature-gates=PodTopologyLabelsAdmission=true,TranslateStreamCloseWebsocketRequests=false",
        )
        wait_for("kube-apiserver", lambda: self.call("GET", "/api/v1/namespaces/default"))

    def start_proxy(self, node: str) -> None:
        """Starts kube-proxy. The zeros keep it from changing connection tracking limits, which the machine shares."""
        self.start(
            "kube-proxy",
            f"--kubeconfig={self.kubeconfig}",
            f"--hostname-override={node}",
            "--proxy-mode=iptables",
            "--conntrack-max-per-core=0",
            "--conntrack-tcp-timeout-established=0",
            "--conntrack-tcp-timeout-close-wait=0",
            "--oom-score-adj=0",
        )

    def start(self, program: str, *arguments: str) -> None:
        def supervise() -> None:
            with (self.directory / f"{program}.log").open("w") as log:
                code = subprocess.call([program, *arguments], stdin=subprocess.DEVNULL, stdout=log, stderr=log)
            raise Failure(f"{program} exited with {code}")

        threading.Thread(target=supervise, daemon=True).start()

    def call(self, method: str, path: str, body: Json | None = None) -> Json:
        """Makes a request on this thread's connection. A PATCH is a strategic merge."""
        # The server closes a connection that has been idle for 90 s.
        if time.monotonic() > getattr(self.local, "expiry", 0):
            self.local.expiry = time.monotonic() + 60
            self.local.connection = http.client.HTTPSConnection("127.0.0.1", API_PORT, context=self.tls, timeout=60)
        connection = self.local.connection
        content = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": content}
        try:
            connection.request(method, path, body and json.dumps(body), headers)
            response = connection.getresponse()
            text = response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            raise ApiError(0, f"{method} {path}: {error}") from error
        if response.status >= 300:
            raise ApiError(response.status, text)
        return json.loads(text)

    def items(self, resource: str) -> list[Json]:
        return self.call("GET", resource)["items"]
