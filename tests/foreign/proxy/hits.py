"""Which reads are served, and that they have the rows and errors of a direct connection."""

import functools
import itertools
import re
import shlex

from testkit import until

from .site import COUNTER, EAGER, NAME, SLOW, also_stored, is_hit, scenario
from .wire import FLUSH, SYNC, Wire, bind, close, describe, error_code, execute, extended, parse, query

BY_ID = "SELECT id, name, note FROM items WHERE id = $1"
SHELF = "SELECT id FROM items WHERE shelf = 1 ORDER BY id"
LOCAL = "SELECT at, took, took::text, date_trunc('day', at) FROM items WHERE id = 2"


@also_stored
def each_drivers_batch_is_served(site):
    site.warm(NAME, extended(BY_ID, 1), SHELF)
    begin = [parse("BEGIN"), bind(), execute()]
    for steps in [
        [NAME],
        [extended(BY_ID, b"\0\2", types=[21], formats=[1], results=[1, 0, 1])],
        [[parse(BY_ID, "a"), describe("S", "a"), FLUSH], [bind(2, name="a", results=[1]), execute(), SYNC]],
        [[parse(BY_ID), describe("S"), FLUSH], [bind(None), execute(), SYNC]],
        [[parse(BY_ID, "a"), bind(3, name="a"), describe("S", "a"), execute(), close("P"), SYNC]],
        [begin + extended(BY_ID, 1), [describe(), execute(), SYNC], "COMMIT"],
        [[query("BEGIN"), *extended(BY_ID, 1)], "COMMIT"],
        [[parse(SHELF), bind(), execute(limit=3), SYNC]],
    ]:
        # The store cannot inspect a connection within a batch.
        site.compare([NAME] * site.is_storing + steps, served=1 + site.is_storing)
    site.compare(["BEGIN", [parse(SHELF), bind(), execute(limit=2), SYNC], [execute(), SYNC], "COMMIT"])


@also_stored
def a_read_with_constants_in_any_place_is_served(site):
    kind = "CASE WHEN id > 5 THEN 'big' ELSE 'small' END"
    reads = [
        "SELECT 'sales' AS kind, 4711 AS code, sum(shelf) FROM items",
        "SELECT sum(shelf) FROM items WHERE 4321 > items.id AND 2 = shelf",
        "SELECT count(*) FROM items WHERE substring(name from '[0-9]+$')::int = 7",
        "SELECT count(*) FROM items WHERE note IS DISTINCT FROM 'note 1' AND name <> $$it's$$",
        "SELECT 'item', id FROM items WHERE id = 1 UNION ALL SELECT 'price', id FROM prices WHERE id = 2",
        f"SELECT {kind}, count(*) FROM items GROUP BY {kind} ORDER BY 1",
        f"SELECT {kind}, count(*) FROM items GROUP BY ROLLUP({kind}, id) ORDER BY 1, 2",
        "SELECT DATE_TRUNC('MONTH', at) AS bucket, SUM(id) FROM items GROUP BY DATE_TRUNC('MONTH', at) ORDER BY 1",
        "SELECT DISTINCT name || ' of 47' FROM items ORDER BY name || ' of 47'",
    ]
    site.warm(*reads)
    site.compare(reads, served=len(reads))
    site.compare([it.replace("'big'", "'huge'", 1).replace("MONTH", "YEAR", 1).replace("4711", "47") for it in reads])


@scenario
def a_constant_keeps_its_meaning_in_every_plan(site):
    """gcache uses a generic plan only after about 20 loads."""
    reads = [
        "SELECT shelf, sum(id) FROM items WHERE id < {} GROUP BY ROLLUP(shelf, 10 * shelf) HAVING sum(id) > 10 * shelf",
        "SELECT id < 2 * id FROM large WHERE id = {} GROUP BY ROLLUP(id, 2 * id)",
        "SELECT ('0.1') BETWEEN (id / 20.0)::float4 AND (id / 20.0)::float8 FROM items WHERE id = 2 AND id < {}",
        "SELECT id FROM items WHERE shelf * 2500 > 1234 AND name || 'x' IN ('item 1x', 'b') AND id < {}",
    ]
    reads = [f"{it} ORDER BY 1" for it in reads]
    with site.connect() as wire, site.direct() as direct:
        until("all are analyzed", lambda: [is_hit(site.proxy, wire, it.format(10)) for it in reads][-1])
        for read in (it.format(number) for number in range(20, 80) for it in reads for _ in range(2)):
            assert sorted(wire.run(read)) == sorted(direct.run(read)), read


@scenario
def a_read_that_the_store_cannot_hold_is_looked_up_by_default(site):
    read = "SELECT count(*) AS described FROM large a, large b WHERE a.id <= $1 AND md5((a.id + b.id)::text) < 'a'"
    with site.own_proxy("--timeout=20s") as proxy, Wire(proxy.port) as wire:

        def is_served():
            for _ in range(10):
                wire.run([parse(read), describe("S"), FLUSH])
                assert not error_code(wire.run([bind(1), execute(), SYNC]))
            return proxy.outcomes()["hit"]

        until("it is a hit", is_served)


@also_stored
def a_read_sees_every_earlier_commit(site):
    site.warm(COUNTER)
    with site.connect() as reader, site.direct() as writer:
        writer.run("SET synchronous_commit = off")
        reader.run("BEGIN")
        before = site.proxy.outcomes()
        for number in [*range(1, 200), 0]:
            writer.run(f"UPDATE counters SET n = {number} WHERE id = 1")
            assert [reader.value(COUNTER), reader.value(COUNTER)] == [str(number)] * 2
        assert (site.proxy.outcomes() - before)["hit"]


@also_stored
def a_transaction_is_served_until_it_writes(site):
    site.warm(COUNTER)
    for write in "UPDATE counters SET n = 5 WHERE id = 1", "SELECT count_up()":
        site.compare(["BEGIN", COUNTER, write, COUNTER, "ROLLBACK", COUNTER], served=2)
    site.compare(["BEGIN", "SAVEPOINT a", "SELECT count_up()", "RELEASE a", COUNTER, "SELECT 1 / 0", COUNTER])
    site.compare([[parse("SELECT count_up()"), bind(), execute(), *extended(COUNTER)]])
    with site.connect() as wire:
        wire.run("BEGIN ISOLATION LEVEL REPEATABLE READ")
        assert wire.value(COUNTER) == "0"
        site.sql("UPDATE counters SET n = 1")
        assert wire.value(COUNTER) == "0"
    site.sql("UPDATE counters SET n = 0")


@also_stored
def a_session_that_differs_gets_its_own_rows(site):
    third = "SELECT id::float8 / 3 FROM items WHERE id = 1"
    site.warm(NAME, third, LOCAL)
    for steps in [
        ["SELECT use_other()", NAME],
        ["SET search_path = other", "BEGIN", "SET LOCAL search_path = public", NAME, "COMMIT", NAME],
        ["CREATE TEMP TABLE items AS SELECT 1 AS id, 'temporary' AS name", [parse(NAME), bind(), execute(), SYNC]],
        ["SELECT * FROM rounded", third],
        ["SET DateStyle = German", LOCAL],
        ["SET client_encoding = LATIN1", NAME],
        ["SET search_path = nowhere", NAME],
    ]:
        site.compare([NAME, *steps], served=1)


@also_stored
def the_settings_of_rails_and_jdbc_are_served(site):
    site.warm(LOCAL)
    for settings in [
        "SET client_min_messages = warning; SET intervalstyle = iso_8601; SET SESSION timezone TO 'UTC'",
        "SET extra_float_digits = 3; SET application_name = 'JDBC'; SET TimeZone = 'Asia/Kolkata'; SET DateStyle = ISO",
        "SET intervalstyle = sql_standard; SET statement_timeout = '1min'; SET app.tenant = '7'",
    ]:
        site.compare([settings, LOCAL, LOCAL, "RESET ALL", LOCAL], served=3)
    # The literal is converted when the statement is prepared.
    since = "SELECT count(*) FROM items WHERE at > '2025-01-12 03:00'"
    site.warm(since)
    site.compare([[parse(since, "a"), SYNC], "SET TimeZone = 'Asia/Tokyo'", [bind(name="a"), execute(), SYNC]])


@also_stored
def errors_and_notices_come_from_the_database(site):
    divide, long = "SELECT 6 / (id - $1) FROM items WHERE id = 1", f"SELECT name AS {'n' * 70} FROM items"
    # The store keeps no reply with a notice.
    site.warm(extended(divide, 0), extended(BY_ID, 1), *[extended(long)] * (not site.is_storing))
    for step in extended(divide, 1), extended(BY_ID, "x"), extended(BY_ID), extended(BY_ID, 1, results=[2]), long:
        site.compare([step, "BEGIN", step, NAME, "ROLLBACK"])
    site.compare(
        [extended(BY_ID, 40000, types=[21]), extended(BY_ID, b"\0", formats=[1]), BY_ID, [bind(name="x"), SYNC]]
    )


@also_stored
def simple_queries_between_an_error_and_its_sync_are_skipped(site):
    def play(wire, first, skipped, last):
        wire.run(first)
        wire.send(parse("SELEC"), query("BEGIN"), query(NAME))
        error = wire.receive()
        wire.send(*skipped, SYNC)
        return error, wire.until_ready(), wire.run(last)

    site.warm(NAME, extended(COUNTER))
    for steps in [
        (NAME, [query("UPDATE counters SET n = 7")], COUNTER),
        (extended(COUNTER), [], [bind(), execute(), SYNC]),
    ]:
        with site.connect() as wire, site.direct() as direct:
            until("the read is a hit", functools.partial(is_hit, site.proxy, wire, NAME))
            until("the first step is a hit", functools.partial(is_hit, site.proxy, wire, steps[0]))
            assert play(wire, *steps) == play(direct, *steps)


@scenario
def a_slow_read_is_declined_if_its_values_never_repeat(site):
    """Most loads take longer than their mean, as if the application's own executions were slower."""
    numbers = itertools.count(10_000)

    def is_declined():
        before = proxy.outcomes()
        for size in 24, 24, 12, 24, 24, 12:
            assert wire.value(f"{SLOW.format(size)} AND b.id <> {next(numbers)}")
        return (proxy.outcomes() - before)["declined"] == 6

    with site.own_proxy("--timeout=20s") as proxy, Wire(proxy.port) as wire:
        until("it has been loaded", lambda: not is_declined() and proxy.outcomes()["miss"])
        # A cost that was measured during a busy period lasts a minute.
        until("it is declined", is_declined, timeout_seconds=150)


@scenario
def only_reads_that_are_slower_than_a_hit_are_looked_up(site):
    cheap, slow = "SELECT shelf AS cheap FROM items WHERE id = 1", SLOW.format(100)
    with site.own_proxy("--timeout=20s") as proxy, Wire(proxy.port) as wire:
        until("the slow read is a hit", lambda: is_hit(proxy, wire, slow))
        assert not proxy.outcomes()["direct"]

        def is_relayed():
            before = proxy.outcomes()
            for _ in range(200):
                wire.run(cheap)
            return (proxy.outcomes() - before)["direct"] > 180

        # A busy machine can make it look slow for a while.
        until("the cheap read is relayed", is_relayed)

        def is_reported():
            statements = site.gcache.control("group", "report", "app")["statements"]
            return [it for it in statements if "md5" in (it["sql"] or "") and it["hits"]]

        until("the report has the hit", is_reported)


@scenario
def verify_compares_without_serving(site):
    site.warm(NAME, SHELF)
    with site.own_proxy(*EAGER, "--verify") as proxy, Wire(proxy.port) as wire:

        def compared(result):
            return proxy.metric("compared_reads_total", result=result)

        until(
            "results are equal",
            lambda: wire.run(NAME) and wire.run(extended(SHELF, results=[1])) and compared("equal") > 3,
        )
        # The change stream omits a transaction's rows while their table is unpublished. The guard would report that.
        guard = "SELECT format('ALTER EVENT TRIGGER %I {}', evtname) FROM pg_event_trigger \\gexec\n".format
        rename = f"BEGIN; {guard('DISABLE')} ALTER PUBLICATION gcache DROP TABLE items;"
        rename += "UPDATE items SET name = '{}' WHERE id = 1; ALTER PUBLICATION gcache ADD TABLE items;"
        rename += f"{guard('ENABLE ALWAYS')} COMMIT"

        def finds_mismatch():
            assert not proxy.outcomes()["hit"]
            count = proxy.outcomes()["verified-hit"]
            until("a read would be a hit", lambda: wire.run(NAME) and proxy.outcomes()["verified-hit"] > count)
            site.sql(rename.format(name := f"hidden {count}"))
            assert wire.value(NAME) == name
            site.sleep(0.2)
            return compared("mismatch")

        try:
            until("a mismatch is found", finds_mismatch)
        finally:
            site.sql("UPDATE items SET name = 'item 1' WHERE id = 1")
        site.wait_for_log(proxy.name, r"differs from the database.*SELECT name FROM items WHERE id = \$1")


@scenario
def the_printed_command_and_url_work(site):
    [command] = re.findall(r"^  gcache (proxy .*)", site.instructions, re.MULTILINE)
    assert shlex.split(command) == ["proxy", "--upstream", site.upstream, "--group", "app", "--token-file", "app.token"]
    [url] = re.findall(r"DATABASE_URL='?(postgres://[^\s']+)", site.instructions)
    url = url.replace(":9432", f":{site.proxy.port}").replace("PASSWORD", "gcache")
    assert site.run("psql", "-XAtc", NAME, url).stdout == "item 1\n"


@also_stored
def a_migration_is_never_hidden(site):
    everything = "SELECT * FROM migrated WHERE id = 1"
    prepared = [bind(name="a"), execute(), SYNC]
    site.sql("ALTER TABLE migrated DROP IF EXISTS price, ALTER name TYPE text")
    site.warm(everything)
    with site.connect() as wire, site.direct() as direct:
        wire.run([parse(everything, "a"), SYNC])
        for migration in "ADD price int DEFAULT 3", "ALTER name TYPE varchar(9)", "ALTER name TYPE varchar(20)":
            direct.run(f"ALTER TABLE migrated {migration}")
            assert wire.run(everything) == direct.run(everything)
            assert error_code(wire.run(prepared)) == "0A000"
        site.warm(everything)
        # The columns stay the same.
        wire.run("ALTER TABLE migrated ALTER price TYPE int USING price + 1")
        assert wire.run(everything) == direct.run(everything)
        site.warm(everything)
        direct.run("""CREATE TABLE replacement (LIKE migrated); INSERT INTO replacement VALUES (1, 'new', 0);
            ALTER TABLE migrated RENAME TO former; ALTER TABLE replacement RENAME TO migrated""")
        assert wire.run(everything) == direct.run(everything)
        direct.run("DROP TABLE migrated; ALTER TABLE former RENAME TO migrated")


@scenario
def only_committed_ddl_on_shared_objects_pauses_lookups(site):
    site.sql("CREATE DATABASE elsewhere OWNER app")
    with site.own_proxy(*EAGER) as proxy, Wire(proxy.port) as wire, Wire(proxy.port, database="elsewhere") as other:
        site.warm(NAME, proxy=proxy)

        def is_paused():
            before = proxy.outcomes()["unavailable"]
            with Wire(proxy.port) as reader:
                reader.run(NAME)
            return proxy.outcomes()["unavailable"] > before

        for session, steps in [
            (wire, ["BEGIN", "CREATE TABLE undone ()", "ROLLBACK"]),
            (wire, ["BEGIN", 'CREATE TEMP TABLE IF NOT EXISTS "Own" ()', 'DROP TABLE IF EXISTS "Own"', "COMMIT"]),
            (wire, ["CREATE TEMPORARY TABLE own AS SELECT 1", extended("DROP TABLE own")]),
            (other, ["CREATE TABLE items ()"]),
        ]:
            assert not any(error_code(session.run(it)) for it in steps)
            assert not is_paused(), steps
        for steps in [
            ["BEGIN", "CREATE TABLE own ()", "SAVEPOINT a", "ROLLBACK TO a", "COMMIT"],
            ["BEGIN", "CREATE TEMP TABLE own ()", "ROLLBACK", "DROP TABLE own"],
            ["CREATE TEMP TABLE own AS SELECT 1; CREATE TABLE kept ()"],
        ]:
            site.warm(NAME, proxy=proxy)
            assert not any(error_code(wire.run(it)) for it in steps)
            assert is_paused(), steps
        site.wait_for_log(proxy.name, "changed the schema")
    site.sql("DROP TABLE kept")


@also_stored
def a_change_that_the_output_of_xml_omits_ends_the_hits(site):
    reads = [f"SELECT {it}::text FROM prices WHERE id = 1 ORDER BY id" for it in ("page", "pages[1]", "part")]
    update = "UPDATE prices SET page = x, pages = ARRAY[x], part = x FROM CAST('{}<a/>' AS xml) x"
    site.sql(f"""SET ROLE app; CREATE DOMAIN page AS xml;
        ALTER TABLE prices ADD page xml, ADD pages xml[], ADD part page, REPLICA IDENTITY FULL; {update.format("")}""")
    try:
        site.warm(*reads)
        site.sql(update.format('<?xml version="1.0"?>'))
        with site.connect() as wire:
            assert [wire.value(it) for it in reads] == ['<?xml version="1.0"?><a/>'] * 3
    finally:
        site.sql("ALTER TABLE prices DROP page, DROP pages, DROP part, REPLICA IDENTITY DEFAULT; DROP DOMAIN page")
