//! The code that a statement can run in any notation: what is refused and what is accepted.

use super::{STATEMENTS, findings, group, numbered, plan, start};

const SQL: &str = include_str!("analysis.sql");

/// Parts of reasons, each with statements that are refused for it.
const REFUSED: &[(&str, &[&str])] = &[
    (
        "function current_setting",
        &[
            "SELECT s.current_setting FROM lower('application_name') s",
            "SELECT lower.current_setting FROM lower('application_name')",
            "SELECT (SELECT s.current_setting) FROM unnest($1::text[]) s (x)",
            "SELECT (v).lower.current_setting FROM t",
        ],
    ),
    (
        "function pg_",
        &[
            "SELECT s.pg_advisory_lock FROM t, abs(id) s",
            "SELECT t.pg_column_size FROM t",
            "SELECT j.pg_typeof FROM t JOIN (SELECT 1 id, 2 pg_typeof) o USING (id) AS j",
            "SELECT s.pg_typeof FROM (SELECT 1 UNION SELECT 2) s",
        ],
    ),
    (
        "system column",
        &[
            "SELECT (t).xmax FROM t",
            "SELECT xmax(t) FROM t",
            "SELECT (t.*).ctid FROM t",
        ],
    ),
    (
        "system catalog",
        &[
            "SELECT target FROM odd",
            "SELECT (v).regtype FROM t",
            "SELECT s.regrole FROM lower('x') s",
            "SELECT v::_regclass FROM t",
            "SELECT v::relation FROM t",
        ],
    ),
    (
        "stored text",
        &[
            "SELECT c::timestamptz FROM t",
            "SELECT tags[1]::timestamptz FROM t",
            "SELECT tags::date[] FROM t",
            "SELECT ARRAY[at, v]::date[] FROM t",
            "SELECT lower(v)::tstzmultirange FROM t",
            "SELECT ('no' || 'w')::time",
            "SELECT $1::varchar(3)::date",
            "SELECT v::moment FROM t",
            "SELECT moment(v) FROM t",
            "SELECT v::event FROM t",
            "SELECT ROW(v, v)::event FROM t",
            "SELECT s::event FROM (SELECT v, c FROM t) s",
            "SELECT (e).note::date FROM t",
            "SELECT (v).date FROM t",
            "SELECT s.date FROM t, lower(v) s",
            "SELECT (SELECT max(v) FROM t)::date",
            "SELECT x::date FROM (SELECT NULL x UNION SELECT v FROM t) s",
            "SELECT at::date FROM t s (id, at, other)",
            "SELECT (SELECT value::date FROM json_each_text('{}')) FROM t s (id, v, value)",
            "WITH RECURSIVE r (x) AS (SELECT $1::text UNION SELECT v FROM t, r) SELECT x::date FROM r",
            "TABLE parsed",
        ],
    ),
    (
        "the operator",
        &[
            "SELECT v % 'a' FROM t",
            "SELECT p BETWEEN p AND p FROM odd",
            "SELECT p IN (p, p) FROM odd",
            "SELECT p IN (SELECT p) FROM odd",
            "SELECT FROM odd WHERE p IN (SELECT p)",
            "SELECT CASE p WHEN p THEN 1 END FROM odd",
            "SELECT nullif(p, p) FROM odd",
            "SELECT (id, p) IS DISTINCT FROM (id, p) FROM odd",
            "SELECT FROM odd JOIN odd o USING (p)",
            "SELECT FROM odd NATURAL JOIN (SELECT p FROM odd) o",
        ],
    ),
    (
        "type grade",
        &[
            "SELECT id FROM odd ORDER BY g",
            "SELECT DISTINCT ARRAY[g] FROM odd",
        ],
    ),
    (
        "a cast to",
        &[
            "SELECT length(address) FROM odd",
            "SELECT at::past FROM t",
            "SELECT ARRAY[at]::past[] FROM t",
            "SELECT keep(at) FROM t",
            "SELECT FROM odd WHERE address",
            "SELECT NOT address FROM odd",
            "SELECT CASE WHEN address THEN 1 END FROM odd",
            "SELECT FROM t LIMIT (SELECT address FROM odd)",
        ],
    ),
];

const ACCEPTED: &[&str] = &[
    "SELECT id % 2, id % $1, (id + 1) % length(v), count(*) % sum(id) FROM t GROUP BY id",
    "SELECT (at AT TIME ZONE 'UTC')::date, date_trunc('month', at)::date, date(at), (at + '1 day')::time FROM t",
    "SELECT v || id, v @@ 'a', to_tsvector('english'::regconfig, v) FROM t WHERE at BETWEEN $1 AND $2::date",
    "SELECT max(at)::date, coalesce(min(at), $1)::date, (array_agg(at))[1]::date FROM t",
    "SELECT CASE WHEN id = 1 THEN at END::date, (e).at::date, lag(at) OVER ()::date, (SELECT at)::date FROM t",
    "SELECT s.name, s.age, s.date::date FROM (SELECT v AS name, 1 age, at date, 1 FROM t UNION SELECT v, 2, at, 2 FROM t) s",
    "SELECT d::date, s.age, n % n FROM generate_series($1::timestamp, $2, '1 day') d, abs(1) s (age), abs(1) n",
    "SELECT at::date FROM t JOIN odd USING (id)",
    "SELECT $1::text::date, $2::timestamptz, '2020-01-01'::moment, ARRAY[$3]::date[]",
    "SELECT k::date FROM unnest($1::text[]) k",
    "SELECT d::date FROM unnest($1::text[], $2::timestamp[]) s (v, d)",
    "SELECT d::date FROM (VALUES ('2020-01-01'), ($1)) s (d)",
    "WITH RECURSIVE r (d) AS (SELECT $1::date UNION SELECT (d + interval '1 day')::date FROM r) TABLE r",
    "SELECT t.to_json, id::positive, e.key FROM t, json_each('{}') e",
    "SELECT id, p, address FROM odd WHERE id IN (SELECT id FROM t) ORDER BY id",
];

#[tokio::test]
async fn mutable_code_is_refused_in_any_notation_and_its_overloads_are_not() {
    let f = start(1, SQL, &group("shop", "", &STATEMENTS[..1])).await;
    let refused = REFUSED
        .iter()
        .flat_map(|(reason, texts)| texts.iter().map(|sql| (*sql, *reason)));
    let cases: Vec<_> = refused
        .chain(ACCEPTED.iter().map(|sql| (*sql, "")))
        .collect();
    let (_, report) = plan(&f, &numbered(&cases)).await;
    let wrong = cases
        .iter()
        .enumerate()
        .filter_map(|(index, (sql, reason))| {
            let found = findings(&report, &format!("statement s{index:02} cannot")).concat();
            (!found.contains(reason) || found.is_empty() != reason.is_empty())
                .then_some((sql, found))
        });
    let wrong: Vec<_> = wrong.collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test]
async fn conversions_behind_immutable_operators_are_refused() {
    let sql = "create extension hstore; create type event as (at timestamptz); \
        create function spelled(int2) returns text stable language sql return 'a'; \
        create cast (int2 as text) with function spelled as implicit;";
    let f = start(
        1,
        sql,
        &group("shop", "", &[("one", "SELECT id FROM users")]),
    )
    .await;
    let cases = [
        ("SELECT id::int2 LIKE id::int2 FROM users", "a cast to text"),
        (
            "SELECT NULL::event #= name::hstore FROM users",
            "operator #=",
        ),
    ];
    let (_, report) = plan(&f, &numbered(&cases)).await;
    for (index, (sql, reason)) in cases.iter().enumerate() {
        let found = findings(&report, &format!("statement s{index:02} cannot")).concat();
        assert!(found.contains(reason), "{sql}: {found}");
    }
}

#[tokio::test]
async fn a_statement_is_planned_only_after_it_is_accepted() {
    // If `trap` runs, its error becomes the reason.
    let sql = "create function trap() returns int immutable language plpgsql as $$ begin raise 'evaluated'; end $$; \
        create view trapped as select trap(); create unlogged table u (id int); \
        create function inlined() returns setof users immutable language sql as 'table users';";
    let f = start(1, sql, &group("shop", "", &STATEMENTS)).await;
    let plain = [
        ("SELECT random() FROM users WHERE id = trap()", "random"),
        ("SELECT FROM trapped, u WHERE id = trap", "unlogged"),
        (
            "WITH c AS MATERIALIZED (SELECT trap()) SELECT now() FROM c",
            "now",
        ),
        ("SELECT FROM secret WHERE id = trap()", "permission denied"),
    ];
    let long = format!("SELECT {}1", "'(', ".repeat(65));
    let domains = [
        ("SELECT $1::checked, $2::int, -$2", "not unique"),
        (long.as_str(), "more than 64 strings"),
        ("SELECT random(), $1::checked", "random"),
        ("SELECT random(), '{1}'::checked[]", "random"),
        ("SELECT random(), public._checked '{1}'", "random"),
        ("SELECT $1::checked FROM secret", "permission denied"),
    ];
    for (ddl, cases) in [
        (
            "create table secret (id int); revoke all on secret from cache",
            &plain[..],
        ),
        (
            "create domain checked as int check (value > trap())",
            &domains[..],
        ),
    ] {
        f.sql(ddl);
        let (_, report) = plan(&f, &numbered(cases)).await;
        for (index, (sql, reason)) in cases.iter().enumerate() {
            let found = findings(&report, &format!("statement s{index:02} cannot")).concat();
            assert!(found.contains(reason), "{sql}: {found}");
        }
        let accepted = [
            ("SELECT name FROM inlined()", "users: any change"),
            ("SELECT FROM users WHERE id = $1", "users by id = $1"),
        ];
        let (_, report) = plan(&f, &numbered(&accepted)).await;
        for (index, (_, expected)) in accepted.iter().enumerate() {
            assert_eq!(report["statements"][index]["dependencies"], *expected);
        }
    }
}

#[tokio::test]
async fn a_time_whose_offset_depends_on_the_date_is_refused() {
    let sql = "create table shops (id int primary key, opens time, closes timetz, at timestamptz);";
    let f = start(1, sql, &group("shop", "", &STATEMENTS[..1])).await;
    let cases = [
        ("SELECT opens::timetz FROM shops", "timetz"),
        ("SELECT '09:00'::time with time zone", "timetz"),
        ("SELECT timetz_larger(opens, opens) FROM shops", "timetz"),
        ("SELECT id FROM shops WHERE closes = $1", "timetz"),
        (
            "SELECT closes AT TIME ZONE 'Europe/Paris' FROM shops",
            "timetz",
        ),
        (
            "SELECT opens AT TIME ZONE 'Europe/Paris' FROM shops",
            "timetz",
        ),
        (
            "SELECT timezone('CET', x) FROM (SELECT at::time AS x FROM shops) s",
            "timetz",
        ),
        (
            "SELECT timezone('CET', opens) FROM (TABLE shops) s",
            "timetz",
        ),
        (
            "SELECT make_time(id, 0, 0) AT TIME ZONE 'CET' FROM shops",
            "timetz",
        ),
        ("SELECT opens, at AT TIME ZONE $1 FROM shops", ""),
        (
            "SELECT (max(at) AT TIME ZONE 'CET')::time, min(opens) FROM shops",
            "",
        ),
    ];
    let (_, report) = plan(&f, &numbered(&cases)).await;
    for (index, (sql, reason)) in cases.iter().enumerate() {
        let found = findings(&report, &format!("statement s{index:02} cannot")).concat();
        let is_expected = found.contains(reason) && found.is_empty() == reason.is_empty();
        assert!(is_expected, "{sql}: {found}");
    }
}
