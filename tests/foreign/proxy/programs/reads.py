"""reads.py DRIVER PORT: prints the results of the same reads, outside and inside transactions."""

import asyncio
import contextlib
import sys

SQL = "SELECT id, name, at, took, id / 3.0 FROM items WHERE shelf = %s AND name LIKE %s AND id = ANY(%s) ORDER BY id"
VALUES = [1, "item%", [1, 4]]
driver, url = sys.argv[1], f"postgres://app:gcache@127.0.0.1:{sys.argv[2]}/postgres"


async def with_asyncpg():
    connection = await __import__("asyncpg").connect(url, statement_cache_size=100 * (driver == "asyncpg"))
    for index in range(16):
        async with connection.transaction() if index % 2 else contextlib.nullcontext():
            print(await connection.fetch(SQL % ("$1", "$2", "$3"), *VALUES))
    await connection.close()


def with_psycopg():
    connection = __import__(driver.split("-")[0]).connect(url)
    for index in range(16):
        connection.autocommit = not index % 2
        cursor = connection.cursor(**{"binary": True} if "binary" in driver else {})
        cursor.execute(SQL, VALUES)
        print(cursor.fetchall(), [tuple(it) for it in cursor.description], cursor.rowcount)
        connection.commit()
    connection.close()


asyncio.run(with_asyncpg()) if "asyncpg" in driver else with_psycopg()
