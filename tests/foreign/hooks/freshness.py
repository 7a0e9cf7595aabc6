"""Which commits a read reflects, and what that costs."""

import re
import socket
import time
import uuid

from testkit import HOST, until

from .scenarios import (
    NAME,
    RENAME,
    REPORT,
    UNLISTED,
    cost_of_hits,
    name,
    queries_only,
    reflects,
    rename_elsewhere,
    scenario,
    served,
)


@scenario(basic=True)
def a_request_costs_one_database_statement(app):
    def request(kind):
        app.relay.afters.clear()
        app.call("request", kind)

    for kind in app.call("request_kinds"):
        # On a busy machine, a token can expire during the request.
        until(f"{kind} takes one token", lambda kind=kind: cost_of_hits(app, lambda: request(kind), hits=3) == 1)
        [token] = set(app.relay.afters)
        assert token != "now", kind


@scenario()
def a_token_is_the_timeline_and_the_wal_position(app):
    """gcache would silently treat a wrong timeline as `now`."""
    app.connect()
    for source in "the session check", "the token query":
        app.relay.afters.clear()
        until(source, lambda: reflects(app, rename_elsewhere(app)) or app.relay.afters)
        assert re.fullmatch(r"00000001:[0-9A-F]+/[0-9A-F]+", app.relay.afters[0]), (source, app.relay.afters)


@scenario()
def unlisted_statements_take_no_token(app):
    def job():
        with app.scope():
            for _ in range(3):
                app.sql(UNLISTED)
            name(app)

    cost_of_hits(app, job, hits=1)
    assert cost_of_hits(app, job, hits=1) == 4


@scenario(basic=True)
def a_read_reflects_commits_before_its_scope(app):
    for kind in ["scope", "GET", "job"] * 2:
        value = rename_elsewhere(app)
        with app.context(kind):
            reflects(app, value)


@scenario()
def a_read_reflects_commits_before_an_uncached_statement(app):
    with app.scope():
        served(app)
        value = rename_elsewhere(app)
        app.sql(UNLISTED)
        reflects(app, value)


@scenario(basic=True)
def a_scope_reads_its_own_commits_on_any_connection(app):
    app.connect("writer")
    with app.scope():
        for write in RENAME, "SELECT rename_item(%s)":
            for connection in "main", "writer":
                served(app)
                app.sql(write, value := uuid.uuid4().hex, on=connection)
                reflects(app, value)
            app.sql("BEGIN", on="writer")
            app.sql(write, "committed", on="writer")
            reflects(app, value)
            app.sql("COMMIT", on="writer")
            reflects(app, "committed")
        app.call("rename_without_scope", "unscoped")
        reflects(app, "unscoped")


def reflects_each_commit(app):
    for _ in range(3):
        name(app, 2)
        reflects(app, rename_elsewhere(app))


def unique(text):
    """The same statement for gcache, but one whose answer a hook cannot reuse."""
    return text + f"{uuid.uuid4().int:b}".replace("0", " ").replace("1", "\t")


def shares_a_token(app):
    def has_one_token():
        app.sql(UNLISTED)
        app.relay.afters.clear()
        for key in 1, 3:
            rename_elsewhere(app)
            app.sql(unique(NAME), key)
        return len(app.relay.afters) == 2 and app.relay.afters[0] == app.relay.afters[1] != "now"

    until("two reads share a token", has_one_token)


@scenario()
def code_that_may_write_reflects_every_earlier_commit(app):
    for kind in "POST", "PUT", "PATCH", "DELETE", "PROPPATCH", "job":
        with app.context(kind):
            reflects_each_commit(app)
    with app.scope(), app.context("POST"):
        reflects_each_commit(app)


@scenario()
def safe_methods_and_explicit_scopes_share_a_token(app):
    for kind in "GET", "HEAD", "OPTIONS", "scope":
        with app.context(kind):
            shares_a_token(app)
    with app.context("POST"):
        with app.scope():
            shares_a_token(app)
        reflects_each_commit(app)


@scenario(share_tokens=False)
def one_option_turns_sharing_off(app):
    for kind in "GET", "scope":
        with app.context(kind):
            reflects_each_commit(app)


@scenario()
def a_read_without_a_shared_token_takes_the_faster_route(app):
    def lookups(text):
        app.relay.afters.clear()
        for _ in range(20):
            app.sql(unique(text), 1)
        return app.relay.afters.count("now")

    with app.context("POST"):
        lookups(REPORT)
        until("the report comes from gcache", lambda: lookups(REPORT) >= 19)
        app.relay.tamper = queries_only(lambda reply: time.sleep(0.05) or reply)
        until("the cheap read goes to the database", lambda: lookups(NAME) <= 1)


@scenario()
def a_token_expires_after_250_ms(app):
    with app.scope():
        name(app, 2)
        value = rename_elsewhere(app)
        time.sleep(0.25)
        reflects(app, value)


@scenario(only="django")
def refresh_from_db_replaces_the_token(app):
    with app.context("GET"):
        for method in "refresh_from_db", "arefresh_from_db":
            app.call("refresh")
            value = rename_elsewhere(app)
            assert app.call("refresh", method) == value


@scenario()
def a_notification_replaces_the_token(app):
    for kind in app.call("other_connections"):
        app.call("listen", kind)
        with app.context("GET"):
            name(app, 2)
            value = rename_elsewhere(app)
            app.site.database.execute("NOTIFY changed")
            app.call("wait_for_notification", kind)
            reflects(app, value)


@scenario()
def a_commit_on_any_connection_or_copy_of_the_driver_replaces_the_token(app):
    for kind in app.call("other_connections"):
        with app.context("GET"):
            name(app, 2)
            app.call("execute", kind, RENAME % f"'{kind}'")
            reflects(app, kind)
            app.call("execute", kind, "BEGIN; " + RENAME % "'committed'")
            assert name(app, 2) == kind
            app.call("execute", kind, "COMMIT")
            reflects(app, "committed")
            shares_a_token(app)


@scenario()
def a_batch_gets_the_guarantee_of_its_newest_request(app):
    """A batch runs in the scope of its oldest request."""
    for method in "GET", "POST":
        with app.context("GET"):
            name(app, 2)
            value = rename_elsewhere(app)
            app.call("begin_other_request", method)
            reflects(app, value)


@scenario(only="node")
def a_batch_reflects_every_commit_before_a_post_joined_it(app):
    app.call("begin_other_request", "POST")
    with app.context("GET"):
        name(app, 2)
        value = rename_elsewhere(app)
        app.call("resume_other_request")
        reflects(app, value)


@scenario(only="node")
def a_callback_that_runs_in_the_scope_of_a_get_reflects_what_its_socket_has_told_it(app):
    """As when a POST waits for a job through a shared client with callbacks, which a GET may have connected."""
    for opener in "GET", "POST":
        with socket.create_server((HOST, 0)) as server, app.context("GET"):
            if opener == "POST":
                app.call("begin_other_request", "POST")
            app.call("read_on_each_message", server.getsockname()[1], opener)
            with server.accept()[0] as peer:
                peer.settimeout(60)
                app.relay.afters.clear()
                for _ in range(5):
                    value = rename_elsewhere(app)
                    peer.sendall(b"done")
                    assert peer.recv(64).decode() == value
                assert len(set(app.relay.afters)) == 5, app.relay.afters


@scenario(only="django")
def a_read_outside_the_scope_replaces_the_token(app):
    """In Node.js, the read's promise already does."""
    with app.context("GET"):
        name(app, 2)
        value = rename_elsewhere(app)
        assert app.call("read_without_scope") == value
        reflects(app, value)


@scenario(only="django")
def prefetched_and_reused_answers_are_current(app):
    commands = []
    app.relay.tamper = lambda command, reply: commands.append(command) or reply

    def page():
        commands.clear()
        with app.scope():
            return [name(app, key) for key in (1, 2, 3, 1)]

    def is_one_round_trip():
        page()
        return [b"CACHED" in it for it in commands if it[0] == b"GCACHE.QUERY"] == [False, True, True]

    until("the page's reads are sent together", is_one_round_trip)
    value = rename_elsewhere(app)
    assert page() == ["one", value, "three", "one"]
    with app.scope():
        name(app)
        app.sql(RENAME, "own")
        assert name(app, 2) == "own"
        value = rename_elsewhere(app)
        until("a job that polls sees the change", lambda: name(app, 2) == value)

    until("the page's reads are sent together again", is_one_round_trip)
    errors = app.count("errors")
    app.relay.tamper = lambda command, reply: b"-TRYAGAIN deadline\r\n" if b"CACHED" in command else reply
    assert page() == ["one", value, "three", "one"] and app.count("errors") == errors

    def decline_prefetches(command, reply):
        commands.append(command)
        return b"$-1\r\n" if b"CACHED" in command else reply

    app.relay.tamper = decline_prefetches
    until("the page has one token", lambda: page() and len({it[4] for it in commands if it[4:]}) == 1)
    assert sum(b"CACHED" in it for it in commands) <= 2, "a missed prefetch was repeated"
