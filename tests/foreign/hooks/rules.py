"""The rules that both hooks follow.

gcache may decline any read on a busy machine, so a test waits for a hit. Rows and bypasses are asserted at once.
"""

import contextlib
import uuid

from cluster import until

from .application import Application

NAME = "SELECT name FROM items WHERE id = %s"
SINCE = "SELECT id FROM samples WHERE moment < %s"
DIVIDE = "SELECT 6 / (id - %s) FROM items WHERE id = 1"
LISTED = [(NAME, 1), (SINCE, "2030-01-01 00:00:00+00"), (DIVIDE, 0), ("SELECT %s FROM items", 1)]
UNLISTED = "SELECT max(id) FROM items"
NUMERIC_CONDITIONS = ["id > -1.5", "id BETWEEN id AND 7", "id IN (id, 7)", "id = ANY(ARRAY[7])"]
RENAME = "UPDATE items SET name = %s WHERE id = 2"


def name(app, key=1, on="main"):
    return app.sql(NAME, key, on=on)[0][0]


def is_hit(app, on="main"):
    hits = app.count("hits")
    assert name(app, on=on) == "one"
    return app.count("hits") > hits


def served(app, on="main"):
    until("a read is a hit", lambda: is_hit(app, on))


def bypassed(app, expected="one", key=1):
    """Reads twice, because the first read checks the session and the second relies on that."""
    before = len(app.relay.afters), app.count("hits") + app.count("misses")
    assert [name(app, key), name(app, key)] == [expected] * 2
    assert (len(app.relay.afters), app.count("hits") + app.count("misses")) == before


def reflects(app, expected):
    """The stream is usually fast enough to hide an old token, so this also checks the token itself."""
    database, start = app.site.database, len(app.relay.afters)
    [position] = database.execute("SELECT pg_current_wal_insert_lsn()").fetchone()
    assert name(app, 2) == expected
    for after in set(app.relay.afters[start:]) - {"now"}:
        assert database.execute("SELECT %s::pg_lsn >= %s::pg_lsn", [after[9:], position]).fetchone()[0], after


def rename_elsewhere(app):
    app.site.database.execute(RENAME, [value := uuid.uuid4().hex])
    return value


def database_statements(app):
    query = "SELECT coalesce(sum(calls), 0) FROM pg_stat_statements WHERE userid = 'app'::regrole"
    return app.site.database.execute(query).fetchone()[0]


def cost_of_hits(app, action, hits):
    """Returns how many statements the database ran for `action`, once it has had that many hits."""

    def measure():
        before = app.count("hits"), database_statements(app)
        action()
        return app.count("hits") == before[0] + hits and [database_statements(app) - before[1]]

    return until(f"there are {hits} hits", measure)[0]


def results_are_those_of_the_driver(app):
    def is_all_hits():
        before = app.count("misses") + app.count("uncached")
        for actual, expected in zip(app.call("workload"), app.site.results[app.language], strict=True):
            assert actual == expected, (actual[:2000], expected[:2000])
        return app.count("misses") + app.count("uncached") == before

    until("the whole workload is served", is_all_hits)
    app.call("edge_cases")


def errors_are_those_of_the_database(app):
    app.sql(DIVIDE, 1, error="22012")
    app.sql(SINCE, "private", error="22007")
    app.sql("SELECT name FROM items WHERE name = 'private", error="42601")
    app.sql(f"SELECT {'(' * 20000} FROM items", error="42601")
    assert app.sql(f"{NAME} /* {'x' * 2**21} */", 1) == [["one"]]
    app.sql("BEGIN")
    app.sql(DIVIDE, 1, error="22012")
    for _ in range(2):
        app.sql(NAME, 1, error="25P02")
    app.sql("ROLLBACK")


def a_request_costs_one_database_statement(app):
    def request(kind):
        app.relay.afters.clear()
        app.call("request", kind)

    for kind in app.call("request_kinds"):
        assert cost_of_hits(app, lambda kind=kind: request(kind), hits=3) == 1, kind
        [token] = set(app.relay.afters)
        assert token != "now", kind


def unlisted_statements_take_no_token(app):
    def job():
        with app.scope():
            for _ in range(3):
                app.sql(UNLISTED)
            name(app)

    cost_of_hits(app, job, hits=1)
    assert cost_of_hits(app, job, hits=1) == 4


def a_read_reflects_commits_before_its_scope(app):
    for scope in [app.scope, contextlib.nullcontext] * 2:
        value = rename_elsewhere(app)
        with scope():
            reflects(app, value)


def a_read_reflects_commits_before_an_uncached_statement(app):
    with app.scope():
        served(app)
        value = rename_elsewhere(app)
        app.sql(UNLISTED)
        reflects(app, value)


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


def a_transaction_bypasses_from_its_first_write_or_lock(app):
    old = rename_elsewhere(app)
    for statement, expected in [
        (RENAME % "'new'", "new"),
        ("SELECT rename_item('new')", "new"),
        (f"WITH changed AS ({RENAME % 'NULL'} RETURNING id) SELECT id FROM changed", None),
        ("SELECT * FROM writing_view", "by a view"),
        ("SELECT id FROM items WHERE false FOR KEY SHARE", old),
        ("SELECT public.\"rename_item\" /* ' */ ('new') FROM items WHERE false", old),
        ("SELECT 1 FROM items; LOCK acme.items IN SHARE MODE", old),
        ("SELECT pg_advisory_xact_lock(1)", old),
    ]:
        app.sql("BEGIN")
        app.sql("SAVEPOINT first")
        served(app)
        app.sql(statement)
        bypassed(app, expected, key=2)
        app.sql("ROLLBACK")


def session_state_bypasses_while_it_lasts(app):
    for change, undo in [
        ("BEGIN ISOLATION LEVEL REPEATABLE READ", "COMMIT"),
        ("SET default_transaction_isolation = serializable", "RESET ALL"),
        ("SET TIME ZONE 'Asia/Tokyo'", "RESET ALL"),
        ("SET DateStyle = 'ISO, MDY'", "RESET ALL"),
        ("SET lc_time = 'POSIX'", "RESET ALL"),
        ("SET bytea_output = escape", "RESET ALL"),
        ("SET ROLE other", "RESET ROLE"),
        ("SELECT pg_advisory_lock(1) FROM items WHERE id = 1", "SELECT pg_advisory_unlock_all()"),
        ("SELECT /* /* */ ' */ pg_advisory_lock(1) -- ' FROM items", "SELECT pg_advisory_unlock_all()"),
    ]:
        app.sql(change)
        bypassed(app)
        app.sql(undo)
        served(app)
    app.sql("CREATE TEMP TABLE items AS SELECT 1 AS id, text 'temporary' AS name")
    bypassed(app, "temporary")


def a_tenant_never_gets_the_rows_of_another(app):
    with app.scope():
        for tenant in "acme", "globex":
            for switch, undo in [
                (f"SET search_path = {tenant}, public", "SET search_path = public"),
                (f"SELECT set_config('search_path', '{tenant}', false) FROM items", "DISCARD ALL"),
                (f"BEGIN; SET LOCAL search_path = {tenant}", "COMMIT"),
                (f"SET SCHEMA '{tenant}'; COMMIT; BEGIN; RESET search_path; ROLLBACK", "RESET ALL"),
            ]:
                served(app)
                app.sql(switch)
                bypassed(app, tenant)
                app.sql(undo)
        app.connect(options="-c search_path=acme")
        bypassed(app, "acme")


def only_listed_roles_on_the_same_primary_are_served(app):
    for parameters in {"user": "other"}, {"dbname": "elsewhere"}, {"url": app.site.replica_url}:
        app.connect(**parameters)
        bypassed(app)


def a_role_without_tokens_reads_after_now(app):
    for begin in "BEGIN", "SELECT 1":
        app.connect(user="limited")
        with app.scope():
            app.sql(begin)
            served(app)
            assert app.relay.afters[-1] == "now"
            assert app.sql(UNLISTED) == [[3]]


def relative_dates_are_not_cached(app):
    before = app.count("hits") + app.count("misses")
    for date in "now", " Today", "tomorrow 10:00":
        assert app.sql(SINCE, date) == app.sql(SINCE % f"'{date}'") == [[1]]
    assert app.count("hits") + app.count("misses") == before


def dates_are_read_in_the_order_of_the_server(app):
    """The server has DMY, and the only sample is from 29 February 2024."""
    cost_of_hits(app, lambda: app.sql(SINCE, "01/03/2024"), hits=1)
    assert app.sql(SINCE, "01/03/2024") == [[1]]
    app.sql("SET DateStyle = 'ISO, MDY'")
    assert app.sql(SINCE, "01/03/2024") == []


def a_tenant_that_is_set_before_each_read_is_rarely_checked(app):
    before = database_statements(app)
    for _ in range(50):
        app.sql("SET search_path = acme")
        assert name(app) == "acme"
    assert database_statements(app) - before < 140


def the_rules_hold_behind_a_transaction_pooler(app):
    """Both connections share one server session."""
    app.connect(url=app.site.pooler_url)
    app.connect("other", url=app.site.pooler_url)
    with app.scope():
        for tenant in "acme", "globex":
            served(app)
            app.sql(f"BEGIN; SET LOCAL search_path = {tenant}")
            bypassed(app, tenant)
            app.sql("COMMIT")
            app.sql(RENAME, tenant, on="other")
            reflects(app, tenant)


def a_failing_gcache_fails_no_read(app):
    for failure in [
        lambda *_: None,
        lambda *_: b"HTTP/1.1 400 Bad Request\r\n",
        lambda command, _: b"-TRYAGAIN deadline: %s\r\n" % command[-1],
    ]:
        app.relay.tamper = failure
        errors = app.count("errors")
        assert app.sql("SELECT id FROM items WHERE name = %s", "private") == []
        assert not any(is_hit(app) for _ in range(5))
        assert app.count("errors") == errors + 1
        app.relay.tamper = None
        served(app)


def ddl_bypasses_every_connection_for_max_staleness(app):
    app.connect("migration")
    app.sql("BEGIN", on="migration")
    app.sql(f"CREATE TABLE acme.{app.language} ()", on="migration")
    app.sql("COMMIT", on="migration")
    bypassed(app)
    app.relay.tamper = lambda _, reply: reply.replace(b'"max_staleness_ms":3600000', b'"max_staleness_ms":    100')
    served(app)


def reads_stop_waiting_for_a_silent_gcache(site, language):
    with Application(site, language, timeout=1) as app:
        served(app)
        errors = app.count("errors")
        app.relay.tamper = lambda *_: b""
        assert not any(is_hit(app) for _ in range(20))
        assert app.count("errors") == errors + 1
        app.relay.tamper = None
        served(app)


def verify_answers_from_the_database_and_reports(site, language):
    with Application(site, language, mode="verify") as app:
        served(app)
        assert app.call("workload") == site.results[language]
        assert app.count("mismatches") == app.count("reordered") == app.count("raced") == 0
        app.relay.tamper = lambda _, reply: reply.replace(b'"one"', b'"bad"')

        def is_reported():
            assert app.sql("SELECT name FROM items /* private */ WHERE id = %s", 1) == [["one"]]
            return app.count("mismatches")

        until("the mismatch is reported", is_reported)
        uncached = app.count("uncached")
        app.sql(f"{UNLISTED} WHERE name <> 'private'")
        app.sql("SELECT pg_backend_pid() FROM items")
        assert app.count("uncached") == uncached + 2
        log = app.exit()
    assert f"this read: {UNLISTED} WHERE name <> ?" in log and "may write: SELECT pg_backend_pid()" in log, log
    assert "(mismatches): SELECT name FROM items WHERE id = $1" in log and "private" not in log, log
    assert "mismatches=1" in log and "ratio=" in log.lower(), log


def recordings_hold_no_values(site, language):
    for with_literals in False, True:
        file = site.folder / f"{language}-{with_literals}.sql"
        with Application(site, language, mode="record", file=file.name, record_literals=with_literals) as app:
            for _ in range(2):
                app.sql("SELECT id FROM items WHERE name = %s -- private", "private")
            app.sql("SELECT 1 FROM items WHERE name LIKE'pri''vate' AND id IN (77, -78) AND 1=0 LIMIT 79;")
            app.sql("SELECT 'a', E'b\\'' FROM items")
            app.sql("SELECT $q$c$q$ FROM items")
            for condition in NUMERIC_CONDITIONS:
                app.sql(f"SELECT id FROM items WHERE {condition}")
            app.sql(RENAME, "private")
            app.sql('SELECT id FROM "private', error="42601")
            assert not app.relay.afters and "private" not in app.exit()
        assert file.read_text().splitlines() == [
            "SELECT id FROM items WHERE name = $1;",
            "SELECT 1 FROM items WHERE name LIKE $1 AND id IN ($2, $3) AND 1=0 LIMIT $4;",
            *["SELECT 'a', E'b\\'' FROM items;", "SELECT $q$c$q$ FROM items;"] * with_literals,
            *[f"SELECT id FROM items WHERE {condition};" for condition in NUMERIC_CONDITIONS] * with_literals,
        ], file.read_text()


def prefetched_and_reused_answers_are_current(site):
    """Only the Django hook prefetches."""
    with Application(site, "django") as app:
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
        page()
        assert sum(b"CACHED" in it for it in commands) <= 2, "a missed prefetch was repeated"


def a_copy_of_the_database_is_not_served(site, language):
    """The promoted replica has the same system identifier and OIDs. This test also covers TLS and a client token."""
    with Application(site, language, url=site.secure_url) as app:
        served(app)
        app.connect(url=site.replica_url)
        bypassed(app)
        assert "because of: server_started_us\n" in app.exit()


def check(site, language):
    with Application(site, language) as app:
        for rule in [
            results_are_those_of_the_driver,
            errors_are_those_of_the_database,
            a_request_costs_one_database_statement,
            unlisted_statements_take_no_token,
            a_read_reflects_commits_before_its_scope,
            a_read_reflects_commits_before_an_uncached_statement,
            a_scope_reads_its_own_commits_on_any_connection,
            a_transaction_bypasses_from_its_first_write_or_lock,
            session_state_bypasses_while_it_lasts,
            a_tenant_never_gets_the_rows_of_another,
            only_listed_roles_on_the_same_primary_are_served,
            a_role_without_tokens_reads_after_now,
            relative_dates_are_not_cached,
            dates_are_read_in_the_order_of_the_server,
            a_tenant_that_is_set_before_each_read_is_rarely_checked,
            the_rules_hold_behind_a_transaction_pooler,
            a_failing_gcache_fails_no_read,
            ddl_bypasses_every_connection_for_max_staleness,
        ]:
            app.connect()
            served(app)
            rule(app)
        assert "private" not in app.exit()
    reads_stop_waiting_for_a_silent_gcache(site, language)
    verify_answers_from_the_database_and_reports(site, language)
    recordings_hold_no_values(site, language)
