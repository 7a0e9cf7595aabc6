//! A slow result outlasts the commits whose rows fail its statement's conditions.

use super::{group, start};
use crate::harness::followed::{Followed, is_hit};
use crate::testkit::wait::until_eq;

const ARTICLES: &str = "create function delay(int) returns bool immutable language plpgsql \
      as 'begin perform pg_sleep(0.05); return true; end'; \
    create domain document as jsonb; \
    create table articles (id int primary key, body text, tags text[], data document, age interval, ratio float8, \
      size int generated always as (id * 2) stored); \
    alter table articles replica identity full, alter body set storage external; \
    insert into articles values (1, 'red apples', '{a}', '{\"k\": \"a\"}', '-1 day -1 hour', 0.30000000000000004), \
      (2, 'pears', '{b}', '\"a\"', '1 day', 0.3); \
    create function everything() returns setof articles immutable language sql as 'table articles'; \
    create table events (id int primary key, at int); \
    create table notes (id int primary key, article int); \
    alter database postgres set extra_float_digits = -10; \
    alter database postgres set intervalstyle = sql_standard;";

fn slow(condition: &str) -> String {
    format!("SELECT count(*) AS n FROM {condition} AND delay((SELECT 1))")
}

async fn start_with(nodes: usize, sources: &[(&str, &str)]) -> Followed {
    let texts: Vec<_> = sources.iter().map(|(_, it)| slow(it)).collect();
    let named = sources.iter().zip(&texts);
    let statements: Vec<_> = named.map(|((name, _), sql)| (*name, &**sql)).collect();
    start(nodes, ARTICLES, &group("shop", "", &statements)).await
}

/// Repeats a write until the result outlasts it. On a busy machine, a revalidation can time out.
async fn outlasts(f: &Followed, key: &str, write: &str) {
    until_eq(&format!("{key} is revalidated"), true, async || {
        f.get_after("shop", key, "now").await;
        f.sql(write);
        is_hit(&f.get_after("shop", key, "now").await)
    })
    .await;
}

async fn count(f: &Followed, key: &str) -> u64 {
    let response = f.get_after("shop", key, "now").await;
    response.json()[0]["n"].as_u64().expect("a count")
}

async fn is_loaded(f: &Followed, key: &str) -> bool {
    !is_hit(&f.get_after("shop", key, "now").await)
}

/// Changes a row that no statement selects, in a way that invalidates all of them.
const HARMLESS: &str =
    "insert into articles values (9, 'x', '{}', '{}', '0', 0); delete from articles where id = 9";

#[tokio::test]
async fn a_result_is_loaded_again_only_if_an_old_or_new_row_satisfies_its_conditions() {
    let sources = [
        (
            "text",
            "articles a WHERE to_tsvector('english', a.body) @@ to_tsquery('english', $1)",
        ),
        ("array", "articles WHERE $1 = ANY(tags)"),
        ("json", "articles WHERE data ->> 'k' = $1"),
        ("interval", "articles WHERE age < $1"),
        ("float", "articles WHERE ratio > $1"),
        ("generated", "articles WHERE size = 2 AND body LIKE $1"),
    ];
    let f = start_with(3, &sources).await;
    for (key, column, other) in [
        ("text/apple", "body", "'plums'"),
        ("array/a", "tags", "NULL"),
        ("json/a", "data", "'null'"),
        ("interval/P-1D", "age", "'1 day'"),
        ("float/0.3", "ratio", "0.3"),
        ("generated/red%", "body", "'plums'"),
    ] {
        f.sql("create table saved as table articles");
        outlasts(&f, key, HARMLESS).await;
        assert_eq!(count(&f, key).await, 1, "{key}");
        f.sql(&format!(
            "update articles set {column} = {other} where id = 1; {HARMLESS}"
        ));
        assert_eq!(count(&f, key).await, 0, "{key}, after the old row matched");
        outlasts(&f, key, HARMLESS).await;
        f.sql(&format!(
            "update articles a set {column} = s.{column} from saved s where s.id = a.id; drop table saved"
        ));
        assert_eq!(count(&f, key).await, 1, "{key}, after the new row matched");
    }
}

#[tokio::test]
async fn a_change_whose_rows_are_unknown_leads_to_a_load() {
    let sources = [
        ("like", "articles WHERE strpos(body, $1) > 0"),
        ("since", "events WHERE at > $1"),
        ("joined", "articles a, notes WHERE strpos(a.body, $1) > 0"),
        (
            "inlined",
            "articles a, everything() WHERE strpos(a.body, $1) > 0",
        ),
    ];
    let f = start_with(1, &sources).await;
    for (write, expected) in [
        // These exceed the limit of a value or of the log.
        (
            "update articles set body = repeat('x', 9000) || 'red' where id = 2",
            2,
        ),
        ("delete from articles where id = 2", 1),
        (
            "insert into articles select i, repeat('x', 500) from generate_series(100, 2000) i",
            1,
        ),
        ("truncate articles", 0),
    ] {
        outlasts(&f, "like/red", HARMLESS).await;
        f.sql(write);
        assert!(is_loaded(&f, "like/red").await, "{write}");
        assert_eq!(count(&f, "like/red").await, expected, "{write}");
    }

    f.sql("insert into articles values (1, repeat('x', 4000) || 'red')");
    outlasts(&f, "joined/red", HARMLESS).await;
    f.sql("insert into notes values (1, 1)");
    assert_eq!(
        count(&f, "joined/red").await,
        1,
        "a table without conditions"
    );

    f.cached("shop", "inlined/red", r#"[{"n":1}]"#).await;
    f.sql("insert into articles values (2, 'pears')");
    assert_eq!(
        count(&f, "inlined/red").await,
        2,
        "a table that a function reads too"
    );

    // Without REPLICA IDENTITY FULL, only an insert has all its values.
    f.sql("insert into events values (0, 9)");
    outlasts(
        &f,
        "since/5",
        "insert into events select max(id) + 1, 1 from events",
    )
    .await;
    f.sql("update events set at = 1 where id = 0");
    assert_eq!(count(&f, "since/5").await, 0);
}

#[tokio::test]
async fn a_new_reader_revalidates_no_earlier_result() {
    let mut f = start_with(3, &[("like", "articles WHERE strpos(body, $1) > 0")]).await;
    let keys = [
        "like/red", "like/ed", "like/d", "like/app", "like/ppl", "like/le",
    ];
    for key in keys {
        outlasts(&f, key, HARMLESS).await;
    }
    f.spare().await;
    f.sql("delete from articles where id = 1");
    // The first reader finishes the delete, so the second need not see it.
    f.get_after("shop", "like/pears", "now").await;
    let reader = f.reader().await;
    f.cluster.kill(&[reader]);
    f.current().await;
    for key in keys {
        assert_eq!(count(&f, key).await, 0, "{key}");
    }
}
