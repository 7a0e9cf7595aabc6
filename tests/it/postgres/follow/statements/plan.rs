//! What `group plan` derives, refuses and warns about.

mod analysis;
mod watched;

use serde_json::Value;

use super::{STATEMENTS, group, start};
use crate::harness::followed::Followed;
use crate::harness::fronted::query;
use crate::testkit::wait::until;

const SQL: &str = "create table a (id int primary key, x int, y int, n numeric, c char(3)); \
    create table b (like a including all); alter table a replica identity full; alter table b replica identity full; \
    create view w as select a.id, b.y from a left join b on b.x = a.id; \
    create view timed as select now(); create materialized view m as select 1; create unlogged table u (); \
    create table guarded (id int primary key); alter table guarded enable row level security; \
    create function f(a) returns int language sql stable as 'select 1'; \
    create function near(int, int) returns bool language sql stable as 'select true'; \
    create operator <~> (leftarg = int, rightarg = int, function = near);";

const DERIVED: &[(&str, &str)] = &[
    ("SELECT 1", "no table"),
    ("SELECT FROM a WHERE id = $1 AND x = $2", "a by id = $1"),
    (
        "SELECT FROM ONLY public.a WHERE public.a.x = $2::int8 AND $1 = y",
        "a by x = $2, y = $1",
    ),
    (
        "SELECT FROM a WHERE x = ANY($1) AND y = ANY($2)",
        "a by x = ANY($1)",
    ),
    (
        "SELECT FROM a WHERE x = $1 OR y IN ($1, $2)",
        "a by x = $1; a by y = $1; a by y = $2",
    ),
    ("SELECT * FROM w WHERE id = $1", "a by id = $1; b by x = $1"),
    (
        "SELECT FROM a JOIN b USING (x) WHERE a.x = $1",
        "a by x = $1; b by x = $1",
    ),
    (
        "SELECT FROM unnest($1::int[]) k JOIN a ON id = k",
        "a by id = ANY($1)",
    ),
    (
        "SELECT FROM a WHERE id = $1 AND NOT EXISTS (SELECT FROM b WHERE x = a.id)",
        "a by id = $1; b by x = $1",
    ),
    (
        "SELECT FROM a LEFT JOIN b ON a.x = $1 AND b.x = $1",
        "a: any change; b by x = $1",
    ),
    (
        "SELECT FROM a WHERE NOT EXISTS (SELECT FROM b WHERE a.x = $1)",
        "a: any change; b: any change",
    ),
    ("SELECT FROM a, a z WHERE a.id = $1", "a: any change"),
    (
        "SELECT FROM a WHERE x = $1 AND y IS DISTINCT FROM id OR y = 0",
        "a: any change",
    ),
    (
        "SELECT FROM a WHERE NOT x = $1 AND n = $1 AND n::int = $1 AND c = $2",
        "a: any change",
    ),
    (
        "SELECT FROM (SELECT x FROM a LIMIT 1) s WHERE x = $1",
        "a: any change",
    ),
    (
        "SELECT FROM (SELECT x, rank() OVER () FROM a) s WHERE x = $1",
        "a: any change",
    ),
    (
        "SELECT FROM (SELECT DISTINCT ON (y) x FROM a) s WHERE x = $1",
        "a: any change",
    ),
    (
        "WITH a (y) AS (SELECT x FROM b) SELECT json_agg(y) FROM a WHERE y = $1",
        "b by x = $1",
    ),
    ("WITH unused AS (TABLE b) SELECT 1", "b: any change"),
];

const REFUSED: &[(&str, &str)] = &[
    ("SELECT FROM a FOR UPDATE", "locks rows"),
    ("WITH d AS (DELETE FROM a) SELECT 1", "writes"),
    ("SELECT FROM a TABLESAMPLE system (1)", "TABLESAMPLE"),
    ("SELECT FROM pg_class", "system catalog"),
    ("SELECT 'a'::regclass", "system catalog"),
    ("SELECT xmin FROM a", "system column"),
    ("SELECT FROM guarded", "row-level security"),
    ("SELECT FROM m", "materialized view"),
    ("SELECT FROM u", "unlogged"),
    ("SELECT CURRENT_DATE", "CURRENT_DATE"),
    ("SELECT date 'today'", "relative date"),
    ("SELECT title::date FROM reviews", "stored text"),
    (
        "SELECT (to_json(a) ->> 'x')::timestamptz FROM a",
        "stored text",
    ),
    ("SELECT date(nullif(title, '')) FROM reviews", "stored text"),
    ("SELECT * FROM timed", "function now"),
    ("SELECT FROM a ORDER BY random()", "function random"),
    ("SELECT a.f FROM a", "function f"),
    ("SELECT 1 <~> 2", "operator <~>"),
    ("SELECT missing FROM a", "does not exist"),
    ("SELECT 1) q, (SELECT 1", "syntax error"),
    ("SELECT 'open", "unterminated"),
];

/// The exit code and the report.
async fn plan(f: &Followed, groups: &str) -> (Option<i32>, Value) {
    f.cluster.write("plan.toml", groups);
    until("the check completes", async || {
        let ended = f
            .cluster
            .operate(&["group", "plan", "--json", "plan.toml"])
            .await;
        let report = serde_json::from_str(&ended.stdout).unwrap_or_else(|_| panic!("{ended:?}"));
        (!ended.stdout.contains("in time"))
            .then_some((ended.code, report))
            .ok_or(ended)
    })
    .await
}

fn numbered(cases: &[(&str, &str)]) -> String {
    let names: Vec<String> = (0..cases.len())
        .map(|index| format!("s{index:02}"))
        .collect();
    let listed: Vec<_> = names
        .iter()
        .zip(cases)
        .map(|(name, (sql, _))| (&**name, *sql))
        .collect();
    group("g", "", &listed)
}

fn findings<'a>(report: &'a Value, start: &str) -> Vec<&'a str> {
    let texts = report["findings"]
        .as_array()
        .expect("a list")
        .iter()
        .filter_map(|it| it["text"].as_str());
    texts.filter(|text| text.starts_with(start)).collect()
}

#[tokio::test]
async fn the_plan_lists_dependencies_and_names_refused_statements() {
    let f = start(1, SQL, &group("shop", "", &STATEMENTS)).await;
    let (code, report) = plan(&f, &numbered(DERIVED)).await;
    assert_eq!(code, Some(0), "{report}");
    for (index, (sql, expected)) in DERIVED.iter().enumerate() {
        assert_eq!(
            report["statements"][index]["dependencies"], *expected,
            "{sql}"
        );
    }

    let doubled = (1..14).map(|n| format!(", c{n} AS (SELECT FROM c{0} l, c{0} r)", n - 1));
    let deep = [
        format!("SELECT 1{}", "+1".repeat(8_000)),
        format!("SELECT {}1{}", "(SELECT ".repeat(1_500), ")".repeat(1_500)),
        format!(
            "WITH c0 AS (TABLE a){} TABLE c13",
            doubled.collect::<String>()
        ),
    ];
    let refused = [
        REFUSED,
        &deep.each_ref().map(|sql| (&**sql, "too deeply nested")),
    ]
    .concat();
    let (code, report) = plan(&f, &numbered(&refused)).await;
    assert_eq!(code, Some(1), "{report}");
    for (index, (_, expected)) in refused.iter().enumerate() {
        let found = findings(&report, &format!("statement s{index:02} cannot be cached"));
        assert!(
            matches!(found[..], [text] if text.contains(expected)),
            "{expected}: {found:?}"
        );
    }

    f.sql("insert into users select generate_series(2, 999); insert into reviews select generate_series(3, 999)");
    until("the busy table is pointed out", async || {
        let (_, report) = plan(&f, &group("shop", "", &STATEMENTS)).await;
        let is_found = matches!(findings(&report, "public.")[..], [text] if text.contains("all results of names;"));
        is_found.then_some(()).ok_or(report)
    })
    .await;
}

#[tokio::test]
async fn the_plan_warns_about_a_follow_list_that_misses_rows() {
    let f = start(1, SQL, &group("shop", "", &STATEMENTS)).await;
    let by = |column: &str| format!("{{ table = 'a', columns = ['{column}'] }}");
    let mapped = |keys: &str| {
        format!(
            "{}, {{ table = 'b', columns = ['id'], keys = '{keys}' }}",
            by("id")
        )
    };
    let grouped = "SELECT x, sum(y)::text FROM a WHERE x = ANY($1) GROUP BY 1";
    let joined = "SELECT a.id, z.c::text FROM a JOIN b z ON z.id = a.x WHERE a.id = ANY($1)";
    for (sql, entries, expected) in [
        (grouped, by("x"), None),
        (grouped, by("id"), Some("columns = [\"x\"]")),
        (&joined.replace("b z", "a z"), by("id"), Some("keys query")),
        (joined, mapped("SELECT id FROM a WHERE x = ANY($1)"), None),
        (
            joined,
            mapped("SELECT x FROM a WHERE id = ANY($1)"),
            Some("returns x"),
        ),
    ] {
        let (_, report) = plan(
            &f,
            &format!("{}follow = [{entries}]\n", query("g", "integer", sql)),
        )
        .await;
        let found = findings(&report, "follow may miss");
        assert_eq!(found.len(), expected.iter().len(), "{entries}: {report}");
        assert!(
            found.concat().contains(expected.unwrap_or_default()),
            "{found:?}"
        );
    }
}
