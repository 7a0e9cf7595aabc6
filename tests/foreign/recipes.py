"""Runs the Redis recipes of examples/, unchanged and all four at once, against mock frontends and a failing cluster."""

import contextlib
import itertools
import os
import queue
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Self
from unittest import TestCase

import psycopg
from balancers import refusing, serving
from cluster import NODES, READ_ONLY_TOKEN, RESP_PORT, TOKEN, Cluster, read
from mock_frontend import HEALTHY, SILENT, VALUE, MockFrontend
from testkit import ROOT, until

LOCAL_HOST, REMOTE_HOST = "127.77.0.5", "127.77.0.6"
LOCAL_URL = f"redis://:{TOKEN}@{LOCAL_HOST}:{RESP_PORT}"
REMOTE_URL = f"rediss://:{TOKEN}@{REMOTE_HOST}:{RESP_PORT}"
# The constants of the recipes.
MAX_FALLBACKS, BATCH_KEYS, RETRY_SECONDS = 4, 250, 10
# These recipes send concurrent commands on one connection. The others take a connection from a pool.
PIPELINING = "node", "rust"
REPLY_TIMEOUT_SECONDS = 60
# More than `frontend.multi_get_max_keys`.
MANY = 1100

Commands = dict[str, list[str | Path]]
assert_equal, assert_regex, raises = TestCase().assertEqual, TestCase().assertRegex, TestCase().assertRaisesRegex


def build(folder: Path, rust_executable: Path) -> Commands:
    """Returns the command that runs each language's recipe."""
    shutil.copytree(ROOT / "examples/node", folder, ignore=shutil.ignore_patterns("node_modules"))
    (folder / "node_modules").symlink_to(Path(os.environ["NODE_MODULES"], "node_modules"))
    env = {**os.environ, "GO111MODULE": "off", "GOPATH": "/usr/share/gocode", "GOFLAGS": ""}
    subprocess.run(["go", "build", "-o", folder / "go"], cwd=ROOT / "examples/go", env=env, check=True)
    return {
        "python": [sys.executable, ROOT / "examples/python/main.py"],
        "node": ["node", folder / "main.mjs"],
        "go": [folder / "go"],
        "rust": [rust_executable],
    }


class Recipe:
    """Starts the programs of one language."""

    def __init__(self, cluster: Cluster, language: str, command: list[str | Path]) -> None:
        self.cluster, self.language, self.command = cluster, language, command

    def start(self, *urls: str, group: str = "scores") -> "Program":
        certificate = str(self.cluster.directory / "zone.pem")
        env = {
            "GCACHE_URLS": ",".join(urls),
            "GCACHE_GROUP": group,
            "DATABASE_URL": f"{self.cluster.database_url}?sslmode=disable&application_name={self.language}",
            "SSL_CERT_FILE": certificate,
            "NODE_EXTRA_CA_CERTS": certificate,
        }
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": self.cluster.recipe_log}
        return Program(self.language, self.cluster.spawn(*self.command, env=env, text=True, **pipes))


class Program:
    """A running recipe. At the end of a `with` statement, it must exit cleanly."""

    def __init__(self, language: str, process: subprocess.Popen[str]) -> None:
        self.language, self.process = language, process
        self.lines: queue.SimpleQueue[str | None] = queue.SimpleQueue()
        threading.Thread(target=self.collect, daemon=True).start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error_type: type | None, *_: object) -> None:
        self.process.stdin.close()
        if error_type is None:
            assert_equal(self.process.wait(REPLY_TIMEOUT_SECONDS), 0, self.language)

    def collect(self) -> None:
        for line in self.process.stdout:
            self.lines.put(line.rstrip("\n"))
        self.lines.put(None)

    def send(self, *words: object) -> None:
        print(*words, file=self.process.stdin, flush=True)

    def receive(self) -> str:
        line = self.lines.get(timeout=REPLY_TIMEOUT_SECONDS)
        assert line is not None, f"{self.language} exited"
        return line

    def get(self, *names: str) -> list[str]:
        self.send("get", *names)
        return [self.receive() for _ in names]

    def set(self, score: int, *names: str) -> str:
        self.send("set", score, *names)
        return self.receive()


def refusing_url(stack: contextlib.ExitStack) -> str:
    return stack.enter_context(refusing()).replace("http:", "redis:")


def requests_switch_endpoints_and_return_to_the_first(recipe: Recipe) -> None:
    with contextlib.ExitStack() as stack:
        mocks = [
            MockFrontend(b"-TRYAGAIN owner-unreachable: no node\r\n"),
            MockFrontend(b"-LOADING no-topology: starting\r\n"),
            MockFrontend(b"-ERR max number of clients reached\r\n", at_accept=True),
            MockFrontend(SILENT),
            MockFrontend(HEALTHY),
        ]
        first, loading, full, silent, healthy = (stack.enter_context(serving(mock)) for mock in mocks)
        with_token = full.url.replace("//", f"//:{TOKEN}@")
        urls = first.url, refusing_url(stack), loading.url, with_token, silent.url, healthy.url
        program = stack.enter_context(recipe.start(*urls))
        # A read makes two attempts, and later reads avoid the endpoints that failed.
        assert_equal(program.get("Tom") + program.get("nobody"), ["Tom: 1 (database)", "nobody: no row (database)"])
        assert_equal(program.get("Tom") + program.get("Tom"), [f"Tom: {VALUE} (gcache)"] * 2)
        assert_equal([mock.count(b"GET") for mock in (first, loading, silent, healthy)], [1, 1, 1, 2])

        assert_equal(program.set(1, recipe.language), "updated")
        assert_equal([mock.count(b"DEL") for mock in (first, loading, silent, healthy)], [1, 1, 1, 1])
        if recipe.language in PIPELINING:
            assert not any({b"GET", b"DEL"} <= set(connection.commands) for connection in healthy.connections)
        until("the silent connections are closed", lambda: not any(it.is_open for it in silent.connections))

        first.reply = HEALTHY
        until("the first endpoint is used again", lambda: program.get("Tom") and first.count(b"GET") > 2)


def a_full_frontend_is_unavailable_with_distinct_errors(recipe: Recipe) -> None:
    with serving(MockFrontend(b"-OVERLOADED max number of clients reached\r\n", at_accept=True)) as full:
        with recipe.start(full.url, full.url.replace("//", f"//:{TOKEN}@")) as program:
            assert_equal(program.get("Tom"), ["Tom: 1 (database)"])


def one_read_probes_an_endpoint_that_failed(recipe: Recipe) -> None:
    with (
        serving(MockFrontend(b"-LOADING no-nodes: none is reachable\r\n")) as first,
        serving(MockFrontend(HEALTHY)) as second,
        recipe.start(first.url, second.url) as program,
    ):
        assert_equal(program.get("Tom"), [f"Tom: {VALUE} (gcache)"])
        first.reply = SILENT
        until("the first endpoint is probed", lambda: program.get(*["Tom"] * 8) and first.count(b"GET") > 1)
        # Threads can race for the probe.
        assert first.count(b"GET") < 1 + 8, "every read waited for the silent endpoint"


def origin_errors_and_overload_fail_one_read_and_delay_invalidations(recipe: Recipe) -> None:
    errors = [
        "TRYAGAIN deadline",
        "TRYAGAIN origin-timeout",
        "TRYAGAIN origin-unavailable",
        "ERR overloaded",
        "OVERLOADED overloaded",
    ]
    with (
        serving(MockFrontend(HEALTHY)) as mock,
        serving(MockFrontend(HEALTHY)) as other,
        recipe.start(mock.url, other.url) as program,
    ):
        for error in errors:
            mock.reply, reads = f"-{error}: mock\r\n".encode(), mock.count(b"GET")
            assert_regex(program.get("Tom")[0], f"error: .*{error.split()[1]}")
            assert_equal(mock.count(b"GET"), reads + 1, error)
            assert_invalidation_is_retried(program, mock, lambda: mock.count(b"DEL"))
        assert_equal(other.connections, [])


def assert_invalidation_is_retried(program: Program, mock: MockFrontend, count_attempts: Callable[[], int]) -> None:
    goal = count_attempts() + 3
    program.send("set", 1, program.language)
    until("the invalidation is retried", lambda: count_attempts() >= goal)
    mock.reply = HEALTHY
    assert_equal(program.receive(), "updated")


def a_connection_limit_fails_reads_and_delays_invalidations(recipe: Recipe) -> None:
    for prefix in b"ERR", b"TOOMANYCONNECTIONS":
        mock = MockFrontend(b"-%s too-many-connections: mock\r\n" % prefix)
        mock.commands = b"AUTH", b"HELLO"
        with serving(mock), recipe.start(mock.url.replace("//", f"//:{TOKEN}@")) as program:
            assert_regex(program.get("Tom")[0], "error: .*too-many-connections")
            assert_invalidation_is_retried(program, mock, lambda mock=mock: len(mock.connections))


def a_queue_of_slow_replies_is_not_a_silent_frontend(recipe: Recipe) -> None:
    # On a shared connection, the last reply arrives after the timeout.
    mock, reads = MockFrontend(HEALTHY), 10
    mock.delay_seconds = 0.25
    with serving(mock), recipe.start(mock.url) as program:
        assert_equal(program.get(*["Tom"] * reads), [f"Tom: {VALUE} (gcache)"] * reads)
        assert_equal(mock.count(b"GET"), reads)


def every_batch_is_sent_before_an_error_is_reported(recipe: Recipe) -> None:
    names = [f"{recipe.language}-batch-{number}" for number in range(2 * BATCH_KEYS + 1)]
    with serving(MockFrontend(b"-ERR bad-key: mock\r\n")) as mock, recipe.start(mock.url) as program:
        assert_regex(program.set(1, *names), "^error: .*bad-key")
        assert_equal(mock.count(b"DEL"), 3)


def closed_connections_are_replaced_without_a_fallback(recipe: Recipe) -> None:
    with serving(MockFrontend(HEALTHY)) as mock, recipe.start(mock.url) as program:
        for _ in range(3):
            assert_equal(program.get(*["Tom"] * 8), [f"Tom: {VALUE} (gcache)"] * 8)
            mock.close_connections()
            assert_equal(program.get("Tom"), [f"Tom: {VALUE} (gcache)"])


def permanent_errors_cause_no_fallback_and_no_retry(recipe: Recipe) -> None:
    def assert_rejected(program: Program, pattern: str) -> None:
        started = time.monotonic()
        assert_regex(program.set(1, recipe.language), f"^error: .*({pattern})")
        assert time.monotonic() - started < RETRY_SECONDS, f"{pattern} was retried"

    for url, group, pattern in [
        (LOCAL_URL, "scroes", "no-such-group"),
        (REMOTE_URL, "scroes", "NOSUCHGROUP"),
        (LOCAL_URL.replace(TOKEN, "unknown-0123456789abcdef"), "scores", "bad-token"),
    ]:
        with recipe.start(url, group=group) as program:
            assert_regex(program.get("Tom")[0], f"^Tom: error: .*({pattern})")
            assert_rejected(program, pattern)
    with recipe.start(LOCAL_URL.replace(TOKEN, READ_ONLY_TOKEN)) as program:
        assert_regex(program.get("x" * 600)[0], ": error: .*bad-key")
        assert_rejected(program, "not-allowed")


def any_number_of_keys_is_invalidated_despite_a_bad_key(recipe: Recipe) -> None:
    names = [f"{recipe.language}:Zoë/{number}" for number in range(MANY)]
    with recipe.start(LOCAL_URL) as program:
        for score in 1, 2:
            assert_equal(program.set(score, *names), "updated")
            # Every seventh key covers each batch, and the last key.
            assert_equal(set(read(names[::7])), {str(score)})
        assert_regex(program.set(3, "x" * 600, *names), "^error: .*bad-key")
        assert_equal(set(read(names[::7])), {"3"})


def the_fallback_is_bounded(cluster: Cluster, recipes: list[Recipe]) -> None:
    reads = 4 * MAX_FALLBACKS
    with contextlib.ExitStack() as stack:
        programs = [stack.enter_context(recipe.start(refusing_url(stack))) for recipe in recipes]
        observer = stack.enter_context(psycopg.connect(cluster.database_url, autocommit=True))
        # A backend has no wait event while it checks for a deadlock, which it does just as the other reads give up.
        query = """SELECT count(*) FROM pg_locks JOIN pg_stat_activity USING (pid)
            WHERE NOT granted AND application_name = %s"""

        def blocked(program: Program) -> int:
            return observer.execute(query, [program.language]).fetchone()[0]

        # The second round shows that the first one leaked no permit.
        for _ in range(2):
            with psycopg.connect(cluster.database_url) as locker:
                locker.execute("LOCK TABLE scores")
                for program in programs:
                    program.send("get", *["Tom"] * reads)
                for program in programs:
                    for _ in range(reads - MAX_FALLBACKS):
                        assert_regex(program.receive(), "^Tom: error: .*fallback is busy", program.language)
                    until("the fallback queries wait", lambda program=program: blocked(program) >= MAX_FALLBACKS)
                    assert_equal(blocked(program), MAX_FALLBACKS, program.language)
            for program in programs:
                assert_equal([program.receive() for _ in range(MAX_FALLBACKS)], ["Tom: 1 (database)"] * MAX_FALLBACKS)


class Workload:
    """Each recipe repeatedly updates its own rows and reads everyone's. A failed or stale operation is an error."""

    def __init__(self, recipes: list[Recipe], names: dict[str, list[str]]) -> None:
        self.recipes, self.names = recipes, names
        self.scores = itertools.count(1)
        # By row, the latest score whose invalidation has been acknowledged.
        self.acknowledged: dict[str, int] = {}
        # By language, the rounds in which gcache served every read.
        self.cached_rounds = dict.fromkeys(names, 0)
        self.reads = self.fallbacks = 0
        # Seconds per command, which are reported but not checked.
        self.durations: dict[str, list[float]] = {"get": [], "set": []}

    @contextlib.contextmanager
    def timed(self, command: str) -> Iterator[None]:
        started = time.monotonic()
        yield
        self.durations[command].append(time.monotonic() - started)

    def check_reads(self, program: Program) -> bool:
        """Returns whether gcache served every read."""
        oldest = dict(self.acknowledged)
        with self.timed("get"):
            lines = program.get(*oldest, "nobody")
        for line in lines:
            found = re.fullmatch(r"(\S+): (\d+|no row) \((gcache|database)\)", line)
            assert found, f"{program.language}: failed read: {line}"
            name, value, source = found.groups()
            is_fresh = value == "no row" if name == "nobody" else value.isdigit() and int(value) >= oldest[name]
            assert is_fresh, f"{program.language}: stale read: {line}, after {oldest.get(name)} was acknowledged"
            self.reads += 1
            self.fallbacks += source == "database"
        return all(line.endswith("(gcache)") for line in lines)

    def work(self, recipe: Recipe, stop: threading.Event) -> None:
        names = self.names[recipe.language]
        with recipe.start(LOCAL_URL, REMOTE_URL) as program:
            while not stop.wait(0.02):
                score = next(self.scores)
                with self.timed("set"):
                    assert_equal(program.set(score, *names), "updated", recipe.language)
                self.acknowledged.update(dict.fromkeys(names, score))
                is_cached = self.check_reads(program)
                self.cached_rounds[recipe.language] += is_cached

    @contextlib.contextmanager
    def through(self, fault: str) -> Iterator[None]:
        """Runs from before the body of the `with` statement until gcache serves every recipe again.

        The programs are new, so they use the local frontend when the body starts.
        """
        stop, self.reads, self.fallbacks = threading.Event(), 0, 0

        def wait_for_rounds() -> None:
            goals = {language: rounds + 5 for language, rounds in self.cached_rounds.items()}

            def is_reached() -> bool:
                for worker in filter(lambda worker: worker.done(), workers):
                    worker.result()
                return all(self.cached_rounds[language] >= goal for language, goal in goals.items())

            until(f"gcache serves every recipe around {fault}", is_reached)

        with ThreadPoolExecutor(len(self.recipes)) as threads:
            workers = [threads.submit(self.work, recipe, stop) for recipe in self.recipes]
            try:
                wait_for_rounds()
                self.durations = {"get": [], "set": []}
                yield
                wait_for_rounds()
            finally:
                stop.set()
        for worker in workers:
            worker.result()
        reads = f"{self.reads} reads, {self.fallbacks} from the database, none failed"
        slowest = ", ".join(f"slowest {command} {max(times):.2f} s" for command, times in self.durations.items())
        print(f"recipes: {fault}: {reads}, {slowest}", flush=True)


def start_frontends(cluster: Cluster) -> None:
    # With the default deadline, a load that a busy machine delays would fail its read.
    settings = ["resp.deadline=10s", "frontend.drain_delay=1s"]
    cluster.start_frontend("local", LOCAL_HOST, settings)
    settings += ["frontend.tls_certificate=zone.pem", "frontend.tls_key=zone.key"]
    cluster.start_frontend("remote", REMOTE_HOST, settings)


def no_read_fails_or_is_stale_under_faults(cluster: Cluster, recipes: list[Recipe]) -> None:
    local = cluster.servers["local"]
    # Failover is quicker if the Raft leader survives.
    victim = next(name for name in NODES if name != cluster.status()["leader"])
    names = {}
    for language in (recipe.language for recipe in recipes):
        candidates = (f"{language}-owned-{number}" for number in itertools.count())
        names[language] = [next(name for name in candidates if cluster.owner(name) == victim), f"{language}-other"]
    workload = Workload(recipes, names)

    with workload.through("a killed node"):
        cluster.kill(victim)
    cluster.start_nodes(victim, wait=False)
    try:
        with workload.through("a silent frontend"):
            local.send_signal(signal.SIGSTOP)
    finally:
        local.send_signal(signal.SIGCONT)
    with workload.through("a drain"):
        cluster.stop("local")
        assert_equal(local.returncode, 0)
    until("the cluster is balanced", cluster.is_balanced)

    # The control is a write without an invalidation.
    with recipes[0].start(REMOTE_URL) as program:
        until("the rows are cached", lambda: workload.check_reads(program))
        name, score = names[program.language][0], next(workload.scores)
        cluster.database.sql(f"UPDATE scores SET score = {score} WHERE name = '{name}'")
        workload.acknowledged[name] = score
        with raises(AssertionError, "stale read"):
            workload.check_reads(program)


@contextlib.contextmanager
def invalidations_give_up(recipes: list[Recipe]) -> Iterator[None]:
    """The invalidations are retried while the body of the `with` statement runs."""

    def assert_gives_up(recipe: Recipe) -> None:
        with contextlib.ExitStack() as stack, recipe.start(refusing_url(stack)) as program:
            started = time.monotonic()
            assert_regex(program.set(1, f"{recipe.language}-lost"), "^error: ", recipe.language)
            assert time.monotonic() - started >= RETRY_SECONDS, f"{recipe.language} gave up early"

    with ThreadPoolExecutor(len(recipes)) as threads:
        results = threads.map(assert_gives_up, recipes)
        yield
        list(results)
    print("recipes: invalidations_give_up", flush=True)


def run_all(test: Callable[[Recipe], None], recipes: list[Recipe]) -> None:
    def run(recipe: Recipe) -> None:
        try:
            test(recipe)
        except BaseException as error:
            error.add_note(f"in the {recipe.language} recipe")
            raise

    print(f"recipes: {test.__name__}", flush=True)
    with ThreadPoolExecutor(len(recipes)) as threads:
        list(threads.map(run, recipes))


def check(cluster: Cluster, commands: Commands) -> None:
    """Runs the checks, and leaves the cluster balanced."""
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "zone.key"]
    subject = ["-subj", "/CN=zone", "-addext", f"subjectAltName=IP:{REMOTE_HOST}"]
    leaf = ["-addext", "basicConstraints=critical,CA:FALSE"]  # rustls rejects a CA as a server.
    cluster.run("openssl", "req", "-x509", *key, *subject, *leaf, "-out", "zone.pem")
    recipes = [Recipe(cluster, language, command) for language, command in commands.items()]
    print("recipes: the_fallback_is_bounded", flush=True)
    the_fallback_is_bounded(cluster, recipes)
    with invalidations_give_up(recipes):
        run_all(origin_errors_and_overload_fail_one_read_and_delay_invalidations, recipes)
        run_all(a_connection_limit_fails_reads_and_delays_invalidations, recipes)
        run_all(a_full_frontend_is_unavailable_with_distinct_errors, recipes)
        run_all(a_queue_of_slow_replies_is_not_a_silent_frontend, recipes)
        run_all(every_batch_is_sent_before_an_error_is_reported, recipes)
        run_all(closed_connections_are_replaced_without_a_fallback, recipes)
        with ThreadPoolExecutor() as threads:  # Both mostly wait.
            probes = threads.submit(run_all, one_read_probes_an_endpoint_that_failed, recipes)
            run_all(requests_switch_endpoints_and_return_to_the_first, recipes)
            probes.result()
        start_frontends(cluster)
        run_all(permanent_errors_cause_no_fallback_and_no_retry, recipes)
        run_all(any_number_of_keys_is_invalidated_despite_a_bad_key, recipes)
        no_read_fails_or_is_stale_under_faults(cluster, recipes)
    cluster.kill("remote")
