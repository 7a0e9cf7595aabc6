"""Token queries that share the round trip of an uncached read."""

import contextlib
import socket
import time

from testkit import HOST, Relay, until

from .scenarios import NAME, UNLISTED, database_statements, name, reflects, rename_elsewhere, scenario, served

# gcache does not list these.
QUOTIENT = "SELECT 6 / %s::int AS quotient FROM items"
WRITING = "SELECT * FROM writing_view"


class Proxy(Relay):
    """Relays the application's main connection to PostgreSQL."""

    def __init__(self, app):
        super().__init__((HOST, app.site.database.info.port), "postgres")
        self.app = app
        app.enter_context(self)
        app.connect(port=self.server_address[1])

    def train(self, *statement):
        """Repeats the statement and a hit, until they take one round trip."""

        def is_one_round_trip():
            before = self.round_trips, self.app.count("hits")
            # With `scoped`, Node.js would create a promise outside the scope while the statement runs.
            with self.app.scope():
                self.app.call("repeat", 1, statement, [NAME, 1])
            return (self.round_trips, self.app.count("hits")) == (before[0] + 1, before[1] + 1)

        until("the token shares the statement's round trip", is_one_round_trip)


@contextlib.contextmanager
def failing_token_query(app, condition):
    """Only the hooks call this function."""
    function, execute = "pg_current_xact_id_if_assigned", app.site.database.execute
    execute(
        f"""ALTER FUNCTION {function} RENAME TO original;
        CREATE FUNCTION pg_catalog.{function}() RETURNS xid8 LANGUAGE plpgsql AS 'BEGIN RAISE {condition}; END'"""
    )
    try:
        yield
    finally:
        execute(f"DROP FUNCTION {function}; ALTER FUNCTION original RENAME TO {function}")


@scenario()
def a_token_shares_the_round_trip_of_an_uncached_read(app):
    proxy = Proxy(app)
    for begin in "SELECT 1", "BEGIN":
        app.sql(begin)
        for statement in [UNLISTED], [f"{UNLISTED}; -- the end"], [QUOTIENT, 2]:
            proxy.train(*statement)
            with app.scope():
                value = rename_elsewhere(app)
                assert app.sql(*statement)[0] == [3]
                reflects(app, value)


@scenario()
def uncached_reads_get_no_token_that_would_be_unused(app):
    def tokens(kind, count):
        before = database_statements(app, "%AS token%")
        with app.context(kind):
            app.call("repeat", count, [UNLISTED])
        return database_statements(app, "%AS token%") - before

    Proxy(app).train(UNLISTED)
    assert tokens("POST", 5) == 0
    assert tokens("GET", 20) <= 2


@scenario(share_tokens=False)
def uncached_reads_get_no_token_without_sharing(app):
    app.sql(UNLISTED)
    before = database_statements(app, "%AS token%")
    app.call("scoped", "repeat", 10, [UNLISTED], [NAME, 1])
    assert database_statements(app, "%AS token%") == before


@scenario()
def an_attached_token_is_replaced_by_a_commit_during_its_round_trip(app):
    proxy = Proxy(app)
    with socket.create_server((HOST, 0)) as server:
        app.call("rename_on_each_message", server.getsockname()[1])
        with server.accept()[0] as peer:
            for value in "first", "second", "third":
                proxy.train(UNLISTED)
                proxy.before_reply = lambda value=value: peer.sendall(value.encode()) or peer.recv(64)
                with app.scope():
                    app.sql(UNLISTED)
                    reflects(app, value)


@scenario()
def an_attached_token_expires_250_ms_after_it_was_requested(app):
    proxy, values = Proxy(app), []
    proxy.train(UNLISTED)
    proxy.before_reply = lambda: values.append(rename_elsewhere(app)) or time.sleep(0.25)
    with app.scope():
        app.sql(UNLISTED)
        reflects(app, values[0])


@scenario()
def an_attached_token_does_not_hide_a_write_by_a_view(app):
    for begin in ["SELECT 1"] * 8 + ["BEGIN"]:
        rename_elsewhere(app)
        with app.scope():
            app.sql(begin)
            app.sql(WRITING)
            reflects(app, "by a view")
    app.sql("ROLLBACK")


@scenario()
def an_attached_token_changes_no_result_or_error(app):
    proxy = Proxy(app)
    failures = [QUOTIENT, 0], [QUOTIENT, "x"], [f"{QUOTIENT} /* open", 2]
    for begin in "SELECT 1", "BEGIN":
        for text, *values in [QUOTIENT, 2], [f"{QUOTIENT};", 2], *failures:
            proxy.train(QUOTIENT, 2)
            outcomes = []
            for kind in "POST", "GET":
                with app.context(kind):
                    app.sql(begin)
                    outcomes.append([app.call("observed", text, values), app.call("sql", "main", NAME, [1])])
                    app.sql("ROLLBACK")
            assert outcomes[0] == outcomes[1], outcomes


@scenario()
def a_failed_attached_token_fails_only_a_transaction(app):
    """A separate token query would abort the transaction too. Django's statement is still running when cancelled."""
    proxy = Proxy(app)
    for condition, code in ("insufficient_privilege", "42501"), ("query_canceled", "57014"):
        for begin in "SELECT 1", "BEGIN":
            proxy.train(UNLISTED)
            with failing_token_query(app, condition), app.scope():
                app.sql(begin)
                fails = begin == "BEGIN" or (code, app.language) == ("57014", "django")
                assert app.sql(UNLISTED, error=code if fails else None) == (None if fails else [[3]])
                app.sql("SELECT 1", error="25P02" if begin == "BEGIN" else None)
                app.sql("ROLLBACK")


@scenario()
def reads_between_uncached_ones_are_current_behind_a_transaction_pooler(app):
    app.connect(url=app.site.pooler_url)
    served(app)
    for _ in range(10):
        with app.scope():
            value = rename_elsewhere(app)
            assert app.sql(UNLISTED) == [[3]]
            reflects(app, value)
            assert name(app) == "one"
