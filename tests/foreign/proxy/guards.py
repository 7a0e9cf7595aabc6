"""A read that the proxy has prepared, or has refused to, means what its text means after any change."""

import itertools
from dataclasses import dataclass

from .pairs import FORMS, OPENINGS, REPEATS, Lab, Pair, hidden, prepared_runs, simple, unnamed
from .site import scenario
from .wire import extended

IDS, CODES, STATES = (1, 2), ("c1", "c2"), ("open", "done")
TIMES, ZONED = ("2025-01-02 10:00", "2025-01-03 10:00"), ("2025-01-01 16:30+02", "2025-01-01 17:30+02")
# It returns no column of a table, whose OID would differ between two sessions' temporary tables.
COUNT = "SELECT count(*) FROM t WHERE id > $1"
REGCLASS = 2205
ODD = '"T\'s \\"'
SHADOW = "CREATE TABLE early.t (LIKE t)"
OFFICE = "CREATE TABLE office.t (LIKE t)"
SECURE = "ALTER TABLE t ENABLE ROW LEVEL SECURITY"
AUDITED = f"{SECURE}; CREATE POLICY p ON t TO auditor USING (true)"
DISMISS = "REVOKE auditor FROM $role"
ENUM = "CREATE TYPE state AS ENUM ('open', 'done'); ALTER TABLE t ADD state state DEFAULT 'open'"
RELABEL = "ALTER TYPE state RENAME VALUE 'open' TO 'old'; ALTER TYPE state RENAME VALUE 'done' TO 'open'"
RELABEL += "; ALTER TYPE state RENAME VALUE 'old' TO 'done'"
DAY_IN_U = "ALTER TABLE u ADD day timestamp DEFAULT '2025-01-02 09:00'"
DAY_WITH_TIME = "ALTER TABLE public.t ALTER day TYPE timestamp"
REVOKE = "REVOKE EXECUTE ON FUNCTION md5(text) FROM PUBLIC"
DAYS = "CREATE TABLE v AS SELECT day AS d FROM t"
BEFORE = "SELECT count(*) FROM t WHERE day < $1"


def function(signature, result="int", body="-1"):
    return f"CREATE OR REPLACE FUNCTION {signature} RETURNS {result} IMMUTABLE LANGUAGE sql AS $$SELECT {body}$$"


def count(condition):
    return f"SELECT count(*) FROM t WHERE {condition}"


def beside(expression):
    return f"SELECT {expression} FROM t WHERE id = $1"


class Own(str):
    """A command that the reading session runs."""


@dataclass
class Case:
    """`read` is repeated with each of `values`, before and after each of `changes`, which must alter its replies."""

    read: str
    changes: str | list[str] = ()
    setup: str = ""
    values: tuple = IDS
    # Part of the report's reason, if the read must never be prepared.
    reason: str = ""


NAMES = [
    Case(COUNT, SHADOW),
    Case(COUNT, Own("CREATE TEMP TABLE t (id int)")),
    Case(COUNT, "CREATE VIEW early.t AS SELECT * FROM u"),
    Case(COUNT, "ALTER SCHEMA early RENAME TO spare; CREATE SCHEMA early", SHADOW),
    Case(COUNT, "ALTER TABLE t RENAME TO v; ALTER TABLE u RENAME TO t"),
    Case(COUNT, "DROP TABLE t"),
    Case(COUNT, "CREATE TABLE child () INHERITS (t); INSERT INTO child VALUES (9)"),
    Case(COUNT, Own("SET search_path = public"), SHADOW),
    Case(BEFORE, Own("SET search_path = public"), f"CREATE TABLE early.t AS TABLE t; {DAY_WITH_TIME}", TIMES),
    Case("SELECT count(*) FROM u WHERE EXISTS (SELECT FROM t WHERE t.id = u.id AND t.id > $1)", SHADOW),
    Case(f"SELECT * FROM {ODD} WHERE id > $1", f"CREATE TABLE early.{ODD} (id int)", f"ALTER TABLE u RENAME TO {ODD}"),
]
PRIVILEGES = [
    Case(COUNT, [AUDITED, DISMISS]),
    Case(COUNT, [f"{SECURE}; ALTER ROLE $role BYPASSRLS", "ALTER ROLE $role NOBYPASSRLS"]),
    Case(COUNT, [f"{SECURE}; ALTER TABLE t OWNER TO auditor", DISMISS]),
    Case(COUNT, SECURE),
    Case("SELECT count(*) FROM office.t WHERE id > $1", DISMISS, OFFICE),
    Case("SELECT count(*) FROM office.t WHERE id > $1", Own("SET ROLE guest"), OFFICE),
    Case(COUNT, "REVOKE USAGE ON SCHEMA office FROM auditor", OFFICE),
    Case(beside("code"), ["REVOKE ALL ON t FROM PUBLIC; GRANT SELECT (id, code) ON t TO auditor", DISMISS]),
]
COLUMNS = [
    Case(BEFORE, DAY_WITH_TIME, values=TIMES),
    Case(count("at < $1"), "ALTER TABLE t ALTER at TYPE timestamptz", values=ZONED),
    Case(count("code IN ($1, 'c3')"), "ALTER TABLE t ALTER code TYPE name USING code || 'x'", values=CODES),
    Case(count("code = $1"), "ALTER TABLE t ALTER code TYPE char(9)", values=("c1 ", "c2 ")),
    Case(BEFORE, "ALTER TABLE t DROP day; ALTER TABLE t RENAME at TO day", values=TIMES),
    Case(COUNT, "ALTER TABLE t ALTER id TYPE bool USING true"),
    Case(beside("*"), "ALTER TABLE t ADD extra int"),
    Case(beside("code"), "ALTER TABLE t ALTER code TYPE varchar(20)"),
    Case(beside("code"), "ALTER TABLE t RENAME code TO old; ALTER TABLE t ADD code varchar(9)"),
    Case(count("EXISTS (SELECT FROM u WHERE day < $1)"), DAY_IN_U, values=TIMES),
    Case("SELECT count(*) FROM t AS a (i, c, d) WHERE a.d < $1", DAY_WITH_TIME, values=TIMES),
    Case("SELECT count(*) FROM t, u WHERE day < $1", f"ALTER TABLE t DROP day; {DAY_IN_U}", values=TIMES),
    Case(count("$1 > ANY (SELECT * FROM v)"), "ALTER TABLE v ALTER d TYPE timestamp", DAYS, TIMES),
    Case("SELECT coalesce(u, '(7,7)')::text FROM t LEFT JOIN u ON false WHERE t.id = $1", DAY_IN_U),
    Case(count("state = $1"), RELABEL, ENUM, STATES),
    Case(count("state = 'open' AND id > $1"), RELABEL, ENUM),
    Case(BEFORE, "ALTER TABLE t ALTER day TYPE moment", "CREATE DOMAIN moment AS timestamp", TIMES),
]
AGGREGATE = "CREATE AGGREGATE count(varchar) (sfunc = f, stype = text, initcond = '')"
EQUALS = "CREATE OPERATOR = (function = f, leftarg = varchar, rightarg = varchar)"
FUNCTIONS = [
    Case(beside("length(code)"), function("length(varchar)")),
    Case(beside("round(id)"), function("early.round(int)", "float8")),
    Case(beside("count(code)"), AGGREGATE, function("f(text, varchar)", "text", "'new'")),
    Case(count("code = $1"), EQUALS, function("f(varchar, varchar)", "bool", "true"), CODES),
    Case(beside("id::text"), "CREATE CAST (int AS text) WITH FUNCTION f(int)", function("f(int)", "text", "'new'")),
    Case(beside("t.code"), function("code(t)", "varchar", "'new'") + "; ALTER TABLE t DROP code"),
    Case(beside("max(code)"), "ALTER TABLE t ALTER code TYPE citext", "CREATE EXTENSION citext"),
    Case(beside("md5(code)"), REVOKE),
    Case(beside("md5('a')"), REVOKE),
]
SESSIONS = [
    Case(beside("zoned < '2025-01-01 13:00'"), "ALTER SYSTEM SET TimeZone = 'Asia/Tokyo'"),
    Case(beside("day < '02/01/2025'"), "ALTER SYSTEM SET DateStyle = 'ISO, DMY'"),
    Case(beside("span > '-0 1:00'"), "ALTER SYSTEM SET IntervalStyle = sql_standard"),
    Case(beside("zoned < '2025-01-01 13:00'"), Own("SET TimeZone = 'Asia/Tokyo'")),
    Case(beside("zoned < '2025-01-01 13:00 EST'"), Own("SET timezone_abbreviations = 'Australia'")),
    Case(beside("code = ANY ('{NULL}')"), Own("SET array_nulls = off")),
    Case(beside("code = NULL"), Own("SET transform_null_equals = on")),
    Case(beside("(1 / 3::float8)::text"), Own("SET extra_float_digits = -5")),
    Case(beside("'a'::bytea::text"), Own("SET bytea_output = escape")),
    Case(beside("(3 ^ 40)::text"), Own("SET extra_float_digits = -5")),
    Case(beside("quote_ident('a')"), Own("SET quote_all_identifiers = on")),
    Case(beside("current_user"), Own("SET ROLE guest")),
]
PARTITIONED = "CREATE TABLE early.t (id int) PARTITION BY LIST (id); CREATE TABLE one PARTITION OF early.t DEFAULT"
VIEW = "CREATE VIEW early.t WITH (security_invoker) AS SELECT * FROM public.t"
TENANT = function("tenant()", body="current_setting('app.tenant', true)::int")
TENANT += f"; {SECURE}; CREATE POLICY p ON t USING (id = tenant())"
SIZES = "CREATE DOMAIN size AS int CHECK (VALUE > 0); ALTER TABLE t ADD sizes size[]"
PLUS = function("f(int, bool)") + "; CREATE OPERATOR + (function = f, leftarg = int, rightarg = bool)"
CAST = function("f(u)", "text", "'cast'") + "; CREATE CAST (u AS text) WITH FUNCTION f(u)"
REFUSED = [
    Case(COUNT, DISMISS, AUDITED, reason="row-level security"),
    Case(COUNT, Own("SET app.tenant = 3"), TENANT, reason="row-level security"),
    Case(COUNT, DISMISS, f"{AUDITED}; {VIEW}", reason="a view"),
    Case(COUNT, setup=Own("CREATE TEMP TABLE t (id int)"), reason="temporary"),
    Case("SELECT count(*) FROM pg_am WHERE oid > $1", reason="system table"),
    Case(COUNT, setup=PARTITIONED, reason="partitions"),
    Case(COUNT, setup="CREATE TABLE child () INHERITS (t)", reason="children"),
    Case("SELECT count(*) FROM (WITH t AS (SELECT) TABLE t) a, t, u WHERE t.id > $1", SHADOW, reason="syntax"),
    Case(COUNT, setup="ALTER ROLE $role SET search_path = public, pg_catalog", reason="search_path"),
    Case(beside("f(id)"), function("f(int)"), function("f(numeric)", body="1"), reason="function"),
    Case(beside("public.f(id)"), setup=function("f(int)"), reason="function"),
    Case(beside("t.f"), setup=function("f(t)"), reason="function"),
    Case(beside("md5(code)"), DISMISS, f"{REVOKE}; GRANT EXECUTE ON FUNCTION md5(text) TO auditor", reason="function"),
    Case(beside("random() < 2"), reason="function"),
    Case(beside("statement_timestamp() >= now()"), reason="function"),
    Case(beside("current_query()"), reason="function"),
    Case(beside("to_regtype('state')"), "DROP TYPE state CASCADE", ENUM, reason="function"),
    Case(beside("id + true"), setup=PLUS, reason="operator"),
    Case("SELECT u::text FROM u WHERE id = $1", setup=CAST, reason="cast"),
    Case(count("state = ANY ('{open}') AND id > $1"), RELABEL, ENUM, reason="type"),
    Case(beside("'open'::state::text"), RELABEL + "; DROP TYPE state CASCADE", ENUM, reason="type"),
    Case(beside("coalesce(t, '(,,,,,,open)') IS NULL"), setup=ENUM, reason="type"),
    Case(beside("'t'::regclass::oid"), SHADOW, reason="type"),
    Case(count("sizes = $1"), setup=SIZES, values=("{1}", "{2}"), reason="type"),
    Case(beside("now() = 'now'"), reason="current time"),
    Case(beside("day < 'Tomorrow 10:00'"), reason="current time"),
    Case(beside("span < '1'::interval hour"), reason="syntax"),
    Case(beside(r"'a\n'"), "ALTER SYSTEM SET standard_conforming_strings = off", reason="backslash"),
    Case(beside("U&'!0061' UESCAPE '!'"), reason="escape"),
    Case(beside("'a'\n'b'"), reason="syntax"),
    Case(beside(f"1 AS {'a' * 64}"), reason="notice"),
    Case(beside("/*+ SeqScan(t) */ id"), reason="hint"),
    Case(f"{beside('id')} FOR SHARE", reason="locks rows"),
    Case("WITH d AS (DELETE FROM t WHERE id < 0) SELECT id FROM t WHERE id = $1", reason="writes"),
    Case(f"{beside('id')} AND id IN ({'1, ' * 128}2)", reason="too large"),
    Case("SELECT 1 WHERE 1 = $1", reason="no table"),
]


def rows_or_error(replies):
    return [it for it in replies if it[0] in "TDE"]


def check(lab, case, form, opening):
    steps = [form(case.read, it) for it in case.values]
    is_own = isinstance(case.setup, Own)
    with lab.pair("" if is_own else case.setup) as pair:
        pair.succeed(*[case.setup] * is_own)
        before = after = [rows_or_error(pair.direct.run(it)) for it in steps]
        if case.reason:
            earlier = lab.count_reasons(case.reason)
            pair.succeed(*steps * (REPEATS // 2))
            assert not prepared_runs(pair.proxied) and lab.count_reasons(case.reason) > earlier
        else:
            pair.warm(*steps)
            # A guard has another form for transactions, which may be prepared before or after the change.
            if opening == OPENINGS[-1]:
                pair.succeed("BEGIN", *steps, "COMMIT")
        for change in [case.changes] if isinstance(case.changes, str) else case.changes:
            # After the change, any other step would show the proxy a reloaded setting before the read does.
            pair.succeed(*opening)
            if isinstance(change, Own):
                pair.succeed(hidden(change))
            elif change.startswith("ALTER SYSTEM"):
                lab.reload(change)
            else:
                lab.sql(change.replace("$role", pair.role))
            after = [rows_or_error(pair.same(it, lab.has_reloaded)) for it in steps]
            for step in ["COMMIT", *steps * (REPEATS // 3)]:
                pair.same(step)
        assert after != before or not case.changes, "the change has no effect"


def check_guards(site, cases):
    """The first case runs in every form after every opening, and the others in every form after one."""
    openings = itertools.cycle(OPENINGS)
    variants = [(cases[0], *it) for it in itertools.product(FORMS, OPENINGS)]
    variants += [(case, form, next(openings)) for case in cases[1:] for form in FORMS]
    with Lab(site) as lab:
        lab.check_all(check, variants)


@scenario
def a_prepared_read_follows_its_names_to_other_tables(site):
    check_guards(site, NAMES)


@scenario
def a_prepared_read_follows_privileges_and_row_security(site):
    check_guards(site, PRIVILEGES)


@scenario
def a_transaction_that_has_the_reads_locks_notices_a_change(site):
    def check(lab, form, case):
        with lab.pair(case.setup) as pair:
            pair.warm(form(case.read, 1), form(case.read, 2))
            pair.succeed("BEGIN", form(case.read, 2))
            before = pair.same(form(case.read, 1))
            lab.sql(case.changes.replace("$role", pair.role))
            assert pair.same(form(case.read, 1)) != before

    cases = [
        Case(COUNT, SHADOW),
        Case(COUNT, "REVOKE SELECT ON t FROM PUBLIC"),
        Case(COUNT, "REVOKE USAGE ON SCHEMA office FROM auditor", OFFICE),
        Case("SELECT count(*) FROM office.t WHERE id > $1", DISMISS, OFFICE),
        Case(beside("length(code)"), function("length(varchar)")),
    ]
    with Lab(site) as lab:
        lab.check_all(check, itertools.product(FORMS, cases))


@scenario
def a_prepared_read_follows_the_types_of_its_columns(site):
    check_guards(site, COLUMNS)


@scenario
def a_prepared_read_follows_new_overloads(site):
    check_guards(site, FUNCTIONS)


@scenario
def a_prepared_read_follows_settings(site):
    check_guards(site, SESSIONS)


@scenario
def a_read_that_is_not_plain_is_relayed(site):
    with Lab(site) as lab:
        lab.check_all(check, zip(REFUSED, itertools.cycle(FORMS), itertools.cycle(OPENINGS)))


@scenario
def an_outdated_admission_does_not_fix_an_enum_label(site):
    """The column becomes an enum before the second connection prepares the read."""
    read = "SELECT count(*) FROM t WHERE code = ANY ('{open}')"
    with Lab(site) as lab, lab.pair(ENUM) as first, Pair(lab.proxy, lab.server, first.role) as second:
        first.warm(read)
        lab.sql("ALTER TABLE t ALTER code TYPE state USING state")
        second.succeed(*[read] * REPEATS)
        lab.sql(RELABEL)
        second.succeed(read, read)


@scenario
def an_old_snapshot_does_not_hide_a_column_from_the_guard(site):
    steps = [simple("SELECT count(*) FROM u WHERE day < $1", it) for it in TIMES]
    with Lab(site) as lab, lab.pair() as pair:
        pair.succeed("BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT 1")
        lab.sql("ALTER TABLE u ADD day date DEFAULT '2025-01-02'")
        pair.succeed(*steps * (REPEATS // 2), "COMMIT", *steps)
        lab.sql("ALTER TABLE u ALTER day TYPE timestamp")
        pair.succeed(*steps)


@scenario
def a_generic_plan_causes_no_error_and_hides_none(site):
    """It would test a long list of parameters last, and compute nothing from an argument in advance."""
    setup = "CREATE TABLE v AS SELECT n AS id, n::text AS value FROM generate_series(1, 40) n"
    setup += "; INSERT INTO v VALUES (99, '('); ANALYZE v"
    listed = f"SELECT count(*) FROM v WHERE id IN ({'$1, ' * 19}$1) AND "

    def check(lab, sql, form, last):
        with lab.pair(setup) as pair:
            pair.succeed(*(form(sql, 1 + it % 2) for it in range(2 * REPEATS)))
            pair.same(form(sql, last))

    conditions = ["value::int > 0", "1 / (id - 99) < 1", "'1' ~ lower(upper(value))"]
    cases = [(listed + it, form, 99) for it, form in itertools.product(conditions, FORMS)]
    with Lab(site) as lab:
        lab.check_all(check, [*cases, ("SELECT id / (1 / $1) FROM t WHERE id < 0", unnamed, 0)])


@scenario
def a_read_with_a_notice_a_new_table_or_a_catalog_type_keeps_its_replies(site):
    def check(lab, *steps):
        with lab.pair() as pair:
            pair.succeed(*steps * REPEATS)
            assert prepared_runs(pair.proxied) <= 1

    into = ["BEGIN", "SELECT id INTO TEMP copy FROM t", "ROLLBACK"]
    with Lab(site) as lab:
        declared = extended("SELECT id FROM t WHERE tableoid = $1", "t", types=[REGCLASS])
        lab.check_all(check, [["SELECT ''::tsquery FROM t"], into, [declared]])
