"""Installs and controls Vendure, which is one Node.js process for all clients."""

import json
import re
import shutil
from collections.abc import Callable
from http.client import HTTPConnection
from pathlib import Path

import psycopg
from testkit import HOST, TIMEOUT_SECONDS, Failure, Postgres, Supervisor, fetch, free_ports, run

from ..application import Response, Session, Setup
from ..report import progress
from ..trace import Request, Visit
from . import sizes

HERE = Path(__file__).parent
PACKAGES = Path.home() / ".cache/gcache/tools/statements-vendure"
LOCK_FILE = HERE / "package-lock.json"
MIN_NODE_VERSION = 26
INSTALL_SECONDS = 600
# By name. A blank line separates them.
OPERATIONS = {
    re.findall(r"^(?:query|mutation) (\w+)", text, re.M)[0]: text
    for text in (HERE / "storefront.graphql").read_text().split("\n\n")
}


def install() -> None:
    if int(run("node", "--print", "parseInt(process.versions.node)").stdout) < MIN_NODE_VERSION:
        raise Failure(f"Vendure needs Node.js {MIN_NODE_VERSION}, which ./justw bench-statements installs")
    installed = PACKAGES / "installed.json"
    if installed.exists() and installed.read_bytes() == LOCK_FILE.read_bytes():
        return
    progress("vendure: installing")
    PACKAGES.mkdir(parents=True, exist_ok=True)
    for file in LOCK_FILE, HERE / "package.json":
        shutil.copy(file, PACKAGES)
    flags = "--ignore-scripts", "--no-audit", "--no-fund", "--no-update-notifier"
    run("npm", "ci", *flags, cwd=PACKAGES, timeout=INSTALL_SECONDS)
    shutil.copy(LOCK_FILE, installed)


def camel_case(name: str) -> str:
    return re.sub("_(.)", lambda match: match[1].upper(), name)


class VendureServer:
    def __init__(self, supervisor: Supervisor, setup: Setup, creates_schema: bool = False) -> None:
        install()
        [self._port] = free_ports(1)
        settings = {
            "packages": str(PACKAGES),
            "host": HOST,
            "port": self._port,
            "databasePort": setup.database_port,
            "hook": setup.hook and {camel_case(name): value for name, value in setup.hook.items()},
            "isPrepared": setup.is_prepared,
            "isReference": setup.is_reference,
            "createsSchema": creates_schema,
        }
        name = "vendure-reference" if setup.is_reference else "vendure"
        command = "env", "NODE_ENV=production", "TZ=UTC", "node", HERE / "server.cjs", json.dumps(settings)
        self._process = supervisor.start(name, *command)
        supervisor.wait_for_log(name, "Vendure is listening")

    def pids(self) -> list[int]:
        return [self._process.pid]

    def sign_in(self, client: int, user: int) -> Session:
        response = self.fetch(client, Request(Visit(-1, user), "Login", {"name": f"user{user}@example.com"}), {})
        if not response.is_ok:
            raise Failure(f"user {user} failed to sign in: {response.text}")
        return response.session

    def fetch(self, client: int, request: Request, session: Session) -> Response:
        body = json.dumps({"query": OPERATIONS[request.target], "variables": request.data})
        connection = HTTPConnection(HOST, self._port, TIMEOUT_SECONDS)
        try:
            connection.request("POST", "/shop-api", body.encode(), {"Content-Type": "application/json", **session})
            response = connection.getresponse()
            text = response.read().decode()
        finally:
            connection.close()
        if token := response.getheader("vendure-auth-token"):
            session = {"Authorization": f"Bearer {token}"}
        is_ok = response.status == 200 and not re.search('"(errors|errorCode)":', text)
        # One field per line, for the report of a difference.
        return Response(text.replace(',"', ',\n"'), session, is_ok)

    def hook_counters(self) -> dict[str, float]:
        counters = json.loads(fetch(f"http://{HOST}:{self._port}/counters"))
        return {name.replace("storeHits", "store_hits"): count for name, count in counters.items()}

    def sql_seconds(self) -> float:
        return float(fetch(f"http://{HOST}:{self._port}/sql-seconds"))


def generate(supervisor: Supervisor, database: Postgres, files: Path) -> None:
    VendureServer(supervisor, Setup(files, database.port), creates_schema=True)
    supervisor.kill("vendure")
    # The lowest cost, so that signing in does not dominate the application's CPU.
    password = run("node", "--print", "require('bcrypt').hashSync('benchmark', 4)", cwd=PACKAGES).stdout.strip()
    variables = {"password": password, **{name.lower(): it for name, it in vars(sizes).items() if name.isupper()}}
    script = "".join(f"\\set {name} '{value}'\n" for name, value in variables.items())
    database.sql(script + (HERE / "data.sql").read_text(), "app")


def connect_writer(supervisor: Supervisor, setup: Setup) -> Callable[[str], object]:
    url = f"postgres://app:gcache@{HOST}:{setup.database_port}/postgres?sslmode=disable&gssencmode=disable"
    connection = supervisor.enter_context(psycopg.connect(url, autocommit=True, prepare_threshold=None))
    return lambda script: connection.execute(script.encode())
