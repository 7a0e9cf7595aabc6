"""Clients that read and invalidate through the frontends' Service while the cluster changes."""

import http.client
import json
import socket
import ssl
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path

from .control_plane import Failure

ROWS = 200


class Traffic:
    """An application with persistent connections.

    It retries once, in the two cases that the manual documents for restarts: a RESP command on a closed connection,
    and an invalidation that is refused during a change of ownership. An HTTP read is never retried.
    """

    def __init__(self, address: str, secrets: Path, database_url: str) -> None:
        self.address, self.token = address, (secrets / "token").read_text().strip()
        self.tls = ssl.create_default_context(cafile=secrets / "server.pem")
        # The Service's name resolves only in pods.
        self.tls.check_hostname = False
        self.http = http.client.HTTPSConnection(address, 9999, timeout=15, context=self.tls)
        self.retried_invalidations = 0
        self.resp: socket.socket | None = None
        command = ["psql", "--no-psqlrc", "-qAt", "-v", "ON_ERROR_STOP=1", database_url]
        self.psql = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)

    def request(self, method: str, key: int, expected: int) -> bytes:
        try:
            self.http.request(method, f"/v1/accounts/{key}", headers={"Authorization": f"Bearer {self.token}"})
            response = self.http.getresponse()
            body = response.read()
        except (OSError, http.client.HTTPException) as error:
            self.http.close()
            raise Failure(f"{method} {key}: {error!r}") from error
        if response.status != expected:
            raise Failure(f"{method} {key}: {response.status} {body!r}")
        return body

    def invalidate(self, key: int) -> None:
        try:
            self.request("DELETE", key, 204)
        except Failure as failure:
            if "urn:gcache:problem:ownership-unsettled" not in str(failure):
                raise
            self.retried_invalidations += 1
            time.sleep(1)
            self.request("DELETE", key, 204)

    def update(self, key: int) -> None:
        """Caches a row, changes and invalidates it, and requires the next read to return the change."""
        assert self.psql.stdin and self.psql.stdout
        self.request("GET", key, 200)
        self.psql.stdin.write(f"UPDATE accounts SET balance = balance + 1 WHERE id = {key} RETURNING balance;\n")
        balance = int(self.psql.stdout.readline())
        self.invalidate(key)
        if (row := json.loads(self.request("GET", key, 200)))["balance"] != balance:
            raise Failure(f"stale read: {row}, expected the balance {balance}")

    def command(self, text: str, end: bytes) -> bytes:
        assert self.resp
        self.resp.sendall(f"{text}\r\n".encode())
        reply = b""
        while not reply.endswith(end):
            if not (part := self.resp.recv(4096)):
                raise ConnectionResetError("the frontend closed the connection")
            reply += part
            if reply.startswith(b"-"):
                raise Failure(f"RESP error: {reply!r}")
        return reply

    def read_resp(self, key: int) -> None:
        for retry in (False, True):
            try:
                if not self.resp:
                    self.resp = self.tls.wrap_socket(socket.create_connection((self.address, 9379), timeout=15))
                    self.command(f"AUTH {self.token}", b"+OK\r\n")
                reply = self.command(f"GET accounts:{key}", b"}\r\n")
            except OSError:
                self.resp = None
                if retry:
                    raise
            else:
                if json.loads(reply.split(b"\r\n")[1])["id"] != key:
                    raise Failure(f"GET accounts:{key}: {reply!r}")
                return

    def check(self) -> bool:
        """Updates and reads enough keys to reach every node."""
        self.http.close()
        for key in range(1, 41):
            self.update(key)
            self.read_resp(key)
        return True

    @contextmanager
    def running(self) -> Iterator[None]:
        """Sends requests for the duration of the block, and fails if any of them does."""
        stop, errors, done = threading.Event(), list[str](), Counter[str]()

        def repeat(name: str, operation: Callable[[int], None]) -> None:
            for number in count():
                try:
                    operation(number % ROWS + 1)
                    done[name] += 1
                except (Failure, OSError) as error:
                    errors.append(f"{name}: {error}")
                if stop.wait(0.02):
                    return

        self.http.close()
        self.retried_invalidations = 0
        operations = {"invalidations": self.update, "RESP reads": self.read_resp}
        threads = [threading.Thread(target=repeat, args=item, daemon=True) for item in operations.items()]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            stop.set()
            for thread in threads:
                thread.join()
        if errors or not all(done[name] for name in operations):
            raise Failure(f"{dict(done)} succeeded and {len(errors)} failed: {errors[:10]}")
        print(f"  succeeded: {dict(done)}; invalidations retried: {self.retried_invalidations}")
