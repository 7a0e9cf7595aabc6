"""The results that a hook keeps in its own process, and the syncs that keep them current."""

import itertools
import json
import re
import threading
import time
import uuid

from testkit import Relay, until

from .scenarios import (
    MUTABLE,
    NAME,
    PADDED,
    PARTS,
    RENAME,
    SHOWN,
    SINCE,
    UNLISTED,
    database_statements,
    declining,
    name,
    queries_only,
    reflects,
    rename_elsewhere,
    scenario,
    served,
)

UID = str(uuid.UUID(int=0xAB))
LABEL = "a/b~0 é🦀"
# A late sync sends reads past the store. They spend no credit for fills, so a busy machine needs further rounds.
FIRST_KEYS = range(1000, 5000, 1000)
STOCKS = itertools.count(1)


def from_store(app, text, *values):
    """The rows, if the store had them."""
    before, rows = app.count("store_hits"), app.sql(text, *values)
    return [rows] if app.count("store_hits") > before else None


def stored(app, text, *values):
    return until(f"{text} is stored", lambda: from_store(app, text, *values), 30)[0]


def restock(app, part):
    app.site.database.execute("UPDATE parts SET stock = %s WHERE id = %s", [stock := next(STOCKS), part])
    return stock


def commands(app, tamper=None):
    """Collects the names of the commands that the hook sends, except its periodic ones."""
    names, periodic = [], (b"GCACHE.SESSION", b"GCACHE.REPORT")

    def collect(command, reply):
        if command[0] not in periodic:
            names.append(command[0].decode())
        return tamper(command, reply) if tamper else reply

    app.relay.tamper = collect
    return names


def syncs_only(tamper):
    return lambda command, reply: tamper(reply) if command[0] == b"GCACHE.SYNC" else reply


def edited(reply, **fields):
    """Replaces fields of a JSON reply, unless it is null."""
    if not (text := reply.split(b"\r\n")[1]):
        return reply
    text = json.dumps(json.loads(text) | fields).encode()
    return b"$%d\r\n%s\r\n" % (len(text), text)


def decline_all(app):
    app.relay.tamper = queries_only(lambda _: declining(b"statement"))


def stops_storing(app, text, keys):
    """Reads the last eight keys twice, after the others once. Returns whether a second read was no hit."""
    app.call("scoped", "repeat", 1, *[[text, key] for key in keys[:-8]])
    before = app.count("store_hits")
    app.call("scoped", "repeat", 2, *[[text, key] for key in keys[-8:]])
    return app.count("store_hits") - before < 8


@scenario()
def a_page_of_stored_results_costs_one_sync_and_no_statement(app):
    def cost():
        names, before = commands(app), database_statements(app)
        app.call("scoped", "repeat", 10, [NAME, 1], [NAME, 3])
        return names == ["GCACHE.SYNC"] and database_statements(app) == before

    until("the page sends only a sync", cost)


@scenario(store_bytes=0)
def a_size_of_zero_disables_the_store(app):
    names = commands(app)
    served(app)
    assert "GCACHE.QUERY" in names and "GCACHE.RECIPE" not in names and not app.count("store_hits")


@scenario()
def code_that_may_write_never_uses_the_store(app):
    stored(app, NAME, 1)
    with app.context("POST"):
        assert not any(from_store(app, NAME, 1) for _ in range(3))


@scenario()
def a_commit_drops_the_results_of_its_row_however_they_spell_it(app):
    narrowed = [("id = %s", 1), ("id = 1",), ("id IN (%s, %s)", 8, 1), ("id IN (8, 1)",), ("id = ANY(%s)", [1, 9])]
    narrowed += [
        ("label = %s", LABEL),
        ("uid = %s", UID),
        ("uid = %s", UID.replace("-", "")),
        ("day = %s", "2024-02-29"),
    ]
    for condition, *values in narrowed:
        stored(app, text := PARTS.format(condition), *values)
        restock(app, 2)
        until(f"{condition} outlasts a change", lambda a=(text, *values): restock(app, 2) and from_store(app, *a), 30)
        stock = restock(app, 1)
        assert app.sql(text, *values) == [[stock]], condition
    # gcache refuses some of these spellings, but a recipe from another one applies.
    decline_all(app)
    others = [
        ("uid = %s", UID.upper()),
        ("uid = %s", f"{{{UID}}}"),
        ("day = %s", "29/02/2024"),
        ("label = %s", "x" * 600),
    ]
    others += [("id = %s", it) for it in ("01", " 1", "+1") if app.language == "node"]
    others += [("id = ANY(%s)", list(range(-300, 2))), ("id = ANY(%s)", [1, None])]
    for condition, value in others:
        part = 3 if condition == "label = %s" else 1
        stored(app, text := PARTS.format(condition), value)
        stock = restock(app, part)
        assert app.sql(text, value) == [[stock]], (condition, value)


@scenario()
def a_relative_date_is_not_stored_under_a_known_recipe(app):
    stored(app, SINCE, "2030-01-01 00:00:00+00")
    decline_all(app)
    for date in "now", " Today", "tomorrow 10:00":
        assert not any(from_store(app, SINCE, date) for _ in range(3))


@scenario(only="django")
def equal_values_of_different_types_have_their_own_results(app):
    for value, shown in [(1, "1"), (True, "true"), (1.0, "1.0")] * 2:
        assert stored(app, SHOWN, value) == [[shown]]


@scenario(only="django")
def a_custom_dumper_decides_the_key(app):
    stored(app, NAME, 1)
    for offset, expected in (2, "three"), (0, "one"), (2, "three"):
        app.call("add_to_integers", offset)
        assert stored(app, NAME, 1) == [[expected]]


def three_hits(app, *call):
    """The results of a call that were hits in the store."""
    results = []

    def read():
        before, result = app.count("store_hits"), app.call("scoped", *call)
        results.extend([result] * (app.count("store_hits") - before))
        return len(results) == 3

    until("there are three hits", read, 30)
    return results


@scenario(only="django")
def hits_share_no_value_that_the_application_can_change(app):
    for column, expected in ("doc", "[({'a': [1, None]},)]"), ("tags", "[(['a,b', None, ''],)]"):
        assert three_hits(app, "change_fetched_values", MUTABLE.format(column), [1]) == [expected] * 3


@scenario(only="django")
def each_hit_applies_the_loaders_of_its_cursor(app):
    # The first hit of the last two has the loader.
    three_hits(app, "sql", "main", NAME, [1])
    for kind, text, key in ("numbering", NAME, 1), ("numbering", NAME, 3), ("json", MUTABLE.format("doc"), 1):
        assert len(set(three_hits(app, "with_loader", kind, text, [key]))) == 3, (kind, key)
    assert three_hits(app, "with_loader", "bytes", NAME, [1]) == ["[(b'one',)]"] * 3


@scenario(only="django")
def a_hit_does_not_carry_over_to_a_changed_session(app):
    def changes_after_a_hit(change):
        app.connect()
        with app.scope():
            stored(app, NAME, 1)
            stored(app, NAME, 1)
            return app.call("read_after_change", change)

    for change in "pipeline", "isolation", "begin", "zone", "ddl":
        assert changes_after_a_hit(change) == 0, change


@scenario()
def a_large_commit_truncate_or_migration_drops_only_its_tables_results(app):
    text, execute = PARTS.format("id = %s"), app.site.database.execute
    stored(app, NAME, 1)

    def is_only_change(expected, key=1):
        assert app.sql(text, key) == expected
        assert from_store(app, NAME, 1)
        assert stored(app, text, key) == expected

    assert stored(app, text, 5000) == []
    execute("INSERT INTO parts (id, stock) SELECT id, 7 FROM generate_series(100, 9000) AS id")
    is_only_change([[7]], 5000)
    stored(app, text, 1)
    execute("CREATE TEMP TABLE kept AS SELECT * FROM parts WHERE id < 100; TRUNCATE parts")
    is_only_change([])
    execute("INSERT INTO parts SELECT * FROM kept; DROP TABLE kept; UPDATE parts SET stock = 5")
    is_only_change([[5]])
    execute("ALTER TABLE parts ALTER stock TYPE int USING stock + 1")
    until("the migration is noticed", lambda: app.sql(text, 1) == [[6]])
    is_only_change([[6]])


@scenario()
def a_reset_empties_the_store(app):
    stored(app, NAME, 1)
    app.site.gcache.control("group", "reset", "shop")
    assert not from_store(app, NAME, 1)
    stored(app, NAME, 1)


@scenario()
def a_commit_that_overtakes_a_read_counts_against_its_result(app):
    arrived, may_reply = threading.Event(), threading.Event()
    app.relay.tamper = queries_only(lambda reply: arrived.set() or may_reply.wait(60) and reply)
    app.call("start_scoped_reads", 1, NAME, [2])
    assert arrived.wait(60)
    value = rename_elsewhere(app)
    stored(app, NAME, 1)
    may_reply.set()
    assert app.call("finish_reads") != [{"rows": [[value]]}]
    assert name(app, 2) == value


@scenario()
def a_result_is_stored_only_from_a_frontend_as_new_as_the_sync(app):
    app.relay.tamper = syncs_only(lambda reply: edited(reply, epoch="1000000000"))
    before = app.count("hits") + app.count("misses")
    assert name(app, 3) == "three" and app.count("hits") + app.count("misses") == before


@scenario()
def a_result_is_stored_only_while_its_statement_is_admitted(app):
    app.relay.tamper = syncs_only(lambda reply: edited(reply, statements=[]))
    assert not any(from_store(app, NAME, key) for key in (1, 3, 3))


@scenario()
def a_declined_read_is_stored_from_the_applications_connection(app):
    decline_all(app)
    old = rename_elsewhere(app)
    assert stored(app, NAME, 2) == [[old]]
    for statement in "BEGIN", RENAME % "'uncommitted'", NAME % 2, "ROLLBACK":
        app.sql(statement)
    for _ in range(2):
        reflects(app, value := rename_elsewhere(app))
        app.sql("BEGIN")
        app.sql("SELECT * FROM writing_view")
        assert name(app, 2) == "by a view"
        app.sql("ROLLBACK")
        assert stored(app, NAME, 2) == [[value]]


@scenario()
def a_stored_miss_does_not_end_the_sync(app):
    decline_all(app)
    keys = itertools.count(100)

    def has_one_sync():
        before = len(app.relay.syncs)
        app.call("scoped", "repeat", 1, *[it for _ in range(5) for it in ([NAME, next(keys)], [NAME, 1])])
        return len(app.relay.syncs) == before + 1

    until("misses and hits share a sync", has_one_sync)


@scenario()
def a_statement_that_is_usually_reloaded_begins_no_sync_after_a_write(app):
    def syncs_after_write(value):
        before = len(app.relay.syncs)
        with app.scope():
            app.sql(RENAME, value)
            assert name(app, 2) == value
        return len(app.relay.syncs) - before

    assert 0 in [syncs_after_write(f"own {it}") for it in range(16)]
    # As after a bulk update, a request without a write fills the store at once.
    before = len(app.relay.syncs)
    assert name(app, 3) == "three" and len(app.relay.syncs) > before


@scenario()
def a_connection_that_can_change_unnoticed_stores_no_result_of_its_own(app):
    decline_all(app)
    for parameters in {"url": app.site.pooler_url}, {"options": "-c search_path=missing,public"}:
        app.connect(**parameters)
        served(app)
        assert not any(from_store(app, NAME, 3) for _ in range(5))


@scenario()
def an_intermediary_that_could_use_a_replica_stores_no_result_of_its_own(app):
    """Like the relay, Pgpool-II passes the primary's process ID on, although it can send reads to a replica."""
    decline_all(app)
    info = app.site.database.info
    with Relay((info.host, info.port)) as relay:
        app.connect(port=relay.server_address[1])
        served(app)
        assert not any(from_store(app, NAME, 3) for _ in range(5))


@scenario(warm=False)
def a_session_that_has_changed_unnoticed_empties_the_store(app):
    """The default search_path begins with the role's own schema."""

    def short(command, reply):
        return edited(reply, max_staleness_ms=500) if command[0] == b"GCACHE.SESSION" else reply

    app.relay.tamper = short
    app.connect("other", user="tuned", options="-c pg_trgm.similarity_threshold=0.3")
    served(app)
    served(app, on="other")
    app.relay.tamper = lambda command, reply: declining(b"statement") if b"AFTER" in command else short(command, reply)
    app.site.database.execute("CREATE SCHEMA app CREATE VIEW items AS SELECT 3 AS id, text 'own' AS name")
    try:
        assert name(app, 3) == "own"
        time.sleep(0.5)
        assert (name(app, 3), name(app, 3, on="other")) == ("own", "three")
    finally:
        app.site.database.execute("DROP SCHEMA app CASCADE")


@scenario()
def results_that_are_never_read_again_stop_being_stored(app):
    decline_all(app)
    assert any(stops_storing(app, NAME, range(first, first + 408)) for first in FIRST_KEYS)
    # After so many misses, the Django hook begins no sync for the statement for a second.
    app.call("advance_clock", 1)
    # A busy machine can waste a fill.
    assert any(from_store(app, NAME, 3) for _ in range(2048))


@scenario()
def results_that_are_never_read_again_rarely_begin_a_sync(app):
    decline_all(app)

    def own_syncs(first):
        syncs, queries = len(app.relay.syncs), len(app.relay.afters)
        for key in range(first, first + 320):
            app.sql(NAME, key)
        # The other syncs precede a query, by which the hook learns whether gcache still declines.
        return len(app.relay.syncs) - syncs - (len(app.relay.afters) - queries)

    assert any(own_syncs(first) <= 2 for first in FIRST_KEYS)


@scenario(only="django")
def large_results_that_are_never_read_again_stop_being_stored_sooner(app):
    decline_all(app)
    stored(app, PADDED, 100_000)
    # All rounds together have fewer reads than a statement with small results may waste.
    assert any(stops_storing(app, PADDED, range(first, first + 67)) for first in (100_001, 100_101, 100_201))


@scenario(warm=False)
def a_result_keeps_its_age_and_the_groups_ttl(first):
    def aged(seconds):
        return queries_only(lambda reply: re.sub(rb":\d+\r\n$", b":%d\r\n" % seconds, reply))

    def without_ttl(command, reply):
        return edited(reply, ttl_ms=0) if command[0] == b"GCACHE.SESSION" else reply

    for tamper, is_stored in (aged(3600), False), (aged(3000), True), (without_ttl, False):
        with first.restart() as app:
            app.relay.tamper = tamper
            for _ in range(3):
                served(app)
            assert bool(app.count("store_hits")) == is_stored


@scenario(only="node", timeout=0.5)
def slow_replies_do_not_add_up_to_the_query_timeout(app):
    app.connect(query_timeout=1500)
    time.sleep(1)
    app.relay.tamper = lambda _, reply: time.sleep(0.4) or reply
    assert app.sql(PARTS.format("id = %s"), 0) == []


@scenario()
def a_statement_in_use_renews_its_recipe(app):
    """Otherwise gcache would remove a learned statement whose reads all hit in stores."""
    stored(app, NAME, 1)
    names = commands(app)
    app.call("advance_clock", 601)
    until("the recipe is requested", lambda: name(app) and "GCACHE.RECIPE" in names)


@scenario(mode="verify")
def verify_finds_a_stale_result_in_the_store(app):
    stored(app, NAME, 2)
    app.relay.tamper = syncs_only(lambda reply: edited(reply, tags=[]))
    value = rename_elsewhere(app)
    until("the mismatch is counted", lambda: name(app, 2) == value and app.count("mismatches"))


@scenario(mode="verify")
def verify_counts_a_commit_after_the_sync_as_no_mismatch(app):
    def read_around_a_commit():
        stored(app, NAME, 2)
        with app.scope():
            name(app, 2)
            value = rename_elsewhere(app)
            assert name(app, 2) == value
        return app.count("stale")

    until("a stale read is counted", read_around_a_commit)
    assert app.count("mismatches") == 0


@scenario()
def a_process_has_one_sync_in_flight(app):
    running, concurrent = threading.Lock(), []

    def delay(reply):
        concurrent.append(running.locked())
        with running:
            time.sleep(0.1)
        return reply

    app.relay.tamper = syncs_only(delay)
    app.call("start_scoped_reads", 10, NAME, [1])
    assert app.call("finish_reads") == [{"rows": [["one"]]}] * 10
    assert 0 < len(concurrent) < 10 and not any(concurrent), concurrent


@scenario(only="django")
def a_fork_during_another_threads_sync_does_not_block_the_child(app):
    app.call("fork_during_sync")


@scenario()
def a_sync_expires_250_ms_after_it_was_sent(app):
    stored(app, NAME, 2)
    values = []
    with app.scope():
        app.relay.tamper = syncs_only(lambda reply: values.append(rename_elsewhere(app)) or time.sleep(0.25) or reply)
        name(app)
        app.relay.tamper = None
        reflects(app, values[0])


@scenario()
def a_long_request_that_began_with_misses_syncs_again(app):
    stored(app, NAME, 1)
    decline_all(app)
    with app.scope():
        app.sql(NAME, 1000)
        time.sleep(0.3)
        assert from_store(app, NAME, 1)


@scenario()
def a_commit_of_the_process_during_a_sync_ends_it(app):
    with app.messages("rename_on_each_message") as peer:
        for value in "first", "second", "third":
            stored(app, NAME, 2)
            with app.scope():
                app.relay.tamper = syncs_only(
                    lambda it, value=value: peer.sendall(value.encode()) or peer.recv(64) and it
                )
                name(app)
                app.relay.tamper = None
                reflects(app, value)


@scenario()
def a_stored_result_does_not_hide_a_write_by_a_view(app):
    for begin in "SELECT 1", "BEGIN":
        rename_elsewhere(app)
        stored(app, NAME, 2)
        with app.scope():
            app.sql(begin)
            app.sql("SELECT * FROM writing_view")
            reflects(app, "by a view")
    app.sql("ROLLBACK")


@scenario()
def cheap_reads_between_uncached_ones_stop_syncing(app):
    """After two syncs, a request gets another only when the last one has expired."""
    stored(app, NAME, 1)
    for pause in 0, 0.02:
        before = len(app.relay.syncs)
        with app.scope():
            for _ in range(25):
                app.call("repeat", 1, [UNLISTED], [NAME, 1])
                time.sleep(pause)
        times = [arrived_at for _, arrived_at in app.relay.syncs[before:]]
        gaps = [later - earlier for earlier, later in itertools.pairwise(times[1:])]
        assert times and all(gap >= 0.25 for gap in gaps), (pause, gaps)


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


@scenario()
def the_store_is_unused_while_syncs_fail_and_valid_afterwards(app):
    stored(app, NAME, 2)
    app.relay.tamper = syncs_only(lambda _: b"$-1\r\n")
    value = rename_elsewhere(app)
    assert name(app, 2) == value and not from_store(app, NAME, 1) and not app.count("errors")
    app.relay.tamper = None
    stored(app, NAME, 1)
    assert name(app, 2) == value


@scenario()
def the_store_is_unused_while_syncs_are_rejected(app):
    stored(app, NAME, 2)
    app.relay.tamper = syncs_only(lambda _: b"-ERR unknown command 'GCACHE.SYNC'\r\n")
    value = rename_elsewhere(app)
    assert name(app, 2) == value and not from_store(app, NAME, 1) and app.count("errors")
    app.relay.tamper = None
    stored(app, NAME, 1)
    assert name(app, 2) == value


@scenario(warm=False)
def the_memory_of_a_store_stays_within_its_limit(app):
    for value_chars in 0, 30, 1000, 3000:
        limit = 2 << 20
        assert limit / 5 < app.call("store_memory", limit, 20_000, value_chars) <= limit, value_chars
