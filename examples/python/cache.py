"""Reads and invalidates gcache keys with redis-py, with zonal failover and a bounded database fallback."""

import logging
import re
import threading
import time
from collections.abc import Callable, Sequence
from typing import cast

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

TIMEOUT_SECONDS = 2  # Must exceed resp.deadline (1 s), so that a slow load does not look like a silent frontend.
AVOID_SECONDS = 5
FALLBACK_WAIT_SECONDS = 1
RETRY_SECONDS = 10  # Invalidations fail for up to 5 s when a node dies.
RETRY_PAUSE_SECONDS = 0.1
BATCH_KEYS = 250  # Fits the frontend's default limits even with the longest keys.
# Temporary errors that another frontend or a fallback query would not fix. redis-py removes the prefixes it knows.
BUSY = re.compile(r"([A-Z]+ )?(deadline|origin-\w+|overloaded|too-many-connections):")


class Cache:
    """A thread-safe client. `urls` has one redis:// or rediss:// URL per zone, the local zone first."""

    def __init__(self, urls: Sequence[str], max_fallbacks: int) -> None:
        # redis-py closes a connection that times out. Its own retries would go to the same zone, and its pool limit
        # would let slow misses fail other reads.
        options = {"socket_timeout": TIMEOUT_SECONDS, "retry": Retry(NoBackoff(), 0), "max_connections": 2**31}
        clients = [redis.Redis.from_url(url, socket_connect_timeout=TIMEOUT_SECONDS, **options) for url in urls]
        # Until when each client is avoided, or 0. Separate, because invalidations can fail while reads succeed.
        self._reads, self._deletes = dict.fromkeys(clients, 0.0), dict.fromkeys(clients, 0.0)
        self._fallbacks = threading.Semaphore(max_fallbacks)

    def get(self, key: str, load: Callable[[], bytes | None]) -> bytes | None:
        """Returns the value of "group:key", or None if the row does not exist. Calls `load` if gcache is unavailable.

        Raises RedisError for any other failure, and TimeoutError if `max_fallbacks` other loads keep running.
        """
        try:
            return cast(bytes | None, _call(self._reads, lambda client: client.get(key)))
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
        """Call this after the commit. Sends every key, then raises the first RedisError: keys may still be cached."""
        errors, deadline = [], time.monotonic() + RETRY_SECONDS
        for start in range(0, len(keys), BATCH_KEYS):
            try:
                self._delete(keys[start : start + BATCH_KEYS], deadline)
                deadline = time.monotonic() + RETRY_SECONDS
            except redis.RedisError as error:
                errors.append(error)
        if errors:
            raise errors[0]

    def _delete(self, keys: Sequence[str], deadline: float) -> object:
        while True:
            try:
                return _call(self._deletes, lambda client: client.delete(*keys))
            except redis.RedisError as error:
                if not (_is_unavailable(error) or BUSY.match(str(error))) or time.monotonic() > deadline:
                    raise
            time.sleep(RETRY_PAUSE_SECONDS)


def _is_unavailable(error: redis.RedisError) -> bool:
    """Whether another frontend might succeed. redis-py reports LOADING and a bad token as ConnectionError."""
    if str(error) == "OVERLOADED max number of clients reached":
        return True
    is_temporary = isinstance(error, (redis.ConnectionError, redis.TimeoutError, redis.exceptions.TryAgainError))
    return is_temporary and not isinstance(error, redis.AuthenticationError) and not BUSY.match(str(error))


def _call(avoid_until: dict[redis.Redis, float], command: Callable[[redis.Redis], object], attempts: int = 2) -> object:
    """Each attempt uses the first client that has not failed recently, or else the one that failed longest ago."""
    now = time.monotonic()
    client = min(avoid_until, key=lambda client: max(avoid_until[client], now))
    if 0 < avoid_until[client] <= now:
        avoid_until[client] = now + AVOID_SECONDS  # Only this attempt probes it.
    try:
        reply = command(client)
    except redis.RedisError as error:
        if not _is_unavailable(error):
            raise
        if not avoid_until[client]:
            logging.getLogger(__name__).warning("gcache endpoint is unavailable: %s", error)
        avoid_until[client] = time.monotonic() + AVOID_SECONDS
        if attempts == 1:
            raise
        return _call(avoid_until, command, attempts - 1)
    avoid_until[client] = 0
    return reply
