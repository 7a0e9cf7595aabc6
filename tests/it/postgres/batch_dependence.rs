//! A key's value never depends on the other keys of its batch: such queries get a warning and are loaded one key at a
//! time, and ordinary queries stay batched.

use std::time::Duration;

use serde_json::{Value, json};

use super::group_checks::of;
use crate::harness::fronted::{Fronted, query, server};
use crate::testkit::builder::Builder;
use crate::testkit::http::{ask_raw, get, request};
use crate::testkit::metrics::sum;
use crate::testkit::wait::{until_eq, until_every};

const SQL: &str = "create table a (id int primary key, v text); \
    insert into a select n, 'v' || n from generate_series(1, 8) n; \
    create table kids (p int, v text); \
    insert into kids select p, p || '.' || n from generate_series(1, 5) p, generate_series(1, p) n; \
    create table parts (id int, v text) partition by range (id); \
    create table parts_1 partition of parts for values from (1) to (4); \
    create table parts_2 partition of parts for values from (4) to (9); \
    insert into parts table a; \
    create view top as select * from a order by id limit 4; \
    create view ranked as select id, rank() over (order by v desc) as v from a; \
    create view guarded with (security_barrier) as select * from a where id <> 2; \
    create function opaque(keys bigint[]) returns table (id int, v int) language plpgsql stable as \
      'begin return query select a.id, cardinality(keys) from a where a.id = any(keys); end'; \
    create function inlined(keys bigint[]) returns setof a language sql stable as \
      'select * from a where id = any(keys)'";

const KEYS: [&str; 6] = ["1", "2", "3", "4", "5", "6"];

const RANK: &str = "SELECT id, rank() OVER (ORDER BY v DESC) FROM a WHERE id = ANY($1)";

/// One query per line, after a part of the reason that its warning gives.
const DEPENDENT: &str = "\
window: SELECT id, rank() OVER (ORDER BY v DESC) FROM a WHERE id = ANY($1)
window: SELECT id, count(*) OVER (PARTITION BY id % 2) FROM a WHERE id = ANY($1)
window: SELECT id, lag(v, 1, '-') OVER (ORDER BY id) FROM parts WHERE id = ANY($1)
LIMIT: SELECT a.id, k.v FROM a JOIN (SELECT * FROM kids WHERE p = ANY($1) ORDER BY v DESC LIMIT 1) k ON k.p = a.id
LIMIT: WITH c AS MATERIALIZED (SELECT * FROM a WHERE id = ANY($1) ORDER BY id LIMIT 2) SELECT id, v FROM c
DISTINCT: SELECT DISTINCT ON (id % 2) id, v FROM a WHERE id = ANY($1) ORDER BY id % 2, id
aggregate: SELECT max(id), min(v) FROM a WHERE id = ANY($1) HAVING count(*) > 0
aggregate: SELECT id, n FROM a, (SELECT count(*) AS n FROM kids WHERE p = ANY($1)) c WHERE id = ANY($1)
subquery: SELECT id, (SELECT count(*) FROM kids WHERE p = ANY($1)) FROM a WHERE id = ANY($1)
subquery: SELECT k, (SELECT count(*) FROM unnest($1) o WHERE o <= k) FROM unnest($1) k
other than in: SELECT id, v FROM a WHERE id = $1[1]
other than in: SELECT id, cardinality($1) FROM a WHERE id = ANY($1)
other than in: SELECT id, v FROM a WHERE id = ANY($1[1:2])
other than in: SELECT id, v FROM opaque($1)
other than in: SELECT k, (SELECT count(*) FROM (SELECT FROM a LIMIT cardinality($1)) s) FROM unnest($1) k
other than in: SELECT k, (SELECT sum(n) FROM (VALUES (cardinality($1)), (0)) s (n)) FROM unnest($1) k
ORDINALITY: SELECT k, n FROM unnest($1) WITH ORDINALITY t (k, n)
ORDINALITY: SELECT k, (SELECT v FROM a WHERE id = n) FROM unnest($1) WITH ORDINALITY t (k, n)
something other: SELECT x.id, y.v FROM a x JOIN a y ON y.id = x.id + 1 WHERE x.id = ANY($1) AND y.id = ANY($1)
something other: SELECT id, v FROM a WHERE id::numeric(2, -1) = ANY($1)
aggregate: SELECT x.id, count(*) FROM a x JOIN a y ON y.id <= x.id WHERE x.id = ANY($1) AND y.id = ANY($1) GROUP BY x.id";

const INDEPENDENT: &str = "\
SELECT id, v FROM a WHERE id = ANY($1) AND v <> '$1[1]' ORDER BY v -- LIMIT cardinality($1)
SELECT id, v FROM a WHERE id = ANY($1::int[]) AND (v > 'v2' OR id = 1)
SELECT id, v FROM a WHERE id IN (SELECT unnest($1))
SELECT id, v FROM a WHERE EXISTS (SELECT FROM unnest($1) k WHERE k = id)
SELECT id, v FROM parts WHERE id = ANY($1)
SELECT a.id, b.v FROM a JOIN parts b ON b.id = a.id WHERE b.id = ANY($1)
SELECT k, coalesce(v, '-') FROM unnest($1) k LEFT JOIN top ON id = k
SELECT p, json_agg(v ORDER BY v) FROM kids WHERE p = ANY($1) GROUP BY p HAVING count(*) > 1
SELECT id, count(k.v) FROM a LEFT JOIN kids k ON p = id WHERE id = ANY($1) GROUP BY id, a.v
SELECT id, n FROM a LEFT JOIN (SELECT p, count(*) n FROM kids WHERE p = ANY($1) GROUP BY p) c ON p = id WHERE id = ANY($1)
SELECT DISTINCT ON (p) p, v FROM kids WHERE p = ANY($1) ORDER BY p, v DESC
SELECT p, v FROM (SELECT *, row_number() OVER (PARTITION BY p ORDER BY v) n FROM kids WHERE p = ANY($1)) s WHERE n = 2
SELECT k, r.v FROM unnest($1) k, LATERAL (SELECT v FROM kids WHERE p = k ORDER BY v DESC LIMIT 1) r
SELECT id, (SELECT count(*) FROM kids WHERE p = id) + (SELECT count(*) FROM kids) FROM a WHERE id = ANY($1)
WITH c AS (SELECT * FROM a WHERE id = ANY($1)) SELECT x.id, y.v FROM c x JOIN c y USING (id)
WITH keys AS MATERIALIZED (SELECT unnest($1) AS k) SELECT k, v FROM keys JOIN a ON id = k
SELECT id, v FROM a WHERE id = ANY($1) AND id < 3 UNION ALL SELECT id, v FROM parts WHERE id = ANY($1) AND id > 4
SELECT id, v FROM top WHERE id = ANY($1)
SELECT id, v FROM ranked WHERE id = ANY($1)
SELECT id, v FROM guarded WHERE id = ANY($1)
SELECT id, v FROM inlined($1)
SELECT id, v || left(random()::text, 0) FROM a, pg_sleep(0) WHERE id = ANY($1)";

/// What `statement` returns for each key on its own; empty for no row.
fn values_alone(fronted: &Fronted, statement: &str) -> Vec<String> {
    let alone = statement.replace("($1)", "((ARRAY[one]))");
    let alone = alone.replace("($1", "((ARRAY[one])");
    let alone = alone.replace(" $1[", " (ARRAY[one])[");
    let rows = fronted.postgres.sql(&format!(
        "SELECT json_agg(coalesce((SELECT q.v::text FROM (\n{alone}\n) q (k, v) WHERE q.k = one), '') ORDER BY one) \
         FROM generate_series(1::int8, {}) one",
        KEYS.len()
    ));
    serde_json::from_str(&rows).expect("an array of texts")
}

fn values(results: &[Value]) -> Vec<String> {
    let value = |result: &Value| {
        assert!(
            result["status"] == 200 || result["status"] == 404,
            "{result}"
        );
        result["value"].as_str().unwrap_or_default().to_owned()
    };
    results.iter().map(value).collect()
}

/// Reads all keys at once and checks their values. Returns the number of statements that this took.
async fn load_all(fronted: &Fronted, group: &str, statement: &str) -> f64 {
    let before = fronted.dev.sum("gcache_origin_statements_total").await;
    let served = values(&fronted.get_many(group, &KEYS).await);
    assert_eq!(served, values_alone(fronted, statement), "{statement}");
    statements(fronted).await - before
}

#[tokio::test]
async fn only_dependent_queries_get_a_warning_and_a_statement_per_key() {
    let dependent = DEPENDENT.lines().map(|line| {
        let (reason, statement) = line.split_once(": ").unwrap();
        (Some(reason), statement)
    });
    let independent = INDEPENDENT.lines().map(|statement| (None, statement));
    let cases: Vec<_> = dependent.chain(independent).collect();
    let groups = cases.iter().enumerate();
    let groups: String = groups
        .map(|(at, (_, statement))| query(&format!("g{at}"), "bigint", statement))
        .collect();
    let fronted = Fronted::start(SQL, &groups, &["origin.read_only=true"]).await;
    std::fs::write(fronted.dev.folder.path().join("all.toml"), groups).unwrap();
    let plan = fronted.dev.json(&["group", "plan", "all.toml"]).await;
    for (at, (reason, statement)) in cases.into_iter().enumerate() {
        let group = format!("g{at}");
        let statements = load_all(&fronted, &group, statement).await;
        let found = of(&plan, &group);
        if let Some(reason) = reason {
            let is_expected =
                |text: &str| text.contains(reason) && text.contains("one key at a time");
            let is_warned = matches!(found[..], [("warning", text)] if is_expected(text));
            assert!(is_warned, "{statement}: {found:?}");
            assert!(statements >= KEYS.len() as f64, "{statement}: {statements}");
        } else {
            assert_eq!(found, [], "{statement}");
            if statements >= KEYS.len() as f64 {
                // A miss starts its load at once, so each key may go alone. An unbatched group always does.
                let claim = format!("{statement} loads a batch");
                until_every(Duration::ZERO, &claim, async || {
                    fronted.dev.json(&["group", "reset", &group]).await;
                    let statements = load_all(&fronted, &group, statement).await;
                    (1.0..KEYS.len() as f64)
                        .contains(&statements)
                        .then_some(())
                        .ok_or(statements)
                })
                .await;
            }
        }
    }
}

#[tokio::test]
async fn every_node_loads_an_unchecked_group_one_key_at_a_time() {
    let (_folder, postgres) = server(SQL, &[], None);
    let grown = Builder::new(3)
        .frontends(1)
        .origin(postgres.url())
        .start()
        .await;
    let limited = "SELECT id, 1 FROM a WHERE id = ANY($1) LIMIT 1";
    let groups = query("rank", "bigint", RANK) + &query("limited", "bigint", limited);
    grown.write("groups.toml", &groups);
    grown
        .json(&["group", "apply", "groups.toml", "--unchecked"])
        .await;
    grown.ready(0).await;
    let body = json!({ "keys": [1, 2, 3, 4, 5, 6, 7, 8] }).to_string();
    for group in ["rank", "limited"] {
        for node in 0..3 {
            let warning = format!("{group}: a value can depend on the other keys");
            grown.tells(node, &warning).await;
        }
        let post = request("POST", &format!("/v1/{group}"), &[], body.as_bytes());
        let answer = ask_raw(grown.http(0), &post).await.json();
        let results = answer["results"].as_array().expect("a result for each key");
        assert_eq!(values(results), ["1"; 8], "{group}");
    }
}

#[tokio::test]
async fn a_truncating_cast_does_not_let_one_key_find_the_row_of_another() {
    let sql = "create table c (code text primary key, v text); insert into c values ('xyzw', 'z')";
    let statement = "SELECT code, v FROM c WHERE code::varchar(3) = ANY($1)";
    let fronted = Fronted::start(sql, &query("codes", "text", statement), &[]).await;
    let results = fronted.get_many("codes", &["xyz", "xyzw"]).await;
    assert_eq!(results[1]["status"], 404, "{results:?}");
}

/// The number of statements so far. Each is counted after its rows are served, but before its load ends.
async fn statements(fronted: &Fronted) -> f64 {
    until_eq(
        "the number of served keys in unfinished loads",
        0.0,
        async || {
            let metrics = get(fronted.dev.admin, "/metrics").await.text();
            sum(&metrics, "gcache_origin_loaded_keys_total", &[])
                - sum(&metrics, "gcache_origin_load_batch_keys_sum", &[])
        },
    )
    .await;
    fronted.dev.sum("gcache_origin_statements_total").await
}
