"""The forms in which tools inline their values are learned without those values, and keep their meaning."""

import uuid

from testkit import until

from .site import scenario
from .wire import extended

WEEK = "date_trunc('week', at + INTERVAL '1 day') + INTERVAL '-1 day'"
DAY = "to_char(at AT TIME ZONE 'Asia/Tokyo', 'YYYY-MM')"
# Each statement, and values with different results. Only the last ones are sent after the statement is learned.
STATEMENTS = [
    ("SELECT id FROM items WHERE upper(name::text) LIKE upper('%{}%') ORDER BY 1", "item", "em 2"),
    ("SELECT id FROM items WHERE name LIKE '%' || '{}' || '%' ESCAPE '\\' ORDER BY 1", "item", "\\m 3"),
    ("SELECT id FROM items WHERE note ILIKE concat('{}', '%') ORDER BY 2 - id", "NOTE", "Note 4"),
    ("SELECT id FROM items WHERE name ~ E'{}\\\\d' ORDER BY 1", "item ", "other"),
    ("SELECT id FROM items WHERE to_tsvector('simple', note) @@ plainto_tsquery('simple', '{}')", "note 1", "note 5"),
    ("SELECT count(*), DATE '{0}' FROM items WHERE at >= DATE '{0}'", "2025-02-01", "2025-03-01"),
    ("SELECT count(*) FROM items WHERE at < TIMESTAMP WITH TIME ZONE '{} 00:00+02'", "2025-02-01", "2025-03-01"),
    ("SELECT count(*) FROM items WHERE at::date > CAST('{}' AS date)", "2025-02-01", "2025-03-01"),
    ("SELECT count(*) FROM items WHERE at >= to_timestamp('{}', 'YYYY-MM-DD')", "2025-02-01", "2025-03-01"),
    ("SELECT count(*) FROM items WHERE took > INTERVAL '{} days'", "2", "5"),
    ("SELECT max(at - '{} days 0.000000 seconds'::interval) FROM items", "2", "5"),
    (f"SELECT {WEEK}, count(*) FROM items WHERE id > {{}} GROUP BY {WEEK} ORDER BY 1", "2", "5"),
    (f"SELECT {DAY}, count(*) FROM items WHERE id > {{}} GROUP BY {DAY} ORDER BY 1", "2", "5"),
    ("SELECT CASE WHEN id > 4 THEN '{}' ELSE 'small' END, count(*) FROM items GROUP BY 1 ORDER BY 1", "large", "tall"),
    ("SELECT round(abs(id - {}), 2) FROM items ORDER BY id", "47.11", "13.375"),
    ("SELECT name FROM items WHERE id = ANY(ARRAY[{}]) ORDER BY 1", "1,2", "3, 4, 5"),
    ("SELECT id FROM items WHERE name = ANY(ARRAY[{}]) ORDER BY 1", "'item 1'", "'item 2', 'a\"''b', 'NULL'"),
    ("SELECT * FROM large_shelves WHERE shelf = {}", "1", "2"),
]
PRIVATE = ["NOTE", "item 1", "2025", "47.11", "small"]
# The clock, and a view of a secret.
REFUSED = [
    "SELECT count(*) FROM items WHERE at > now() - INTERVAL '30 days'",
    "SELECT count(*) FROM items WHERE at > DATE 'yesterday'",
    "SELECT count(*) FROM items WHERE at > TIMESTAMP 'now'",
    "SELECT word FROM logins",
]


def learning(site):
    return site.gcache.control("group", "report", "app")["learning"]


@scenario
def inlined_values_become_parameters(site):
    site.warm(*(sql.format(first) for sql, first, _ in STATEMENTS))
    learned = [it["sql"] for it in learning(site)["learned"]]
    expected = site.compare(
        [sql.format(it) for sql, *values in STATEMENTS for it in values], served=2 * len(STATEMENTS)
    )
    assert all(one != other for one, other in zip(expected[::2], expected[1::2], strict=True))
    assert [it["sql"] for it in learning(site)["learned"]] == learned
    report = site.run(site.executable, "group", "report", "app", f"--seeds={site.gcache.seeds}").stdout
    assert not [it for it in PRIVATE if f"'{it}" in f"{learned} {report}" or "47.11" in f"{learned} {report}"]


@scenario
def the_clock_and_views_of_secrets_stay_uncached(site):
    with site.connect() as wire:

        def are_refused():
            before = site.proxy.outcomes()["hit"]
            assert all(wire.run(it) for it in REFUSED * 2) and site.proxy.outcomes()["hit"] == before
            reasons = str(learning(site)["refused"])
            return "in the view public.logins, it uses users.password" in reasons and "function now" in reasons

        until("the statements are refused", are_refused)
    assert site.sql("SELECT has_table_privilege('gcache', 'verifiers', 'SELECT')") == "f"


@scenario
def generated_sql_has_one_shape(site):
    def joined():
        alias = f'"{str(uuid.uuid4()).replace("-", "_")}"'
        join = f'JOIN "counters" {alias} ON "items"."id" = {alias}."id"'
        return f'SELECT "items"."id" FROM "items" {join} WHERE {alias}."id" = 2'

    def listed(count):
        casts = ", ".join(f"${it + 1}::int2::INTEGER" for it in range(count))
        return extended(f"SELECT note FROM items WHERE id IN ({casts}) ORDER BY 1", *range(count))

    long = f"SELECT {', '.join(f'shelf AS a_column_with_a_rather_long_name_{it}' for it in range(500))} FROM items"
    assert len(long) > 16 << 10
    site.warm(joined(), listed(2), long)
    count = len(learning(site)["learned"])
    site.compare([joined(), joined(), listed(5), listed(50), long], served=5)
    assert len(learning(site)["learned"]) == count


@scenario
def a_new_view_needs_another_setup(site):
    site.sql("CREATE VIEW newest AS SELECT max(id) FROM items; GRANT SELECT ON newest TO app")
    with site.connect() as wire:

        def has_remedy():
            statements = wire.value("SELECT * FROM newest") and site.gcache.control("group", "report", "app")
            return "repeat `gcache setup`" in str(statements)

        until("the report has the remedy", has_remedy)
    site.sql("DROP VIEW newest")
