"""What the hooks report to `gcache group report`, and the token that a group can require."""

import json
import time
from collections import Counter

from testkit import HOST, until

from .proofs import TOKEN, create_vault
from .scenarios import COUNTED, NAME, RENAME, bypassed, is_hit, queries_only, rename_elsewhere, scenario, served


def totals(app, sql):
    """The counts by outcome in the group's report."""
    counts = Counter()
    for it in app.site.gcache.control("group", "report", "shop")["statements"]:
        if it["name"] and sql in it["sql"]:
            counts += Counter({"hits": it["hits"]} | {cause["outcome"]: cause["count"] for cause in it["causes"]})
    return counts


def reported(app):
    """Ends the application, and returns the count and microseconds of each SQL and outcome."""
    app.exit()
    until("a report arrives", lambda: app.relay.reports, 5)
    time.sleep(0.2)
    found = {}
    for report in app.relay.reports:
        assert len(report) <= 256 << 10 and b"private" not in report, report[:2000]
        for it in json.loads(report):
            for outcome, tally in it["outcomes"].items():
                found[it["sql"], outcome] = [
                    a + b for a, b in zip(tally, found.get((it["sql"], outcome), [0, 0]), strict=True)
                ]
    return found


@scenario()
def the_report_has_each_read_of_a_listed_statement_once(app):
    before, hits = totals(app, "AS counted"), app.count("hits")
    reads = Counter()
    for _ in range(2):
        rename_elsewhere(app)
        misses = app.count("misses")
        until(
            "it is loaded",
            lambda misses=misses: reads.update("x") or (app.sql(COUNTED, 2) and app.count("misses") > misses),
        )
    until("it is a hit", lambda: reads.update("x") or (app.sql(COUNTED, 2) and app.count("hits") > hits))
    hits = app.count("hits") - hits
    for statement in "BEGIN", RENAME % "'private'", COUNTED % 2, "ROLLBACK", "SET ROLE other", COUNTED % 2:
        app.sql(statement)
    app.exit()
    new = until(
        "all are reported", lambda: (it := totals(app, "AS counted") - before).total() >= reads["x"] + 2 and it, 30
    )
    assert new.total() == reads["x"] + 2 and new["invalidated"], new
    assert (new["hits"], new["transaction"], new["session"]) == (hits, 1, 1), new


@scenario()
def the_report_names_causes_and_no_values(app):
    app.call("scoped", "repeat", 30, ["SELECT min(id) FROM items WHERE name IN (%s, %s) -- private", "private", "b"])
    app.sql("SELECT id FROM items WHERE name = lower('private') AND id = 77")
    app.sql("SELECT pg_sleep(0.1) FROM items WHERE id = 1 AND name <> %s /* /* */ private */", "private")
    app.sql("SELECT id FROM items WHERE id = 1 FOR UPDATE")
    app.sql("SELECT id FROM items WHERE name = %s", "private" * 9000)
    app.sql("SELECT id FROM items WHERE name = 'a'private''", error="42601")
    app.sql(RENAME, "private")
    found = reported(app)
    assert found.pop(("", "token"))[1] > 0
    assert 100_000 <= found["SELECT pg_sleep(?) FROM items WHERE id = ? AND name <> $1", "function"][1] < 10_000_000
    assert {key: count for key, (count, _) in found.items() if not key[0].startswith("SELECT name")} == {
        ("SELECT min(id) FROM items WHERE name IN ($1)", "unmatched"): 30,
        ("SELECT id FROM items WHERE name = lower(?) AND id = ?", "unmatched"): 1,
        ("SELECT pg_sleep(?) FROM items WHERE id = ? AND name <> $1", "function"): 1,
        ("SELECT id FROM items WHERE id = ? FOR UPDATE", "function"): 1,
        ("SELECT id FROM items WHERE name = $1", "arguments"): 1,
        ("", "unmatched"): 1,
        ("", "write"): found["", "write"][0],
    }, found


@scenario(store_bytes=0)
def a_skipped_read_keeps_the_cause_of_the_decline(app):
    status = b"gcache; fwd=miss; skip=statement"
    app.relay.tamper = queries_only(lambda _: b"*3\r\n$-1\r\n$%d\r\n%s\r\n:0\r\n" % (len(status), status))
    app.call("scoped", "repeat", 40, ["SELECT id FROM items WHERE name = %s", "a"])
    assert reported(app)["SELECT id FROM items WHERE name = $1", "declined"][0] == 40


@scenario()
def the_reads_of_an_outage_are_reported_after_it(app):
    app.sql(COUNTED, 1)
    app.relay.tamper = lambda *_: None
    until("a read fails", lambda: not is_hit(app) and app.count("errors"))
    app.call("scoped", "repeat", 40, [COUNTED, 1])
    app.relay.tamper = None
    served(app)
    found = {outcome: count for (sql, outcome), (count, _) in reported(app).items() if "AS counted" in sql}
    assert found["unavailable"] >= 40, found


@scenario(mode="verify")
def verify_reports_while_it_runs_and_splits_a_large_report(app):
    padding = "x" * 60
    columns = ", ".join(f"id AS {padding}{number}" for number in range(200))
    for number in range(40):
        app.sql(f"SELECT {columns}, id AS a{number} FROM items WHERE false FOR SHARE")

    def count():
        return sum(it["outcomes"].get("function", [0])[0] for report in app.relay.reports for it in json.loads(report))

    def report():
        return app.site.gcache.control("group", "report", "shop")

    # The report is a prediction once verified hits outnumber those of earlier scenarios.
    needed = report()["hits"] + 500
    until("there are enough hits", lambda: app.call("scoped", "repeat", 500, [NAME, 1]) or app.count("hits") > needed)
    until("all are reported", lambda: app.sql("SELECT 1") and count() == 40, 30)
    until("it is a prediction", lambda: app.sql("SELECT 1") and report()["is_prediction"], 30)
    hits = app.count("hits")
    [(verified, micros)] = [tally for (_, outcome), tally in reported(app).items() if outcome == "verified-hit"]
    assert verified == hits and micros > 0


@scenario()
def a_failing_report_delays_no_read_or_exit(app):
    app.relay.tamper = lambda command, reply: b"" if command[0] == b"GCACHE.REPORT" else reply
    until("a report is sent", lambda: app.sql("SELECT 1") and app.relay.reports, 30)
    served(app)
    assert not app.count("errors")
    started_at = time.monotonic()
    assert "unavailable" not in app.exit() and time.monotonic() < started_at + 20


@scenario(warm=False)
def the_network_and_waits_for_a_cpu_are_no_database_time(app):
    def estimate(tokens, reads, outcome="declined"):
        waits = [*(["", "token", ms] for ms in tokens), *(["s", outcome, ms] for ms in reads)]
        return [round(ms, 1) for ms in app.call("estimate", waits)[len(tokens) :]]

    assert estimate([0.1] * 100, [0.3, 10, 0.3]) == [0.3, 10, 0.3]
    assert estimate([2.1] * 100, [2.3, 12]) == [0.3, 10]
    fast, delayed, slow = estimate([0.1, 5] * 100, [0.3, 4, 200])
    assert (fast, delayed) == (0.3, 0.3) and 190 < slow < 200
    # One slow query, such as a new connection's check, proves neither.
    assert estimate([8], [5]) == [5]
    assert estimate([0.1, 10], [0.5, 10]) == [0.5, 10]
    assert (estimate([], [15, 15], "miss"), estimate([], [200], "miss")) == ([1, 15], [200])


@scenario(only="node")
def a_stalled_event_loop_is_no_database_time(app):
    text = "SELECT id FROM items FOR SHARE"
    for stall_ms in 0, 0, 2000:
        app.call("stall_after_sending", text, stall_ms)
    count, micros = reported(app)[text, "function"]
    assert count == 3 and micros < 1_000_000, micros


@scenario(warm=False)
def a_missing_or_wrong_token_is_logged_once_with_its_remedy(first):
    create_vault(site := first.site)
    url = f"redis://{{}}{HOST}:{site.resp_port}"
    with first.restart(group="vault", url=url.format(f":{TOKEN}@")) as app:
        served(app)
    for login in "", ":private-but-wrong-0123456789@":
        with first.restart(group="vault", url=url.format(login)) as app:
            bypassed(app)
            time.sleep(1.1)
            assert not is_hit(app)
            [line] = app.exit().splitlines()
            assert "redis://:TOKEN@" in line and "private" not in line, line
