"""A TCP relay that delays both directions: relay.py HOST LISTEN_PORT TARGET_PORT ONE_WAY_SECONDS.

It needs no privileges or kernel module, unlike netem. `select` is used because epoll's timeouts are whole milliseconds.
"""

import contextlib
import select
import socket
import sys
import time
from collections import deque
from pathlib import Path

CHUNK_BYTES = 1 << 18
MAX_HELD_CHUNKS = 1024
SEND_TIMEOUT_SECONDS = 30


def main(host: str, listen_port: int, target_port: int, delay: float) -> None:
    # The default slack adds 50 µs to each timeout.
    Path("/proc/self/timerslack_ns").write_text("1")
    listener = socket.create_server((host, listen_port))
    peers: dict[socket.socket, socket.socket] = {}
    # In the order in which they are due. An empty chunk ends its direction.
    held: deque[tuple[float, socket.socket, bytes]] = deque()
    print("listening", flush=True)
    while True:
        timeout = max(0, held[0][0] - time.monotonic()) if held else None
        sources = [listener, *peers] if len(held) < MAX_HELD_CHUNKS else []
        for source in select.select(sources, [], [], timeout)[0]:
            if source is listener:
                accept(listener, (host, target_port), peers)
                continue
            due, chunk = time.monotonic() + delay, b""
            with contextlib.suppress(OSError):
                chunk = source.recv(CHUNK_BYTES)
            # A socket is closed with its last reference, once both directions have ended.
            held.append((due, peers[source] if chunk else peers.pop(source), chunk))
        while held and held[0][0] <= time.monotonic():
            _, destination, chunk = held.popleft()
            with contextlib.suppress(OSError):
                if chunk:
                    destination.sendall(chunk)
                else:
                    destination.shutdown(socket.SHUT_WR)


def accept(listener: socket.socket, target: tuple[str, int], peers: dict[socket.socket, socket.socket]) -> None:
    client = listener.accept()[0]
    try:
        server = socket.create_connection(target)
    except OSError:
        client.close()
        return
    for end in client, server:
        end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        end.settimeout(SEND_TIMEOUT_SECONDS)
    peers[client], peers[server] = server, client


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]), float(sys.argv[4]))
