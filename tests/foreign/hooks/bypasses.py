"""The cause and the remedy of a connection's bypass, in the hook's log and in the group's report."""

from collections import Counter

from testkit import until

from .scenarios import bypassed, database_statements, scenario, served


def reported(app):
    """The counts in the group's report, by the line that a hook logs."""
    found = app.site.gcache.control("group", "report", "shop", "--minutes=60").get("bypasses", [])
    return Counter(
        {"a connection bypasses gcache, because {cause}; remedy: {remedy}".format(**it): it["count"] for it in found}
    )


@scenario()
def the_log_and_the_report_give_each_cause_and_its_remedy(app):
    cases = {
        "role other is not in": {"user": "other"},
        "search_path has other schemas than gcache's, {public}": "SET search_path = information_schema, public",
        "to a replica": {"url": app.site.replica_url},
        "another server": {"url": app.site.copy_url},
        "another database": {"dbname": "elsewhere"},
        "SET ROLE": "SET ROLE other",
        'ALTER ROLE "cache" SET app.tenant': "SET app.tenant = private",
        "bytea_output, which must be hex": "SET bytea_output = escape",
        "computed name": "SELECT set_config('app.' || 'a', 'private', false)",
        "advisory lock": "SELECT pg_advisory_lock_shared(7)",
        "idle_session_timeout is less than 3 times": "SET idle_session_timeout = '1min'",
        "temporary table": "SELECT 1 INTO TEMP scratch",
    }
    before = reported(app)
    for change in cases.values():
        if isinstance(change, dict):
            app.connect(**change)
        else:
            app.connect()
            app.sql(change)
        bypassed(app)
    lines = [it for it in app.exit().splitlines() if "bypass" in it]
    for words, line in zip(cases, lines, strict=True):
        assert words in line, (words, line)
    until("both reads of each case are reported", lambda: reported(app) - before >= Counter(lines * 2), 30)


@scenario()
def a_tenant_that_alternates_with_shared_tables_is_checked_once(app):
    """As in django-tenants, which looks the tenant up in the public schema."""
    checks = 0
    for tenant in ["acme", "globex"] * 3:
        app.sql("SET search_path = 'public'")
        served(app)
        app.sql(f"SET search_path = '{tenant}','public'")
        checks -= database_statements(app, "%current_schemas%")
        bypassed(app, tenant)
        checks += database_statements(app, "%current_schemas%")
    assert checks == 1, checks
    for statement in "RESET search_path", "BEGIN", "SET search_path = acme", "ROLLBACK":
        app.sql(statement)
    served(app)
