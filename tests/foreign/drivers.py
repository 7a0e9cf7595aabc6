"""Runs each HTTP client of examples/http/, unchanged, under the driver for its language.

A driver reads one JSON command per line, `{"op": …, "group": …, "keys": […]}`, and prints one JSON reply per line:

- `get` reads the keys concurrently, and replies with `values`.
- `invalidate` invalidates the keys.
- `native` asserts what is specific to the language: key types and the transaction helper.

If the example fails, the reply has `error`, and the `keys` of an `InvalidationError`.

If `TEST_ADDRESSES` is set, every name resolves to these comma-separated addresses. Go's resolver cannot be replaced by
a function, so its driver asks the DNS server at `TEST_DNS` instead.
"""

import json
import os
import select
import shutil
import subprocess
import sys

from cluster import TOKEN
from testkit import ROOT

REPLY_TIMEOUT_SECONDS = 60
# For tests that count requests or connections: on a busy machine, any request can be slow enough to be hedged.
NO_HEDGING = {"GCACHE_HEDGE_MS": "60000"}

# By language: the example's path in the build folder, and its driver.
FILES = {
    "python": ("gcache.py", "python_driver.py"),
    "js": ("gcache.mjs", "node_driver.mjs"),
    "go": ("src/gcache/gcache.go", "go_driver.go"),
}


def build(folder):
    """Returns the command of each language's driver."""
    for program in "node", "go":
        if not shutil.which(program):
            sys.exit(f"{program} is missing: ./justw foreign installs it")
    for example, driver in FILES.values():
        (folder / example).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / "examples/http" / os.path.basename(example), folder / example)
        shutil.copy(ROOT / "tests/foreign" / driver, folder)
    env = {**os.environ, "GO111MODULE": "off", "GOPATH": f"{folder}:/usr/share/gocode", "GOFLAGS": ""}
    subprocess.run(["go", "build", "go_driver.go"], cwd=folder, env=env, check=True)
    return {
        "python": [sys.executable, folder / "python_driver.py"],
        "js": ["node", folder / "node_driver.mjs"],
        "go": [folder / "go_driver"],
    }


class Driver:
    """A running example."""

    def __init__(self, cluster, command, url, token=TOKEN, env=None):
        env = {"GCACHE": url, "GCACHE_TOKEN": token, "DATABASE_URL": cluster.database_url or "", **(env or {})}
        self.process = cluster.spawn(*command, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def send(self, op, keys=(), group="scores"):
        print(json.dumps({"op": op, "group": group, "keys": keys}), file=self.process.stdin, flush=True)

    def receive(self):
        is_ready = select.select([self.process.stdout], [], [], REPLY_TIMEOUT_SECONDS)[0]
        assert is_ready, f"{self.process.args} did not reply within {REPLY_TIMEOUT_SECONDS} s"
        line = self.process.stdout.readline()
        assert line, f"{self.process.args} exited"
        return json.loads(line)

    def call(self, op, keys=(), group="scores"):
        self.send(op, keys, group)
        return self.receive()
