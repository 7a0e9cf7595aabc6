"""Reads that gcache declines, or that are not worth asking for."""

import itertools
import time

from testkit import until

from .scenarios import (
    COUNTED,
    NAME,
    PADDED,
    UNLISTED,
    cost_of_hits,
    database_statements,
    declining,
    name,
    queries_only,
    scenario,
    served,
    with_fast_load,
)
from .store import commands, decline_all, from_store, stored


def lookups(app, count, *statements):
    app.relay.afters.clear()
    app.call("scoped", "repeat", count, *statements)
    return len(app.relay.afters)


def unique_reads(app):
    """Reads of a statement that gcache declines, and whose results the hook has stopped storing."""
    decline_all(app)
    reads = ([COUNTED, key] for key in itertools.count(1000))
    for read in itertools.islice(reads, 300):
        app.sql(*read)
    return reads


def has_hits(app, statements, hits, max_syncs):
    """In Node.js, the test application's own promises can end the first sync."""
    before = len(app.relay.syncs), app.count("store_hits")
    app.call("scoped", "repeat", 1, *statements)
    return len(app.relay.syncs) - before[0] <= max_syncs and app.count("store_hits") - before[1] >= hits


@scenario()
def a_declined_read_that_is_not_stored_does_not_end_the_sync(app):
    stored(app, NAME, 1)
    reads = unique_reads(app)

    def page():
        return [it for _ in range(10) for it in ([NAME, 1], next(reads))]

    until("all hits share a sync", lambda: has_hits(app, page(), hits=10, max_syncs=2), 30)


@scenario(only="django")
def a_request_of_mostly_unprepared_misses_stops_sharing_the_sync(app):
    """Behind a pooler, a declined read is neither stored nor prepared."""
    app.connect(url=app.site.pooler_url)
    stored(app, NAME, 1)
    reads = unique_reads(app)

    def hits_among(misses):
        page = [it for _ in range(10) for it in ([NAME, 1], *itertools.islice(reads, misses))]
        before = app.count("store_hits")
        app.call("scoped", "repeat", 1, *page)
        return app.count("store_hits") - before

    # The first result shows that the store is in use, and that the machine is not too busy.
    until("only the page with few misses keeps its hits", lambda: hits_among(1) == 10 and 0 < hits_among(9) < 5, 30)


@scenario(only="django")
def a_statement_of_mostly_unprepared_misses_begins_no_sync_until_that_changes(app):
    app.connect(url=app.site.pooler_url)
    stored(app, COUNTED, 1)
    reads = unique_reads(app)

    def has_no_sync():
        before = len(app.relay.syncs)
        app.call("scoped", "repeat", 1, [COUNTED, 1], *itertools.islice(reads, 9))
        return len(app.relay.syncs) == before

    until("requests begin no sync", lambda: has_no_sync() and has_no_sync(), 10)
    stored(app, COUNTED, 1)


@scenario(only="django")
def declined_reads_that_skip_the_store_cost_other_requests_no_hit(app):
    """They may have been stored, so they are no evidence that the statement misses."""
    stored(app, COUNTED, 1)
    reads = unique_reads(app)

    def has_hit_after_job():
        with app.context("job"):
            app.call("repeat", 1, *itertools.islice(reads, 9))
        return from_store(app, COUNTED, 1)

    until("each request hits", lambda: all(has_hit_after_job() for _ in range(10)), 10)


@scenario()
def a_request_without_credit_syncs_again_among_declined_reads(app):
    stored(app, NAME, 1)
    reads = unique_reads(app)

    def page():
        return [[NAME, 1], [UNLISTED]] * 3 + [it for _ in range(20) for it in ([NAME, 1], next(reads))]

    until("the later reads hit", lambda: has_hits(app, page(), hits=15, max_syncs=3), 30)


@scenario()
def new_texts_that_are_not_stored_request_no_recipe(app):
    stored(app, NAME, 1)
    decline_all(app)
    for key in range(1000, 1300):
        app.sql(COUNTED % key)
    names = commands(app, app.relay.tamper)
    for key in range(2000, 2032):
        app.call("scoped", "repeat", 1, [NAME, 1], [NAME, 1], [COUNTED % key])
    assert names.count("GCACHE.RECIPE") < 8, names


@scenario(store_bytes=0)
def a_declined_statement_takes_no_round_trip_until_it_pays_again(app):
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


@scenario(mode="verify", store_bytes=0)
def verify_skips_nothing(app):
    app.relay.tamper = queries_only(lambda _: declining(b"statement"))
    assert lookups(app, 20, [NAME, 1]) == 20


@scenario(store_bytes=0)
def an_oversized_result_is_skipped_but_not_its_statement(app):
    until("the arguments are skipped", lambda: not lookups(app, 2, [PADDED, 1_100_000]))
    assert lookups(app, 1, [PADDED, 5]) == 1


@scenario(store_bytes=0)
def a_request_waits_for_a_lagging_stream_once(app):
    app.relay.tamper = queries_only(lambda _: time.sleep(0.1) or declining(b"briefly"))
    for kind in "GET", "POST":
        app.relay.afters.clear()
        with app.context(kind):
            app.call("repeat", 3, [NAME, 1], [PADDED, 5])
        assert len(app.relay.afters) == 1


@scenario()
def a_request_stops_waiting_for_barriers_that_are_slow_but_succeed(app):
    # Each sync has expired by the next read, as if other requests had ended it.
    app.relay.tamper = lambda command, reply: (
        (command[0] == b"GCACHE.SYNC" and time.sleep(0.3)) or with_fast_load(reply)
    )

    def has_two_slow_hits():
        before = app.count("hits"), len(app.relay.syncs)
        app.call("scoped", "repeat", 8, [NAME, 1])
        return (app.count("hits"), len(app.relay.syncs)) == (before[0] + 2, before[1] + 2)

    until("the request has two slow hits", has_two_slow_hits)
