"""The transactions and session state that bypass gcache."""

import re
import time
import uuid

from .scenarios import (
    RENAME,
    SINCE,
    UNLISTED,
    bypassed,
    cost_of_hits,
    database_statements,
    name,
    reflects,
    rename_elsewhere,
    scenario,
    served,
)


@scenario()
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


@scenario()
def session_state_bypasses_while_it_lasts(app):
    for change, undo in [
        ("BEGIN ISOLATION LEVEL REPEATABLE READ", "COMMIT"),
        ("SET default_transaction_isolation = serializable", "RESET ALL"),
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


@scenario()
def any_other_setting_bypasses_and_is_logged_once(app):
    """No statement here loads pg_trgm, so pg_settings hides its setting."""
    settings = ["default_text_search_config", "enable_indexscan", "array_nulls", "pg_trgm.similarity_threshold"]
    for change in [
        ["SET default_text_search_config = german"],
        ["SET enable_indexscan = off"],
        ["SET array_nulls = off"],
        ["SELECT tune()"],
        ["SET SESSION \"App\".first TO 'private'"],
        ["SELECT set_config('app.second', %s, false)", "private"],
        ["SELECT %s::text, set_config(%s, %s, false)", "private.a", "app.third", "private.b"],
    ]:
        app.sql(*change)
        bypassed(app)
        app.sql("RESET ALL")
        served(app)
    for parameters in {"user": "tuned"}, {"options": "-c array_nulls=off"}, {"options": "--app.fourth=private"}:
        app.connect(**parameters)
        bypassed(app)
    advised = re.findall(r'run: ALTER ROLE "cache" SET (\S+) = <value>', app.exit())
    assert advised == [*settings, "app.first", "app.second", "app.third", "app.fourth"], advised


@scenario()
def a_setting_with_a_computed_name_bypasses_for_as_long_as_it_can_last(app):
    for name_sql in "key", "'app.' || value":
        app.connect()
        change = f"SELECT set_config({name_sql}, value, {{}}) FROM json_each_text(%s)"
        app.sql(change.format("true"), '{"app.a": "b"}')
        served(app)
        app.sql(change.format("false"), '{"app.a": "b"}')
        bypassed(app)


@scenario()
def harmless_and_equal_settings_are_served(app):
    for setting in [
        "application_name = shop",
        "statement_timeout = '1min'",
        "idle_in_transaction_session_timeout = '1h'",
        "work_mem = '64MB'",
        "jit = off",
        "synchronous_commit = off",
        "auto_explain.log_min_duration = 100",
        "enable_indexscan = on",
        "pg_trgm.similarity_threshold = 0.3",
    ]:
        app.sql(f"SET {setting}")
        served(app)
    app.sql("SELECT similarity('a', 'b')")
    served(app)
    assert "bypass" not in app.exit()


@scenario(warm=False)
def a_server_that_reports_no_settings_is_bypassed(app):
    app.relay.tamper = lambda _, reply: reply.replace(b'"comparison"', b'"unknown_42"')
    bypassed(app)
    assert app.exit().count("gcache cluster finalize") == 1


@scenario(warm=False)
def a_server_that_is_too_old_is_bypassed(app):
    app.relay.tamper = lambda _, reply: reply.replace(b'"features"', b'"unknown1"')
    bypassed(app)
    assert app.exit().count("upgrade it") == 1


@scenario()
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


@scenario()
def only_listed_roles_on_the_same_primary_are_served(app):
    for parameters in {"user": "other"}, {"dbname": "elsewhere"}, {"url": app.site.replica_url}:
        app.connect(**parameters)
        bypassed(app)


def catalog_lookups(app):
    return database_statements(app, "%pg_database%")


@scenario()
def new_connections_and_writes_repeat_no_catalog_lookup(app):
    before = catalog_lookups(app)
    for _ in range(3):
        app.connect()
        served(app)
        app.sql(RENAME, "written")
        served(app)
    assert catalog_lookups(app) == before


@scenario()
def each_server_and_database_keeps_its_own_identity(app):
    for attempt in range(2):
        before = catalog_lookups(app)
        for parameters in {"dbname": "elsewhere"}, {"url": app.site.copy_url}, {"url": app.site.replica_url}:
            app.connect(**parameters)
            bypassed(app)
            app.connect()
            served(app)
        assert not attempt or catalog_lookups(app) == before


@scenario(warm=False)
def an_identity_expires_after_max_staleness(app):
    """Also for a connection that is younger than that."""
    app.relay.tamper = lambda _, reply: reply.replace(b'"max_staleness_ms":3600000', b'"max_staleness_ms":   1000')
    served(app)
    before = catalog_lookups(app)
    time.sleep(0.6)
    app.connect()
    name(app)
    time.sleep(0.45)
    name(app)
    assert catalog_lookups(app) > before


@scenario()
def a_new_connection_with_the_same_parameters_can_have_other_settings(app):
    app.site.database.execute("ALTER ROLE app SET array_nulls = off")
    try:
        app.connect()
        bypassed(app)
    finally:
        app.site.database.execute("ALTER ROLE app RESET array_nulls")


@scenario()
def a_role_that_cannot_read_the_wal_position_is_served(app):
    for begin in "BEGIN", "SELECT 1":
        app.connect(user="limited")
        with app.scope():
            app.sql(begin)
            served(app)
            assert app.sql(UNLISTED) == [[3]]


@scenario()
def relative_dates_are_not_cached(app):
    before = app.count("hits") + app.count("misses")
    for date in "now", " Today", "tomorrow 10:00":
        assert app.sql(SINCE, date) == app.sql(SINCE % f"'{date}'") == [[1]]
    assert app.count("hits") + app.count("misses") == before


@scenario()
def dates_are_read_in_the_order_of_the_server(app):
    """The server has DMY, and the only sample is from 29 February 2024."""
    cost_of_hits(app, lambda: app.sql(SINCE, "01/03/2024"), hits=1)
    assert app.sql(SINCE, "01/03/2024") == [[1]]
    app.sql("SET DateStyle = 'ISO, MDY'")
    assert app.sql(SINCE, "01/03/2024") == []


@scenario()
def a_tenant_that_is_set_before_each_read_is_rarely_checked(app):
    before = database_statements(app)
    for _ in range(50):
        app.sql("SET search_path = acme")
        assert name(app) == "acme"
    assert database_statements(app) - before < 140


@scenario()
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


@scenario()
def ddl_bypasses_every_connection_for_max_staleness(app):
    app.connect("migration")
    app.sql("BEGIN", on="migration")
    app.sql(f"SELECT '{'x' * 2**16}'; /* /* */ ' */ CREATE TABLE acme.t{uuid.uuid4().hex} ()", on="migration")
    app.sql("COMMIT", on="migration")
    bypassed(app)
    app.relay.tamper = lambda _, reply: reply.replace(b'"max_staleness_ms":3600000', b'"max_staleness_ms":    100')
    served(app)


@scenario()
def plain_ddl_bypasses_too(app):
    app.sql(f"CREATE TABLE acme.t{uuid.uuid4().hex} ()")
    bypassed(app)


@scenario()
def text_in_a_large_statement_is_not_ddl(app):
    text = "\nDo it; create more" * 4000
    for literal in f"'{text}'", f"E'\\'{text}'", f"$a${text}$a$", "'image/*, text/*; drop it'":
        app.sql(f"UPDATE items SET name = {literal} WHERE false")
        served(app)


@scenario(basic=True)
def a_copy_of_the_database_is_not_served(app):
    """The promoted replica has the same system identifier and OIDs. This test also covers TLS and a client token."""
    with app.restart(url=app.site.secure_url) as app:
        served(app)
        app.connect(url=app.site.copy_url)
        bypassed(app)
        assert "connected to another server" in app.exit()
