"""Drives an application of apps/ with one JSON line per call, and relays its commands to gcache."""

import contextlib
import json
import os
import re
import select
import socket
import subprocess
import sys
import time

import hiredis
import psycopg
from testkit import HOST, Relay

from .site import prefix

LANGUAGES = {"django": ["python", "django_app.py"], "node": ["node", "node_app.mjs"]}
TIMEOUT_SECONDS = 120


class Application(contextlib.ExitStack):
    """`startup` names what the application does before it installs the hook, and `options` are the hook's.

    An option that is None keeps the hook's default.
    """

    def __init__(self, site, language, stack, startup="", **options):
        super().__init__()
        self.site, self.language, self.stack, self.is_in_context = site, language, stack, False
        self.relay = self.enter_context(RespRelay(site.resp_port))
        roles = ["app", "limited", "tuned"]
        defaults = {"mode": "serve", "group": "shop", "roles": roles, "url": self.relay.url, "timeout": 60}
        self.log = site.directory / f"application-{id(self)}.log"
        env = {"PYTHONPATH": f"{stack}/python", "SSL_CERT_FILE": "ca.pem", "NODE_EXTRA_CA_CERTS": "ca.pem"}
        env |= {"STARTUP": startup, "PSYCOPG_IMPL": "python" if stack == "pure-python" else "binary"}
        runtime, script = LANGUAGES[language]
        options = {name: value for name, value in (defaults | options).items() if value is not None}
        arguments = map(json.dumps, [options, self.parameters()])
        self.process = subprocess.Popen(
            [prefix(stack) / "bin" / runtime, f"{stack}/{script}", *arguments],
            cwd=site.directory,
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

    def restart(self, **options):
        """Another process of the same application."""
        return Application(self.site, self.language, self.stack, **options)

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
        """Returns the rows. `text` has %s placeholders, and `error` is the expected SQLSTATE.

        By default it runs in a scope of its own, where the hook uses gcache whenever it may.
        """
        reply = self.call(*["scoped"] * (not self.is_in_context), "sql", on, text, values)
        assert reply.get("error") == error, (text[:200], reply)
        return reply.get("rows")

    @contextlib.contextmanager
    def context(self, kind):
        """Runs calls in a `scope`, in a `job` without one, or in a request with this method."""
        outer, self.is_in_context = self.is_in_context, True
        self.call("enter", kind)
        yield
        self.call("end")
        self.is_in_context = outer

    def scope(self):
        return self.context("scope")

    def count(self, name):
        return self.call("stats")["storeHits" if (name, self.language) == ("store_hits", "node") else name]

    @contextlib.contextmanager
    def messages(self, function):
        """Yields the socket to which that function of the application has connected."""
        with socket.create_server((HOST, 0)) as server:
            self.call(function, server.getsockname()[1])
            with server.accept()[0] as peer:
                yield peer

    def exit(self):
        """Returns the log. The hook must not keep the process alive."""
        self.process.stdin.close()
        assert self.process.wait(TIMEOUT_SECONDS) == 0
        return self.log.read_text()


class RespRelay(Relay):
    """Records AFTERs, syncs and reports. `tamper(command, reply)` returns the bytes to send, or None to disconnect."""

    def __init__(self, port):
        super().__init__((HOST, port), "redis")
        self.afters, self.reports, self.tamper = [], [], None
        # The position and the arrival time of each.
        self.syncs = []
        self.before_query = lambda: None

    def forward(self, client, server, _connection):
        commands, replies = hiredis.Reader(), hiredis.Reader()
        while True:
            command, _ = receive(client, commands)
            if command[0] == b"GCACHE.QUERY" and command[3] == b"AFTER":
                self.afters.append(command[4].decode())
                self.before_query()
            elif command[0] == b"GCACHE.REPORT":
                self.reports.append(command[2])
            arrived_at = time.monotonic()
            server.sendall(hiredis.pack_command(tuple(command)))
            _, reply = receive(server, replies)
            if command[0] == b"GCACHE.SYNC":
                position = re.search(rb'"position":"(.*?)"', reply)
                self.syncs.append((position and position[1].decode(), arrived_at))
            if (tamper := self.tamper) and (reply := tamper(command, reply)) is None:
                return
            client.sendall(reply)


def receive(source, reader):
    """Returns the next message, and the bytes read for it."""
    raw = b""
    while (message := reader.gets()) is False:
        if not (data := source.recv(65536)):
            raise ConnectionError
        reader.feed(data)
        raw += data
    return message, raw
