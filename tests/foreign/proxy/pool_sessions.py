"""A client that gets a used server connection finds its session as if it were new."""

import random
import socket
from struct import pack

from .pairs import Lab, hidden, prepared_runs, simple, succeed, warm
from .site import scenario
from .visits import leave, settle, until_reused, visit
from .wire import SYNC, TERMINATE, Wire, bind, encode, error_code, execute, extended, parse, query

# A wrong IMMUTABLE makes a plan keep the setting's value.
SETUP = """CREATE SEQUENCE numbers; GRANT ALL ON numbers TO PUBLIC;
    CREATE FUNCTION tenant() RETURNS text IMMUTABLE LANGUAGE sql AS $$SELECT current_setting('work_mem')$$;
    CREATE FUNCTION planned() RETURNS text LANGUAGE plpgsql AS $$BEGIN RETURN (SELECT tenant() FROM t LIMIT 1); END$$;
    ALTER ROLE $role SET lock_timeout = '77s'"""
READ = "SELECT code FROM t WHERE id = $1"
STARTUP = {"application_name": "mine", "options": "-c DateStyle=German"}
EMPTY_SEARCH = "PREPARE _gcache_proxy_leftovers AS SELECT WHERE false"
# A reset undoes these.
HARMLESS = [
    ["SET search_path = early", "SET application_name = 'other'", "SET DateStyle = SQL", "SET lock_timeout = 0"],
    ["SELECT set_config('TimeZone', 'Asia/Tokyo', false)", "SET client_encoding = LATIN1"],
    ["SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL SERIALIZABLE"],
    ["SET app.tenant = 7"],
    ["SET ROLE guest"],
    [hidden("SET ROLE guest")],
    ["SELECT pg_advisory_lock(1), pg_advisory_lock_shared(2)"],
    ["SELECT nextval('public.numbers')"],
    [[parse("BEGIN", "mine"), SYNC]],
    [[parse("SELECT 'é'", "café"), SYNC]],
    ["PREPARE theirs AS SELECT 1"],
    [hidden("PREPARE unseen AS SELECT 1")],
    [extended("SELECT 'unnamed'")],
    [extended(READ, it) for it in range(20)],
    ["DECLARE kept CURSOR WITH HOLD FOR SELECT 1"],
    ["LISTEN jobs", "NOTIFY jobs"],
    ["SET seed = 0.5"],
    ["SET work_mem = 777", "SELECT public.planned()"],
    ["DEALLOCATE ALL"],
    ["DEALLOCATE ALL", EMPTY_SEARCH, "PREPARE hidden AS SELECT 1"],
    ["DISCARD ALL"],
    ["BEGIN", "LOCK public.u", "DELETE FROM public.u"],
    ["BEGIN", "SAVEPOINT a", "SELECT 1 / 0"],
]
# The connection is closed after these.
LASTING = [
    ["CREATE TEMP TABLE t (secret int)"],
    [hidden("CREATE TEMP TABLE gone ()"), "DROP TABLE gone"],
    ["BEGIN", "CREATE TEMP TABLE undone AS SELECT 1", "ROLLBACK"],
    [[parse("SELECT 'planted'", "_gcache_proxy_99"), SYNC]],
    [hidden("DEALLOCATE ALL; PREPARE _gcache_proxy_state AS SELECT current_user, 0; " + EMPTY_SEARCH)],
    [hidden("PREPARE _gcache_proxy_98 AS SELECT 'planted'")],
]
ENDINGS = [[], [], [parse("DELETE FROM public.u"), bind(), execute()], [query("COPY public.u FROM STDIN")]]
LOOKS = [
    [bind(), execute(), SYNC],
    "SELECT random() = 0.9851677175347999, current_user, current_schemas(true), now() = statement_timestamp()",
    "SELECT name, setting, source FROM pg_settings WHERE name !~ '[.]|^transaction_' ORDER BY 1",
    "SELECT current_setting('transaction_isolation'), coalesce(current_setting('app.tenant', true), '')",
    "SELECT name FROM pg_prepared_statements WHERE name !~ '^_gcache_proxy' OR statement ~ 'planted'",
    "SELECT count(*) FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'advisory'",
    "SELECT name FROM pg_cursors UNION ALL SELECT pg_listening_channels()",
    "SELECT lastval()",
    "SELECT planned(), count(*) FROM u",
    simple(READ, 1),
]


def look(lab, role):
    """Compares the next pooled session with a new direct one, and returns its process ID."""
    with visit(lab.proxy, role, **STARTUP) as pooled, Wire(lab.server.port, role, **STARTUP) as direct:
        assert pooled.greeting == direct.greeting
        for step in LOOKS:
            replies, expected = pooled.run(step), direct.run(step)
            assert replies == expected, (step, [it for it in replies if it not in expected])
        return pooled.pid


def messages(steps):
    return [it for step in steps for it in ([query(step)] if isinstance(step, str) else step)]


def play(lab, role, steps):
    with visit(lab.proxy, role, **STARTUP) as wire:
        for step in steps:
            assert error_code(wire.run(step)) in (None, "22012"), step
        return wire.pid


@scenario
def a_reset_leaves_nothing_of_the_earlier_client(site):
    with Lab(site, "--pool") as lab:
        lab.admin.run("SET seed = 0.5")
        assert lab.admin.value("SELECT random()") in LOOKS[1]
        role = lab.reset(SETUP)
        for steps in HARMLESS:
            until_reused(lambda steps=steps: (play(lab, role, steps), look(lab, role)))
        for steps in LASTING:
            assert play(lab, role, steps) != look(lab, role), steps


@scenario
def a_superusers_session_is_reset_or_closed(site):
    with Lab(site, "--pool") as lab:
        lab.reset(SETUP)
        until_reused(lambda: (play(lab, "postgres", ["SET SESSION AUTHORIZATION guest"]), look(lab, "postgres")))
        for step in (
            "LOAD 'auto_explain'",
            "SELECT pg_create_physical_replication_slot('passing', false, true)",
            "SELECT PG_BACKUP_START('unfinished', true)",
        ):
            assert play(lab, "postgres", [step]) != look(lab, "postgres"), step


@scenario
def a_function_does_not_keep_an_earlier_clients_types(site):
    setup = """CREATE TABLE early.prices (v int); CREATE TABLE public.prices (v numeric);
        CREATE FUNCTION public.price() RETURNS text LANGUAGE plpgsql
        AS $$DECLARE x prices.v%TYPE := 1.49; BEGIN RETURN x; END$$"""
    with Lab(site, "--pool") as lab:
        role = lab.reset(setup)
        for schema, price in [("early", "1"), ("public", "1.49")] * 2:
            with visit(lab.proxy, role) as wire:
                succeed(wire, f"SET search_path = {schema}")
                assert wire.value("SELECT public.price()") == price


@scenario
def a_reset_does_not_wait_for_other_transactions(site):
    defaults = "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL SERIALIZABLE READ ONLY DEFERRABLE"
    with Lab(site, "--pool") as lab:
        role = lab.reset()
        lab.sql("BEGIN ISOLATION LEVEL SERIALIZABLE; INSERT INTO u VALUES (9)")
        until_reused(lambda: [leave(lab.proxy, role, defaults) for _ in range(3)])
        lab.sql("ROLLBACK")


@scenario
def a_client_may_leave_any_state_at_any_byte(site):
    generator = random.Random(site.options.seed)
    with Lab(site, "--pool") as lab:
        role, count, reused = lab.reset(SETUP), site.options.sequences // 10, 0
        for number in range(count):
            chosen = generator.choices(HARMLESS * 4 + LASTING, k=generator.randint(1, 4))
            steps = [step for it in chosen for step in it]
            awaited = generator.randint(len(steps) // 2, len(steps))
            rest = encode([*messages(steps[awaited:]), *generator.choice(ENDINGS), TERMINATE])
            with Wire(lab.proxy.port, role, **STARTUP) as wire:
                for step in steps[:awaited]:
                    wire.run(step)
                wire.socket.sendall(rest[: generator.choice([0, len(rest), generator.randint(0, len(rest))])])
                if generator.random() < 0.2:
                    wire.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, pack("ii", 1, 0))
            settle(lab.proxy)
            try:
                reused += look(lab, role) == wire.pid
            except AssertionError as error:
                error.add_note(f"in session {number}: {chosen}")
                raise
        assert count / 5 <= reused < count, reused


@scenario
def prepared_reads_and_their_plans_outlast_their_client(site):
    """No client sends the read often enough by itself. DISCARD PLANS would make the server count another plan."""
    plans = "SELECT sum(plans) FROM kept.pg_stat_statements WHERE query = 'SELECT code FROM t WHERE id = $1'"

    def attempt():
        role = lab.reset(SETUP)
        pids = [leave(lab.proxy, role, *(simple(READ, it) for it in range(5))) for _ in range(10)]
        with visit(lab.proxy, role) as wire:
            assert prepared_runs(wire) or {*pids} != {wire.pid}
            warm([wire], [simple(READ, 1), simple(READ, 2)])
            succeed(wire, "SELECT planned()")
        before = int(lab.admin.value(plans))
        pids += [leave(lab.proxy, role, "BEGIN", simple(READ, 1), "COMMIT") for _ in range(10)]
        # One more after the function, and one for a sample.
        return [*pids, 0 if int(lab.admin.value(plans)) > before + 2 else wire.pid]

    with Lab(site, "--pool") as lab:
        try:
            lab.reload("ALTER SYSTEM SET pg_stat_statements.track_planning = on")
            until_reused(attempt)
        finally:
            lab.reload("ALTER SYSTEM RESET ALL")


@scenario
def each_client_has_its_own_startup_parameters(site):
    with Lab(site, "--pool") as lab:
        role = lab.reset()
        for name in "aba":
            with visit(lab.proxy, role, application_name=name) as wire:
                succeed(wire, "SET application_name = c", "RESET application_name")
                assert wire.value("SHOW application_name") == name
                assert wire.value("SELECT pg_backend_pid()") == str(wire.pid)


@scenario
def a_cancel_key_reaches_only_its_own_session(site):
    def attempt():
        with visit(lab.proxy, role) as earlier:
            pass
        with visit(lab.proxy, role) as wire:
            for canceller, code in (earlier, None), (wire, "57014"):
                lab.sql("SELECT pg_advisory_lock(5)")
                wire.send(query("SELECT pg_advisory_xact_lock(5)"))
                lab.wait_for_lock(wire)
                canceller.cancel()
                lab.sql("SELECT pg_advisory_unlock(5)" * (code is None))
                assert error_code(wire.until_ready()) == code
            lab.sql("SELECT pg_advisory_unlock(5)")
        assert leave(lab.proxy, role) != wire.pid, "a further request could still be on its way"
        return earlier.pid, wire.pid

    with Lab(site, "--pool") as lab:
        role = lab.reset()
        until_reused(attempt)


@scenario
def a_pooled_session_gets_hits_only_with_its_own_role(site):
    read = "SELECT name FROM items WHERE id = 1"
    with site.own_proxy("--pool", "--threshold=0s", "--timeout=20s") as proxy:
        site.warm(read, user="visitor", proxy=proxy)
        site.sql("REVOKE guest FROM visitor")
        try:
            with Wire(proxy.port, "visitor") as wire:
                assert error_code(wire.run(read)) == "42501"
        finally:
            site.sql("GRANT guest TO visitor")
        site.warm(read, user="visitor", proxy=proxy)
        assert proxy.metric("pool_clients_total", outcome="reused")
