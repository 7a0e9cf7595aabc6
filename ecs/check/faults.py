"""Runs an application behind the proxy through faults of the local ECS: `just ecs-faults [FAULT ...]`.

It fails if a page fails or misses an earlier commit, or if the database's load exceeds its limits.
"""

import argparse
import contextlib
import json
import os
import subprocess
import sys
import time
import tomllib
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from unittest.mock import patch
from urllib.parse import unquote, urlsplit

from local import existing
from tool import aws

from . import shop
from .database_load import BASELINE, WINDOW, Control, DatabaseLoad, control_database
from .existing import ENV, IN_VPC, in_vpc, sql
from .fault_results import Measurement, Run, row, rows, write_results
from .harness import ECS, ask, directory, image, local_ecs, report, require, run, tool
from .load import metrics, tasks
from .week import owns, until

CACHE = f"redis.gcache-{ENV}.internal:9379"
LEADER, READER = "gcache_raft_leader_info", "gcache_changes_stream_up"
# The zone that each fault loses.
ZONES = {"partition": "b", "zone": "c"}
MAX_READER_KILLS = 8

# By default, the tables are sized for about this load without a cache. On a nearly idle database, gcache's fixed cost
# and its variation decide the result.
UNCACHED_CORES, MIN_ORDERS_PER_SHOP = 0.3, 10_000
# The control renders half as many pages as the application, which leaves two cores enough room.
CONTROL_PROCESSES = shop.PROCESSES // 2
# In seconds: the time that the cache has to warm up, and how long a fault is observed after its last step.
WARM_UP, OBSERVED = 90, 40
# The greatest load, as a multiple of the uncached one, by what the application uses.
MAX_LOAD = {"proxy": 1.0, "hook": 1.3}
# This share of the saving must be back after this many seconds.
RECOVERED_SHARE, MAX_RECOVERY = 0.9, 30
# A process that renders less than this share of its pages has stalled, which would look like a saving.
MIN_PAGE_SHARE = 0.95
# With less, a fault would have little effect to observe.
MIN_SAVING = 0.6


@contextlib.contextmanager
def running(log: Path, commands: list[list[str]], variables: Mapping[str, str]) -> Iterator[None]:
    """Runs programs, which must outlast the block."""
    environment = os.environ | {"PYTHONPATH": str(ECS.parent / "clients/django"), **variables}
    with log.open("a") as output:
        processes = [subprocess.Popen(it, cwd=ECS, env=environment, stderr=output) for it in commands]
    try:
        yield
        require(all(it.poll() is None for it in processes), f"a program has exited:\n{log.read_text()[-4000:]}")
    finally:
        for process in processes:
            process.kill()
            process.wait()


def worker(folder: Path, number: int, *arguments: str) -> list[str]:
    return [sys.executable, "-P", shop.__file__, str(folder), str(number), *arguments]


def pages(folder: Path, since: float, processes: int = shop.PROCESSES) -> list[tuple[float, str]]:
    """The duration and outcome of each page that has ended since then. Fails if a process has stalled."""
    found, expected = [], shop.PAGES_PER_SECOND * (time.time() - since)
    for number in range(processes):
        lines = map(json.loads, (folder / f"pages-{number}").read_text().split("\n")[:-1])
        own = [(seconds, outcome) for at, seconds, outcome in lines if at + seconds >= since]
        require(len(own) >= MIN_PAGE_SHARE * expected, f"process {number} rendered {len(own)} of {expected:.0f} pages")
        found += own
    return found


def nodes() -> dict[str, str]:
    return dict(tasks("nodes", "spot-nodes", env=ENV))


def wait_for_nodes(count: int) -> None:
    until(f"{count} nodes own partitions", lambda: len(it := nodes()) == count and all(map(owns, it.values())), 300)


def is_redundant() -> bool:
    found = [metrics(address) for address in nodes().values()]
    has_voters = any(it.get("gcache_raft_active_voters", 0) >= 3 for it in found)
    return has_voters and any(it.get("gcache_changes_spare_ready") for it in found)


def holder(gauge: str) -> str:
    """The task of the node whose gauge is 1."""
    (task,) = (task for task, address in nodes().items() if metrics(address).get(gauge))
    return task


def settle(count: int) -> None:
    wait_for_nodes(count)
    until("the cluster tolerates another fault", is_redundant, 300)


def move_reader(zone: str) -> None:
    """Kills the WAL reader until it is in the zone, whose loss then costs the most."""
    for _ in range(MAX_READER_KILLS):
        task = holder(READER)
        (described,) = aws.call("ecs", "describe-tasks", "--cluster", f"gcache-{ENV}", "--tasks", task)["tasks"]
        if described["availabilityZone"].endswith(zone):
            return
        ask("kill-task", task)
        time.sleep(MAX_RECOVERY)
        settle(3)
    require(False, f"the WAL reader is not in zone {zone} after {MAX_READER_KILLS} kills")


def scale(gcache: str, count: int) -> None:
    tool(gcache, "scale", ENV, f"nodes={count}")
    wait_for_nodes(count)


def deploy(gcache: str) -> None:
    before = tasks("nodes", "frontends", env=ENV)
    tool(gcache, "deploy", ENV, f"Image={image(gcache, 'second')}")
    require(not before.keys() & tasks("nodes", "frontends", env=ENV), "the deployment kept old tasks")


FAULTS: dict[str, tuple[str, Callable[[str], object]]] = {
    "scale-out": ("Scale from 3 to 6 nodes", lambda gcache: scale(gcache, 6)),
    "scale-in": ("Scale back to 3 nodes", lambda gcache: scale(gcache, 3)),
    "leader": ("Kill the Raft leader", lambda _: ask("kill-task", holder(LEADER))),
    "reader": ("Kill the WAL reader", lambda _: ask("kill-task", holder(READER))),
    "deploy": ("Deploy a new version", deploy),
    "partition": ("Isolate the zone of the replica and the WAL reader", lambda _: ask("isolate", ZONES["partition"])),
    # Last, because the local ECS does not move tasks back to a restored zone.
    "zone": ("Kill the WAL reader's zone, which has no database", lambda _: ask("zone-down", ZONES["zone"])),
}


def set_up(gcache: str, folder: Path) -> None:
    """Follows the guide."""
    in_vpc(gcache, "setup", "--dir", str(folder), "--origin", ask("admin-url"), "--yes", "shops", "orders")
    role = urlsplit(tomllib.loads((folder / "gcache.toml").read_text())["origin"]["url"])
    secret = json.dumps({"username": role.username, "password": unquote(role.password or "")})
    aws.call("secretsmanager", "put-secret-value", "--secret-id", existing.SECRET, "--secret-string", secret)
    parameters = [f"Image={image(gcache, 'first')}", "Resp=tls"]
    tool(gcache, "deploy", ENV, *parameters, "--groups", str(folder / "groups.toml"))
    (folder / "ca.pem").write_text(tool(gcache, "client-ca", ENV))


@contextlib.contextmanager
def cached_application(gcache: str, folder: Path, client: str) -> Iterator[None]:
    """Processes that share one proxy, or that each have the hook, with default settings."""
    url, token, ca = urlsplit(ask("owner-url")), (folder / "app.token").read_text().strip(), folder / "ca.pem"
    login, _, address = url.netloc.partition("@")
    proxy = [*IN_VPC, gcache, "proxy", f"--upstream=postgres://{address}?{url.query}", "--group=app"]
    proxy += [f"--cache=rediss://{CACHE}", f"--ca={ca}"]
    hook = {"mode": "serve", "group": "app", "roles": [url.username], "url": f"rediss://:{token}@{CACHE}"}
    arguments = {"hook": [url.geturl(), json.dumps(hook)], "proxy": [f"postgres://{login}@127.0.0.1:9432{url.path}"]}
    workers = [IN_VPC + worker(folder, number, *arguments[client]) for number in range(shop.PROCESSES)]
    proxies = [proxy] if client == "proxy" else []
    with running(log := folder / "proxy.log", proxies, {"GCACHE_TOKEN": token}):
        until("the proxy starts", lambda: not proxies or "proxy started" in log.read_text())
        with running(folder / "application.log", workers, {"SSL_CERT_FILE": str(ca)}):
            yield


@contextlib.contextmanager
def control_application(control: Control, folder: Path, orders_per_shop: int) -> Iterator[None]:
    """Renders pages from the control. Fails if any fails or a process stalls, which would distort every load."""
    folder.mkdir()
    shop.create(folder, orders_per_shop, control.execute)
    with running(folder / "application.log", [worker(folder, it, control.url) for it in range(CONTROL_PROCESSES)], {}):
        time.sleep(WINDOW)
        started_at = time.time()
        yield
        wrong = {outcome for _, outcome in pages(folder, started_at, CONTROL_PROCESSES)} - {"ok"}
        require(not wrong, f"the control's pages were {', '.join(wrong)}")


def calibrate(folder: Path, uncached_cores: float) -> int:
    """The number of orders per shop at which the application needs `uncached_cores` on this machine."""
    with control_database() as control, control_application(control, folder, MIN_ORDERS_PER_SHOP):
        before = control.cpu_seconds()
        time.sleep(BASELINE)
        cores = (control.cpu_seconds() - before) / BASELINE * shop.PROCESSES / CONTROL_PROCESSES
    return max(MIN_ORDERS_PER_SHOP, round(int(MIN_ORDERS_PER_SHOP * uncached_cores / cores), -3))


def inject(gcache: str, folder: Path, name: str, load: DatabaseLoad, uncached: float) -> Measurement:
    title, step = FAULTS[name]
    if name in ZONES:
        move_reader(ZONES[name])
    saving, began_at = 1 - load.baseline().load / uncached, time.time()
    step(gcache)
    ended_at = time.time()
    time.sleep(OBSERVED)
    # The first windows begin before the fault, so that its first second is measured too.
    sampled, rendered = load.windows(began_at - WINDOW), pages(folder, began_at)
    windows = [(it.start, it.load / uncached) for it in sampled]
    report(f"load by second: {' '.join(f'{it:.2f}' for _, it in windows)}")
    report(f"cores by second: {' '.join(f'{it.cores:.2f}' for it in sampled)}")
    wrong = [outcome for _, outcome in rendered if outcome != "ok"]
    measured = Measurement(
        title=title,
        duration=ended_at - began_at,
        pages=len(rendered),
        failed=len(wrong) - wrong.count("stale"),
        stale=wrong.count("stale"),
        slowest_page=max(rendered)[0],
        saving=saving,
        peak_load=max(it for _, it in windows),
        recovery=max([0, *(at + 1 - ended_at for at, it in windows if 1 - it < RECOVERED_SHARE * saving)]),
    )
    report(" ".join([row([measured]), *set(wrong)]))
    ask("heal")
    if name == "zone":
        ask("zone-up", ZONES[name])
    settle(6 if name == "scale-out" else 3)
    return measured


def is_within_limits(fault: Measurement, client: str) -> bool:
    return fault.saving >= MIN_SAVING and fault.peak_load < MAX_LOAD[client] and fault.recovery <= MAX_RECOVERY


def scenario(gcache: str, folder: Path, client: str, names: list[str], orders_per_shop: int, load: DatabaseLoad) -> Run:
    shop.create(folder, orders_per_shop, sql)
    direct = [IN_VPC + worker(folder, it, ask("owner-url")) for it in range(shop.PROCESSES)]
    with running(folder / "application.log", direct, {}):
        time.sleep(WINDOW)
        uncached = load.baseline()
    report(f"{orders_per_shop} orders per shop need {uncached.cores:.2f} cores without a cache")
    set_up(gcache, folder)
    with cached_application(gcache, folder, client):
        started_at = time.time()
        time.sleep(WARM_UP)
        faults = [inject(gcache, folder, name, load, uncached.load) for name in names]
        wrong = {outcome for _, outcome in pages(folder, started_at)} - {"ok"}
    return Run(orders_per_shop, uncached.cores, faults, wrong)


def run_once(gcache: str, client: str, names: list[str], uncached_cores: float) -> Run:
    # A local ECS sets variables that name its files, which the next run must not inherit.
    with patch.dict(os.environ), directory() as folder, local_ecs():
        orders_per_shop = calibrate(folder / "calibration", uncached_cores)
        run("local", "existing")
        with (
            control_database() as control,
            control_application(control, folder / "control", orders_per_shop),
            contextlib.closing(DatabaseLoad(control)) as load,
        ):
            return scenario(gcache, folder, client, names, orders_per_shop, load)


def main() -> None:
    parser = argparse.ArgumentParser(prog="./justw ecs-faults")
    parser.add_argument("gcache", type=os.path.abspath, help=argparse.SUPPRESS)
    parser.add_argument("faults", nargs="*", metavar="FAULT", help=f"{', '.join(FAULTS)} [default: all]")
    parser.add_argument("--runs", type=int, default=1, help="number of runs, each on a new local ECS [default: 1]")
    parser.add_argument("--cores", type=float, default=UNCACHED_CORES, help="uncached load [default: %(default)s]")
    parser.add_argument("--client", choices=MAX_LOAD, default="proxy", help="what caches [default: %(default)s]")
    options = parser.parse_intermixed_args()
    unknown = set(options.faults) - FAULTS.keys()
    require(not unknown, f"unknown fault {', '.join(unknown)}; expected one of {', '.join(FAULTS)}")
    require(options.runs > 0, "--runs must be at least 1")
    require(0 < options.cores <= 1, "--cores must be above 0 and at most 1")
    names, client = options.faults or list(FAULTS), options.client
    runs = [run_once(options.gcache, client, names, options.cores) for _ in range(options.runs)]
    print(*rows(runs), sep="\n")
    if not options.faults and options.cores == UNCACHED_CORES and client == "proxy":
        write_results(options.gcache, runs)
    wrong = {outcome for it in runs for outcome in it.wrong_outcomes}
    require(not wrong, f"pages were {', '.join(wrong)}")
    failed = [row([fault]) for it in runs for fault in it.faults if not is_within_limits(fault, client)]
    require(not failed, "\n".join(["the saving, the peak load or the recovery missed its limit:", *failed]))


if __name__ == "__main__":
    main()
