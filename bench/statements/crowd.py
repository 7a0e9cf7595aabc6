"""Sends many more clients to a proxy than its pool has connections. pgbench would block on the first that waits."""

import asyncio
import time
from collections.abc import Callable
from struct import pack

from testkit import HOST, Proxy

SESSIONS_PER_CLIENT = 4
PARAMETERS = b"user\0app\0database\0postgres\0\0"


def message(kind: bytes, body: bytes) -> bytes:
    return kind + pack("!i", len(body) + 4) + body


async def read_until(reader: asyncio.StreamReader, last: bytes) -> None:
    while True:
        header = await reader.readexactly(5)
        body = await reader.readexactly(int.from_bytes(header[1:]) - 4)
        if header[:1] == b"E":
            raise ConnectionError(body)
        if header[:1] == last:
            return


async def session(port: int, start: asyncio.Event) -> float:
    """Returns how long it has waited for its connection after `start`."""
    reader, writer = await asyncio.open_connection(HOST, port)
    writer.write(pack("!ii", len(PARAMETERS) + 8, 3 << 16) + PARAMETERS)
    await read_until(reader, b"R")
    writer.write(message(b"p", b"gcache\0"))
    ready = asyncio.create_task(read_until(reader, b"Z"))
    await start.wait()
    started_at = time.monotonic()
    await ready
    waited = time.monotonic() - started_at
    writer.write(message(b"Q", b"SELECT abalance FROM pgbench_accounts WHERE aid = 1\0"))
    await read_until(reader, b"Z")
    writer.write(message(b"X", b""))
    writer.close()
    return waited


async def measure(proxy: Proxy, count: int, size: int, resident_kib: Callable[[], int]) -> list[str]:
    """Any error of a client ends the benchmark."""
    start, before = asyncio.Event(), resident_kib()

    async def client() -> float:
        return max([await session(proxy.port, start) for _ in range(SESSIONS_PER_CLIENT)])

    clients = asyncio.gather(*(client() for _ in range(count)))
    while not clients.done() and await asyncio.to_thread(proxy.metric, "pool_waiting_clients") < count - size:
        await asyncio.sleep(0.1)
    each_kib = (resident_kib() - before) / count
    start.set()
    return [
        f"{count:,} clients each had {SESSIONS_PER_CLIENT} sessions on {size} server connections, without an error.",
        f"The longest wait was {max(await clients):.1f} s, and a waiting client took {each_kib:.1f} KiB.",
    ]
