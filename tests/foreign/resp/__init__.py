"""Tests the Redis protocol port with third-party clients, and compares its replies with those of a real Redis.

Each client library has a program in this directory that runs the same scenario through the library's own API. Settings
are the library's defaults, except for subsecond timeouts, which a busy machine would exceed. A program gets:

- as arguments, the URLs to run the scenario against: plaintext, TLS with a password, and TLS with a user name too;
- `OWN_KEY`, a key that no other client uses, and whose value changes each time it is loaded;
- `WRONG_PASSWORD_URL` and `NO_PASSWORD_URL`, which must be refused.

It prints `ok` when every assertion has passed. phpredis.php differs: it gets two plaintext ports, one of them with
`resp.distinct_errors = false`.
"""

import concurrent.futures
import os
import subprocess
import sys
from pathlib import Path

from testkit import Supervisor

from . import framing, servers, tools
from .servers import TIMEOUT_SECONDS, TOKEN, USER, Servers

HERE = Path(__file__).resolve().parent
# More would only make the clients wait for each other, and delay the tests that run beside them.
CONCURRENT_CLIENTS = 3


def build_redigo(folder: Path) -> Path:
    env = {**os.environ, "GO111MODULE": "off", "GOPATH": "/usr/share/gocode", "GOFLAGS": ""}
    subprocess.run(["go", "build", "-o", folder / "redigo", HERE / "redigo.go"], env=env, check=True)
    return folder / "redigo"


def run_client(running: Servers, name: str, command: list[str | Path]) -> None:
    secure = f"{servers.HOST}:{running.secure_port}"
    urls = [
        f"redis://{servers.HOST}:{running.open_port}",
        f"rediss://:{TOKEN}@{secure}",
        f"rediss://{USER}:{TOKEN}@{secure}",
    ]
    env = {
        **os.environ,
        "OWN_KEY": f"clock:{name}",
        "WRONG_PASSWORD_URL": f"rediss://:wrong-{TOKEN}@{secure}",
        "NO_PASSWORD_URL": f"rediss://{secure}",
        "SSL_CERT_FILE": str(running.ca),
        "NODE_EXTRA_CA_CERTS": str(running.ca),
    }
    run_program(name, [*command, *urls], env)


def run_program(name: str, command: list[str | Path], env: dict[str, str] | None = None) -> None:
    done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
    assert done.returncode == 0 and "ok" in done.stdout.splitlines(), f"{name} failed:\n{done.stdout}{done.stderr}"


def check(executable: Path, redis_rs: str | Path) -> None:
    """Runs every client against servers of its own. `redis_rs` is the executable of redis_rs.rs."""
    with Supervisor() as supervisor, concurrent.futures.ThreadPoolExecutor(CONCURRENT_CLIENTS) as pool:
        redigo = pool.submit(build_redigo, supervisor.directory)
        running = servers.start(supervisor, executable)
        clients: dict[str, list[str | Path]] = {
            "redis-py with hiredis": [sys.executable, HERE / "redis_py.py", "hiredis"],
            "redis-py without hiredis": [sys.executable, HERE / "redis_py.py", "python"],
            "valkey-glide": [sys.executable, HERE / "valkey_glide.py"],
            "ioredis": ["node", HERE / "ioredis.cjs"],
            "node-redis": ["node", HERE / "node_redis.cjs"],
            "redis-rs": [redis_rs],
            "redigo": [redigo.result()],
        }
        results = {name: pool.submit(run_client, running, name, command) for name, command in clients.items()}
        php = ["php", HERE / "phpredis.php", servers.HOST, str(running.open_port), str(running.generic_port)]
        results["phpredis"] = pool.submit(run_program, "phpredis", php)
        results["redis-cli"] = pool.submit(tools.check_cli, running)
        results["redis-benchmark"] = pool.submit(tools.check_benchmark, running)
        results["reply framing"] = pool.submit(framing.check, running)
        if errors := [error for result in results.values() if (error := result.exception())]:
            raise BaseExceptionGroup("Redis clients failed", errors)
    print(f"Redis protocol: {', '.join(results)}", flush=True)
