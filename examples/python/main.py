"""Runs the commands `get NAME...` and `set SCORE NAME...` from standard input. See ../README.md."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor, as_completed

import psycopg
import redis
from cache import Cache
from psycopg_pool import ConnectionPool

GROUP = os.environ.get("GCACHE_GROUP", "scores")
SELECT = "SELECT score FROM scores WHERE name = %s"
UPSERT = "INSERT INTO scores SELECT unnest(%s::text[]), %s ON CONFLICT (name) DO UPDATE SET score = excluded.score"

# The fallback gets only part of the pool, so that writes continue while gcache is unavailable.
database = ConnectionPool(os.environ["DATABASE_URL"], min_size=0, max_size=10, open=False)
cache = Cache(os.environ.get("GCACHE_URLS", "redis://127.0.0.1:9379").split(","), max_fallbacks=4)


def get_score(name: str) -> str:
    source = "gcache"

    def load() -> bytes | None:
        nonlocal source
        source = "database"
        with database.connection() as connection:
            row = connection.execute(SELECT, [name]).fetchone()
        return str(row[0]).encode() if row else None

    try:
        value = cache.get(f"{GROUP}:{name}", load)
    except (redis.RedisError, psycopg.Error, TimeoutError) as error:
        return f"{name}: error: {error}"
    return f"{name}: {'no row' if value is None else value.decode()} ({source})"


def set_scores(score: str, names: list[str]) -> None:
    try:
        with database.connection() as connection:  # Commits at the end of the block.
            connection.execute(UPSERT, [names, int(score)])
    finally:  # A commit can take effect and still report an error.
        cache.invalidate(*(f"{GROUP}:{name}" for name in names))


def main() -> None:
    with database, ThreadPoolExecutor(32) as threads:
        for line in sys.stdin:
            match line.split():
                case ["get", *names] if names:
                    for read in as_completed([threads.submit(get_score, name) for name in names]):
                        print(read.result(), flush=True)
                case ["set", score, *names] if names:
                    try:
                        set_scores(score, names)
                        print("updated", flush=True)
                    except (redis.RedisError, psycopg.Error, ValueError) as error:
                        print(f"error: {error}", flush=True)
                case _:
                    print("error: expected get NAME... or set SCORE NAME...", flush=True)


if __name__ == "__main__":
    main()
