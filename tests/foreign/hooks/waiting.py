"""Reads that wait for a slow load."""

import contextlib
import itertools
import signal
import time
from concurrent.futures import ThreadPoolExecutor

from testkit import until

from .scenarios import GATED, NAME, database_statements, is_hit, queries_only, scenario, served, with_fast_load

# Each read of a new key is a miss.
KEYS = itertools.count(2)
SLEEPING = "FROM pg_stat_activity WHERE usename = 'app' AND wait_event = 'PgSleep'"


@contextlib.contextmanager
def closed_gate(app):
    """Yields a function that runs a call in the background."""
    with ThreadPoolExecutor() as threads:
        app.site.database.execute("SELECT pg_advisory_lock(99)")
        try:
            yield threads.submit
        finally:
            app.site.database.execute("SELECT pg_advisory_unlock(99)")


@scenario(timeout=3)
def concurrent_reads_of_a_slow_report_run_it_once(app):
    replies, key, before = [], next(KEYS), database_statements(app, "%gated%")
    app.relay.tamper = lambda command, reply: (b"AFTER" in command and replies.append(reply)) or reply
    app.relay.afters.clear()
    with closed_gate(app):
        app.call("start_reads", 20, GATED, [key])
        until("all reads wait", lambda: len(app.relay.afters) == 20)
        time.sleep(3)
        served(app)
    assert app.call("finish_reads") == [{"rows": [[key]]}] * 20
    # Another process sees only hits, and must not measure the database either.
    with app.restart() as other:
        other.call("repeat", 20, [GATED, key])
    assert sum(b"passed" in it and b"collapsed" not in it for it in replies) == 1
    assert database_statements(app, "%gated%") == before and app.count("errors") == 0


@scenario()
def a_waiting_read_has_the_statement_timeout(app):
    app.sql("SET statement_timeout = '1s'")
    served(app)
    uncached, key = app.count("uncached"), next(KEYS)
    with closed_gate(app):
        app.sql(GATED, key, error="57014")
        app.sql("BEGIN")
        app.sql("SAVEPOINT first")
        app.sql(GATED, key, error="57014")
    assert app.count("uncached") == uncached
    app.sql(NAME, 1, error="25P02")
    app.sql("ROLLBACK TO first")
    assert app.sql("SHOW statement_timeout") == [["1s"]]


@scenario(store_bytes=0)
def a_stuck_load_does_not_time_out_a_statement_that_has_been_fast(app):
    status = b"gcache; fwd=miss; collapsed; load=5000"
    stuck = b"*3\r\n$-1\r\n$%d\r\n%s\r\n:0\r\n" % (len(status), status)
    app.sql("SET statement_timeout = '1s'")
    app.relay.tamper = queries_only(with_fast_load)
    served(app)
    app.relay.tamper = lambda command, reply: b"" if b"AFTER" in command else stuck if b"CACHED" in command else reply
    assert not is_hit(app)


@scenario()
def a_waiting_read_can_be_cancelled(app):
    uncached, key = app.count("uncached"), next(KEYS)
    with closed_gate(app) as start:
        for begin in "RESET ALL", "BEGIN":
            app.sql(begin)
            read = start(app.sql, GATED, key, error="57014")
            cancel = f"SELECT pg_cancel_backend(pid) {SLEEPING}"
            until(
                "the read ends", lambda read=read, cancel=cancel: read.done() or not app.site.database.execute(cancel)
            )
            read.result()
    assert app.count("uncached") == uncached and app.count("errors") == 0
    app.sql(NAME, 1, error="25P02")


@scenario(only="django")
def a_cancelled_read_aborts_the_transaction_that_it_would_have_begun(app):
    with closed_gate(app) as start:
        read = start(app.call, "scoped", "cancel_in_atomic", GATED, [next(KEYS)])
        until("the read waits", lambda: app.site.database.execute(f"SELECT 1 {SLEEPING}").fetchone())
        app.process.send_signal(signal.SIGUSR1)
        assert read.result(60) == [{"error": "57014"}, {"error": "25P02"}]


@scenario(timeout=1)
def a_waiting_session_is_not_idle(app):
    app.sql("SET idle_in_transaction_session_timeout = '3s'")
    app.sql("BEGIN")
    with closed_gate(app) as start:
        read = start(app.sql, GATED, key := next(KEYS))
        time.sleep(3.2)
    assert read.result() == [[key]]


@scenario(only="node", timeout=0.5)
def a_waiting_read_has_the_query_timeout(app):
    app.connect(query_timeout=1500)
    with closed_gate(app):
        assert "Query read timeout" in app.call("scoped", "sql", "main", GATED, [next(KEYS)])["error"]


@scenario(timeout=1, store_bytes=0)
def a_frozen_frontend_beside_working_ones_costs_a_request_one_wait_and_no_error(app):
    app.sql("SET statement_timeout = '500ms'")
    app.relay.tamper = lambda command, reply: b"" if b"AFTER" in command else reply
    app.relay.afters.clear()
    with app.scope():
        assert not any(is_hit(app) for _ in range(5))
    assert len(app.relay.afters) == 1


@scenario(store_bytes=0)
def a_failing_load_is_no_outage(app):
    for error in b"TRYAGAIN deadline", b"TRYAGAIN overloaded", b"ERR bad-statement":
        app.relay.tamper = lambda command, reply, error=error: b"-%s: x\r\n" % error if b"AFTER" in command else reply
        assert not is_hit(app)
    assert "unavailable" not in app.exit()
