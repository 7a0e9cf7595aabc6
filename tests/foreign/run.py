#!/usr/bin/env python3
"""Tests gcache with third-party clients, against three nodes, one frontend and a temporary PostgreSQL.

schemathesis checks /openapi.json; grpcio calls health, reflection and Get over mTLS; h2load sends many requests over
few connections; recipes.py tests the Redis recipes in examples/; examples.py and failover.py test examples/http/;
slow_origin.py tests both with a locked table; resp/ tests stock Redis clients. Run it with `./justw foreign`,
which passes gcache and the directory of Cargo's debug builds.
"""

import pathlib
import shutil
import sys
import tempfile

import drivers
import examples
import failover
import recipes
import resp
import slow_origin
from cluster import GROUPS, HTTP, NODES, TOKEN, Cluster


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
    # Only a followed group accepts `Gcache-After`. The other checks need one that only a delete invalidates.
    (cluster.folder / "followed.toml").write_text(f"{GROUPS}follow = true\n")
    cluster.sql("CREATE PUBLICATION gcache FOR TABLE scores")
    cluster.cli("group", "apply", "followed.toml")
    cluster.run(program, "run", f"{HTTP}/openapi.json", "--header", header, "--max-examples", "50", "--seed", "1")
    cluster.cli("group", "apply", "groups.toml")


def grpcio(cluster):
    """Standard health, also watched, reflection and a look-up, with a certificate that gcache has issued."""
    import grpc
    from google.protobuf import descriptor_pool, message_factory
    from grpc_health.v1 import health_pb2, health_pb2_grpc
    from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

    files = [(cluster.folder / name).read_bytes() for name in ("ca.pem", "foreign.key", "foreign.pem")]
    owner = cluster.owner("Ada")
    address, options = f"{NODES[owner]}:8001", [("grpc.ssl_target_name_override", owner)]
    with grpc.secure_channel(address, grpc.ssl_channel_credentials(*files), options) as channel:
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
    with grpc.insecure_channel(address) as channel:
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


def main():
    folder = pathlib.Path(tempfile.mkdtemp(prefix="gcache-foreign-"))
    executable, rust_builds = sys.argv[1], pathlib.Path(sys.argv[2])
    cluster = Cluster(executable, folder)
    try:
        resp.check(executable, folder / "resp", rust_builds / "examples/conformance")
        commands = drivers.build(folder / "examples")
        with examples.calls_time_out(cluster, commands):
            failover.check(cluster, commands)
            cluster.start()
            grpcio(cluster)
            print("grpcio: health, reflection and Get over mTLS", flush=True)
            h2load(cluster)
            print("h2load: 5000 requests", flush=True)
            schemathesis(cluster)
            recipe_commands = recipes.build(folder / "recipes", rust_builds / "gcache-example")
            slow_origin.check(cluster, recipe_commands, commands)
            recipes.check(cluster, recipe_commands)
            examples.check(cluster, commands)
    except BaseException:
        print((folder / "log").read_text()[-4000:], file=sys.stderr)
        raise
    finally:
        cluster.stop()
        shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    main()
