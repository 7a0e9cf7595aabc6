"""Runs the scenario with redis-py, synchronous and asyncio. The first argument selects the reply parser."""

import asyncio
import contextlib
import inspect
import os
import sys
import urllib.parse
from collections.abc import Iterator
from typing import Any

USES_HIREDIS = sys.argv[1] == "hiredis"
if not USES_HIREDIS:
    sys.modules["hiredis"] = None  # Makes the import fail, as if the package were not installed.

import redis  # noqa: E402 (selects its parser on import)
import redis.asyncio  # noqa: E402
import redis.cache  # noqa: E402

KEY = os.environ["OWN_KEY"]
BINARY = bytes(range(256))


async def reply(result: Any) -> Any:
    """Lets one scenario drive both the synchronous and the asyncio client."""
    return await result if inspect.isawaitable(result) else result


@contextlib.contextmanager
def raises(kind: type[Exception], text: str) -> Iterator[None]:
    try:
        yield
    except kind as error:
        assert text in str(error), repr(error)
    else:
        raise AssertionError(f"expected {kind.__name__}: {text}")


async def reads(client: Any) -> None:
    assert await reply(client.ping()) is True
    assert (await reply(client.info()))["role"] == "master"
    assert await reply(client.get("rows:text")) == b"hello"
    assert await reply(client.get("rows:absent")) is None
    assert await reply(client.get("rows:binary")) == BINARY
    assert await reply(client.get("rows:large")) == BINARY * 1024
    assert await reply(client.mget("rows:text", "rows:absent", "rows:empty")) == [b"hello", None, b""]
    assert await reply(client.exists("rows:text", "rows:absent", "rows:empty")) == 2
    value, status, age = await reply(client.execute_command("GCACHE.GET", "rows:text"))
    assert value == b"hello" and b"hit" in status and 0 <= age < 3600, (value, status, age)


async def invalidations(client: Any) -> None:
    for invalidate in client.delete, client.unlink:
        cached = await reply(client.get(KEY))
        assert await reply(client.get(KEY)) == cached
        assert 0 < await reply(client.ttl(KEY)) <= 3600
        assert await reply(invalidate(KEY)) == 1
        assert await reply(client.ttl(KEY)) == -2
        assert await reply(client.get(KEY)) > cached
    for pipeline in client.pipeline(), client.pipeline(transaction=False):
        old, deleted, new, absent = await reply(pipeline.get(KEY).delete(KEY).get(KEY).get("rows:absent").execute())
        assert new > old and deleted == 1 and absent is None, (old, deleted, new, absent)


async def errors(client: Any) -> None:
    connection = await reply(client.client_id())
    with raises(redis.ResponseError, "read-through"):
        await reply(client.set("rows:text", "changed"))
    with raises(redis.ResponseError, "no-such-group"):
        await reply(client.get("nowhere:text"))
    with raises(redis.ResponseError, "no-such-group"):
        await reply(client.mget("rows:text", "nowhere:text"))
    with raises(redis.ResponseError, "unknown command"):
        await reply(client.hgetall("rows:text"))
    with raises(redis.ResponseError, "read-through"):
        await reply(client.pipeline().get("rows:text").set("rows:text", "changed").execute())
    assert await reply(client.get("rows:text")) == b"hello"
    assert await reply(client.client_id()) == connection


async def main() -> None:
    assert redis.utils.HIREDIS_AVAILABLE == USES_HIREDIS
    urls = sys.argv[2:]
    plaintext = urllib.parse.urlsplit(urls[0])
    for module in redis, redis.asyncio:
        # The constructor and `from_url` have different defaults.
        for client in module.Redis(host=plaintext.hostname, port=plaintext.port), *map(module.from_url, urls):
            await reads(client)
            await invalidations(client)
            await errors(client)
            await reply(getattr(client, "aclose", client.close)())
        with raises(redis.AuthenticationError, "bad-token"):
            await reply(module.from_url(os.environ["WRONG_PASSWORD_URL"]).get("rows:text"))
        with raises(redis.AuthenticationError, "no-token"):
            await reply(module.from_url(os.environ["NO_PASSWORD_URL"]).get("rows:text"))
    with raises(redis.RedisError, "CLIENT TRACKING"):
        redis.from_url(urls[0], protocol=3, cache_config=redis.cache.CacheConfig()).get("rows:text")
    print("ok")


asyncio.run(main())
