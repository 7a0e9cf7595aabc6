"""Hosts that fork, tracers that add comments, and statements that call functions."""

import itertools
import subprocess
import sys
import time
import uuid

from testkit import ROOT, until

from .reports import reported
from .scenarios import (
    DISTANCE,
    GATED,
    NAME,
    bypassed,
    database_statements,
    is_hit,
    scenario,
    served,
)
from .waiting import KEYS, SLEEPING, closed_gate

# Each has the text of NAME around a comment.
COMMENTED = [
    NAME + " /*traceparent='00-{}-01',route='a%%2Fb'*/",
    '/* it\'s "{}" $1 -- */ ' + NAME,
    NAME + " -- {} /* '",
    "/**/ /*/{}*/" + NAME + "/***/",
    NAME.replace(" FROM", "/*{}*/FROM"),
]
# Expressions that only seem to have a comment.
QUOTED = ["'/* a */'", "'it''s -- b'", r"E'\' /* c */'", "$q$ ' /* d */ $q$", '1 AS "/* e */ --"', "'/*', '*/'"]


def sent_texts(app):
    """Collects the SQL that the hook sends to gcache."""
    texts = []
    app.relay.tamper = lambda command, reply: (b"AFTER" in command and texts.append(command[2].decode())) or reply
    return texts


def until_hit(app, text, *values):
    hits = app.count("hits")
    until(f"{text} is a hit", lambda: app.sql(text, *values) and app.count("hits") > hits)


@scenario(only="django")
def no_thread_starts_for_a_report_a_wait_or_an_outage(app):
    with closed_gate(app) as start:
        read = start(app.sql, GATED, key := next(KEYS))
        until("the read waits", lambda: app.site.database.execute(f"SELECT 1 {SLEEPING}").fetchone())
    assert read.result() == [[key]]
    app.relay.tamper = lambda *_: None
    until("a read fails", lambda: not is_hit(app) and app.count("errors"))
    app.relay.tamper = None
    served(app)
    until("a report is sent", lambda: app.call("request", "default") or app.relay.reports)
    assert app.call("started_threads") == 0


@scenario(only="django", warm=False)
def a_probe_connects_with_tls_and_a_token(first):
    with first.restart(url=first.site.secure_url) as app, closed_gate(app) as start:
        start(app.sql, GATED, next(KEYS))
        until("the read waits", lambda: app.site.database.execute(f"SELECT 1 {SLEEPING}").fetchone())


@scenario(only="django", warm=False)
def a_rarely_polled_probe_outlasts_the_handshake_timeout(app):
    assert app.call("ping_with_pauses", app.site.secure_url, 6)


@scenario(store_bytes=0)
def a_slow_hit_sends_the_database_nothing(app):
    pauses = "SELECT sum(calls) FROM pg_stat_statements WHERE userid = 'app'::regrole AND query ~ 'pg_sleep.[$]'"
    app.relay.tamper = lambda command, reply: (b"AFTER" in command and time.sleep(0.2)) or reply
    before = app.site.database.execute(pauses).fetchone()
    served(app)
    assert app.site.database.execute(pauses).fetchone() == before


@scenario(only="django", warm=False)
def copy_and_streams_are_reported(app):
    app.call("copy_and_stream")
    with app.restart() as other:
        other.call("copy_and_stream")
        other.call("copy_and_stream")
        once, twice = reported(app), reported(other)
    assert [twice.get(("", it), [0])[0] - once.get(("", it), [0])[0] for it in ("write", "function")] == [1, 1]


@scenario(store_bytes=0)
def texts_that_differ_in_comments_are_one_statement(app):
    texts = sent_texts(app)
    served(app)
    for template in COMMENTED:
        until_hit(app, template.format(uuid.uuid4()), 1)
    assert len(set(texts)) == 1, texts
    [[received]] = app.sql("SELECT current_query() /* kept */")
    assert "/* kept */" in received


@scenario(store_bytes=0)
def only_valid_comments_are_ignored(app):
    texts = sent_texts(app)
    for text in (f"SELECT {it} FROM items" for it in QUOTED):
        texts.clear()
        until("it is sent", lambda text=text: app.sql(f"{text} /* private */") and texts)
        assert texts[0] == text, texts
    for tail in "/* open", "/*/", "/* /* */", "/* a */ */", "/* /*/ */":
        app.sql(f"{NAME} {tail}", 1, error="42601")
    for tail in "-- a\rAND false", "-- /*\nAND false -- */", "/* -- */ AND false", "/* /* */ */ AND false":
        assert app.sql(f"{NAME} {tail}", 1) == []
    if app.language == "django":
        assert app.sql(f"{NAME} /* %s */", 1, "*/ AND false /*") == []
        for tail in "/* %s */", "-- 100% sure":
            assert "error" in app.call("scoped", "sql", "main", f"{NAME} {tail}", [1])


@scenario(warm=False, only="node")
def the_lists_of_functions_are_those_of_the_server(_):
    subprocess.run([sys.executable, ROOT / "clients/generate.py", "--check"], check=True)


@scenario(store_bytes=0)
def read_only_functions_cause_no_lock_check(app):
    def scans(text):
        before = database_statements(app, "%pg_locks%")
        app.call("scoped", "repeat", 10, [text, "one"], [NAME, 1])
        return database_statements(app, "%pg_locks%") - before

    assert scans(DISTANCE) == 0
    until_hit(app, DISTANCE, "one")
    texts = sent_texts(app)
    for call in "similarity(name, %s)", "public.similarity_op(name, %s)", "cbrt(length(%s))":
        assert scans(f"SELECT {call} AS a FROM items") == 1
        assert any(call.partition("(")[0] in it for it in texts)


@scenario()
def a_volatile_or_overloaded_function_of_an_extension_may_write(app):
    runs_sql = "crosstab2('SELECT name::text, name::text, name::text FROM items')::text"
    for call, _ in itertools.product(["set_limit(0.3)", "acme.show_trgm(1)", runs_sql], range(2)):
        app.sql("BEGIN")
        app.sql(f"SELECT {call} FROM items")
        bypassed(app)
        app.connect()
        served(app)


@scenario(warm=False)
def private_numbers_are_not_recorded_or_reported(app):
    lines = (ROOT / "tests/data/literals.txt").read_text().splitlines()
    for kind, condition in (it.split(" ", 1) for it in lines if it and it[0] != "#"):
        is_private, text = app.call("privacy", f"SELECT a FROM t WHERE {condition}")
        assert is_private == (kind != "public") and "47" not in text, (condition, text)
    for mode in "record", "verify":
        (file := app.site.directory / f"{uuid.uuid4()}.sql").touch()
        with app.restart(mode=mode, file=file.name) as other:
            other.sql("SELECT name FROM items WHERE 4711230001 = id")
            kept = f"{mode == 'verify' and reported(other)} {other.exit()} {file.read_text()}"
        assert "WHERE ? = id" in kept and "4711230001" not in kept, kept
