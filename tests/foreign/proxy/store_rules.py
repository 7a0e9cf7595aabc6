"""Which reads the store serves, and that it keeps nothing that another session must not get."""

import functools
import itertools
import threading

from testkit import until

from .relaying import memory_bytes
from .site import COUNTER, NAME, STORING, is_hit, scenario
from .wire import SYNC, Wire, bind, describe, error_code, execute, extended, parse, query, rows

DENIED = "42501"
# Enough for a read to be stored, if it can be.
REPEATS = 8

DETERMINISTIC = [
    "SELECT 'label' AS kind, 1.50, true, NULL, name FROM items WHERE id = 1",
    "SELECT DATE_TRUNC('MONTH', at), to_char(at, 'TMMonth'), extract(year FROM at) FROM items ORDER BY id",
    "SELECT at::date, at AT TIME ZONE 'Asia/Tokyo', took * 2 FROM items WHERE at > '2025-02-01' ORDER BY id LIMIT 3",
    "SELECT name::bytea, id::float8 / 3, id::money, ARRAY[id, shelf], int4range(id, 20), point(id, 1) FROM items",
    "SELECT json_agg(i ORDER BY id), string_agg(name, ', ' ORDER BY id) FROM items i",
    "SELECT i FROM items i WHERE name LIKE 'item%' AND id IN (1, 2) AND note IS NOT NULL ORDER BY id",
    "WITH RECURSIVE up AS (SELECT id FROM items WHERE id = 1 UNION SELECT id + 1 FROM up WHERE id < 5) TABLE up",
    "SELECT id, rank() OVER (PARTITION BY shelf ORDER BY id) FROM items UNION ALL SELECT id, n FROM counters",
    "SELECT * FROM large_shelves ORDER BY shelf",
    "SELECT count(*) FROM events e JOIN prices p USING (id) WHERE EXISTS (SELECT FROM pay o WHERE o.id = e.id)",
    "SELECT * FROM typed WHERE of_citext = 'A' OR of_mood = 'sad'",
    "SELECT name FROM items WHERE to_tsvector(name) @@ to_tsquery('item') ORDER BY id",
    "SELECT name FROM items WHERE id = 404",
]

VARYING = [
    "SELECT now(), id FROM items WHERE id = 1",
    "SELECT current_timestamp, id FROM items WHERE id = 1",
    "SELECT random(), id FROM items WHERE id = 1",
    "SELECT age(at), id FROM items WHERE id = 1",
    "SELECT 'now'::timestamptz, id FROM items WHERE id = 1",
    "SELECT ('n' || 'ow')::timestamptz, id FROM items WHERE id = 1",
    r"SELECT E'\tnow'::timestamptz, id FROM items WHERE id = 1",
    "SELECT 'no'\n'w'::timestamptz, id FROM items WHERE id = 1",
    "SELECT (name).timestamptz FROM items WHERE id = 404",
    "SELECT d::date FROM (SELECT NULL AS d UNION ALL SELECT name FROM items WHERE id = 404) u",
    extended("SELECT $1::timestamptz, id FROM items WHERE id = 1", "now"),
    "SELECT current_setting('application_name'), id FROM items WHERE id = 1",
    "SELECT * FROM named_items",
    "SELECT pg_backend_pid(), id FROM items WHERE id = 1",
    "SELECT ctid, xmax FROM items WHERE id = 1",
    "SELECT id FROM items TABLESAMPLE BERNOULLI (50)",
    "SELECT id FROM items WHERE id = 1 FOR SHARE",
    "SELECT stable_count(), id FROM items WHERE id = 1",
    "SELECT i.labelled FROM items i WHERE id = 1",
    "SELECT relpages FROM pg_class, items WHERE relname = 'items'",
    "SELECT last_value FROM numbers",
    "SELECT * FROM unlogged",
    "SELECT * FROM other.items",
]
SOURCES = """SET ROLE app;
    CREATE VIEW named_items AS SELECT current_setting('application_name'), id FROM items;
    CREATE FUNCTION stable_count() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN max(n) FROM counters; END';
    CREATE FUNCTION labelled(items) RETURNS int STABLE RETURN stable_count();
    CREATE SEQUENCE numbers; CREATE UNLOGGED TABLE unlogged (id int)"""


def is_never_a_hit(site, wire, step):
    return not any(is_hit(site.proxy, wire, step) for _ in range(REPEATS))


@scenario
def any_deterministic_read_is_served_with_any_settings(site):
    settings = "SET DateStyle = German; SET bytea_output = escape; SET extra_float_digits = -3; SET TimeZone = 'Iran'"
    with site.storing():
        for setup in "RESET ALL", settings, "SET search_path = hidden, public; SET enable_seqscan = off":
            with site.connect() as wire, site.direct() as direct:
                assert wire.run(setup) == direct.run(setup)
                for step in [*DETERMINISTIC, *(extended(it, results=[1]) for it in DETERMINISTIC)]:
                    until(f"{step} is a hit", lambda step=step: is_hit(site.proxy, wire, step))
                    assert wire.run(step) == direct.run(step), (setup, step)


@scenario
def a_read_that_can_vary_is_never_served(site):
    site.sql(SOURCES)
    try:
        with site.storing(), site.connect() as wire:
            site.warm(NAME)
            served = [it for it in VARYING if not is_never_a_hit(site, wire, it)]
            assert not served, served
            reasons = {it["sql"]: it["reason"] for it in site.proxy.report()["store"]["statements"]}
            assert "not deterministic" in reasons["SELECT * FROM named_items"], reasons
            assert "gcache setup" in reasons["SELECT * FROM other.items"], reasons
    finally:
        site.sql("""DROP VIEW named_items; DROP FUNCTION labelled, stable_count; DROP SEQUENCE numbers;
            DROP TABLE unlogged""")


@scenario
def a_private_view_of_the_data_is_neither_stored_nor_served(site):
    for number, private in enumerate(
        [
            ["BEGIN", "SELECT count_up()"],
            ["BEGIN", "SAVEPOINT a", "SELECT count_up()", "RELEASE a"],
            ["BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT 1"],
            ["SET default_transaction_isolation = serializable"],
            ["CREATE TEMP TABLE counters AS SELECT 1 AS id, -1 AS n"],
        ]
    ):
        with site.storing(), site.connect() as wire, site.connect() as other, site.direct() as direct:
            # A read of the same shape has the proxy inspect the table.
            for it in wire, other:
                until("a read is a hit", lambda it=it: is_hit(site.proxy, it, "SELECT n FROM counters WHERE id = 2"))
            assert not any(error_code(wire.run(it)) for it in private)
            if "count_up" not in str(private):
                direct.run(f"UPDATE counters SET n = {10 + number}")
            own = wire.value(COUNTER)
            assert is_never_a_hit(site, wire, COUNTER), private
            assert other.value(COUNTER) == direct.value(COUNTER), private
            until("the read is a hit", lambda: is_hit(site.proxy, other, COUNTER))
            assert is_never_a_hit(site, wire, COUNTER) and wire.value(COUNTER) == own, private
    site.sql("UPDATE counters SET n = 0")


@scenario
def each_role_and_search_path_has_its_own_entries(site):
    pay, slips = "SELECT amount FROM pay WHERE id = 1", "SELECT * FROM payslips"
    with site.storing():
        site.warm(pay, slips, NAME)
        expected = site.compare([NAME, pay, slips] * REPEATS, user="guest", served=1)
        assert [error_code(it) for it in expected[:3]] == [None, DENIED, DENIED]
        for change in "SET ROLE guest", "SELECT run('SET ROLE guest')", "SELECT use_other()":
            site.compare([*[pay, NAME] * 2, change, *[pay, NAME] * REPEATS], served=3)


@scenario
def a_view_needs_its_owners_privileges_now(site):
    """A change of roles never reaches the change stream."""
    read = "SELECT * FROM lent"
    site.sql("""CREATE ROLE lender IN ROLE guest; CREATE VIEW lent AS SELECT name FROM items;
        ALTER VIEW lent OWNER TO lender; GRANT SELECT ON lent TO app""")
    try:
        with site.storing(), site.connect() as wire:
            until("the read is a hit", lambda: is_hit(site.proxy, wire, read))
            site.sql("REVOKE guest FROM lender")
            assert error_code(wire.run(read)) == DENIED
    finally:
        site.sql("DROP VIEW lent; DROP ROLE lender")


@scenario
def a_commit_during_an_execution_is_not_hidden(site):
    read = "SELECT max(n) FROM counters, large WHERE md5((n + large.id)::text) > ''"
    with site.storing(), site.connect() as wire, site.direct() as writer:
        until("the read is a hit", lambda: is_hit(site.proxy, wire, read))
        for number in range(1, 40):
            writer.run(f"UPDATE counters SET n = {2 * number - 1}")
            wire.send(query(read))
            site.sleep(number / 4_000)
            writer.run(f"UPDATE counters SET n = {2 * number}")
            wire.until_ready()
            assert [wire.value(read) for _ in range(4)] == [str(2 * number)] * 4
    site.sql("UPDATE counters SET n = 0")


@scenario
def each_kind_of_write_ends_the_hits(site):
    total = "SELECT coalesce(sum(n), 0) FROM events"
    with site.storing(), site.connect() as wire, site.direct("postgres") as direct:
        for steps in [
            ["INSERT INTO early_events VALUES (50, 1)"],
            ["BEGIN", "SAVEPOINT a", "UPDATE events SET n = n + 1", "RELEASE a", "COMMIT"],
            ["BEGIN", "DELETE FROM events WHERE id = 50", "PREPARE TRANSACTION 'a'", "COMMIT PREPARED 'a'"],
            ["SET session_replication_role = replica", "UPDATE events SET n = n + 1", "RESET ALL"],
            ["TRUNCATE events"],
            ["SET synchronous_commit = off", "INSERT INTO events SELECT n, n FROM generate_series(1, 9) n"],
        ]:
            before = direct.value(total)
            for step in steps:
                if "COMMIT PREPARED" in step or step is steps[0]:
                    until("the read is a hit", lambda: is_hit(site.proxy, wire, total))
                assert not error_code(replies := direct.run(step)), replies
            assert before != wire.value(total) == direct.value(total), steps


@scenario
def a_stored_secret_is_current(site):
    read = "SELECT password AS stored_secret FROM users"
    with site.storing(), site.connect() as wire:
        for password in "changed", "hunter2":
            until("the read is a hit", lambda: is_hit(site.proxy, wire, read))
            site.sql(f"UPDATE users SET password = '{password}'")
            assert wire.value(read) == password


@scenario
def commits_that_the_stream_omits_only_delay_hits(site):
    site.sql("CREATE DATABASE aside")
    with site.storing(), site.connect() as wire, site.direct() as direct:
        with site.direct("postgres", database="aside") as aside:
            for session, write in [
                (aside, "CREATE TABLE notes AS SELECT 1"),
                (direct, "UPDATE other.items SET name = name"),
                (direct, "BEGIN; UPDATE counters SET n = 5; ROLLBACK"),
                (direct, "SELECT pg_current_xact_id()"),
            ]:
                until("the read is a hit", lambda: is_hit(site.proxy, wire, COUNTER))
                assert not error_code(session.run(write))
            until("the read is a hit", lambda: is_hit(site.proxy, wire, COUNTER))
            assert wire.value(COUNTER) == "0"
    site.sql("DROP DATABASE aside")


@scenario
def a_probe_that_a_client_has_replaced_gains_nothing(site):
    listing = "SELECT name, statement FROM pg_prepared_statements WHERE statement ~ 'has_table_privilege..[0-9]'"
    for replace in [
        lambda name, text: f"DEALLOCATE {name}; PREPARE {name} AS {text}",
        lambda name, text: extended("SELECT run($1), run($2)", f"DEALLOCATE {name}", f"PREPARE {name} AS {text}"),
        lambda name, text: [("C", b"S" + name.encode() + b"\0"), parse(text, name), SYNC],
    ]:
        with site.storing(), site.connect("guest") as wire:
            until("the read is a hit", lambda: is_hit(site.proxy, wire, NAME))
            [[name, text]] = rows(wire.run(listing))
            forged = text.decode().replace("SELECT pg_catalog.has_table", "SELECT true OR pg_catalog.has_table")
            assert forged != text.decode() and not error_code(wire.run(replace(name.decode(), forged)))
            site.sql("REVOKE pg_read_all_data FROM guest; REVOKE SELECT ON items FROM guest")
            try:
                assert [error_code(wire.run(NAME)) for _ in range(REPEATS)] == [DENIED] * REPEATS
            finally:
                site.sql("GRANT SELECT ON items TO guest")


@scenario
def a_round_that_the_server_has_skipped_leaves_no_other_probe(site):
    allowed = "SELECT price FROM prices WHERE id = 1"
    site.sql("GRANT SELECT ON prices TO visitor; GRANT SELECT ON counters TO guest")
    with site.storing(), site.direct() as owner:
        site.warm(allowed, extended(COUNTER), user="visitor")
        with site.connect("visitor") as wire:
            wire.run("SET lock_timeout = '100ms'")
            until("the read is a hit", lambda: is_hit(site.proxy, wire, allowed))
            # After this failure, the proxy reuses the names of its statements.
            owner.run("BEGIN; LOCK prices")
            assert error_code(wire.run(allowed)) == "55P03"
            owner.run("ROLLBACK")
            assert error_code(wire.run([parse("SELECT FROM missing", "a"), *extended(COUNTER)]))
            site.sql("REVOKE guest FROM visitor")
            try:
                assert [error_code(wire.run(extended(COUNTER))) for _ in range(REPEATS)] == [DENIED] * REPEATS
            finally:
                site.sql("GRANT guest TO visitor; REVOKE ALL ON prices, counters FROM visitor, guest")


@scenario
def a_batch_that_has_failed_after_a_restored_statement_executes_nothing(site):
    """A hit leaves the server without the unnamed statement, which the proxy parses again for the `Describe`."""
    text = "SELECT name FROM items WHERE id = $1"
    site.warm(extended(text, 1))
    with site.storing(), site.connect() as wire, site.direct() as direct:
        for each in wire, direct:
            each.run([parse("SELECT $1::int", "taken"), SYNC])
        for number in range(100, 100 + REPEATS):
            until("the read is a hit", lambda: is_hit(site.proxy, wire, extended(COUNTER)))
            direct.run(extended(COUNTER))
            batch = [describe("S"), parse(text, "taken"), bind(number, name="taken"), describe(), execute(), SYNC]
            assert wire.run(batch) == direct.run(batch)


@scenario
def unrelated_ddl_keeps_the_entries(site):
    read = "SELECT name || note AS kept FROM items WHERE id = 1"
    executions = "SELECT sum(calls) FROM pg_stat_statements WHERE query ~ '^SELECT name .. note AS kept'"
    with site.storing("--no-prepare"), site.connect() as wire:

        def is_kept():
            until("the read is a hit", lambda: is_hit(site.proxy, wire, read))
            before = site.sql(executions)
            site.sql("CREATE TABLE unrelated (); DROP TABLE unrelated")
            site.warm(COUNTER)
            return is_hit(site.proxy, wire, read) and before and site.sql(executions) == before

        until("the entry outlasts a migration", is_kept)


@scenario
def a_read_that_waits_for_a_lock_can_be_cancelled_or_time_out(site):
    with site.storing(), site.connect() as wire, site.direct() as other:
        is_waiting = functools.partial(site.sql, f"SELECT 1 FROM pg_locks WHERE pid = {wire.pid} AND NOT granted")
        for begin, status in ("SELECT 1", b"I"), ("BEGIN", b"E"):
            for timeout, code in ("0", "57014"), ("100", "55P03"):
                until("the read is a hit", lambda: is_hit(site.proxy, wire, COUNTER))
                assert other.run("BEGIN; LOCK counters") and wire.run(f"SET lock_timeout = {timeout}; {begin}")
                if timeout == "0":
                    threading.Thread(target=lambda: until("it waits", is_waiting) and wire.cancel()).start()
                replies = wire.run(COUNTER)
                assert (error_code(replies), replies[-1]) == (code, ("Z", status)), replies
                assert other.run("ROLLBACK") and not error_code(wire.run("ROLLBACK; RESET ALL"))


@scenario
def the_store_stays_within_its_size(site):
    size, read = 4 << 20, "SELECT repeat(name, 10000), $1 FROM items WHERE id = 1"
    with site.storing("--store-size=4MiB") as proxy, site.connect() as wire:
        wire.run([parse(read, "a"), SYNC])
        steps = [[bind(it, name="a"), execute(), SYNC] for it in range(10 * size // 60_000)]
        until("a read is a hit", lambda: is_hit(proxy, wire, steps[0]))
        before = memory_bytes(proxy)
        for step in steps:
            assert wire.run(step) == wire.run(step) == wire.run(step)
        assert proxy.outcomes()["hit"] > len(steps) / 4
        until("the size is published", lambda: size / 2 < proxy.metric("store_bytes") <= size)
        assert memory_bytes(proxy) - before < 4 * size
        assert is_never_a_hit(site, wire, "SELECT repeat(name, 500000) FROM items WHERE id = 1")


@scenario
def verify_finds_a_hidden_write(site):
    """No event trigger runs, so gcache notices it only at its next check. The other write has the stream report it."""
    publish = "UPDATE pg_publication SET pubupdate = {}".format
    hide = f"{publish('false')}; UPDATE counters SET n = n + 1; {publish('true')}; UPDATE pay SET amount = amount"
    with site.storing("--verify") as proxy, site.connect() as wire, site.direct("postgres") as admin:

        def compared(result):
            assert wire.value(COUNTER) == admin.value(COUNTER)
            return proxy.metric("compared_reads_total", result=result)

        def finds_mismatch():
            count = compared("equal")
            until("results are equal", lambda: compared("equal") > count)
            assert not error_code(admin.run(hide))
            return any(compared("mismatch") for _ in range(3))

        until("a mismatch is found", finds_mismatch)
        assert not proxy.outcomes()["hit"]
        site.wait_for_log(proxy.name, "differs from the database.*FROM counters")
    site.sql("UPDATE counters SET n = 0")


@scenario
def with_default_flags_a_fast_read_stays_on_the_host(site):
    """It takes several times as long as a probe, and less than a load by gcache is worth."""
    read = "SELECT count(*) AS local_only FROM large WHERE id::text LIKE '%1%'"
    with site.own_proxy() as proxy, Wire(proxy.port) as wire:
        until("it is stored", lambda: all(wire.value(read) for _ in range(50)) and proxy.metric("store_hits_total"))
        report = site.run(site.executable, "proxy", "report", f"--port={proxy.port}").stdout
        assert "local_only" in report and "%1%" not in report, report
    with site.own_proxy(*STORING, "--store-size=0") as proxy:
        assert proxy.report().get("store") is None


@scenario
def a_slow_statement_is_stored_at_its_first_execution_if_its_values_repeat(site):
    """Each value is read twice, so only a first reply can give a hit."""
    text = "SELECT sum(l.id + n) FROM large l, counters c WHERE c.id = 1 AND l.id * length(md5(l.id::text)) <> 96 / {}"
    values = itertools.count(1)

    def hits(form):
        before = proxy.metric("store_hits_total")
        for step in map(form, itertools.islice(values, 8)):
            assert wire.run(step) == wire.run(step) == direct.run(step)
        return proxy.metric("store_hits_total") > before

    with site.own_proxy() as proxy, Wire(proxy.port) as wire, site.direct() as direct:
        for form, malformed in [
            (text.format, text.format("$1")),
            (functools.partial(extended, text.format("$1")), extended(text.format("$1"), 1, 2)),
        ]:
            for begin in "SELECT", "BEGIN":
                for failing in form(0), form("'x'"), malformed:
                    assert wire.run(begin) == direct.run(begin)
                    until("a second read is a hit", functools.partial(hits, form))
                    assert error_code(expected := direct.run(failing)) and wire.run(failing) == expected
                    for step in form(next(values)), "ROLLBACK":
                        assert wire.run(step) == direct.run(step)
        until("a second read is a hit", functools.partial(hits, form))
        first = wire.value(step := form(next(values)))
        site.sql("UPDATE counters SET n = 1")
        assert wire.value(step) == direct.value(step) != first
    site.sql("UPDATE counters SET n = 0")


@scenario
def a_partition_with_a_row_filter_is_not_stored(site):
    read = "SELECT max(n) AS filtered FROM events"
    site.sql("ALTER PUBLICATION gcache ADD TABLE early_events WHERE (id > 50)")
    try:
        with site.storing(), site.connect() as wire:
            site.warm(NAME)
            assert is_never_a_hit(site, wire, read)
    finally:
        site.sql("ALTER PUBLICATION gcache DROP TABLE early_events")


@scenario
def a_constant_that_was_parsed_with_other_settings_reaches_no_other_session(site):
    run = [bind(name="a"), execute(), SYNC]
    for read, change in [
        ("SELECT count(*) FROM items WHERE at >= '2025-01-12 05:00 IST'", "SET timezone_abbreviations = 'India'"),
        ("SELECT ('{NULL}'::text[])[1] IS NULL FROM items WHERE id = 1", "SET array_nulls = off"),
    ]:
        with site.storing(), site.connect() as early, site.connect() as late:
            site.warm(NAME)
            assert early.run([parse(read, "a"), SYNC]) and early.run(change)
            assert late.run(change) and late.run([parse(read, "a"), SYNC])
            assert not {early.value(run) for _ in range(REPEATS)} & {late.value(run) for _ in range(REPEATS)}


@scenario
def a_pooled_client_gets_its_own_rows_and_hits(site):
    with site.storing("--pool"):
        site.warm(NAME)
        for steps in ["SELECT use_other()"], ["SET ROLE guest"], ["DISCARD ALL"], ["BEGIN", "SELECT count_up()"]:
            site.compare([*steps, *[NAME] * REPEATS])
            site.compare([NAME] * REPEATS, served=REPEATS // 2)
