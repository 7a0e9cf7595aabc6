"""Reads and invalidates gcache keys with redis-py, with zonal failover and a bounded database fallback."""

import logging
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TypeVar, cast

import redis
from redis.backoff import NoBackoff
from redis.exceptions import TryAgainError
from redis.retry import Retry

READ_TIMEOUT_SECONDS = 0.5  # Above the 0.4 s in which a frontend detects a lost node.
DELETE_TIMEOUT_SECONDS = 2
AVOID_SECONDS = 5
FALLBACK_WAIT_SECONDS = 1
RETRY_SECONDS = 10  # Invalidations fail for up to 5 s when a node dies.
RETRY_PAUSE_SECONDS = 0.1
BATCH_KEYS = 250  # Fits the frontend's default limits even with the longest keys.

T = TypeVar("T")


class Cache:
    """A thread-safe client. `urls` has one redis:// or rediss:// URL per zone, the local zone first."""

    def __init__(self, urls: Sequence[str], max_fallbacks: int) -> None:
        # Separate connections, so that invalidations and reads never wait for each other.
        self._reads = _Zones(urls, READ_TIMEOUT_SECONDS)
        self._deletes = _Zones(urls, DELETE_TIMEOUT_SECONDS)
        self._fallbacks = threading.Semaphore(max_fallbacks)

    def get(self, key: str, load: Callable[[], bytes | None]) -> bytes | None:
        """Returns the value of "group:key", or None if the row does not exist. Calls `load` if gcache is unavailable.

        Raises RedisError for an unknown group, a bad key or token, or overload, and TimeoutError if `max_fallbacks`
        other loads keep running.
        """
        try:
            return self._reads.call(lambda client: cast(bytes | None, client.get(key)))
        except redis.RedisError as error:
            if not _is_unavailable(error):
                raise
            if not self._fallbacks.acquire(timeout=FALLBACK_WAIT_SECONDS):
                raise TimeoutError("gcache is unavailable and the database fallback is busy") from error
        try:
            return load()
        finally:
            self._fallbacks.release()

    def invalidate(self, *keys: str) -> None:
        """Call this after the commit. If it raises RedisError, any of the keys may still be cached."""
        for start in range(0, len(keys), BATCH_KEYS):
            self._delete(keys[start : start + BATCH_KEYS])

    def _delete(self, keys: Sequence[str]) -> None:
        deadline = time.monotonic() + RETRY_SECONDS
        while True:
            try:
                self._deletes.call(lambda client: client.delete(*keys))
                return
            except redis.RedisError as error:
                is_temporary = _is_unavailable(error) or str(error).startswith("overloaded:")
                if not is_temporary or time.monotonic() > deadline:
                    raise
            time.sleep(RETRY_PAUSE_SECONDS)


def _is_unavailable(error: redis.RedisError) -> bool:
    """Whether another frontend might succeed. redis-py reports LOADING and a bad token as ConnectionError."""
    unavailable = (redis.ConnectionError, redis.TimeoutError, TryAgainError)
    return isinstance(error, unavailable) and not isinstance(error, redis.AuthenticationError)


@dataclass
class _Endpoint:
    client: redis.Redis
    avoid_until: float = 0


class _Zones:
    def __init__(self, urls: Sequence[str], timeout: float) -> None:
        # redis-py closes a connection that times out. Its own retries would go to the same zone.
        options = {"socket_timeout": timeout, "socket_connect_timeout": timeout, "retry": Retry(NoBackoff(), 0)}
        self._endpoints = [_Endpoint(redis.Redis.from_url(url, **options)) for url in urls]

    def call(self, command: Callable[[redis.Redis], T]) -> T:
        try:
            return self._attempt(command)
        except redis.RedisError as error:
            if not _is_unavailable(error):
                raise
        return self._attempt(command)

    def _attempt(self, command: Callable[[redis.Redis], T]) -> T:
        """Uses the first endpoint that has not failed recently, or else the one that failed longest ago."""
        now = time.monotonic()
        endpoint = min(self._endpoints, key=lambda endpoint: max(endpoint.avoid_until, now))
        try:
            reply = command(endpoint.client)
        except redis.RedisError as error:
            if _is_unavailable(error):
                if endpoint.avoid_until < time.monotonic():
                    logging.getLogger(__name__).warning("gcache endpoint is unavailable: %s", error)
                endpoint.avoid_until = time.monotonic() + AVOID_SECONDS
            raise
        endpoint.avoid_until = 0
        return reply
