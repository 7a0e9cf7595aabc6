#!/usr/bin/env python3
"""Tests gcache with third-party clients, against three nodes, one frontend and a temporary PostgreSQL.

schemathesis checks /openapi.json; grpcio calls health, reflection and Get over mTLS; h2load sends many requests over
few connections; recipes.py tests the Redis recipes in examples/; examples.py and failover.py test examples/http/;
slow_origin.py tests both with a locked table; resp/ tests stock Redis clients. Run it with `./justw foreign`,
which passes gcache and the directory of Cargo's debug builds.
"""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))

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
    (cluster.directory / "schemathesis.toml").write_text(config)
    program = Path(sys.executable).parent / "schemathesis"
    header = f"Authorization: Bearer {TOKEN}"
    # Only a followed group accepts `Gcache-After`. The other checks need one that only a delete invalidates.
    (cluster.directory / "followed.toml").write_text(f"{GROUPS}follow = true\n")
    cluster.database.sql("CREATE PUBLICATION gcache FOR TABLE scores")
    cluster.cli("group", "apply", "followed.toml")
    options = ["--header", header, "--max-examples", "50", "--seed", "1"]
    print(cluster.run(program, "run", f"{HTTP}/openapi.json", *options, timeout=600).stdout, flush=True)
    cluster.cli("group", "apply", "groups.toml")


def grpcio(cluster):
    """Standard health, also watched, reflection and a look-up, with a certificate that gcache has issued."""
    import grpc
    from google.protobuf import descriptor_pool, message_factory
    from grpc_health.v1 import health_pb2, health_pb2_grpc
    from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

    files = [(cluster.directory / name).read_bytes() for name in ("ca.pem", "foreign.key", "foreign.pem")]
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
    told = cluster.run("h2load", "--h1", "-n", "5000", "-c", "20", "-H", header, url).stdout
    assert "5000 succeeded, 0 failed, 0 errored" in told and "status codes: 5000 2xx" in told, told


def main():
    executable, rust_builds = (Path(it).resolve() for it in sys.argv[1:])
    with Cluster(executable) as cluster:
        folder = cluster.directory
        resp.check(executable, rust_builds / "examples/conformance")
        commands = drivers.build(folder / "examples")
        with examples.calls_time_out(cluster, commands):
            failover.check(cluster, commands)
            cluster.start_servers()
            grpcio(cluster)
            print("grpcio: health, reflection and Get over mTLS", flush=True)
            h2load(cluster)
            print("h2load: 5000 requests", flush=True)
            schemathesis(cluster)
            recipe_commands = recipes.build(folder / "recipes", rust_builds / "gcache-example")
            slow_origin.check(cluster, recipe_commands, commands)
            recipes.check(cluster, recipe_commands)
            examples.check(cluster, commands)


if __name__ == "__main__":
    main()
