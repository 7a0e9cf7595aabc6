"""Reads that gcache declines, or that are not worth asking for."""

import time

from testkit import until

from .scenarios import (
    NAME,
    PADDED,
    UNLISTED,
    cost_of_hits,
    database_statements,
    name,
    queries_only,
    rename_elsewhere,
    scenario,
    served,
    with_fast_load,
)


def declining(skip):
    status = b"gcache; fwd=miss; ttl=0; skip=" + skip
    return b"*3\r\n$-1\r\n$%d\r\n%s\r\n:0\r\n" % (len(status), status)


def with_delay(reply):
    """Makes gcache slower than the database. One slow load on a busy machine would make the statement costly."""
    time.sleep(0.01)
    return with_fast_load(reply)


def lookups(app, count, *statements):
    app.relay.afters.clear()
    app.call("scoped", "repeat", count, *statements)
    return len(app.relay.afters)


@scenario()
def a_declined_statement_takes_no_round_trip_or_token_until_it_pays_again(app):
    app.relay.tamper = queries_only(lambda _: declining(b"statement"))

    def is_skipped():
        before = len(app.relay.afters), database_statements(app)
        for _ in range(20):
            name(app)
        return (len(app.relay.afters), database_statements(app)) == (before[0], before[1] + 20)

    until("the statement is skipped", is_skipped)
    app.relay.tamper = None
    served(app)
    cost_of_hits(app, lambda: [name(app, key) for key in (1, 2, 3)], hits=3)


@scenario(mode="verify")
def verify_skips_nothing(app):
    app.relay.tamper = queries_only(lambda _: declining(b"statement"))
    assert lookups(app, 20, [NAME, 1]) == 20


@scenario()
def an_oversized_result_is_skipped_but_not_its_statement(app):
    until("the arguments are skipped", lambda: not lookups(app, 2, [PADDED, 1_100_000]))
    assert lookups(app, 1, [PADDED, 5]) == 1


@scenario()
def a_request_waits_for_a_lagging_stream_once(app):
    app.relay.tamper = queries_only(lambda _: time.sleep(0.1) or declining(b"briefly"))
    for kind in "GET", "POST":
        app.relay.afters.clear()
        with app.context(kind):
            app.call("repeat", 3, [NAME, 1], [PADDED, 5])
        assert len(app.relay.afters) == 1


@scenario()
def a_request_stops_waiting_for_barriers_that_are_slow_but_succeed(app):
    # Each token has expired by the next read, as if other requests had replaced it.
    app.relay.tamper = queries_only(lambda reply: time.sleep(0.3) or with_fast_load(reply))
    app.relay.before_query = lambda: rename_elsewhere(app)

    def hits():
        before = app.count("hits")
        lookups(app, 8, [NAME, 1])
        return app.count("hits") - before

    until("the request has two slow hits", lambda: hits() == 2 == len(app.relay.afters))


@scenario()
def cheap_reads_between_uncached_ones_stop_taking_tokens(app):
    app.relay.tamper = queries_only(with_delay)

    def tokens():
        before = database_statements(app, "%AS token%")
        lookups(app, 1, *[it for key in range(25) for it in ([UNLISTED], [NAME, key])])
        return database_statements(app, "%AS token%") - before

    until("the request takes few tokens", lambda: tokens() <= 5)


@scenario()
def a_cheap_statement_that_keeps_missing_loses_the_first_token_of_a_request(app):
    reads = [it for key in range(20) for it in ([UNLISTED], [NAME, key])]
    app.relay.tamper = queries_only(with_delay)
    until("most reads go to the database", lambda: lookups(app, 1, *reads) <= 3)
    app.relay.tamper = queries_only(lambda reply: with_delay(reply).replace(b"; hit", b"; fwd"))
    until("a request asks for none", lambda: not lookups(app, 1, *reads))
