"""A substitute for the kubelets of three machines: registers them, runs their pods and serves `kubectl exec`."""

import base64
import hashlib
import http.server
import json
import ssl
import struct
import subprocess
import threading
import time
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

from .control_plane import ControlPlane, Json
from .pod import Pod

ZONES = ("zone-a", "zone-b", "zone-c")
VOLUMES_PER_ZONE = 6
PORT = 10250

# The channels of the exec protocol, v5.channel.k8s.io. Each WebSocket message starts with one.
STDIN, STDOUT, STDERR, STATUS, CLOSE = 0, 1, 2, 3, 255
WEBSOCKET_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
CONTINUATION, BINARY, DISCONNECT = 0, 2, 8


class Kubelet:
    """Runs every scheduled pod from the files in `image`, whatever image it names."""

    def __init__(self, api: ControlPlane, image: Path) -> None:
        self.api, self.image = api, image
        self.pods: dict[str, Pod] = {}
        self.problems: list[str] = []
        storage = {
            "metadata": {"name": "zonal", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
            "provisioner": "kubernetes.io/no-provisioner",
            "volumeBindingMode": "WaitForFirstConsumer",
        }
        api.call("POST", "/apis/storage.k8s.io/v1/storageclasses", storage)
        for zone in ZONES:
            self.register(zone)
            for number in range(VOLUMES_PER_ZONE):
                self.provision(zone, f"{zone}-{number}")
        server = ExecServer(self)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        threading.Thread(target=self.watch, daemon=True).start()

    def register(self, zone: str) -> None:
        labels = {"topology.kubernetes.io/zone": zone, "kubernetes.io/hostname": zone}
        status = {
            "capacity": {"cpu": "8", "memory": "32Gi", "pods": "110"},
            "conditions": [{"type": "Ready", "status": "True"}],
            "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": PORT}},
        }
        self.api.call("POST", "/api/v1/nodes", {"metadata": {"name": zone, "labels": labels}, "status": status})

    def provision(self, zone: str, name: str) -> None:
        """Creates a volume that looks like a new ext4 file system. A released volume is never bound again."""
        directory = self.image.parent / "volumes" / name
        (directory / "lost+found").mkdir(parents=True, mode=0o700)
        in_zone = {"key": "topology.kubernetes.io/zone", "operator": "In", "values": [zone]}
        spec = {
            "storageClassName": "zonal",
            "capacity": {"storage": "1Gi"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": str(directory)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [in_zone]}]}},
        }
        self.api.call("POST", "/api/v1/persistentvolumes", {"metadata": {"name": name}, "spec": spec})

    def watch(self) -> None:
        while True:
            for manifest in self.api.items("/api/v1/pods?fieldSelector=spec.nodeName!="):
                uid = manifest["metadata"]["uid"]
                if uid not in self.pods:
                    self.pods[uid] = Pod(self.api, manifest, len(self.pods) + 1, self.image, self.problems)
                    threading.Thread(target=self.pods[uid].run, daemon=True).start()
                if "deletionTimestamp" in manifest["metadata"]:
                    self.pods[uid].deleted.set()
            time.sleep(0.5)

    def pod(self, name: str) -> Pod:
        """The latest pod of this name."""
        return [pod for pod in list(self.pods.values()) if pod.name == name][-1]


class ExecServer(http.server.ThreadingHTTPServer):
    """The kubelet's port, to which the API server passes `kubectl exec`."""

    def __init__(self, kubelet: Kubelet) -> None:
        super().__init__(("127.0.0.1", PORT), ExecHandler)
        self.kubelet = kubelet
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(kubelet.api.certificate, kubelet.api.key)
        self.socket = tls.wrap_socket(self.socket, server_side=True)


class ExecHandler(http.server.BaseHTTPRequestHandler):
    """Serves /exec/NAMESPACE/POD/CONTAINER. It reads all input before the command starts, and has no terminal."""

    protocol_version = "HTTP/1.1"
    server: ExecServer

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        query = parse_qs(url.query)
        pod = self.server.kubelet.pod(url.path.split("/")[3])
        digest = hashlib.sha1((self.headers["Sec-WebSocket-Key"] + WEBSOCKET_GUID).encode()).digest()
        self.send_response_only(101)
        self.send_header("Connection", "Upgrade")
        self.send_header("Upgrade", "websocket")
        self.send_header("Sec-WebSocket-Accept", base64.b64encode(digest).decode())
        self.send_header("Sec-WebSocket-Protocol", "v5.channel.k8s.io")
        self.end_headers()
        stdin = self.read_stdin() if "input" in query else b""
        command = pod.exec_command(query["command"])
        done = subprocess.run(command, env=pod.environment, input=stdin, capture_output=True, check=False)
        status: Json = {"status": "Success"}
        if done.returncode != 0:
            causes = [{"reason": "ExitCode", "message": str(done.returncode)}]
            status = {"status": "Failure", "reason": "NonZeroExitCode", "details": {"causes": causes}}
        for channel, data in ((STDOUT, done.stdout), (STDERR, done.stderr), (STATUS, json.dumps(status).encode())):
            self.write_frame(BINARY, bytes([channel]) + data)
        self.write_frame(DISCONNECT, struct.pack("!H", 1000))
        self.close_connection = True

    def read_stdin(self) -> bytes:
        stdin, message = b"", b""
        while True:
            flags, length = self.rfile.read(2)
            length &= 0x7F
            if length >= 126:
                length = int.from_bytes(self.rfile.read(2 if length == 126 else 8))
            mask = self.rfile.read(4)
            payload = bytes(byte ^ mask[index % 4] for index, byte in enumerate(self.rfile.read(length)))
            if flags & 0x0F not in (CONTINUATION, BINARY):
                continue
            message += payload
            if flags & 0x80:
                if message == bytes([CLOSE, STDIN]):
                    return stdin
                stdin, message = stdin + message[1:], b""

    def write_frame(self, opcode: int, payload: bytes) -> None:
        if len(payload) < 126:
            length = struct.pack("!B", len(payload))
        elif len(payload) < 2**16:
            length = struct.pack("!BH", 126, len(payload))
        else:
            length = struct.pack("!BQ", 127, len(payload))
        self.wfile.write(bytes([0x80 | opcode]) + length + payload)
