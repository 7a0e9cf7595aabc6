#!/usr/bin/env python3
"""Tests gcache with third-party clients, against one node, one frontend and a temporary PostgreSQL.

schemathesis checks /openapi.json; grpcio calls health, reflection and Get over mTLS; h2load sends many requests over
few connections; the examples of docs/applications.md read and invalidate keys. Run it with `./justw foreign`.
"""

import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parent.parent
GCACHE = sys.argv[1]
TOKEN = "foreign-0123456789abcdef"
HOST = "127.77.0.1"
HTTP = f"http://{HOST}:9999"
GROUPS = """
[groups.scores]
table = "scores"
key_column = "name"
value_column = "score"
ttl = "60s"
"""
ROWS = "CREATE TABLE scores (name text PRIMARY KEY, score bigint); INSERT INTO scores VALUES ('Tom', 1), ('Ada', 2);"


def until(claim, look, patience=60):
    """Waits for a look that neither fails nor says no."""
    end = time.monotonic() + patience
    while True:
        try:
            if found := look():
                return found
            last = "the condition was false"
        except (OSError, urllib.error.URLError, subprocess.CalledProcessError) as error:
            last = error
        if time.monotonic() > end:
            sys.exit(f"timed out after {patience} s waiting until {claim}; last result: {last}")
        time.sleep(0.1)


def get(path):
    request = urllib.request.Request(HTTP + path, headers={"Authorization": f"Bearer {TOKEN}"})
    with urllib.request.urlopen(request, timeout=5) as answer:
        return answer.read().decode()


class Cluster:
    """The processes, which end with this one."""

    def __init__(self, folder):
        self.folder = folder
        self.processes = []
        self.env = {**os.environ, "GCACHE_SEEDS": HOST, "GCACHE_TLS_BUNDLE": "certs/operator.pem"}

    def start(self, *command, **options):
        process = subprocess.Popen(command, cwd=self.folder, env=self.env, **options)
        self.processes.append(process)
        return process

    def run(self, *command, **options):
        return subprocess.run(command, cwd=self.folder, env=self.env, check=True, text=True, **options)

    def end(self):
        for process in reversed(self.processes):
            process.terminate()
        for process in reversed(self.processes):
            process.wait(timeout=30)

    def serve(self):
        """Returns the URL of the database, once its rows are served."""
        self.run(GCACHE, "certs", "new", "certs", stdout=subprocess.DEVNULL)
        self.run(GCACHE, "certs", "issue", "certs/operator.pem", "foreign", stdout=subprocess.DEVNULL)
        (self.folder / "groups.toml").write_text(GROUPS)
        (self.folder / "token").write_text(TOKEN)
        postgres = self.start(ROOT / "tests/postgres", "--port", "0", "--until-eof", stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        url = postgres.stdout.readline().decode().strip()
        self.run("psql", "-q", url, "-c", ROWS)
        log = open(self.folder / "log", "w")
        both = ["--host", HOST, "--seeds", HOST]
        node = ["node", "--id", "n1", "--data-dir", "data", "--origin", url, "--set", "tls.bundle=certs/node.pem"]
        self.start(GCACHE, *node, *both, stderr=log)
        tokens = ["--set", "frontend.tokens=name=foreign;file=token", "--set", "frontend.access=all"]
        front = ["frontend", "--set", "tls.bundle=certs/frontend.pem", "--set", "process.admin_port=2113"]
        self.start(GCACHE, *front, *tokens, *both, stderr=log)
        until("the groups are applied", lambda: self.run(GCACHE, "group", "apply", "groups.toml", capture_output=True))
        until("a row is served", lambda: get("/v1/scores/Tom") == "1")
        return url


def schemathesis(cluster):
    """Every operation of the document, with a real group and a real key, and whatever else it can think of."""
    # A key may be called "delete", so that more is allowed there than that path of the document says.
    config = """
[parameters]
"path.group" = "scores"
"path.key" = "Tom"

[[operations]]
include-path = "/v1/{group}/delete"
checks.allow_header_conformance.enabled = false
"""
    (cluster.folder / "schemathesis.toml").write_text(config)
    program = pathlib.Path(sys.executable).parent / "schemathesis"
    header = f"Authorization: Bearer {TOKEN}"
    cluster.run(program, "run", f"{HTTP}/openapi.json", "--header", header, "--max-examples", "50", "--seed", "1")


def grpcio(cluster):
    """Standard health, also watched, reflection and a look-up, with a certificate that gcache has issued."""
    import grpc
    from google.protobuf import descriptor_pool, message_factory
    from grpc_health.v1 import health_pb2, health_pb2_grpc
    from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

    read = lambda name: (cluster.folder / name).read_bytes()
    known = grpc.ssl_channel_credentials(read("ca.pem"), read("foreign.key"), read("foreign.pem"))
    options = [("grpc.ssl_target_name_override", "n1")]
    with grpc.secure_channel(f"{HOST}:8001", known, options) as channel:
        health = health_pb2_grpc.HealthStub(channel)
        for service in ["", "gcache.v1.Cache"]:
            request = health_pb2.HealthCheckRequest(service=service)
            assert health.Check(request, timeout=5).status == 1, service
            assert next(health.Watch(request, timeout=5)).status == 1, service
        database = ProtoReflectionDescriptorDatabase(channel)
        services = database.get_services()
        assert {"gcache.v1.Cache", "grpc.health.v1.Health"} <= set(services), services
        pool = descriptor_pool.DescriptorPool(database)
        method = pool.FindServiceByName("gcache.v1.Cache").FindMethodByName("Get")
        request, reply = map(message_factory.GetMessageClass, (method.input_type, method.output_type))
        call = channel.unary_unary("/gcache.v1.Cache/Get", request.SerializeToString, reply.FromString)
        assert call(request(group="scores", key=b"Ada"), timeout=5).value == b"2"
        try:
            call(request(group="nowhere", key=b"Ada"), timeout=5)
            raise AssertionError("Get succeeded for an unknown group")
        except grpc.RpcError as error:
            assert error.code() == grpc.StatusCode.NOT_FOUND, error
    with grpc.insecure_channel(f"{HOST}:8001") as channel:
        try:
            health_pb2_grpc.HealthStub(channel).Check(health_pb2.HealthCheckRequest(), timeout=5)
            raise AssertionError("the node accepted a plaintext connection")
        except grpc.RpcError as error:
            assert error.code() == grpc.StatusCode.UNAVAILABLE, error


def h2load(cluster):
    """Thousands of requests over a few connections, to the HTTP port."""
    url, header = f"{HTTP}/v1/scores/Tom", f"Authorization: Bearer {TOKEN}"
    told = cluster.run("h2load", "--h1", "-n", "5000", "-c", "20", "-H", header, url, capture_output=True).stdout
    assert "5000 succeeded, 0 failed, 0 errored" in told and "status codes: 5000 2xx" in told, told


def examples(cluster, url):
    """The code of docs/applications.md: a change that is committed is read, one that is rolled back changes nothing."""
    text = (ROOT / "docs/applications.md").read_text()
    cluster.env |= {"GCACHE": HTTP, "GCACHE_TOKEN": TOKEN, "DATABASE_URL": url}
    for language, name, driver, run in [
        ("python", "gcache.py", "python_driver.py", [sys.executable]),
        ("js", "gcache.mjs", "node_driver.mjs", ["node"]),
        ("go", "gcache/gcache.go", "go_driver.go", ["go", "run"]),
    ]:
        if not shutil.which(run[0]):
            sys.exit(f"{run[0]} is missing: ./justw foreign installs it")
        code = re.search(rf"```{language}\n(.*?)```", text, re.S).group(1)
        folder = cluster.folder / language
        (folder / name).parent.mkdir(parents=True)
        (folder / name).write_text(code)
        shutil.copy(HERE / driver, folder)
        before = int(get("/v1/scores/Tom"))
        environment = {**cluster.env, "GO111MODULE": "off", "GOPATH": f"{folder}/go:/usr/share/gocode", "GOFLAGS": ""}
        if language == "go":
            (folder / "go/src").mkdir(parents=True)
            (folder / "gcache").rename(folder / "go/src/gcache")
        subprocess.run([*run, driver], cwd=folder, env=environment, check=True)
        assert int(get("/v1/scores/Tom")) == before + 1, language
        print(f"{language}: reads and invalidations work", flush=True)


def main():
    folder = pathlib.Path(tempfile.mkdtemp(prefix="gcache-foreign-"))
    cluster = Cluster(folder)
    try:
        url = cluster.serve()
        grpcio(cluster)
        print("grpcio: health, reflection and Get over mTLS", flush=True)
        h2load(cluster)
        print("h2load: 5000 requests", flush=True)
        examples(cluster, url)
        schemathesis(cluster)
    except BaseException:
        print((folder / "log").read_text()[-4000:] if (folder / "log").exists() else "no process was started", file=sys.stderr)
        raise
    finally:
        cluster.end()
        shutil.rmtree(folder, ignore_errors=True)


main()
