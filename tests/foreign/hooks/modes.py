"""Recording and verification."""

import uuid

from testkit import until

from .scenarios import (
    RENAME,
    UNLISTED,
    name,
    queries_only,
    rename_elsewhere,
    scenario,
    served,
)
from .site import DRIVERS

# Conditions on `samples`, and how they are recorded.
ARGUMENTS = {
    "price > -7.5 AND id<>-7": "price > 0.0 AND id<>0",
    "id BETWEEN -7 AND 77 AND day NOT BETWEEN '2077-01-01'::date AND '2077-01-02'": (
        "id BETWEEN 0 AND 0 AND day NOT BETWEEN $1::date AND $2"
    ),
    "doc->>'a' = 'private' AND doc#>>'{b}' IN ('private', 'x')": "doc->>'a' = $1 AND doc#>>'{b}' IN ($2)",
    "id IN ((7), (77)) AND label = ANY('{private}')": "id IN ((0)) AND label = ANY($1)",
    "(id, \"label\") IN ((7, 'private'), (77, ') private'))": '(id, "label") IN ((0, $1))',
}
PUBLIC_CONDITIONS = [
    "concat(label, ', ', '', E'\\\\_') LIKE '[' || label",
    "doc->'a'->>'B c' = doc#>>'{a,0}' AND doc ? 'a'",
    "jsonb_build_object('a', coalesce(id, id), 'b', ARRAY[id, id], 'c', id) = doc",
    "to_tsvector('english', label) @@ plainto_tsquery('simple'::regconfig, label)",
    "date_trunc('day', moment) > to_timestamp(extract('epoch' FROM moment))",
]
PRIVATE_CONDITIONS = [
    "id BETWEEN id AND 7",
    "id IN (id, 7)",
    "id = ANY(ARRAY[7])",
    "id * 2 > 77",
    "id = 7 + id",
    "(id + id, id) IN ((id, 7))",
    "label = lower('🦀')",
    "label || 'a' = 'secret'",
    "jsonb_build_object('a', 'secret') = doc",
    "jsonb_build_object('a', ARRAY[label, 'secret']) = doc",
    "to_tsvector(label) @@ to_tsquery('secret')",
    "to_tsvector(label) @@ to_tsquery('secret'::text)",
    "to_tsvector(label) @@ to_tsquery('simple', 'secret')",
]


@scenario(basic=True, mode="verify", store_bytes=0)
def verify_answers_from_the_database_and_reports(app):
    served(app)
    assert app.call("workload") == app.site.results[app.language, DRIVERS[app.stack]]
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


@scenario(mode="verify")
def verify_logs_no_part_of_a_nested_comment(app):
    app.sql("SELECT id FROM items /* /* */ private */")
    log = app.exit()
    assert "may write: SELECT id FROM items" in log and "private" not in log, log


@scenario(mode="verify")
def verify_decodes_as_serve_would(app):
    for fault in "error", "value":
        app.call("break_decoding", fault)
        before = app.count("mismatches")
        served(app)
        assert app.count("mismatches") > before, fault


@scenario(mode="verify", store_bytes=0, share_tokens=True)
def verify_counts_reads_that_a_shared_sync_would_make_stale(app):
    """The relay repeats its first reply for each position, as a slow stream would."""
    replies = {}

    def repeat(command, reply):
        return replies.setdefault(tuple(command), reply) if b"AFTER" in command and b"now" not in command else reply

    app.relay.tamper = repeat

    def read_around_a_commit(method):
        with app.context(method):
            name(app, 2)
            value = rename_elsewhere(app)
            assert name(app, 2) == value
        return app.count("stale")

    assert read_around_a_commit("POST") == 0
    until("a stale read is counted", lambda: read_around_a_commit("GET"))
    assert app.count("mismatches") == 0 and "(stale): SELECT name FROM items" in app.exit()


@scenario(mode="verify", store_bytes=0)
def a_value_that_changes_back_is_no_mismatch(app):
    old = rename_elsewhere(app)
    app.relay.before_query = lambda: app.site.database.execute(RENAME, [old])
    app.relay.tamper = queries_only(lambda reply: rename_elsewhere(app) and reply)
    until("the race is counted", lambda: name(app, 2) and app.count("raced") + app.count("mismatches"))
    assert app.count("mismatches") == 0


@scenario(warm=False)
def recordings_hold_no_values(first):
    for with_literals in False, True:
        file = first.site.directory / f"{uuid.uuid4()}.sql"
        with first.restart(mode="record", file=file.name, record_literals=with_literals) as app:
            for _ in range(2):
                app.sql("SELECT id FROM items WHERE name = %s -- private", "private")
            app.sql("SELECT 1 FROM items WHERE name LIKE'pri''vate' AND id IN (77, -78) AND 1=0 LIMIT 79;")
            app.sql("SELECT 'a', E'b\\'' FROM items")
            app.sql("SELECT $q$c$q$ FROM items")
            for length in 3, 1, 1000:
                app.sql(
                    f"SELECT id FROM items WHERE name IN ({', '.join(['%s'] * length)}) AND name <> %s",
                    *"x" * length,
                    "y",
                )
            for condition in *ARGUMENTS, *PUBLIC_CONDITIONS, *PRIVATE_CONDITIONS:
                app.sql(f"SELECT id FROM samples WHERE {condition}")
            app.sql(RENAME, "private")
            app.sql('SELECT id FROM "private', error="42601")
            assert not app.relay.afters and "private" not in app.exit()
        assert not (with_literals and file.stat().st_mode & 0o077)
        conditions = [*ARGUMENTS.values(), *PUBLIC_CONDITIONS, *PRIVATE_CONDITIONS * with_literals]
        assert file.read_text().splitlines() == [
            "SELECT id FROM items WHERE name = $1;",
            "SELECT 1 FROM items WHERE name LIKE $1 AND id IN (0) AND 1=0 LIMIT $2;",
            *["SELECT 'a', E'b\\'' FROM items;", "SELECT $q$c$q$ FROM items;"] * with_literals,
            "SELECT id FROM items WHERE name IN ($1) AND name <> $2;",
            *[f"SELECT id FROM samples WHERE {condition};" for condition in conditions],
        ], file.read_text()
