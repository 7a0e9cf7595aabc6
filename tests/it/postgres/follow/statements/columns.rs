//! An update invalidates only the statements that read one of its changed columns.

use super::{group, start};
use crate::harness::followed::{Followed, is_hit};
use crate::testkit::wait::until_eq;

const TOPICS: &str = "create table topics (id int primary key, forum int, views int, score float8, body text, \
      a int, b int, c int, d int, e int, doubled int generated always as (2 * views) stored); \
    alter table topics replica identity full, alter body set storage external; \
    insert into topics values (1, 1, 0, 1, repeat('x', 20000), 0, 0, 0, 0, 0); \
    create view popular as select id, forum from topics where views > 0; \
    alter database postgres set extra_float_digits = -10;";

async fn cache(f: &Followed, name: &str) {
    let key = format!("{name}/1");
    until_eq("the result is a hit", true, async || {
        is_hit(&f.get_after("shop", &key, "now").await)
    })
    .await;
}

/// The statements whose results an update invalidates.
async fn invalidated<'a>(
    f: &Followed,
    statements: &[(&'a str, &str)],
    assignment: &str,
) -> Vec<&'a str> {
    for (name, _) in statements {
        cache(f, name).await;
    }
    f.sql(&format!("update topics set {assignment}"));
    let mut names = Vec::new();
    for (name, _) in statements {
        if !is_hit(&f.get_after("shop", &format!("{name}/1"), "now").await) {
            names.push(*name);
        }
    }
    names
}

#[tokio::test]
async fn a_counter_invalidates_only_the_statements_that_may_read_it() {
    let statements = [
        ("count", "SELECT count(*) FROM topics WHERE forum = $1"),
        (
            "wide",
            "SELECT score, length(body) FROM topics WHERE forum = $1",
        ),
        (
            "sorted",
            "SELECT id FROM topics WHERE id = $1 ORDER BY views",
        ),
        ("generated", "SELECT doubled FROM topics WHERE id = $1"),
        (
            "row",
            "SELECT length(t::text) FROM topics t WHERE forum = $1",
        ),
        (
            "ordered",
            "SELECT array_agg(id) FROM topics WHERE forum = $1",
        ),
        ("sum", "SELECT sum(score) FROM topics WHERE forum = $1"),
        ("view", "SELECT id FROM popular WHERE forum = $1"),
    ];
    let f = start(3, TOPICS, &group("shop", "", &statements)).await;
    let after = async |assignment| invalidated(&f, &statements, assignment).await;
    assert_eq!(
        after("views = 1").await,
        ["sorted", "generated", "row", "ordered", "sum", "view"]
    );
    let mut expected = vec!["wide", "generated", "row", "ordered", "sum", "view"];
    // Before version 18, the stream omits generated columns, so any update may have changed one.
    if f.sql("select current_setting('server_version_num')::int >= 180000") == "t" {
        expected.retain(|name| *name != "generated");
    }
    assert_eq!(after("score = 1.000000001").await, expected);
    assert_eq!(after("body = repeat('y', 20000)").await, expected);
    expected.insert(0, "count");
    assert_eq!(after("forum = 2").await, expected);
}

#[tokio::test]
async fn a_whole_row_is_found_wherever_it_stands() {
    let statements = [
        (
            "trim",
            "SELECT md5(trim(BOTH '()' FROM topics::text)) FROM topics WHERE id = $1",
        ),
        ("field", "SELECT (t).views FROM topics t WHERE id = $1"),
        ("call", "SELECT views(t) FROM topics t WHERE id = $1"),
        (
            "alias",
            "SELECT t.a AS views FROM topics t, users u WHERE t.id = $1",
        ),
    ];
    let f = start(1, TOPICS, &group("shop", "", &statements)).await;
    assert_eq!(
        invalidated(&f, &statements, "views = 1").await,
        ["trim", "field", "call"]
    );
}

#[tokio::test]
async fn a_statement_that_adds_a_column_to_a_shared_dependency_waits_for_writers() {
    let texts = ["a", "b", "c", "d", "e"]
        .map(|it| (it, format!("SELECT {it} FROM topics WHERE forum = $1")));
    let statements = texts.each_ref().map(|(name, sql)| (*name, &**sql));
    let f = start(1, TOPICS, &group("shop", "", &statements[..4])).await;
    assert_eq!(invalidated(&f, &statements[..4], "b = 1").await, ["b"]);
    let writer = f.connect().await;
    writer
        .batch_execute("begin; update topics set e = 1")
        .await
        .unwrap();
    f.apply(&group("shop", "", &statements)).await;
    until_eq("the statement is served", 200, async || {
        f.get("shop", "e/1").await.status
    })
    .await;
    for _ in 0..3 {
        assert!(!is_hit(&f.get_after("shop", "e/1", "now").await));
    }
    writer.batch_execute("commit").await.unwrap();
    f.cached("shop", "e/1", r#"[{"e":1}]"#).await;
    let names = invalidated(&f, &statements, "e = 2").await;
    assert!(matches!(names[..], [_, "e"]), "{names:?}");
}

/// A node with an older view can still serve the withdrawn statement under the versions of the ID that it shared.
#[tokio::test]
async fn a_successor_still_invalidates_for_the_columns_of_a_withdrawn_statement() {
    let texts = ["a", "b", "c", "d", "e"]
        .map(|it| (it, format!("SELECT {it} FROM topics WHERE forum = $1")));
    let statements = texts.each_ref().map(|(name, sql)| (*name, &**sql));
    let (mut f, remaining) = (
        start(3, TOPICS, &group("shop", "", &statements)).await,
        &statements[..4],
    );
    let sharer = invalidated(&f, &statements, "e = 1").await[0];
    assert_ne!(sharer, "e");
    f.spare().await;
    f.apply(&group("shop", "", remaining)).await;
    let (reader, generation) = (f.reader().await, f.generation("shop").await);
    f.cluster.stop(reader).await;
    f.current().await;
    assert!(invalidated(&f, remaining, "e = 2").await.contains(&sharer));
    assert_eq!(f.generation("shop").await, generation);
}
