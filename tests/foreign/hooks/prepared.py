"""The misses that the Django hook runs as prepared statements on the application's connection."""

import datetime
import itertools
import threading

from testkit import until

from .declines import unique_reads
from .scenarios import DISTANCE, DIVIDE, GATED, LARGE, NAME, OPTIONAL, PARTS, scenario, served
from .store import decline_all, stored

COUNT = "SELECT count(*) FROM pg_prepared_statements"
KEYS = itertools.count(10)


class Connection:
    """The application's main connection, whose misses gcache declines."""

    def __init__(self, app):
        self.app, self._attempts = app, 0
        [[self._pid]] = app.sql("SELECT pg_backend_pid()")
        decline_all(app)

    def was_prepared(self):
        query = "SELECT query ~ 'EXECUTE gcache' FROM pg_stat_activity WHERE pid = %s"
        return self.app.site.database.execute(query, [self._pid]).fetchone()[0]

    def failures(self):
        """How many prepared executions the server has logged as failed."""
        return (self.app.site.primary.directory / "log").read_text(errors="replace").count("; EXECUTE gcache")

    def miss(self, text, *values):
        """Returns the rows, and whether the read was prepared. A second read keeps the statement worth storing."""
        rows, was_prepared = self.app.sql(text, *values), self.was_prepared()
        assert self.app.sql(text, *values) == rows
        return rows, was_prepared

    def until_prepared(self, read):
        """`read` returns a value, and whether it was prepared. A busy machine can cause a backoff at any time."""

        def attempt():
            self._attempts += 1
            if self._attempts % 16 == 0:
                self.app.call("advance_clock", 901)
            value, was_prepared = read()
            return was_prepared and [value]

        return until("a miss is prepared", attempt, 30, pause=lambda: None)[0]

    def prepare(self, text):
        self.until_prepared(lambda: self.miss(text, next(KEYS)))


@scenario(only="django")
def a_miss_is_prepared_even_if_it_is_not_stored(app):
    connection, reads = Connection(app), unique_reads(app)

    def read_twice():
        with app.scope():
            stored(app, NAME, 1)
            return None, all(app.sql(*next(reads)) == [] and connection.was_prepared() for _ in range(2))

    connection.until_prepared(read_twice)


@scenario(only="django")
def a_prepared_miss_shows_what_the_applications_statement_would(app):
    connection = Connection(app)

    def compare(text, values):
        seen, was_prepared = app.call("scoped", "observed", text, values), connection.was_prepared()
        app.sql(text, *values)
        app.call("scoped", "fetch", "SELECT 1", None, "main")
        with app.context("job"):
            assert app.call("observed", text, values) == seen
        return None, was_prepared

    for value in None, "", "O'Neil \\ \"Zoë\" 100%s\r\n🦀'); SELECT ('":
        connection.until_prepared(lambda value=value: compare(OPTIONAL, [value, str(next(KEYS))]))
    connection.until_prepared(lambda: compare(DISTANCE, [str(next(KEYS))]))
    assert app.sql("SHOW statement_timeout") == [["0"]]

    def fails():
        connection.prepare(DIVIDE)
        before = connection.failures()
        assert app.call("scoped", "observed", DIVIDE, [1]) == app.call("observed", DIVIDE, [1])
        return connection.failures() > before

    until("a prepared miss fails", fails)
    assert not app.count("errors")


@scenario(only="django")
def the_timeout_of_a_prepared_miss_never_cancels_the_next_statement(app):
    """It expires while the server is blocked in sending 8 MB."""
    connection = Connection(app)
    for _ in range(3):
        connection.prepare(LARGE)
        app.call("scoped", "receive_late", LARGE, [4])
        assert app.sql("SELECT 1") == [[1]]


@scenario(only="django")
def a_slow_prepared_miss_is_repeated_unprepared_and_ends_preparing(app):
    connection, database, keys = Connection(app), app.site.database, itertools.count(1)

    def times_out():
        connection.until_prepared(lambda: connection.miss(GATED, next(keys)))
        before = connection.failures()
        database.execute("SELECT pg_advisory_lock(99)")
        (unlock := threading.Timer(0.3, database.execute, ["SELECT pg_advisory_unlock(99)"])).start()
        assert app.sql(GATED, key := next(keys)) == [[key]]
        unlock.join()
        return connection.failures() > before

    until("a prepared miss times out", times_out)
    assert not any(connection.miss(GATED, next(keys))[1] for _ in range(8))


@scenario(only="django")
def a_cancelled_prepared_miss_is_not_repeated(app):
    """With the shorter timeout, the cancel request finds the server idle."""
    connection, database, keys = Connection(app), app.site.database, itertools.count(1)

    def cancel(timeout_ms):
        connection.until_prepared(lambda: connection.miss(GATED, next(keys)))
        database.execute("SELECT pg_advisory_lock(99)")
        (unlock := threading.Timer(1, database.execute, ["SELECT pg_advisory_unlock(99)"])).start()
        result = app.call("scoped", "cancel_prepared", GATED, [next(keys)], timeout_ms)
        unlock.join()
        return result

    for timeout_ms in 60_000, 50:
        assert until("a prepared miss is cancelled", lambda it=timeout_ms: cancel(it)) == {"error": "57014"}


@scenario(only="django")
def the_timeout_of_a_prepared_miss_never_enters_another_threads_transaction(app):
    connection = Connection(app)

    def timeout():
        connection.prepare(NAME)
        return app.call("scoped", "begin_before_prepared", NAME, [next(KEYS)])

    assert until("a prepared miss is due", timeout) == "0"


@scenario(only="django", warm=False)
def a_slower_plan_backs_off_for_longer_unless_it_is_rare(app):
    slower, faster = (13, 0.005), (300, 0.0005)
    assert app.call("backoffs", [slower] * 6 + [faster, slower]) == [10, 40, 160, 640, 900, 900, 0, 10]


@scenario(only="django")
def nothing_is_prepared_where_that_could_change_a_read(app):
    cases = [({}, "BEGIN"), ({"url": app.site.pooler_url}, "SELECT 1"), ({}, "SET statement_timeout = 900")]
    cases += [({"server_side_binding": True, "prepare_threshold": 1000}, "SELECT 1")]
    for parameters, first in cases:
        app.relay.tamper = None
        app.connect(**parameters)
        app.sql(first)
        served(app)
        connection = Connection(app)
        assert not any(connection.miss(NAME, next(KEYS))[1] for _ in range(8)), (parameters, first)
        assert app.sql(COUNT) == [[0]]
    app.connect()
    (connection := Connection(app)).prepare(NAME)
    assert not any(connection.miss(f"/*+ SeqScan(items) */ {NAME}", next(KEYS))[1] for _ in range(8))


@scenario(only="django")
def a_connection_whose_statements_were_discarded_prepares_no_more(app):
    connection = Connection(app)
    connection.prepare(NAME)
    app.sql("DISCARD ALL")
    before = connection.failures()
    assert connection.miss(NAME, 3) == ([["three"]], False)
    for _ in range(3):
        app.call("advance_clock", 901)
        assert not any(connection.miss(NAME, next(KEYS))[1] for _ in range(8))
    assert connection.failures() <= before + 1 and not app.count("errors")


@scenario(only="django")
def a_connection_keeps_at_most_64_prepared_statements(app):
    connection = Connection(app)
    for spaces in range(1, 70):
        connection.prepare(NAME.replace(" ", " " * spaces, 1))
    assert app.sql(COUNT) == [[64]]
    long_text = NAME.replace(" ", " " * 8192, 1)
    assert not any(connection.miss(long_text, next(KEYS))[1] for _ in range(8))
    long_list = PARTS.format(f"id IN ({', '.join(['%s'] * 33)})")
    assert not any(connection.miss(long_list, *[next(KEYS)] * 33)[1] for _ in range(8))


@scenario(only="django")
def a_migration_replaces_the_parameter_types_of_a_prepared_miss(app):
    """As a date, each of these times matches a row."""
    connection, text = Connection(app), PARTS.format("day = %s")
    times = (str(datetime.datetime(2024, 2, 29) + datetime.timedelta(seconds=it)) for it in KEYS)
    # gcache gives the recipe only for a date in its own spelling.
    assert connection.until_prepared(lambda: app.sql(text, "2024-02-29") and connection.miss(text, next(times)))
    app.site.database.execute("ALTER TABLE parts ALTER day TYPE timestamp")
    try:
        until("the migration is noticed", lambda: not app.sql(text, next(times)) and not connection.was_prepared())
        assert connection.until_prepared(lambda: connection.miss(text, next(times))) == []
    finally:
        app.site.database.execute("ALTER TABLE parts ALTER day TYPE date")
