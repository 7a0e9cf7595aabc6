"""A Django application with the hook, which application.py drives."""

# ruff: noqa: E402
import gc

# Each scenario starts this program, and collecting among the imported modules would nearly double its CPU time.
gc.disable()

import asyncio
import contextlib
import contextvars
import datetime
import decimal
import itertools
import json
import multiprocessing
import signal
import socket
import sys
import threading
import time
import tracemalloc
import uuid
from concurrent.futures import ThreadPoolExecutor
from unittest import TestCase
from unittest.mock import patch

import django
import django_startup
import django_transfers
import gcache_django
from asgiref.sync import async_to_sync
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import Error, connection, connections, models, transaction
from django.http import HttpResponse
from django.test import AsyncClient, Client, RequestFactory
from django.test.utils import CaptureQueriesContext
from django.urls import path
from django_startup import psycopg
from gcache_django.options import Options

NAME = "SELECT name FROM items WHERE id = %s"
OPTIONS, PARAMETERS = map(json.loads, sys.argv[1:])
POOL = {"pool": {"min_size": 1, "max_size": 1}} if django.VERSION >= (5, 1) else {}


def database(parameters, **options):
    return {"ENGINE": "django.db.backends.postgresql", "NAME": parameters["dbname"], "OPTIONS": parameters | options}


settings.configure(
    ALLOWED_HOSTS=["testserver"],
    ROOT_URLCONF=__name__,
    DATABASES={
        "default": database(PARAMETERS) | {"ATOMIC_REQUESTS": True},
        "bound": database(PARAMETERS, server_side_binding=True),
        "pooled": database(PARAMETERS, **POOL),
        "repeatable": database(PARAMETERS, isolation_level=psycopg and psycopg.IsolationLevel.REPEATABLE_READ),
    },
    INSTALLED_APPS=["gcache_django"],
    MIDDLEWARE=["gcache_django.middleware"],
    GCACHE=OPTIONS,
    USE_TZ=True,
)
thread_starts = []
sys.addaudithook(lambda event, _: event.startswith("_thread.start") and thread_starts.append(event))
django_startup.run()
django.setup()


class Sample(models.Model):
    label = models.TextField()
    big = models.BigIntegerField()
    price = models.DecimalField(max_digits=8, decimal_places=2)
    ratio = models.FloatField()
    flag = models.BooleanField()
    day = models.DateField()
    moment = models.DateTimeField()
    span = models.DurationField()
    uid = models.UUIDField()
    doc = models.JSONField()
    raw = models.BinaryField()

    class Meta:
        app_label, db_table, ordering = "shop", "samples", ["-id"]


class Item(models.Model):
    name = models.TextField()

    class Meta:
        app_label, db_table = "shop", "items"


def fetch(text, values=None, alias="default"):
    with connections[alias].cursor() as cursor:
        cursor.execute(text, values)
        return cursor.fetchall() if cursor.description else None


def page(_request, alias):
    return HttpResponse([fetch(NAME, [key], alias)[0][0] for key in (1, 3, 1)])


urlpatterns = [path("<alias>", page)]


def request_kinds():
    return ["default", "pooled", "asgi"]


def request(kind):
    response = asyncio.run(AsyncClient().get("/default")) if kind == "asgi" else Client().get(f"/{kind}")
    assert response.content == b"onethreeone"
    # The test client does not apply CONN_MAX_AGE = 0.
    for alias in "default", "pooled":
        connections[alias].close()


def workload():
    """Every read here must be served."""
    results = []
    with gcache_django.scope():
        for alias in "default", "bound":
            samples = Sample.objects.using(alias)
            matches = samples.filter(
                label__contains='\'Neil \\ "Zoë" 100%',
                big=9007199254740993,
                price=decimal.Decimal("1.5"),
                ratio__gt=-0.5,
                day=datetime.date(2024, 2, 29),
                moment__lt=datetime.datetime(2030, 1, 1, tzinfo=datetime.UTC),
                span__gt=datetime.timedelta(hours=1),
                uid=uuid.UUID(int=7),
            )
            results += [list(samples.values()), matches.get().pk, samples.filter(id=-1).exists(), samples.count()]
            results += [list(samples.filter(id__in=ids).values_list("id")[1:3]) for ids in ([1], [3, 1, 2])]
            values = {"n": 2, "yes": True, "x": 1.5}
            results += fetch("SELECT 7 / %(n)s, id %% %(n)s, %(yes)s a, %(x)s b FROM samples ORDER BY 2", values, alias)
        with CaptureQueriesContext(connection) as log, connection.cursor() as cursor:
            cursor.execute("SELECT id, tags AS id FROM samples WHERE id = ANY(%s) ORDER BY 1", [[1, 2, 3, 4]])
            results += [cursor.rowcount, cursor.statusmessage, [column[:2] for column in cursor.description]]
            results += [cursor.fetchone(), cursor.fetchmany(2), list(cursor), cursor.fetchone(), log[0]["sql"]]
        with connection.connection.cursor(row_factory=psycopg.rows.dict_row) as cursor:
            # psycopg 3.2 ignores a new loader while a cursor repeats the same text.
            for text in NAME, NAME.lower():
                results += cursor.execute(text, [1]).fetchall()
                cursor.adapters.register_loader("text", psycopg.types.string.ByteaLoader)
    return list(map(repr, results))


@contextlib.contextmanager
def bypassed():
    before = stats()
    yield
    assert all(stats()[name] == before[name] for name in ("hits", "misses"))


def edge_cases():
    raises = TestCase().assertRaises
    for options in {}, {"mode": "record"}, {"mode": "serve", "group": "shop", "roles": "app"}:
        raises(ImproperlyConfigured, Options, **options)
    for values in [], [1, 2], [object()]:
        raises(Error, fetch, NAME, values)
    with connection.cursor() as cursor:
        # As a parameter, the integer would not name a column.
        for clause in "ORDER BY %s", "ORDER BY lower(name), (%s)", "WHERE name = '%s'":
            assert not gcache_django.binding.bind(cursor.cursor, f"SELECT id FROM items {clause}", [1])
        for value, expected in (1, [("one",)]), (None, []), (1, [("one",)]):
            assert cursor.execute(NAME, [value]).fetchall() == expected
        assert not gcache_django.binding.bind(cursor.cursor, NAME, [1]).added_types
        assert cursor.execute("SELECT %s FROM items", [1]).description[0].name == "?column?"
    raises(Error, cursor.execute, NAME, [1])
    with bypassed(), transaction.atomic("repeatable"):
        fetch(NAME, [1], "repeatable")
    with bypassed(), transaction.atomic(), connection.cursor() as cursor:
        cursor.executemany("UPDATE items SET name = %s WHERE id = 2", [["many"]])
        assert fetch(NAME, [2]) == [("many",)]
    # Tenant libraries use psycopg directly, and a pool keeps the setting.
    pooled = connections["pooled"]
    fetch(NAME, [1], "pooled")
    psycopg.Cursor(pooled.connection).execute("SET search_path = acme")
    if POOL:
        pooled.close()
    assert fetch(NAME, [1], "pooled") == [("acme",)]
    fetch("RESET search_path", alias="pooled")
    forked_workers_get_their_own_replies()


def forked_workers_get_their_own_replies(in_parent=True):
    """They inherit an idle connection to gcache, as under gunicorn's --preload."""

    def work(key, expected):
        before = stats()
        for _ in range(50):
            assert scoped("fetch", NAME, [key]) == [(expected,)]
        assert stats()["hits"] > before["hits"] and stats()["errors"] == before["errors"]

    if in_parent:
        fetch(NAME, [1])
    connection.close()
    fork = multiprocessing.get_context("fork")
    workers = [fork.Process(target=work, args=row) for row in [(1, "one"), (3, "three")]]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
    assert [worker.exitcode for worker in workers] == [0, 0]


def rename_without_scope(name):
    def write():
        with transaction.atomic():
            fetch("UPDATE items SET name = %s WHERE id = 2", [name])
        connection.close()

    thread = threading.Thread(target=write)
    thread.start()
    thread.join()


def rename_on_each_message(port):
    def work(peer):
        while name := peer.recv(64).decode():
            rename_without_scope(name)
            peer.sendall(b"done")

    threading.Thread(target=work, args=[socket.create_connection(("127.0.0.1", port))], daemon=True).start()


def connect(alias, parameters):
    if alias in opened:
        opened[alias].close()
    wrapper = type(connections["default"])
    connections[alias] = opened[alias] = wrapper(connection.settings_dict | database(parameters), alias)


def sql(alias, text, values):
    try:
        return {"rows": fetch(text, values or None, alias)}
    except Error as error:
        return {"error": error.__cause__.sqlstate or str(error)}


def bound_arguments(text, values):
    with connections["bound"].cursor() as cursor:
        return [it.decode() for it in gcache_django.binding.bind(cursor.cursor, text, values).arguments]


def printed(text, values):
    return repr(fetch(text, values, "main"))


def observed(text, values):
    """Everything that a statement shows to the application."""
    with CaptureQueriesContext(connections["main"]) as log, connections["main"].cursor() as cursor:
        try:
            cursor.execute(text, values)
            seen = [cursor.rowcount, cursor.statusmessage, cursor.description, cursor.fetchall(), cursor.nextset()]
        except Error as error:
            seen = [repr(error), error.__cause__.diag.statement_position, cursor.rowcount]
        return [*seen, log[0]["sql"], cursor.connection.info.transaction_status]


def repeat(count, *statements):
    for _ in range(count):
        for text, *values in statements:
            fetch(text, values or None, "main")


def start_reads(count, text, values):
    def read(is_scoped):
        with contextlib.closing(connections["default"]):
            return scoped("sql", "default", text, values) if is_scoped else sql("default", text, values)

    threads = ThreadPoolExecutor(count)
    started[:] = [threads.submit(read, index % 2) for index in range(count)]


def start_scoped_reads(count, text, values):
    def read():
        with contextlib.closing(connections["default"]):
            return scoped("sql", "default", text, values)

    threads = ThreadPoolExecutor(count)
    started[:] = [threads.submit(read) for _ in range(count)]


def add_to_integers(offset):
    """Registers a dumper whose output depends on more than the value."""

    class Dumper(psycopg.types.numeric.IntDumper):
        def dump(self, value):
            return b"%d" % (value + offsets[0])

        quote = dump

        def get_key(self, *_):
            return self.cls

        def upgrade(self, *_):
            return self

    if not offsets:
        connections["main"].connection.adapters.register_dumper(int, Dumper)
    offsets[:] = [offset]


def change_fetched_values(text, values):
    """Returns the rows as they were fetched."""
    with connections["main"].cursor() as cursor:
        cursor.cursor.adapters.register_loader("jsonb", psycopg.types.json.JsonbLoader)
        rows = cursor.execute(text, values).fetchall()
    fetched = repr(rows)
    for value in rows[0]:
        value.clear()
    return fetched


def with_loader(kind, text, values):
    class Numbering(psycopg.adapt.Loader):
        def load(self, _data):
            return next(numbers)

    loader = loaders.setdefault(kind, Numbering if kind == "numbering" else psycopg.types.string.ByteaLoader)
    psycopg.types.json.set_json_loads(lambda _: next(numbers))
    with connections["main"].cursor() as cursor:
        cursor.cursor.adapters.register_loader("text", loader)
        cursor.cursor.adapters.register_loader("jsonb", psycopg.types.json.JsonbLoader)
        return repr(cursor.execute(text, values).fetchall())


def read_after_change(change):
    """Returns the number of hits. None of these changes is a write on the connection."""
    raw, counter = connections["main"].connection, "store_hits" if change == "zone" else "hits"
    fetch(NAME, [1], "main")
    before = stats()[counter]
    if change == "isolation":
        raw.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
    elif change == "begin":
        raw.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
    elif change == "zone":  # Unobserved, like a configuration reload.
        raw.pgconn.exec_(b"SET TimeZone = 'Asia/Tokyo'")
    elif change == "ddl":
        fetch("DROP TABLE IF EXISTS missing")
    with raw.pipeline() if change == "pipeline" else contextlib.nullcontext():
        fetch(NAME, [1], "main")
    return stats()[counter] - before


def receive_late(text, values):
    def execute(pgconn):
        time.sleep(0.15)
        return psycopg.generators.execute(pgconn)

    with patch("gcache_django.prepared.execute", execute):
        assert fetch(text, values, "main")


def cancel_prepared(text, values, timeout_ms):
    """Cancels a prepared miss after 0.3 s. Returns None if the read was not prepared."""
    raw, cancels = connections["main"].connection, []

    def execute(pgconn):
        if not cancels:
            time.sleep(0.3)
            cancels.append(raw.cancel())
        return psycopg.generators.execute(pgconn)

    with patch.multiple("gcache_django.prepared", execute=execute, TIMEOUT_MS=timeout_ms):
        result = sql("main", text, values)
    return result if cancels else None


def begin_before_prepared(text, values):
    """As another thread could. Returns the transaction's statement_timeout, or None if no prepared miss was due."""
    raw, should_prepare = connections["main"].connection, gcache_django.prepared.PlanCosts.should_prepare

    def begin(*arguments):
        return should_prepare(*arguments) and raw.execute("BEGIN")

    with patch("gcache_django.prepared.PlanCosts.should_prepare", begin):
        fetch(text, values, "main")
    timeout = raw.pgconn.transaction_status and raw.execute("SHOW statement_timeout").fetchone()[0]
    raw.rollback()
    return timeout or None


def advance_clock(seconds):
    monotonic = time.monotonic
    time.monotonic = lambda: monotonic() + seconds


def fork_during_sync():
    with django.apps.apps.get_app_config("gcache_django").client.store.sync_lock:
        forked_workers_get_their_own_replies(in_parent=False)


def store_memory(limit, count, value_chars):
    """The memory of a store that has been offered `count` results."""
    from gcache_django.store import Store

    tracemalloc.start()
    store = Store(limit)
    store.apply({"cursor": "", "position": "", "epoch": "", "tags": None, "statements": ["a"]})
    with connection.cursor() as cursor:
        cursor.execute("SELECT %s", [uuid.UUID(int=0)])
        for number in range(count):
            values = [1000 + number, uuid.UUID(int=number), "é" * (value_chars // 10)]
            key = gcache_django.binding.plain_key(cursor.cursor, NAME, values, "")
            stamp = store.stamp("a", [1000 + number, 2000 + number], 3, 40 + value_chars // 5)
            row = ["é".encode() * value_chars, b"%d" % number, b"%032x" % number, b"%d.5" % number]
            store.put(key, stamp, (("name", "id", "uid", "price"), (25, 23, 2950, 1700), [row] * (1 + number % 3)))
            if number % 4 and number > count - 2000:
                cursor.cursor.serve(store.get(key, 60), NAME, values, store)
    size, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    return size


def read_results(text, first, step, requests, results, repeats):
    """Each request's first result is `step` after that of the one before."""
    for start in itertools.islice(itertools.count(first, step), requests):
        scoped("repeat", repeats, *([text, str(it), "é" * (it % 500)] for it in range(start, start + results)))


def heap_bytes():
    """Counts from the first call."""
    tracemalloc.start()
    gc.collect()
    return tracemalloc.get_traced_memory()[0]


def finish_reads():
    return [it.result() for it in started]


def cancel_in_atomic(text, values):
    """psycopg has not begun the transaction when the read starts. SIGUSR1 cancels it."""
    signal.signal(signal.SIGUSR1, lambda *_: connections["main"].connection.cancel())
    with transaction.atomic("main"):
        return [sql("main", text, values), sql("main", NAME, [1])]


def refresh(method="refresh_from_db"):
    item = Item(id=2)
    (async_to_sync(item.arefresh_from_db) if method == "arefresh_from_db" else item.refresh_from_db)()
    return item.name


def other_connections():
    """As SQLAlchemy or a job queue opens them."""
    others["sync"] = psycopg.connect(**PARAMETERS, autocommit=True)
    others["async"] = loop.run_until_complete(psycopg.AsyncConnection.connect(**PARAMETERS, autocommit=True))
    others["handler"] = psycopg.connect(**PARAMETERS, autocommit=True)
    return list(others)


def execute(kind, text):
    result = others[kind].execute(text)
    if kind == "async":
        loop.run_until_complete(result)


def listen(kind):
    execute(kind, "LISTEN changed")


def wait_for_notification(kind):
    async def receive():
        return [it async for it in others[kind].notifies(stop_after=1)]

    if kind == "handler":
        seen = []
        others[kind].add_notify_handler(lambda _: seen.append(fetch(NAME, [2], "main")))
        while not seen:
            rows = others[kind].execute(NAME, [2]).fetchall()
        assert seen == [rows]
    else:
        assert loop.run_until_complete(receive()) if kind == "async" else list(others[kind].notifies(stop_after=1))


def begin_other_request(method):
    contextvars.Context().run(handle, method, lambda: None)


def read_without_scope():
    return contextvars.Context().run(connections["main"].cursor().execute, NAME, [2]).fetchone()[0]


def read_with_time_limit():
    def interrupt(*_):
        raise TimeoutError("interrupted")

    signal.signal(signal.SIGALRM, interrupt)
    signal.setitimer(signal.ITIMER_REAL, 0.2)
    try:
        with transaction.atomic("main"):
            return fetch(NAME, [1], "main")
    except TimeoutError as error:
        return str(error)


def break_decoding(fault):
    gcache_django.results.RowLoader.load_rows = lambda *_: [("wrong",)] if fault == "value" else 1 / 0


def transfers(statements, operations):
    return django_transfers.run(statements, operations, handle, fetch)


def estimate(waits):
    from gcache_django.timing import Estimator

    estimator = Estimator()
    return [1000 * estimator.database_seconds(sql, outcome, ms / 1000) for sql, outcome, ms in waits]


def backoffs(runs):
    """Each run has a number of prepared executions and their time. Returns how many seconds each backoff lasts."""
    from gcache_django.prepared import PlanCosts

    costs, now, lengths = PlanCosts(), 0, []
    costs.record_unprepared(0.001)
    for count, seconds in runs:
        for _ in range(count):
            costs.record_prepared(seconds, now)
        started_at = now
        while not (costs.should_prepare(now) or costs.should_prepare(now)):
            now += 1
        lengths.append(now - started_at)
    return lengths


def privacy(text):
    from gcache_django.literals import has_private_literals, parameterize, reported

    return has_private_literals(parameterize(text)), reported(text, False)


def ping_with_pauses(url, seconds):
    from gcache_django.polling import Task
    from gcache_django.resp import RespPool

    task = Task(RespPool(url, seconds).poll(lambda it: it.poll_exchange([("PING",)])))
    while not task.poll():
        time.sleep(seconds)
    return task.has_succeeded


def started_threads():
    return len(thread_starts)


def copy_and_stream():
    with connections["main"].cursor() as cursor:
        with cursor.cursor.copy("COPY items TO STDOUT") as copy:
            list(copy)
        list(cursor.cursor.stream("SELECT id FROM items"))


def handle(method, view):
    return gcache_django.middleware(lambda _: view())(RequestFactory().generic(method, "/"))


def scoped(function, *arguments):
    with gcache_django.scope():
        return globals()[function](*arguments)


def enter(kind):
    print("null", flush=True)
    return serve() if kind == "job" else scoped("serve") if kind == "scope" else handle(kind, serve)


def serve():
    for line in sys.stdin:
        function, *arguments = json.loads(line)
        if function == "end":
            return
        print(json.dumps(globals()[function](*arguments), default=str), flush=True)


opened, others, started, offsets, loop = {}, {}, [], [], asyncio.new_event_loop()
loaders, numbers = {}, itertools.count()
stats, spans = gcache_django.stats, django_startup.spans
gc.freeze()
gc.enable()
serve()
if POOL and psycopg:
    connections["pooled"].close_pool()
