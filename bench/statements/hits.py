"""Measures the server CPU of a statement hit, beside PostgreSQL and Pgpool-II, and the hooks' CPU for comments."""

import json
import shutil
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from statistics import median

import psycopg
import redis
from psycopg.conninfo import conninfo_to_dict
from testkit import HOST, TIMEOUT_SECONDS, Failure, Gcache, Postgres, Supervisor, free_ports, run

from .network import Network
from .servers import TOKEN, cpu_seconds, start_database, start_hosts
from .vendure.server import PACKAGES, install

CONNECTIONS = 16
ROWS = 1000
ROUNDS = 7
ROUND_SECONDS = 1
WARM_UP_ROUNDS = 3
READS_PER_SCOPE = 10
APPLICATION_SECONDS = 600
COLUMNS = [f"attribute_number_{number:02}" for number in range(44)]
TABLE = f"""CREATE TABLE catalogue_product (id int PRIMARY KEY, {", ".join(f"{it} int DEFAULT 7" for it in COLUMNS)});
    INSERT INTO catalogue_product (id) SELECT generate_series(1, {ROWS}); ANALYZE catalogue_product"""
# 2 kB, as an ORM writes it.
STATEMENT = "SELECT {} FROM catalogue_product WHERE catalogue_product.id = $1 LIMIT 21".format(
    ", ".join(f'"catalogue_product"."{column}"' for column in ["id", *COLUMNS])
)
PGPOOL_SETTINGS = """listen_addresses = '{host}'
port = {port}
pcp_listen_addresses = ''
socket_dir = '{folder}'
pcp_socket_dir = '{folder}'
pid_file_name = '{folder}/pgpool.pid'
logdir = '{folder}'
backend_clustering_mode = 'raw'
backend_hostname0 = '{host}'
backend_port0 = {database_port}
memory_cache_enabled = on
memqcache_oiddir = '{folder}/oids'
"""
PGPOOL = "Pgpool-II's query cache"


@dataclass
class Connection:
    send: Callable[[int], object]
    # Waits for the row, and returns whether it is correct and, from gcache, a hit.
    receive: Callable[[int], bool]


def sql_connection(supervisor: Supervisor, url: str, is_prepared: bool = False) -> Connection:
    pq = supervisor.enter_context(psycopg.connect(url, autocommit=True, sslmode="disable")).pgconn
    pq.nonblocking = 0
    texts = [STATEMENT.replace("$1", str(row)).encode() for row in range(ROWS + 1)]

    def receive(row: int) -> bool:
        [result] = iter(pq.get_result, None)
        return result.get_value(0, 0) == b"%d" % row

    if is_prepared:
        pq.prepare(b"read", STATEMENT.encode())
        return Connection(lambda row: pq.send_query_prepared(b"read", [b"%d" % row]), receive)
    return Connection(lambda row: pq.send_query(texts[row]), receive)


def gcache_connection(supervisor: Supervisor, gcache: Gcache, group: str, token: str) -> Connection:
    """Sends what a hook sends once it knows the columns."""
    client = redis.Connection(host=HOST, port=gcache.resp_port, protocol=2, socket_timeout=TIMEOUT_SECONDS)
    supervisor.callback(client.disconnect)
    command = "GCACHE.QUERY", group, STATEMENT, "AFTER", token, "STATUS", "WAIT", 1000, "COLUMNS"
    client.send_command(*command, 0, "ARGS", 1)
    columns = client.read_response()[1].partition(b"columns=")[2].partition(b";")[0]
    packed = [client.pack_command(*command, columns, "ARGS", row) for row in range(ROWS + 1)]

    def receive(row: int) -> bool:
        rows, status, _ = client.read_response()
        return bool(b"; hit" in status and rows.startswith(b'[["%d",' % row))

    return Connection(lambda row: client.send_packed_command(packed[row], check_health=False), receive)


def read_rows(connections: list[Connection]) -> int:
    """Reads every row once, with one request outstanding on each connection. Returns the number of correct reads."""
    correct = 0
    for first in range(1, ROWS + 1, len(connections)):
        batch = list(zip(connections, range(first, ROWS + 1), strict=False))
        for connection, row in batch:
            connection.send(row)
        correct += sum(connection.receive(row) for connection, row in batch)
    return correct


def reads_per_cpu_second(name: str, connections: list[Connection], pids: list[int]) -> float:
    before, deadline, reads = sum(map(cpu_seconds, pids)), time.monotonic() + ROUND_SECONDS, 0
    while time.monotonic() < deadline:
        if (correct := read_rows(connections)) < 0.99 * ROWS:
            raise Failure(f"{name}: only {correct} of {ROWS} reads were correct hits")
        reads += ROWS
    return reads / (sum(map(cpu_seconds, pids)) - before)


def start_pgpool(supervisor: Supervisor, database: Postgres) -> tuple[str, int]:
    """Returns its URL and process ID."""
    [port], folder = free_ports(1), supervisor.directory
    settings = PGPOOL_SETTINGS.format(host=HOST, port=port, folder=folder, database_port=database.port)
    (folder / "pgpool.conf").write_text(settings)
    (folder / "pool_passwd").write_text("app:TEXTgcache\n")
    (folder / "pcp.conf").touch()
    process = supervisor.start("pgpool", "pgpool", "-n", "-f", folder / "pgpool.conf", "-F", folder / "pcp.conf")
    # Only after SIGTERM does it end its children and free its shared memory.
    supervisor.callback(supervisor.stop, "pgpool")
    supervisor.wait_for_log("pgpool", "successfully started")
    return f"postgres://app:gcache@{HOST}:{port}/postgres", process.pid


def start_serve(supervisor: Supervisor, executable: Path) -> tuple[Postgres, Path, Gcache]:
    """Also returns its database and its groups file."""
    database, groups = start_database(supervisor, "logical"), supervisor.directory / "groups.toml"
    database.sql(TABLE, "app")
    group = f'ttl = "1h"\nfollow = true\nstatements.product = {json.dumps(STATEMENT)}\n'
    groups.write_text(f"[groups.plain]\n{group}[groups.near]\nnear_cache = true\n{group}")
    origin = f"--origin={database.url_of('cache')}"
    database.publish(executable, groups.read_text())
    return database, groups, Gcache(supervisor, executable, "serve", origin, f"--groups={groups}").wait_ready()


def start_sides(supervisor: Supervisor, executable: Path) -> dict[str, tuple[list[Connection], list[int]]]:
    """Returns each side's connections, and the processes whose CPU counts for it."""
    database, groups, serve = start_serve(supervisor, executable)
    url, (pgpool_url, pgpool) = database.url_of("app"), start_pgpool(supervisor, database)
    hosts = start_hosts(supervisor, executable, Network(supervisor, database, 0), groups)
    token, cluster = database.sql(TOKEN), [database.pid, *(host.process.pid for host in hosts)]
    sides: dict[str, tuple[Callable[[], Connection], list[int]]] = {
        "PostgreSQL": (lambda: sql_connection(supervisor, url), [database.pid]),
        "PostgreSQL, prepared": (lambda: sql_connection(supervisor, url, is_prepared=True), [database.pid]),
        PGPOOL: (lambda: sql_connection(supervisor, pgpool_url), [pgpool, database.pid]),
        "`serve`": (lambda: gcache_connection(supervisor, serve, "plain", token), [serve.process.pid, database.pid]),
        "Three nodes": (lambda: gcache_connection(supervisor, hosts[0], "plain", token), cluster),
        "Three nodes, near cache": (lambda: gcache_connection(supervisor, hosts[0], "near", token), cluster),
    }
    return {name: ([connect() for _ in range(CONNECTIONS)], pids) for name, (connect, pids) in sides.items()}


def comment_table(executable: Path) -> str:
    """The application's CPU for a hit at the driver, without a comment and with a unique one."""
    install()  # Vendure's packages include pg.
    script = Path(__file__).with_name("commented")
    commands = {"Django": [sys.executable, "-P", f"{script}.py"], "node-postgres": ["node", f"{script}.cjs"]}
    lines = ["| Hook | Application's CPU per hit | With a unique trace comment | Ratio, median and range |"]
    lines.append("| --- | --: | --: | --: |")
    with Supervisor() as supervisor:
        database, _, serve = start_serve(supervisor, executable)
        options = {
            "hook": {"mode": "serve", "group": "plain", "roles": ["app"], "url": f"redis://{HOST}:{serve.resp_port}"},
            "database": conninfo_to_dict(database.url_of("app")),
            "packages": str(PACKAGES),
            "statement": STATEMENT,
            "rows": ROWS,
            "page": READS_PER_SCOPE,
            "rounds": WARM_UP_ROUNDS + ROUNDS,
        }
        # Without WAIT, gcache declines no load.
        with redis.Redis(HOST, serve.resp_port, protocol=2) as client:
            for row in range(1, ROWS + 1):
                client.execute_command("GCACHE.QUERY", "plain", STATEMENT, "AFTER", "now", "ARGS", row)
        for name, command in commands.items():
            rounds = json.loads(run(*command, json.dumps(options), timeout=APPLICATION_SECONDS).stdout)[WARM_UP_ROUNDS:]
            if not all(map(all, rounds)):
                raise Failure(f"{name}: a round had too few hits")
            times = " | ".join(f"{median(it):.0f} µs" for it in zip(*rounds, strict=True))
            ratios = [commented / plain for plain, commented in rounds]
            lines.append(f"| {name} | {times} | {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f}) |")
    return "\n".join(lines)


def report(executable: Path) -> str:
    if not shutil.which("pgpool"):
        raise Failure("the part 'hits' needs pgpool on the PATH; Debian has it in the package pgpool2")
    with Supervisor() as supervisor:
        sides = start_sides(supervisor, executable)
        for connections, _ in [*sides.values()] * WARM_UP_ROUNDS:
            read_rows(connections)
        rounds = [{name: reads_per_cpu_second(name, *side) for name, side in sides.items()} for _ in range(ROUNDS)]
    lines = ["| System | Thousand reads per server CPU second | ÷ Pgpool-II, median and range |", "| --- | --: | --: |"]
    for name in sides:
        ratios = [rates[name] / rates[PGPOOL] for rates in rounds]
        ratio = "" if name == PGPOOL else f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
        lines.append(f"| {name} | {median(rates[name] for rates in rounds) / 1000:.1f} | {ratio} |")
    lines += ["", comment_table(executable)]
    version = run("pgpool", "--version").stderr.split()[2]
    return f"Pgpool-II {version}, {ROUNDS} interleaved rounds of {ROUND_SECONDS} s.\n\n" + "\n".join(lines) + "\n"
