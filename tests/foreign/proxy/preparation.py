"""A proxy without a group prepares repeated reads, keeps their protocol, and makes nothing worse."""

import itertools
import os
import time

from testkit import HOST, Postgres, Relay, Supervisor, run, start_pgbouncer, until

from .pairs import (
    FORMS,
    OPENINGS,
    PREPARED,
    REPEATS,
    Lab,
    Pair,
    hidden,
    is_prepared,
    prepared_runs,
    send,
    simple,
    succeed,
    unnamed,
    warm,
)
from .site import NAME, scenario
from .wire import SYNC, Wire, bind, close, describe, encode, error_code, execute, extended, parse, query

READ = "SELECT * FROM t WHERE id > $1"
# Stands for the prepared read in a script.
R = object()
FORGET = hidden("DEALLOCATE ALL")
PORTAL = [parse("TABLE u"), bind(), execute(limit=1), SYNC]
FETCH = [execute(limit=1), SYNC]
SCRIPTS = [
    [FORGET, R, R],
    ["BEGIN", FORGET, R, R],
    [*OPENINGS[2], R, FORGET, R, "SELECT count(*) FROM kept.log WHERE xmin = pg_current_xact_id()::xid"],
    ["DISCARD ALL", R],
    [R, [bind(3), execute(), SYNC], R, [describe("S"), SYNC], R, [close("S"), bind(3), execute(), SYNC]],
    [extended("DELETE FROM u WHERE id = $1", 0), R, [bind(3), execute(), SYNC]],
    ["BEGIN", extended("DELETE FROM u WHERE id = $1", 0), R, [bind(3), execute(), SYNC]],
    ["BEGIN", PORTAL, R, FETCH],
    ["BEGIN", [parse("TABLE u"), bind(portal="p"), SYNC], R, [execute("p"), SYNC]],
    ["BEGIN", [parse(READ), bind(0), describe(), execute(limit=1), SYNC], FETCH, [execute(), SYNC], FETCH],
    [[parse(READ), bind(0), execute(limit=2), SYNC], FETCH],
    [extended(READ, b"\0\0\0\2", formats=[1], results=[1]), extended(READ, None), extended(READ, 1, results=[1, 0])],
    ["BEGIN", "SAVEPOINT s", PORTAL, extended(READ, 1, 2), FETCH, "ROLLBACK TO s", R],
    ["BEGIN", extended(READ, "x"), R, "ROLLBACK", extended(READ), R],
    ["BEGIN ISOLATION LEVEL REPEATABLE READ", R, "SELECT pg_export_snapshot() IS NULL", "ROLLBACK TO _gcache_proxy"],
    ["BEGIN", R, "SAVEPOINT s", R, "SELECT 1 / 0", R, "ROLLBACK TO s", R, "RELEASE s", "SET TRANSACTION READ ONLY"],
    [[query(simple(READ, 1)), *extended(READ, "x"), *extended(READ, 2), query(simple(READ, 3))]],
    [f"{simple(READ, 1)} /* open", READ, f"{simple(READ, 1)}; SELECT 1", R],
]
# A read, the values that prepare it, and other values.
LITERALS = [
    (READ, (1, 2), [0, -1, 2**31, 2**63, 1.5, "2", "x"]),
    (READ, (2**31, 2**40), [1]),
    ("SELECT id FROM t WHERE code IN ($1, 'c3') OR code LIKE $1", ("c1", "c2"), ["", "it''s", "c%", "é", "$2 --"]),
    ("SELECT id FROM t WHERE day BETWEEN $1 AND '2025-01-04'", ("2025-01-01", "2025-01-03"), ["today", "soon"]),
    ("SELECT id FROM t WHERE code = $1::char(2)", ("c1x", "c2x"), ["c3x"]),
    ("SELECT id > $1, count(*) FROM t GROUP BY ROLLUP (id > $1) ORDER BY 1", (1, 2), [3]),
    (
        "SELECT {0} FROM t GROUP BY ROLLUP ({0}) ORDER BY 1".format("(SELECT count(*) FROM u WHERE id > $1)"),
        (1, 2),
        [0],
    ),
    ("SELECT -id, code FROM t ORDER BY $1 LIMIT $1", (1, 2), [3]),
    ("SELECT $$ id = 1 $$ /* id = /* $1 */ */ FROM t WHERE id=$1 -- '", (1, 2), [3]),
    ("SELECT 1 / (id - 4) FROM t WHERE id <= $1", (1, 2), [4]),
]
SKEWED = """CREATE TABLE v AS SELECT n AS id, n * sign(n % 3)::int AS owner FROM generate_series(1, 60000) n;
    CREATE INDEX ON v (id); CREATE INDEX ON v (owner); ANALYZE v"""
SMALL = "CREATE TABLE v AS SELECT 1 AS id, 1 AS owner; CREATE INDEX ON v (owner); ANALYZE v"
GROWTH = "INSERT INTO v SELECT n, n FROM generate_series(2, 60000) n"
ENDLESS = "SELECT sum((SELECT count(*) FROM v b, v c WHERE b.id + c.id > a.id)) FROM v a WHERE a.id < $1"
LOCKS = "SELECT relation, mode, granted FROM pg_locks WHERE pid = {} AND relation > 16383 ORDER BY 1, 2"
CHAIN = "WITH s0 AS (TABLE v0)" + "".join(f", s{it + 1} AS (SELECT * FROM s{it})" for it in range(7))
# The number of tables, their width, and the number and text of the reads.
LARGE_PLANS = [
    (1, 150, 60, "SELECT *, 1 AS name_{0} FROM v0 JOIN v0 w USING (c0) WHERE c0 = $1"),
    (6, 400, 6, "SELECT c0 FROM v{0} WHERE c1 IN (SELECT id FROM t WHERE code = 'c1' AND id = $1)"),
    (1, 60, 90, CHAIN + " SELECT c0 AS name_{0} FROM s7 WHERE c1 = $1"),
]
MAX_PLAN_BYTES = 24 << 20


def reads(form, sql=READ):
    return form(sql, 1), form(sql, 2)


@scenario
def a_prepared_read_keeps_the_state_of_its_protocol(site):
    def check(lab, script):
        with lab.pair() as pair:
            for form in FORMS:
                for steps in map(reads, FORMS):
                    pair.warm(*steps)
                for step in [*script, "ROLLBACK"]:
                    pair.same(form(READ, 2) if step is R else step)

    with Lab(site) as lab:
        lab.check_all(check, zip(SCRIPTS))


@scenario
def a_client_may_use_the_proxys_statement_names(site):
    names = [f"_gcache_proxy_{it}" for it in range(5)]
    with Lab(site) as lab, lab.pair() as pair:
        pair.succeed([*(parse("TABLE u", it) for it in names), SYNC], *reads(simple) * REPEATS)
        pair.succeed(*([bind(name=it), execute(), SYNC] for it in names))


@scenario
def a_literal_keeps_its_meaning(site):
    def check(lab, sql, values, others):
        with lab.pair() as pair:
            pair.warm(*(simple(sql, it) for it in values))
            for value in [*values, *others]:
                pair.same(simple(sql, value))

    with Lab(site) as lab:
        lab.check_all(check, LITERALS)


@scenario
def a_prepared_read_waits_for_a_lock_like_its_text(site):
    def check(lab, form, opening, sql, is_cancelled):
        def play(wire):
            succeed(wire, *opening, f"SET lock_timeout = {0 if is_cancelled else 20}")
            lab.sql("BEGIN; LOCK t")
            errors, seen = lab.errors(b"canceling statement"), []
            send(wire, form(sql, 1))
            if is_cancelled:
                lab.wait_for_lock(wire)
                seen.append(lab.admin.run(LOCKS.format(wire.pid)))
                wire.cancel()
            seen += [wire.until_ready(), lab.admin.run(LOCKS.format(wire.pid))]
            lab.sql("ROLLBACK")
            return seen, lab.errors(b"canceling statement") - errors, wire.run("COMMIT")

        with lab.pair() as pair:
            pair.warm(*reads(form, sql))
            assert (seen := play(pair.proxied)) == (expected := play(pair.direct)), (seen, expected)

    orders = ["SELECT (SELECT count(*) FROM u) FROM t WHERE id > $1", "SELECT FROM u JOIN t USING (id) WHERE id > $1"]
    with Lab(site) as lab:
        cases = itertools.product(FORMS, OPENINGS, [READ], [True, False])
        lab.check_all(check, [*cases, *((simple, [], it, True) for it in orders)])


@scenario
def a_waiting_read_follows_the_migration_that_it_waits_for(site):
    def check(lab, form, opening):
        sql = "SELECT count(*) FROM t WHERE day < $1"
        with lab.pair() as pair:
            pair.warm(*(form(sql, f"2025-01-0{it} 10:00") for it in (2, 3)))
            pair.succeed(*opening)
            lab.sql("BEGIN; ALTER TABLE t ALTER day TYPE timestamp")
            step = form(sql, "2025-01-02 10:00")
            for wire in pair.proxied, pair.direct:
                send(wire, step)
                lab.wait_for_lock(wire)
            lab.sql("COMMIT")
            assert pair.proxied.until_ready() == pair.direct.until_ready()

    with Lab(site) as lab:
        lab.check_all(check, itertools.product(FORMS, OPENINGS[::2]))


@scenario
def a_statement_that_is_bound_again_is_not_parsed_again(site):
    with Lab(site) as lab, lab.pair() as pair:
        pair.warm(*reads(unnamed))
        pair.succeed(unnamed(READ, 1))
        lab.sql("ALTER TABLE t ADD extra int")
        assert error_code(pair.same([bind(1), execute(), SYNC])) == "0A000"


@scenario
def only_what_varies_becomes_a_parameter(site):
    with Lab(site) as lab, lab.pair() as pair:
        pair.warm(*(f"SELECT id FROM t WHERE code <> 'c1' AND id = {it} /* trace {it} */" for it in range(REPEATS)))
        texts = pair.proxied.value(PREPARED.format("string_agg(DISTINCT statement, ';')"))
        assert texts == "SELECT id FROM t WHERE code <> 'c1' AND id = $1", texts


@scenario
def some_executions_sample_the_original(site):
    with Lab(site) as lab, lab.pair() as pair:
        pair.warm(*reads(simple))
        before = prepared_runs(pair.proxied)
        pair.succeed(*reads(simple) * 50)
        assert prepared_runs(pair.proxied) < before + 100


@scenario
def a_slow_plan_stops_on_all_connections(site):
    def check(lab, setup, change):
        sql = "SELECT id FROM v WHERE owner = $1 ORDER BY id LIMIT 1"
        rare = [simple(sql, it) for it in (1, 2)]

        def stops():
            """The pause can end before it is seen."""
            with lab.pair(setup) as pair, Wire(lab.proxy.port, pair.role) as other:
                warm([pair.proxied, other], rare)
                lab.sql(change)
                has_stopped = any(not is_prepared(pair.proxied, simple(sql, 0)) for _ in range(100))
                return has_stopped and not is_prepared(other, rare[0]) and lab.count_reasons("slower")

        until("the read is relayed", stops, 30)

    with Lab(site) as lab:
        lab.check_all(check, [(SKEWED, ""), (SMALL, GROWTH)])


@scenario
def an_unfinished_slow_execution_stops_other_connections(site):
    def check(lab, ending):
        def stops(seconds):
            with lab.pair("CREATE TABLE v AS SELECT generate_series(2, 2000) id") as pair:
                slow = pair.enter_context(Wire(lab.proxy.port, pair.role))
                warm([slow, pair.proxied], reads(simple, ENDLESS))
                pair.callback(lab.sql, f"SELECT pg_terminate_backend({slow.pid})")
                send(slow, simple(ENDLESS, 2000))
                site.sleep(seconds)
                if ending:
                    lab.sql(f"SELECT pg_{ending}_backend({slow.pid})")
                    while slow.receive()[0] != "E":
                        pass
                    site.sleep(seconds / 2)
                return not is_prepared(pair.proxied, simple(ENDLESS, 1))

        # What counts as slow depends on how busy the machine has been.
        assert any(map(stops, [0.1, 0.4, 1.6, 6.4]))

    with Lab(site) as lab:
        lab.check_all(check, [[""], ["terminate"], ["cancel"]])


@scenario
def plans_take_limited_memory(site):
    def check(lab, tables, width, count, sql):
        columns = ", ".join(f"c{it} int" for it in range(width))
        setup = "".join(f"CREATE TABLE v{it} ({columns});" for it in range(tables))
        with lab.pair(f"{setup} GRANT pg_read_all_stats TO $role") as pair:
            for steps in (reads(simple, sql.format(it)) for it in range(count)):
                pair.succeed(steps[0])
                succeed(pair.proxied, *steps * 12)
            used = "SELECT sum(total_bytes) FROM pg_backend_memory_contexts"
            added = int(pair.proxied.value(used)) - int(pair.direct.value(used))
            assert prepared_runs(pair.proxied) and added < MAX_PLAN_BYTES, added

    with Lab(site) as lab:
        lab.check_all(check, LARGE_PLANS)


@scenario
def an_admission_is_not_compiled_and_its_timeout_is_not_the_reads(site):
    compiled = "SELECT coalesce(sum(jit_functions), 0) FROM kept.pg_stat_statements WHERE userid = '{}'::regrole"

    def survives():
        """Only the admission needs this catalog. On a busy machine, the read itself can time out."""
        with lab.pair() as pair:
            pair.succeed(*reads(simple), "SET statement_timeout = 100")
            lab.sql("BEGIN; LOCK pg_cast")
            errors = lab.errors(b"canceling statement")
            codes = {error_code(pair.proxied.run(it)) for it in reads(simple) * REPEATS}
            lab.sql("ROLLBACK")
            return codes == {None} and lab.errors(b"canceling statement") > errors

    with Lab(site) as lab, lab.pair() as pair:
        pair.succeed("SET jit = on; SET enable_sort = off; SET enable_nestloop = off", "BEGIN")
        pair.warm(*reads(simple))
        pair.succeed("SHOW jit", "COMMIT")
        assert lab.admin.value(compiled.format(pair.role)) == "0"
        until("the read survives", survives, 30)


@scenario
def a_change_logs_one_error_and_leaves_no_statement_behind(site):
    count = PREPARED.format("count(*)")
    with Lab(site) as lab, lab.pair() as pair:
        wires, errors = [pair.enter_context(Wire(lab.proxy.port, pair.role)) for _ in range(3)], lab.errors()
        warm(wires, reads(simple))
        assert lab.errors() == errors
        lab.sql("ALTER TABLE t ADD extra int")
        for wire in wires:
            before = int(wire.value(count))
            succeed(wire, *reads(simple) * (REPEATS // 2))
            assert lab.errors() <= errors + 1 and int(wire.value(count)) <= before


@scenario
def a_search_path_in_a_parameter_logs_no_error(site):
    with Lab(site) as lab, lab.pair("CREATE TABLE early.t (id int)") as pair:
        errors = lab.errors()
        for schema in ["early", "public"] * 2:
            pair.succeed(extended("SELECT set_config('search_path', $1, false)", schema), *reads(simple) * REPEATS)
        assert lab.errors() == errors and lab.count_reasons("setting as a parameter")


@scenario
def repeated_failures_do_not_fill_the_servers_log(site):
    """A read's pause doubles from its third failure on. A role may have 30 failures, and then one a minute."""
    for shapes, limit in (1, lambda seconds: 5 + seconds.bit_length()), (60, lambda seconds: 32 + seconds // 60):
        with Lab(site) as lab, lab.pair() as pair:
            errors, started_at = lab.errors(), time.monotonic()
            for number in range(60):
                steps = reads(simple, f"SELECT id AS c{number % shapes} FROM t WHERE id = $1")
                succeed(pair.proxied, *steps * 4, FORGET, *steps)
            assert lab.proxy.report()["prepared_executions"]
            assert lab.errors() - errors <= limit(int(time.monotonic() - started_at)), lab.errors() - errors


@scenario
def a_short_session_sends_nothing_extra(site):
    with Lab(site) as lab, Relay((HOST, lab.server.port)) as path:
        proxy, role = lab.new_proxy(path.server_address[1]), lab.reset()
        with Wire(proxy.port, role) as wire:
            warm([wire], reads(simple))
        steps = [[query(simple(READ, 1))], extended(READ, 1)] * 5 + [[query("DISCARD ALL")]]
        for sessions in 1, 1, 1, 20:
            with Wire(proxy.port, role) as wire:
                path.connections[-1].sent.clear()
                succeed(wire, *steps * sessions)
                assert path.connections[-1].sent == b"".join(map(encode, steps * sessions))


@scenario
def any_database_and_encoding_is_served(site):
    with Lab(site) as lab:
        lab.sql("CREATE DATABASE legacy TEMPLATE template0 ENCODING LATIN1 LOCALE 'C'")
        parameters = {"database": "legacy", "client_encoding": "UTF8"}
        with lab.pair() as pair, Pair(lab.proxy, lab.server, "postgres", **parameters) as legacy:
            succeed(legacy.direct, "CREATE TABLE t AS SELECT 2.5 AS id, 'é' AS code")
            for it in pair, legacy:
                it.warm(*reads(simple))
                it.succeed(*reads(simple))
            sql = "SELECT id FROM t WHERE code = $1"
            legacy.warm(*(simple(sql, it) for it in "ab"))
            legacy.succeed(simple(sql, "é"))
            assert error_code(legacy.same(simple(sql, "a") + " -- €")) == "22P05"


@scenario
def reads_on_a_replica_are_prepared_outside_transactions(site):
    with Lab(site) as lab:
        role, replica = lab.reset(), Postgres(site, name="plain-replica")
        lab.callback(replica.stop)
        replica.start(follow=lab.server)
        with Pair(lab.new_proxy(replica.port), replica, role) as pair:
            for form, change in (simple, "ALTER TABLE t ADD extra int"), (unnamed, "CREATE TABLE early.t (id int)"):
                pair.warm(*reads(form))
                before = pair.direct.run("TABLE t")
                lab.sql(change)
                until("the replica has the change", lambda before=before: pair.direct.run("TABLE t") != before)
                pair.succeed(*reads(form))
            pair.warm(*reads(simple))
            pair.succeed("BEGIN")
            # Within the proxy's savepoint, a conflict with recovery would end the session.
            assert not is_prepared(pair.proxied, simple(READ, 1))


@scenario
def nothing_is_prepared_behind_a_pooler(site):
    settings = {"pool_mode": "transaction", "server_round_robin": 1, "auth_type": "scram-sha-256"}
    with Lab(site) as lab, Supervisor() as supervisor:
        lab.reset()
        lab.proxy = lab.new_proxy(start_pgbouncer(supervisor, lab.server.port, settings)[0])
        with Pair(lab.proxy, lab.server, "app") as pair, Wire(lab.proxy.port) as other:
            # The pool gets two servers, so that each transaction has another.
            for step, wire in itertools.product(["BEGIN", "COMMIT"], [pair.proxied, other]):
                succeed(wire, step)
            pair.succeed(*[*reads(simple), *reads(unnamed)] * REPEATS)
            assert lab.count_reasons("pooler") == len(FORMS) and not lab.proxy.report()["prepared_executions"]


@scenario
def no_prepare_relays_every_read(site):
    with Lab(site, "--no-prepare") as lab, lab.pair() as pair:
        pair.succeed(*[*reads(simple), *reads(unnamed)] * REPEATS)
        assert not prepared_runs(pair.proxied) and not lab.proxy.report()["is_preparing"]


@scenario
def a_proxy_with_a_group_prepares_cheap_reads(site):
    with site.own_proxy("--threshold=1s") as proxy, Pair(proxy, site.postgres, "app") as pair:
        for step in NAME, extended(NAME):
            pair.warm(step)
            pair.succeed(step)


@scenario
def the_report_shows_paths_without_literals_to_the_proxys_user(site):
    secrets = "SELECT 4711.25, $$hunter$$ /* hunter */ FROM t WHERE code = 'hunter' AND id <> 471100000000 AND id > $1"
    with Lab(site) as lab, lab.pair() as pair:
        command = ["proxy", "report", f"--port={lab.proxy.port}"]

        def prepared_entry():
            pair.warm(*reads(simple, secrets))
            return next((it for it in lab.proxy.report()["statements"] if not it["reason"]), None)

        pair.succeed(*reads(simple, f"{secrets} FOR SHARE") * REPEATS)
        prepared, text = until("the last execution was prepared", prepared_entry), run(site.executable, *command).stdout
        assert "\n  prepared\n" in text and "relayed: it writes or locks rows" in text, text
        assert prepared["prepared_us"] and prepared["original_us"] and prepared["sql"].endswith("AND id > ?"), prepared
        assert 0 < prepared["prepared_executions"] < prepared["executions"], prepared
        shown = text + "".join(it["sql"] for it in lab.proxy.report()["statements"])
        assert "hunter" not in shown and "4711" not in shown, shown
        if os.geteuid() == 0:
            # The other user may not be able to enter the executable's directory.
            with site.executable.open("rb") as file:
                path = f"/proc/self/fd/{file.fileno()}"
                done = run(path, *command, check=False, user=65534, pass_fds=[file.fileno()])
            assert done.returncode and "only root and the proxy's own user" in done.stderr and not done.stdout, done
