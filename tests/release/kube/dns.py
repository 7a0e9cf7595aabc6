"""Cluster DNS: A records for Services and for the pods of headless Services, from the real EndpointSlices."""

import socket
import struct
import threading
import time

from .control_plane import GATEWAY, ControlPlane

DOMAIN = "cluster.local"

# Answers, including negative ones, are kept as long as CoreDNS's usual `cache 30` can keep them.
CACHE_SECONDS = 30

TYPE_A = 1
NO_ERROR, NO_SUCH_NAME = 0x8580, 0x8583


class Dns:
    """Serves port 53 of the gateway. It forwards nothing: a name is in the cluster, in `external`, or unknown."""

    def __init__(self, api: ControlPlane, external: dict[str, list[str]]) -> None:
        self.api, self.external = api, external
        self.cache: dict[str, tuple[float, list[str]]] = {}
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.bind((GATEWAY, 53))
        threading.Thread(target=self.serve, daemon=True).start()

    def records(self) -> dict[str, list[str]]:
        records = dict(self.external)
        headless = set()
        for service in self.api.items("/api/v1/services"):
            name = f"{service['metadata']['name']}.{service['metadata']['namespace']}.svc.{DOMAIN}"
            if service["spec"]["clusterIP"] == "None":
                headless.add(name)
            else:
                records[name] = [service["spec"]["clusterIP"]]
        for endpoints in self.api.items("/apis/discovery.k8s.io/v1/endpointslices"):
            metadata = endpoints["metadata"]
            name = f"{metadata['labels']['kubernetes.io/service-name']}.{metadata['namespace']}.svc.{DOMAIN}"
            for endpoint in endpoints.get("endpoints") or []:
                if name in headless and endpoint["conditions"]["ready"]:
                    records.setdefault(name, []).extend(endpoint["addresses"])
                    if "hostname" in endpoint:
                        records[f"{endpoint['hostname']}.{name}"] = endpoint["addresses"]
        return records

    def resolve(self, name: str) -> list[str]:
        if name not in self.cache or self.cache[name][0] < time.monotonic():
            self.cache[name] = (time.monotonic() + CACHE_SECONDS, self.records().get(name, []))
        return self.cache[name][1]

    def serve(self) -> None:
        while True:
            query, client = self.socket.recvfrom(512)
            labels, end = [], 12
            while length := query[end]:
                labels.append(query[end + 1 : end + 1 + length].decode().lower())
                end += 1 + length
            addresses = self.resolve(".".join(labels))
            answers = addresses if struct.unpack_from("!H", query, end + 1)[0] == TYPE_A else []
            header = struct.pack("!5H", NO_ERROR if addresses else NO_SUCH_NAME, 1, len(answers), 0, 0)
            # 0xC00C points to the name in the question.
            record = struct.pack("!3HIH", 0xC00C, TYPE_A, 1, CACHE_SECONDS, 4)
            records = b"".join(record + socket.inet_aton(address) for address in answers)
            self.socket.sendto(query[:2] + header + query[12 : end + 5] + records, client)
