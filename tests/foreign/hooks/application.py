"""Drives django_app.py or node_app.mjs with one JSON line per call, and relays its commands to gcache."""

import contextlib
import dataclasses
import json
import os
import select
import socket
import socketserver
import subprocess
import sys
import threading
from pathlib import Path

import hiredis
import psycopg
from resp.servers import HOST

COMMANDS = {"django": [sys.executable, Path(__file__).with_name("django_app.py")], "node": ["node", "node_app.mjs"]}
TIMEOUT_SECONDS = 120


@dataclasses.dataclass
class Site:
    folder: Path
    database: psycopg.Connection
    url: str
    replica_url: str
    pooler_url: str = ""
    resp_port: int = 0
    secure_url: str = ""
    # What each language's workload returns from the database.
    results: dict = dataclasses.field(default_factory=dict)


class Application(contextlib.ExitStack):
    def __init__(self, site, language, **options):
        super().__init__()
        self.site, self.language = site, language
        self.relay = self.enter_context(Relay(site.resp_port))
        self.callback(self.relay.shutdown)
        defaults = {"mode": "serve", "group": "shop", "roles": ["app", "limited"], "url": self.relay.url, "timeout": 60}
        self.log = site.folder / "application.log"
        env = {"PYTHONPATH": "python", "SSL_CERT_FILE": "ca.pem", "NODE_EXTRA_CA_CERTS": "ca.pem"}
        self.process = subprocess.Popen(
            [*COMMANDS[language], json.dumps(defaults | options), json.dumps(self.parameters())],
            cwd=site.folder,
            env=os.environ | env,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self.enter_context(self.log.open("w")),
            text=True,
        )
        self.enter_context(self.process)
        self.callback(self.process.kill)
        self.push(lambda failed, *_: failed and print(f"{language}: {self.log.read_text()[-4000:]}", file=sys.stderr))
        self.connect()

    def parameters(self, url=None, **overrides):
        return psycopg.conninfo.conninfo_to_dict(url or self.site.url) | {"user": "app"} | overrides

    def call(self, *request):
        print(json.dumps(request), file=self.process.stdin, flush=True)
        assert select.select([self.process.stdout], [], [], TIMEOUT_SECONDS)[0], f"no reply to {request}"
        assert (line := self.process.stdout.readline()), self.log.read_text()
        return json.loads(line)

    def connect(self, name="main", **parameters):
        """Opens or replaces a connection."""
        self.call("connect", name, self.parameters(**parameters))

    def sql(self, text, *values, on="main", error=None):
        """Returns the rows. `text` has %s placeholders, and `error` is the expected SQLSTATE."""
        reply = self.call("sql", on, text, values)
        assert reply.get("error") == error, (text[:200], reply)
        return reply.get("rows")

    @contextlib.contextmanager
    def scope(self):
        self.call("scope")
        yield
        self.call("end")

    def count(self, name):
        return self.call("stats")[name]

    def exit(self):
        """Returns the log. The hook must not keep the process alive."""
        self.process.stdin.close()
        assert self.process.wait(TIMEOUT_SECONDS) == 0
        return self.log.read_text()


class Relay(socketserver.ThreadingTCPServer):
    """Records each query's AFTER. `tamper(command, reply)` returns the bytes to send, or None to disconnect."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, port):
        super().__init__((HOST, 0), Connection)
        self.port, self.afters, self.tamper = port, [], None
        self.url = "redis://{}:{}".format(*self.server_address)
        threading.Thread(target=self.serve_forever, args=[0.02], daemon=True).start()


class Connection(socketserver.BaseRequestHandler):
    def handle(self):
        with contextlib.suppress(ConnectionError), socket.create_connection((HOST, self.server.port)) as gcache:
            commands, replies = hiredis.Reader(), hiredis.Reader()
            while True:
                command, _ = receive(self.request, commands)
                if command[0] == b"GCACHE.QUERY":
                    self.server.afters.append(command[4].decode())
                gcache.sendall(hiredis.pack_command(tuple(command)))
                _, reply = receive(gcache, replies)
                if (tamper := self.server.tamper) and (reply := tamper(command, reply)) is None:
                    return
                self.request.sendall(reply)


def receive(source, reader):
    """Returns the next message, and the bytes read for it."""
    raw = b""
    while (message := reader.gets()) is False:
        if not (data := source.recv(65536)):
            raise ConnectionError
        reader.feed(data)
        raw += data
    return message, raw
