"""Runs the scenario with valkey-glide's standalone client."""

import asyncio
import os
import sys
import urllib.parse
from collections.abc import Awaitable

import glide

KEY = os.environ["OWN_KEY"]
BINARY = bytes(range(256))
TIMEOUT_MS = 30_000


async def connect(url: str) -> glide.GlideClient:
    parts = urllib.parse.urlsplit(url)
    config = glide.GlideClientConfiguration(
        [glide.NodeAddress(parts.hostname, parts.port)],
        use_tls=parts.scheme == "rediss",
        credentials=glide.ServerCredentials(parts.password, parts.username or None) if parts.password else None,
        request_timeout=TIMEOUT_MS,
        advanced_config=glide.AdvancedGlideClientConfiguration(connection_timeout=TIMEOUT_MS),
    )
    return await glide.GlideClient.create(config)


async def rejects(call: Awaitable[object], text: str) -> None:
    try:
        result = await call
    except glide.GlideError as error:
        assert text in str(error), repr(error)
    else:
        raise AssertionError(f"expected an error with {text!r}, got {result!r}")


async def reads(client: glide.GlideClient) -> None:
    assert await client.ping() == b"PONG"
    assert await client.get("rows:text") == b"hello"
    assert await client.get("rows:absent") is None
    assert await client.get("rows:binary") == BINARY
    assert await client.get("rows:large") == BINARY * 1024
    assert await client.mget(["rows:text", "rows:absent", "rows:empty"]) == [b"hello", None, b""]
    assert await client.exists(["rows:text", "rows:absent", "rows:empty"]) == 2
    value, status, age = await client.custom_command(["GCACHE.GET", "rows:text"])
    assert value == b"hello" and b"hit" in status and 0 <= age < 3600, (value, status, age)


async def invalidations(client: glide.GlideClient) -> None:
    for invalidate in client.delete, client.unlink:
        cached = await client.get(KEY)
        assert await client.get(KEY) == cached
        assert 0 < await client.ttl(KEY) <= 3600
        assert await invalidate([KEY]) == 1
        assert await client.ttl(KEY) == -2
        assert await client.get(KEY) > cached
    for is_atomic in True, False:
        batch = glide.Batch(is_atomic).get(KEY).delete([KEY]).get(KEY).get("rows:absent")
        old, deleted, new, absent = await client.exec(batch, raise_on_error=True)
        assert new > old and deleted == 1 and absent is None, (old, deleted, new, absent)


async def errors(client: glide.GlideClient) -> None:
    connection = await client.client_id()
    await rejects(client.set("rows:text", "changed"), "read-through")
    await rejects(client.get("nowhere:text"), "no-such-group")
    await rejects(client.mget(["rows:text", "nowhere:text"]), "no-such-group")
    await rejects(client.hgetall("rows:text"), "unknown command")
    batch = glide.Batch(is_atomic=True).get("rows:text").set("rows:text", "changed")
    await rejects(client.exec(batch, raise_on_error=True), "read-through")
    assert await client.get("rows:text") == b"hello"
    assert await client.client_id() == connection


async def main() -> None:
    for url in sys.argv[1:]:
        client = await connect(url)
        await reads(client)
        await invalidations(client)
        await errors(client)
        await client.close()
    await rejects(connect(os.environ["WRONG_PASSWORD_URL"]), "WRONGPASS")
    await rejects(connect(os.environ["NO_PASSWORD_URL"]), "NOAUTH")
    print("ok")


asyncio.run(main())
