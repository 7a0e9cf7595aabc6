"""The application sees what it would without the hook, also when gcache or the hook fails."""

import os
import signal
import time

from testkit import until

from .scenarios import (
    DIVIDE,
    NAME,
    SINCE,
    bypassed,
    cost_of_hits,
    is_hit,
    name,
    queries_only,
    scenario,
    served,
)
from .site import DRIVERS


@scenario(basic=True)
def results_are_those_of_the_driver(app):
    def is_all_hits():
        before = app.count("misses") + app.count("uncached")
        for actual, expected in zip(
            app.call("workload"), app.site.results[app.language, DRIVERS[app.stack]], strict=True
        ):
            assert actual == expected, (actual[:2000], expected[:2000])
        return app.count("misses") + app.count("uncached") == before

    until("the whole workload is served", is_all_hits)
    app.call("scoped", "edge_cases")


@scenario(store_bytes=0)
def known_columns_are_not_sent_again(app):
    replies = []
    app.relay.tamper = queries_only(lambda reply: replies.append(reply) or reply)
    served(app)
    assert b'\r\n[["one"]]\r\n' in replies[-1]


@scenario(basic=True)
def errors_are_those_of_the_database(app):
    app.sql(DIVIDE, 1, error="22012")
    app.sql(SINCE, "private", error="22007")
    app.sql("SELECT name FROM items WHERE name = 'private", error="42601")
    app.sql(f"SELECT {'(' * 20000} FROM items", error="42601")
    assert app.sql(f"{NAME} /* {'x' * 2**21} */", 1) == [["one"]]
    app.sql("BEGIN")
    app.sql(DIVIDE, 1, error="22012")
    for _ in range(2):
        app.sql(NAME, 1, error="25P02")
    app.sql("ROLLBACK")


@scenario()
def a_failing_gcache_fails_no_read(app):
    for failure in [
        lambda *_: None,
        lambda *_: b"HTTP/1.1 400 Bad Request\r\n",
        lambda command, _: b"-TRYAGAIN deadline: %s\r\n" % command[-1],
    ]:
        app.relay.tamper = failure
        errors = app.count("errors")
        assert app.sql("SELECT id FROM items WHERE name = %s", "private") == []
        assert not any(is_hit(app) for _ in range(5))
        assert app.count("errors") == errors + 1
        app.relay.tamper = None
        served(app)


@scenario(timeout=1)
def reads_stop_waiting_for_a_silent_gcache(app):
    served(app)
    errors = app.count("errors")
    app.relay.tamper = lambda *_: b""
    assert not any(is_hit(app) for _ in range(20))
    assert app.count("errors") == errors + 1
    app.relay.tamper = None
    served(app)


@scenario(store_bytes=0)
def an_error_inside_the_hook_falls_back_to_the_database(app):
    for damage in b"[1,2,3]", b"[12345]", b"1234567":
        errors = app.count("errors")
        app.relay.tamper = lambda _, reply, damage=damage: reply.replace(b'["one"]', damage)
        until("the failure is counted", lambda errors=errors: name(app) == "one" and app.count("errors") > errors)
        assert not is_hit(app)
    app.relay.tamper = None
    served(app)
    assert "the gcache hook failed" in app.exit()


@scenario(store_bytes=0)
def a_lost_connection_fails_a_read_as_usual(app):
    terminate = "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'app'"
    app.relay.tamper = queries_only(lambda _: app.site.database.execute(terminate) and b"$-1\r\n")
    # psycopg 3.2.0 reports the message without its SQLSTATE.
    error = app.call("scoped", "sql", "main", NAME, [1])["error"]
    assert error == "57P01" or "due to administrator command" in error, error


@scenario(timeout=20, store_bytes=0)
def a_connection_that_ends_between_two_pauses_keeps_its_error(app):
    """The stopped application receives the end of a pause together with the server's last error."""
    backend = "FROM pg_stat_activity WHERE usename = 'app' AND query LIKE '%pg_sleep(0%'"
    status, database = b"gcache; fwd=miss; collapsed; load=1", app.site.database

    def terminate(command, reply):
        if b"AFTER" not in command:
            return b"*3\r\n$-1\r\n$%d\r\n%s\r\n:0\r\n" % (len(status), status) if b"CACHED" in command else reply
        until("it pauses", lambda: database.execute(f"SELECT {backend} AND state = 'active'").rowcount)
        app.process.send_signal(signal.SIGSTOP)
        try:
            until("the pause ends", lambda: database.execute(f"SELECT {backend} AND state = 'idle'").rowcount)
            database.execute(f"SELECT pg_terminate_backend(pid, 60000) {backend}")
        finally:
            app.process.send_signal(signal.SIGCONT)
        return b"$-1\r\n"

    app.relay.tamper = terminate
    error = app.call("scoped", "sql", "main", NAME, [1])["error"]
    assert error == "57P01" or "due to administrator command" in error, error


@scenario(timeout=1)
def hits_are_not_idleness(app):
    """The server's view of the session shows when its idle timer restarts."""
    changed_at = "SELECT state_change FROM pg_stat_activity WHERE pid = %s"
    for setting, begin in ("idle_session_timeout", "SELECT 1"), ("idle_in_transaction_session_timeout", "BEGIN"):
        app.connect()
        app.sql(f"SET {setting} = '10s'")
        [[pid]] = app.sql("SELECT pg_backend_pid()")
        with app.scope():
            app.sql(begin)
            served(app)
            for _ in range(3):
                before = app.site.database.execute(changed_at, [pid]).fetchone()
                time.sleep(0.11)
                name(app)
                assert app.site.database.execute(changed_at, [pid]).fetchone() > before


@scenario()
def a_session_that_cannot_wait_for_gcache_bypasses_it(app):
    app.sql("SET idle_in_transaction_session_timeout = '1min'")
    served(app)
    app.sql("BEGIN")
    bypassed(app)
    assert "idle_in_transaction_session_timeout is less than" in app.exit()


@scenario(warm=False)
def a_first_read_does_not_wait_for_gcache_beyond_an_idle_timeout(app):
    app.relay.tamper = lambda *_: b""
    app.sql("SET idle_in_transaction_session_timeout = '20s'")
    app.sql("BEGIN")
    bypassed(app)
    app.sql("COMMIT")


@scenario(store_bytes=0)
def a_load_does_not_evade_the_statement_timeout(app):
    """The database decides about a read for which gcache took too long."""
    app.sql("SET statement_timeout = '2s'")
    served(app)
    app.relay.tamper = queries_only(lambda reply: time.sleep(2) or reply)
    assert not is_hit(app)


@scenario(startup="tracing")
def a_hit_has_its_span_and_the_hook_adds_none(app):
    def traced_hit():
        app.call("spans")
        return is_hit(app) and [app.call("spans")]

    [spans] = until("a read is a hit", traced_hit)
    assert [text.replace("$1", "%s") for text in spans] == [NAME], spans


@scenario(startup="connect", warm=False)
def a_connection_from_before_the_hook_is_served_once_it_holds_no_lock(app):
    assert not any(is_hit(app, on="default") for _ in range(3))
    app.sql("SELECT pg_advisory_unlock_all()", on="default")
    served(app, on="default")


@scenario(startup="changed-driver", warm=False)
def a_driver_that_fails_the_self_check_is_bypassed(app):
    bypassed(app)
    assert app.exit().count("self-check") == 1


@scenario(startup="other-driver", warm=False)
def psycopg2_and_pg_native_are_bypassed(app):
    bypassed(app)
    assert app.exit().count("self-check") == 1


@scenario(only="django")
def a_time_limit_interrupts_a_read(app):
    app.relay.tamper = lambda *_: b""
    assert app.call("scoped", "read_with_time_limit") == "interrupted"
    app.relay.tamper = None
    served(app)
    # Now during the session check.
    [[pid]] = app.sql("SELECT pg_backend_pid()")
    os.kill(pid, signal.SIGSTOP)
    try:
        assert app.call("scoped", "read_with_time_limit") == "interrupted"
    finally:
        os.kill(pid, signal.SIGCONT)


@scenario(only="node")
def a_stack_overflow_can_be_caught(app):
    assert app.call("overflow") == "RangeError"


@scenario(only="node")
def hits_keep_the_events_and_options_of_pg(app):
    expected = ["one", "three", "one", "drain", ["one"], "row one", "end", "drain"]

    def action():
        assert (events := app.call("scoped", "events")) == expected, events

    cost_of_hits(app, action, hits=5)
    app.relay.tamper = lambda *_: b""
    assert app.call("scoped", "read_with_time_limit") == "one"


@scenario(only="node", timeout=2, store_bytes=0)
def a_stalled_event_loop_is_no_outage(app):
    errors = app.count("errors")
    app.relay.tamper = queries_only(lambda reply: time.sleep(0.3) or reply)
    app.call("scoped", "read_during_stall", 2100)
    assert app.count("errors") == errors


@scenario(only="node", startup="bundle")
def an_esm_bundle_of_the_hook_shares_its_state(app):
    """The application uses the package's functions, but has installed the bundle."""
    with app.scope():
        served(app)
        assert app.relay.afters[-1] != "now"
