"""Checks that GCACHE.QUERY either declines a text, or returns exactly what PostgreSQL returns for that text.

All texts use one cache, so a text that shared the entry of another would get its result.
"""

import itertools
import json
from collections import Counter

import redis
from deployment import pipelined
from psycopg.pq import ExecStatus
from testkit import HOST, TIMEOUT_SECONDS, until
from workload import literal

UUID = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"
NUMBERS = "0 -0 +1 01 -01 1. 1.0 1.5 .1 1e0 1e 0x1 1_0 --1 32768 -32768 2147483648 16777217 9223372036854775808".split()
NUMBERS += ["- 1", " 1", "1 ", "1,2", "NaN", "١"]
STRINGS = [
    "a",
    "A",
    "a ",
    "",
    "NULL",
    "it's",
    "a,A",
    '"a"',
    "a\\",
    "\\a",
    "{a}",
    "/",
    "~1",
    "é",
    "$1",
    "--",
    "(\n)",
    "1",
]
RELATIVE_DATES = ["now", " NOW ", "today", "Tomorrow", "yesterday 10:00", "now()"]
DATES = [
    "2024-1-2",
    "01/02/2024",
    "20240102",
    "2024-02-30",
    "2024-01-02 01:00+01",
    "2024-01-02 BC",
    "epoch",
    "infinity",
]
# For each type: the stored values, which must be served, and other inputs.
TYPES = {
    **dict.fromkeys(["int2", "int4", "int8"], (["1", "-1", "0", "10"], NUMBERS)),
    "positive": (["1", "2"], NUMBERS),
    "numeric": (["1", "-1", "1.0", "1.50", "NaN"], NUMBERS),
    **dict.fromkeys(["float4", "float8"], (["1", "0.1", "-0", "16777216", "1e30"], NUMBERS)),
    "oid": (["1", "4294967295"], ["-1", "4294967296"]),
    **dict.fromkeys(["text", "varchar(4)", "char(4)", "citext", "name"], (STRINGS, ["null", "it'ss", "a" * 600])),
    "bool": (["t", "false"], ["TRUE", "1", "0", "ye", "o"]),
    "uuid": ([UUID, "0" * 32, UUID.upper()], [f"{{{UUID}}}", f"urn:uuid:{UUID}", f" {UUID}", UUID.replace("-", "0")]),
    **dict.fromkeys(["date", "timestamp", "timestamptz"], (["2024-01-02", "2024-02-01"], DATES)),
    "time": (["10:00", "00:00:00.5"], ["allballs", "24:00", "10:00+02"]),
    "interval": (["1 day", "24:00", "1", "1 hour"], ["P1D", "-1"]),
    "bytea": (["\\x61", "\\x00ff", "", "\\\\"], ["a", "\\141", "\\x6"]),
    "bit(2)": (["10", "01"], ["1", "b10", "x2", "100"]),
    "jsonb": (['{"a": [1, "\\""]}', "null", "1.0", '"a"'], ["1", "{"]),
    "cidr": (["10.0.0.0/8", "10.0.0.1/32"], ["10.0.0.1/8", "10.0.0.0", "10"]),
    "mood": (["a", "A", "null"], ["a "]),
    "daterange": (["[2024-01-02,)", "empty"], ["(2024-01-01,)"]),
    "box": (["(1,1),(0,0)", "(2,2),(0,0)"], ["1,1", "0,0"]),
}
# For other types, IN and = ANY can differ.
LIST_TYPES = {"int2", "int4", "int8", "positive", "numeric", "text", "varchar", "uuid", "date"}
LISTED = ["= $1", "<> $1", "= ANY($1)", "<> ALL($1)", "= $1::{cast}", "= ANY($1::{cast}[])"]
NUMBER_CASTS = ["int2", "int4", "int8", "numeric"]
ZONES = ["Asia/Kolkata", "<-03>+03"]
ARRAYS = ["{%s}", '{"%s"}', "{ %s , NULL }", "{%s,}", "{{%s}}", "[0:0]={%s}", '{"%s" x}', "{\\%s}", "{%s} x"]

WHERE = "SELECT id FROM mixed WHERE "
MIXED = """CREATE TABLE mixed (
    id int PRIMARY KEY, t text, "T" text, ci citext, r real, p pair, list text[], j json, c char(2) DEFAULT 'a');
    INSERT INTO mixed VALUES (1, 'a', 'b', 'A', 16777216, '(1,"x y")', '{a,NULL,""}', '{"a" : 1}'),
    (2, 'ab', 'a', 'a', 1, '(,)', '{}', 'null'), (-1, 'today', '1', 'b', 0.1, NULL, NULL, NULL)"""
# Listed statements, each with a text that must be served and then doubtful ones. Arguments follow ` @`,
# and NUL stands for NULL. A text without SELECT continues WHERE.
STATEMENTS = {
    "id = $1": [
        "/* a /* nested */ comment */ select ID\nFrom\tMIXED where id=-1 -- 2\n;",
        *["id = 1 --\r+ 1", "id = 1 /* /* */", "id = 1/**/0", "id =--1\n2", "id =/**/-/**/1", "id =+1", "id == 1"],
        *["id =\v1", "id =\f1", "id =\u00a01", "id = 1;;", "id = 1; SELECT 2", "id = 1\\", "id = (1)", "id = -'1'"],
        *["id = $1", "id = 1 @1", "id = $2 @1 @2", "id = $1 @1 @2", "id = $01 @1", "id = $ 1 @1", "id = $65537 @1"],
    ],
    "id <> $1": ["id != 1", "id !=-1", "id <>-1", "id < > 1", "id ! = 1"],
    "t = $1": [
        *["T='a'", "\"T\" = 'a'", "t = 'a'\n'b'", "t = 'a' 'b'", "t = 'a''b'", 't = "T"', "t = 'a", "t = N'a '"],
        *["t = E'\\x61'", "t = U&'\\0061'", "t = $q$a$q$"],
    ],
    '"T" = $1': ["\"T\" = 'a'", "\"t\" = 'a'", '"T" = 1'],
    "t = E'\\x61'": ["t = E'\\x61'", "t = E '\\x61'", "t = E'\\X61'", "t = '\\x61'"],
    "t LIKE $1": ["t like'a%'", "t LIKE 'a\\'", "t LIKE 1", "t ILIKE 'A'"],
    't = $1 AND "T" = $2': ['t = $2 AND "T" = $1 @b @a', 't = $1 AND "T" = $2 @b @a', "t = 'a/b' AND \"T\" = ''"],
    "t = $1 AND ci = $1": ["t = $1 AND ci = $1 @a", "t = 'a' AND ci = 'a'", "t = $1 AND ci = $2 @a @a"],
    "t = $1 OR ci = $2": ["t = 'A' OR ci = 'A'", "t = $1 OR ci = $1 @A"],
    "id = $1 OR r = $1": ["id = 1 OR r = 1", "id = 1 OR r = 2", "id = 1OR r = 1", "id = 16777217 OR r = '16777217'"],
    "r = 16777217": ["r = 16777217", "r = '16777217'", "r = $1 @16777217", "r = 1"],
    "id::int2 < 40000": ["id::int2 < 40000", "id::int2 < $1 @40000", "id: :int2 < 40000"],
    "id > $1 / 2": ["id > $1 / 2 @3", "id > 3 / 2", "id > 3.0 / 2", "id > $1 / 2 @3.0"],
    "id IN ($1, $2)": ["id IN (1, 2)", "id IN (1)", "id IN ($1, $1) @1", "id IN ()", "id IN (1, 2,)", "id = ANY(1)"],
    "id BETWEEN id AND r = ANY($1)": ["id BETWEEN id AND r = ANY('{t}')", "id BETWEEN id AND r IN ('t')"],
    "t LIKE ci = ANY($1)": ["t LIKE ci = ANY('{t}')", "t LIKE ci IN ('t')"],
    "t::varchar = ANY($1::bpchar[])": [
        "t::varchar = ANY('{a}'::bpchar[])",
        "t::varchar IN ('a '::bpchar, 'b'::bpchar)",
    ],
    "r = ANY($1::int4[])": ["r = ANY($1::int4[]) @{1}", "r IN ($1::int4, $2::int4) @16777217 @1"],
    "NOT id = ANY($1::int4[])": ["NOT id IN ($1::int4, $2::int4) @16777217 @1", "NOT id IN (1, 2.5)"],
    "r = ANY($1::numeric[])": ["r = ANY($1::numeric[]) @{0.1}", "r IN ($1::numeric, $2::numeric) @0.1 @1"],
    "ci = ANY($1::varchar[])": ["ci = ANY($1::varchar[]) @{a}", "ci IN ('a'::varchar, 'b'::varchar)"],
    "c = ANY($1::text[])": ["c = ANY($1::text[]) @{a}", "c IN ('a '::text, 'b'::text)"],
    "id > $1::int8": ["id > $1::int2 @1", "id > 1", "id > $1::int2 @32768", "id > $1 @3000000000", "id > 1.5"],
    "r < $1::int8": ["r < 16777217", "r < $1::int4 @1", "r < '16777217'", "r < $1 @16777217"],
    "r > $1::numeric": ["r > 0.1", "r > 1", "r > -0.10", "r > $1::int2 @1", "r > $1 @0.1", "r > '0.1'", "r > 1."],
    "id BETWEEN $1 AND $2": [
        "id BETWEEN -1 AND '1'",
        *["id BETWEEN 1 AND 2 AND true", "id BETWEEN 1 AND 1.5", "id BETWEEN $1::int8 AND 2 @-3000000000"],
    ],
    "id = ANY($1::int8[])": [
        "id IN (($1::int2), ($2::int8)) @1 @3000000000",
        *["id IN ((1), 2)", "id IN ($1::int2) @32768", "id = ANY($1::int2[]) @{1,40000}", "id IN ((1, 2))"],
    ],
    "(id = ANY($1) AND t = ANY($2) AND (id, t) IN (SELECT unnest($1), unnest($2)))": [
        "(id, t) IN ((2, 'a'), (1, 'ab'), (2, 'ab'), (2, 'ab'))",
        *["(id, t) IN ((2, 'a'), (1, 'ab'))", "(id, t) IN ((1, $1), (2, 'ab')) @\0", "(id, t) IN ((1, 1))"],
        *["(id, t) IN (($1, $1)) @1", "(id, t) IN ((1, 'a'), (2))", "(id, t) IN (1, 'a')"],
    ],
    "(NOT (id = ANY($1::int8[]) AND ci = ANY($2) AND (id, ci) IN (SELECT unnest($1), unnest($2))))": [
        "(id, ci) NOT IN (($1::int2, 'a'), ($2::int4, 'x')) @1 @2",
        *["(id, ci) NOT IN ((1, $1), (2, 'x')) @\0", "(id, ci) NOT IN (($1::int4, 'B')) @\0"],
    ],
    "j->>'a' = $1": ["j->>'a' = '1'", "j->>'a' = 1", "j->>'b' = '1'", "j->'a' = '1'", "j->>'a' = '1' || ''"],
    "j->>'a' = ANY($1)": ["j->>'a' IN ('1', '2')", "j->>'a' IN (1, 2)", "j->>'A' IN ('1')"],
    "$1 > $2::int8": ["$1 > $2::int8 @100000 @1", "$1 > $2::int2 @100000 @1"],
    "SELECT id = $1::int8, $1 FROM mixed": [f"SELECT id = $1::int{it}, $1 FROM mixed @1" for it in "84"],
    "list = $1": ["list = '{a,NULL,\"\"}'", 'list = \'{a,"NULL",""}\'', "list = '{\"\",a,NULL}'", "list = '{ }'"],
    "true LIMIT $1 OFFSET $2": [f"true LIMIT {it} OFFSET 1" for it in ["1", "0", "-1", "'1'", "1.5", "NULL", "ALL"]],
    "SELECT *, id, m, NULL, 'x' FROM mixed m": [f"SELECT *, id, m, NULL, {it} FROM mixed m" for it in ["'x'", "'X'"]],
    'SELECT 1.0 AS "A", 1 AS É': [f"SELECT {it}" for it in ['1.0 as "A", 1 as É', '1.0 AS "A", 1 AS é']],
    "SELECT $1": ["SELECT $1 @1", "SELECT 1", "SELECT '1'"],
    "SELECT $1::numeric": ["SELECT $1::numeric @1.0", "SELECT $1::numeric @1.00", "SELECT $1::numeric @1"],
    "SELECT unnest($1::int[])": [f"SELECT unnest($1::int[]) @{it}" for it in ["{1,2}", "{2,1}", "{1,1,2}"]],
    "SELECT id > 1 FROM mixed GROUP BY id > 1": [
        "SELECT id > 1 FROM mixed GROUP BY id > 1",
        "SELECT id > $1 FROM mixed GROUP BY id > $2 @1 @1",
    ],
}


def typed_cases(cast, stored, others):
    """Yields what is required of a comparison with a column, its text and its arguments."""
    first = literal(stored[0])
    for value in [*stored, *others, "", "NULL"]:
        quoted, need = literal(value), "served" if value in stored else None
        yield from [(need, f"= {quoted}"), (need, "= $1", value), (need, f"= $1::{cast}", value)]
        need = need if cast in LIST_TYPES else None
        yield from [(need, f"IN ({quoted}, {first}, {quoted})"), (need, "NOT IN ($2, $1)", value, stored[0])]
        for text in quoted, value, f"E{quoted}", f"{quoted}::{cast}", f"{value}::{cast}":
            yield from [(None, it) for it in (f"={text}", f"!= {text}", f"IN ({text})", f"NOT IN ({text}, {text})")]
        yield from [(None, "<> ALL($1)", it % value) for it in ARRAYS]
        yield None, f"= ANY({literal(ARRAYS[0] % value)})"
    yield from [("served", "= $1", "\0"), (None, "NOT IN ($1, $2)", stored[0], "\0")]
    # A box has no <> operator.
    yield None if cast == "box" else "served", "<> ALL($1)", "\0"
    for number, other in itertools.product(["1", "32768", "2147483648", "0.1", "\0"], NUMBER_CASTS):
        yield from [(None, it.format(other), number) for it in ("= $1::{}", "IN ($1::{})")]
    if cast in NUMBER_CASTS:
        yield from [("served", it) for it in ("= 1", "= -1", "IN (10, -1, 1)", "= ANY('{1,10}')", "= ANY('{}')")]
    for value in RELATIVE_DATES if cast.startswith(("date", "time")) else []:
        value = f'["{value}",)' if cast == "daterange" else value
        yield from [("declined", it) for it in (f"= '{value}'", f"= '{value}'::{cast}", f"IN ({first}, '{value}')")]
        yield from [("declined", "= $1", value), ("declined", "= ANY($1)", f"{{{value[:2]}\\{value[2:]}}}")]


def prepare(database):
    """Creates the tables, and returns the listed statements and the cases."""

    def complete(text):
        return text if text.startswith(("SELECT", "/*")) else WHERE + text

    database.execute(MIXED)
    listed, cases = [complete(it) for it in STATEMENTS], []
    for texts in STATEMENTS.values():
        cases += [("served" if it == texts[0] else None, *complete(it).split(" @")) for it in texts]
    for name, (stored, others) in TYPES.items():
        cast = name.split("(")[0]
        rows = ", ".join(f"({index}, {literal(it)})" for index, it in enumerate([*stored, None]))
        database.execute(f"CREATE TABLE of_{cast} (id int PRIMARY KEY, v {name}); INSERT INTO of_{cast} VALUES {rows}")
        select = f"SELECT id, v FROM of_{cast} WHERE v %s\nORDER BY id"
        listed += [select % it.format(cast=cast) for it in LISTED if cast != "box" or "<>" not in it]
        cases += [(need, select % text, *arguments) for need, text, *arguments in typed_cases(cast, stored, others)]
    return listed, cases


def query(database, sql, arguments):
    """Returns PostgreSQL's result in the format of GCACHE.QUERY, or its error message."""
    result = database.pgconn.exec_params(sql.encode(), [None if it == "\0" else it.encode() for it in arguments])
    if result.status != ExecStatus.TUPLES_OK:
        return result.error_message.decode().splitlines()[0]
    fields = range(result.nfields)
    rows = [[result.get_value(row, it) for it in fields] for row in range(result.ntuples)]
    return {
        "columns": [{"name": result.fname(it).decode(), "type": result.ftype(it)} for it in fields],
        "rows": [[None if it is None else it.decode() for it in row] for row in rows],
    }


def check(site):
    site.database.execute("RESET plan_cache_mode")
    listed, cases = prepare(site.database)
    site.serve("spellings", {f"s{index}": it for index, it in enumerate(listed)})
    compare(site, "UTC", cases)
    for zone in ZONES:
        compare(site, zone, [it for it in cases if " of_time" in it[1] or " of_date" in it[1]])


def compare(site, zone, cases):
    site.database.execute(f"SET TimeZone = '{zone}'")
    token, replies, counts, failures = site.token(), [], Counter(), []
    with redis.Redis(HOST, site.gcache.resp_port, socket_timeout=TIMEOUT_SECONDS) as client:
        until("the frontend serves", lambda: client.execute_command("GCACHE.QUERY", "spellings", f"{WHERE}id = 1"))
        for start in range(0, len(cases), 100):
            commands = []
            for _, sql, *arguments in cases[start : start + 100]:
                nulls = ",".join(str(index) for index, it in enumerate(arguments, 1) if it == "\0")
                options = ["AFTER", token, "ZONE", zone, *(["NULLS", nulls] if nulls else [])]
                commands.append(("GCACHE.QUERY", "spellings", sql, *options, "ARGS", *arguments))
            replies += pipelined(client, commands)
    for (need, sql, *arguments), reply in zip(cases, replies, strict=True):
        outcome = "served" if isinstance(reply, bytes) else "declined"
        counts[outcome] += 1
        if need not in (None, outcome):
            failures.append(f"{sql!r} {arguments} must be {need}: {reply}")
        elif outcome == "served" and json.loads(reply) != (expected := query(site.database, sql, arguments)):
            failures.append(f"{sql!r} {arguments}\n  gcache: {reply.decode()}\n  PostgreSQL: {expected}")
    assert not failures, "\n".join([f"{len(failures)} of {len(cases)} spellings failed:", *failures[:50]])
    print(f"spellings in {zone}: {counts['served']} served as by PostgreSQL, {counts['declined']} declined")
