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


@scenario(basic=True, store_bytes=0, share_tokens=True)
def a_request_costs_at_most_one_database_statement(app):
    def request(kind):
        app.relay.afters.clear()
        app.call("request", kind)

    # That is a new connection's check.
    for kind in app.call("request_kinds"):
        # On a busy machine, a sync can expire during the request.
        until(f"{kind} is served", lambda kind=kind: cost_of_hits(app, lambda: request(kind), hits=3) <= 1)
        assert "now" not in app.relay.afters, kind


@scenario(store_bytes=0)
def a_read_has_the_timeline_and_the_wal_position_of_its_sync(app):
    """gcache would silently treat a wrong timeline as `now`."""
    app.relay.afters.clear()
    until("it asks gcache", lambda: reflects(app, rename_elsewhere(app)) or app.relay.afters)
    assert re.fullmatch(r"00000001:[0-9A-F]+/[0-9A-F]+", app.relay.afters[-1]), app.relay.afters
    assert app.relay.afters[-1] == app.relay.syncs[-1][0]


@scenario()
def unlisted_statements_add_no_statement(app):
    def job():
        with app.scope():
            for _ in range(3):
                app.sql(UNLISTED)
            name(app)

    cost_of_hits(app, job, hits=1)
    assert cost_of_hits(app, job, hits=1) == 3


@scenario(basic=True, share_tokens=True)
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


def shares_a_sync(app):
    def has_one_sync():
        # Hits earn the credit for the next sync.
        app.call("repeat", 5, [NAME, 1])
        app.sql(UNLISTED)
        before = len(app.relay.syncs), app.count("hits")
        for key in 1, 3:
            rename_elsewhere(app)
            app.sql(NAME, key)
        return (len(app.relay.syncs), app.count("hits")) == (before[0] + 1, before[1] + 2)

    until("two reads share a sync", has_one_sync)


@scenario(share_tokens=True)
def code_that_may_write_reflects_every_earlier_commit(app):
    for kind in "POST", "PUT", "PATCH", "DELETE", "PROPPATCH", "job":
        with app.context(kind):
            reflects_each_commit(app)
    with app.scope(), app.context("POST"):
        reflects_each_commit(app)


@scenario(share_tokens=True)
def safe_methods_and_explicit_scopes_share_a_sync(app):
    for kind in "GET", "HEAD", "OPTIONS", "scope":
        with app.context(kind):
            shares_a_sync(app)
    with app.context("POST"):
        with app.scope():
            shares_a_sync(app)
        reflects_each_commit(app)


@scenario()
def by_default_every_request_reflects_every_earlier_commit(app):
    """The scopes fill the store, and leave a sync that is still valid."""
    for kind in "GET", "HEAD", "OPTIONS", "POST":
        with app.scope():
            shares_a_sync(app)
            with app.context(kind):
                reflects_each_commit(app)
        with app.context(kind):
            reflects_each_commit(app)
            app.sql("BEGIN")
            reflects_each_commit(app)
            app.sql("COMMIT")


@scenario()
def by_default_a_get_saves_no_outdated_row(app):
    for _ in range(20):
        with app.context("GET"):
            name(app, 2)
            value = rename_elsewhere(app)
            app.sql(RENAME, f"{name(app, 2)}, viewed")
        assert app.site.database.execute(NAME, [2]).fetchone() == (f"{value}, viewed",)


@scenario()
def by_default_a_request_uses_neither_a_sync_nor_the_store(app):
    for kind in app.call("request_kinds"):
        app.relay.afters.clear()
        before = len(app.relay.syncs), app.count("store_hits"), app.count("hits")
        until("a read is a hit", lambda it=kind, hits=before[2]: app.call("request", it) or app.count("hits") > hits)
        assert (len(app.relay.syncs), app.count("store_hits")) == before[:2] and set(app.relay.afters) == {"now"}, kind


@scenario()
def by_default_an_explicit_scope_shares_a_sync_only_until_it_ends(app):
    with app.context("GET"):
        with app.scope():
            shares_a_sync(app)
        reflects_each_commit(app)


@scenario(only="node")
def by_default_a_batch_reflects_every_commit_before_a_get_joined_it(app):
    app.call("begin_other_request", "GET")
    with app.scope():
        name(app, 2)
        value = rename_elsewhere(app)
        app.call("resume_other_request")
        reflects(app, value)


@scenario(share_tokens=False)
def one_option_turns_sharing_off(app):
    for kind in "GET", "scope":
        with app.context(kind):
            reflects_each_commit(app)


@scenario()
def a_read_without_a_sync_takes_the_faster_route(app):
    def lookups(text):
        app.relay.afters.clear()
        for _ in range(20):
            app.sql(text, 1)
        return app.relay.afters.count("now")

    with app.context("POST"):
        lookups(REPORT)
        until("the report comes from gcache", lambda: lookups(REPORT) >= 19)
        app.relay.tamper = queries_only(lambda reply: time.sleep(0.05) or reply)
        until("the cheap read goes to the database", lambda: lookups(NAME) <= 1)


@scenario()
def a_sync_expires_after_250_ms(app):
    with app.scope():
        name(app, 2)
        value = rename_elsewhere(app)
        time.sleep(0.25)
        reflects(app, value)


@scenario(only="django", share_tokens=True)
def refresh_from_db_ends_the_sync(app):
    with app.context("GET"):
        for method in "refresh_from_db", "arefresh_from_db":
            app.call("refresh")
            value = rename_elsewhere(app)
            assert app.call("refresh", method) == value


@scenario(share_tokens=True)
def a_notification_ends_the_sync(app):
    for kind in app.call("other_connections"):
        app.call("listen", kind)
        with app.context("GET"):
            name(app, 2)
            value = rename_elsewhere(app)
            app.site.database.execute("NOTIFY changed")
            app.call("wait_for_notification", kind)
            reflects(app, value)


@scenario(share_tokens=True)
def a_commit_on_any_connection_or_copy_of_the_driver_ends_the_sync(app):
    for kind in app.call("other_connections"):
        with app.context("GET"):
            name(app, 2)
            app.call("execute", kind, RENAME % f"'{kind}'")
            reflects(app, kind)
            app.call("execute", kind, "BEGIN; " + RENAME % "'committed'")
            assert name(app, 2) == kind
            app.call("execute", kind, "COMMIT")
            reflects(app, "committed")
            shares_a_sync(app)


@scenario(share_tokens=True)
def a_batch_gets_the_guarantee_of_its_newest_request(app):
    """A batch runs in the scope of its oldest request."""
    for method in "GET", "POST":
        with app.context("GET"):
            name(app, 2)
            value = rename_elsewhere(app)
            app.call("begin_other_request", method)
            reflects(app, value)


@scenario(only="node", share_tokens=True)
def a_batch_reflects_every_commit_before_a_post_joined_it(app):
    app.call("begin_other_request", "POST")
    with app.context("GET"):
        name(app, 2)
        value = rename_elsewhere(app)
        app.call("resume_other_request")
        reflects(app, value)


@scenario(only="node", share_tokens=True)
def a_callback_that_runs_in_the_scope_of_a_get_reflects_what_its_socket_has_told_it(app):
    """As when a POST waits for a job through a shared client with callbacks, which a GET may have connected."""
    for opener in "GET", "POST":
        with socket.create_server((HOST, 0)) as server, app.context("GET"):
            if opener == "POST":
                app.call("begin_other_request", "POST")
            app.call("read_on_each_message", server.getsockname()[1], opener)
            with server.accept()[0] as peer:
                peer.settimeout(60)
                app.call("repeat", 20, [NAME, 2])
                for _ in range(5):
                    value = rename_elsewhere(app)
                    peer.sendall(b"done")
                    assert peer.recv(64).decode() == value


@scenario(only="django", share_tokens=True)
def a_read_outside_the_scope_ends_the_sync(app):
    """In Node.js, the read's promise already does."""
    with app.context("GET"):
        name(app, 2)
        value = rename_elsewhere(app)
        assert app.call("read_without_scope") == value
        reflects(app, value)
