"""The table of scenarios that drives both hooks, and the scenarios' common steps.

gcache may decline any read on a busy machine, so a test waits for a hit. Rows and bypasses are asserted at once.
"""

import dataclasses
import re
import time
import uuid
from collections.abc import Callable

from testkit import until

from .application import LANGUAGES, Application

NAME = "SELECT name FROM items WHERE id = %s"
SINCE = "SELECT id FROM samples WHERE moment < %s"
DIVIDE = "SELECT 6 / (id - %s) FROM items WHERE id = 1"
REPORT = "SELECT count(*)::int FROM items, generate_series(1, 500000) WHERE id = %s"
LISTED = [(NAME, 1), (SINCE, "2030-01-01 00:00:00+00"), (DIVIDE, 0), (REPORT, 0), ("SELECT %s FROM items", 1)]
GATED = "SELECT passed FROM gated WHERE id = %s"
PADDED = "SELECT rpad(name, %s) AS padded FROM items WHERE id = 1"
LISTED += [(GATED, 1), (PADDED, 1)]
OPTIONAL = "SELECT coalesce(%s, name) AS a, coalesce(%s, name) AS b FROM items WHERE id = 1"
CLOCK = "SELECT to_char(moment, %s) FROM samples WHERE id = %s"
LOCAL = "SELECT moment, to_json(moment) AS text, date_trunc('day', moment) AS day FROM samples WHERE id = %s"
AMONG = "SELECT id FROM samples WHERE uid IN ({})"
COUNTED = "SELECT name AS counted FROM items WHERE id = %s"
# What an ORM that inlines its values sends.
INLINED = """SELECT json_build_object('a', doc->'a', 'b', coalesce(doc#>>'{{a,0}}', '')) AS object FROM samples
    WHERE price < {} AND id BETWEEN {} AND 3 AND (id, label) NOT IN ({}) AND id IN ({})"""
LISTED += [(OPTIONAL, "a", "b"), (LOCAL, 1), (AMONG.format("%s"), str(uuid.UUID(int=1))), (COUNTED, 1)]
LISTED += [(CLOCK, "HH24", 1), (INLINED.format(0.5, 2, "(1, 'a')", "(1), (2)"),)]
DISTANCE = "SELECT cos(radians(id)) AS distance FROM items WHERE name = %s"
LISTED += [(DISTANCE, "one")]
PARTS = "SELECT stock FROM parts WHERE {}"
CONDITIONS = {"id = %s": 1, "id IN (%s)": 1, "id = ANY(%s)": [1, 9], "label = %s": "a", "day = %s": "2024-02-29"}
CONDITIONS["uid = %s"] = str(uuid.UUID(int=1))
LISTED += [(PARTS.format(condition), value) for condition, value in CONDITIONS.items()]
SHOWN = "SELECT (%s)::text AS shown FROM items WHERE id = 1"
LISTED += [(SHOWN, value) for value in (1, True, 1.0)]
MUTABLE = "SELECT {} FROM samples WHERE id = %s"
LISTED += [(MUTABLE.format(column), 1) for column in ("doc", "tags")]
LARGE = "SELECT label FROM samples, generate_series(1, 80) WHERE id = %s"
LISTED += [(LARGE, 1)]
UNLISTED = "SELECT max(id) FROM items"
RENAME = "UPDATE items SET name = %s WHERE id = 2"

SCENARIOS = []
# The WAL position and the time after the commit of each name from `rename_elsewhere`.
RENAMED_AT = {}


@dataclasses.dataclass
class Scenario:
    check: Callable
    languages: list
    # Whether it runs with every stack and topology, including the released hooks and the default timeouts.
    is_basic: bool
    # Whether it begins after a hit.
    is_warm: bool
    options: dict

    def run(self, site, language, stack, **options):
        with Application(site, language, stack, **self.options, **options) as app:
            if self.is_warm:
                served(app)
            self.check(app)
            assert "private" not in app.exit()


def scenario(only=None, basic=False, warm=True, **options):
    """Adds a function to the table. It gets a new application with these options."""
    return lambda check: SCENARIOS.append(Scenario(check, [only] if only else list(LANGUAGES), basic, warm, options))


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
    """The stream is usually fast enough to hide an old position, so this also checks the position itself."""
    database, start = app.site.database, len(app.relay.afters)
    # A position from before this call can be valid, although something else has written WAL since.
    position, committed_at = RENAMED_AT.pop(expected, None) or (wal_position(app), time.monotonic())
    assert name(app, 2) == expected
    # A barrier can end before WAL that has no commit.
    synced = {it for it, arrived_at in app.relay.syncs if arrived_at > committed_at}
    for after in set(app.relay.afters[start:]) - {"now"} - synced:
        assert database.execute("SELECT %s::pg_lsn >= %s::pg_lsn", [after[9:], position]).fetchone()[0], after


def rename_elsewhere(app):
    app.site.database.execute(RENAME, [value := uuid.uuid4().hex])
    RENAMED_AT[value] = wal_position(app), time.monotonic()
    return value


def wal_position(app):
    return app.site.database.execute("SELECT pg_current_wal_insert_lsn()").fetchone()[0]


def database_statements(app, like="%"):
    """Omits the pauses of reads that a busy machine has delayed."""
    query = "SELECT coalesce(sum(calls), 0) FROM pg_stat_statements WHERE userid = 'app'::regrole"
    return app.site.database.execute(f"{query} AND query !~ 'pg_sleep.[$]' AND query LIKE %s", [like]).fetchone()[0]


def cost_of_hits(app, action, hits):
    """Returns how many statements the database ran for `action`, once it has had that many hits."""

    def measure():
        before = app.count("hits"), database_statements(app)
        action()
        return app.count("hits") == before[0] + hits and [database_statements(app) - before[1]]

    return until(f"there are {hits} hits", measure)[0]


def queries_only(tamper):
    """Applies `tamper(reply)` to the replies of GCACHE.QUERY."""
    return lambda command, reply: tamper(reply) if command[0] == b"GCACHE.QUERY" else reply


def declining(skip):
    status = b"gcache; fwd=miss; ttl=0; skip=" + skip
    return b"*3\r\n$-1\r\n$%d\r\n%s\r\n:0\r\n" % (len(status), status)


def with_fast_load(reply):
    """Reports a load time of 0 ms, however busy the machine was."""
    return re.sub(rb"(?<=; load=)\d+", lambda match: b"0" * len(match[0]), reply)
