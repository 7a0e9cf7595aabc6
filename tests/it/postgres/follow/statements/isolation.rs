//! An event on one table or statement leaves the group's other statements cached.

use serde_json::json;

use super::super::requests::{ONLY_IF_CACHED, get_with};
use super::{GOOD, NEW, STATEMENTS, group, start};
use crate::harness::followed::{Followed, is_hit, is_old_minor};
use crate::testkit::wait::until_eq;

const ANN: &str = r#"[{"name":"Ann"}]"#;

/// A statement with a dependency that the others lack.
const BY_ID: (&str, &str) = ("by_id", "SELECT title FROM reviews WHERE id = $1");

async fn warm(nodes: usize, sql: &str) -> Followed {
    let f = start(nodes, sql, &group("shop", "", &STATEMENTS)).await;
    f.cached("shop", "names", ANN).await;
    f.cached("shop", "titles/7", GOOD).await;
    f
}

async fn assert_hit(f: &Followed, key: &str) {
    let answer = f.get_after("shop", key, "now").await;
    assert!(is_hit(&answer), "{key}: {answer:?}");
}

async fn until_waiting(f: &Followed, names: &[&str]) {
    f.until_status("the statements wait", |it| {
        it["groups"][0]["waiting_statements"] == json!(names)
    })
    .await;
}

async fn add(f: &Followed, statement: (&str, &str)) {
    f.apply(&group(
        "shop",
        "",
        &[&STATEMENTS[..], &[statement]].concat(),
    ))
    .await;
}

#[tokio::test]
async fn a_truncate_or_bulk_write_resets_only_the_statements_of_its_table() {
    let f = warm(2, "").await;
    let writer = f.connect().await;
    writer
        .batch_execute("begin; update users set name = 'Bea'")
        .await
        .unwrap();
    for (sql, expected) in [
        ("truncate reviews", "[]"),
        (
            "insert into reviews select g, g, 1, 'new' from generate_series(1, 70000) g",
            NEW,
        ),
    ] {
        f.sql(sql);
        f.get_after("shop", "titles/7", "now")
            .await
            .assert_value(expected);
        f.cached("shop", "titles/7", expected).await;
        assert_hit(&f, "names").await;
    }
    writer.batch_execute("commit").await.unwrap();
    f.get_after("shop", "names", "now")
        .await
        .assert_value(r#"[{"name":"Bea"}]"#);
}

#[tokio::test]
async fn a_migration_resets_only_the_statements_whose_results_can_differ() {
    let f = warm(1, "").await;
    add(&f, ("all", "SELECT * FROM reviews WHERE id = 1")).await;
    f.sql("alter table reviews drop author");
    f.cached("shop", "all", r#"[{"id":1,"product":7,"title":"good"}]"#)
        .await;
    until_eq("the result is kept", 200, async || {
        get_with(&f, "shop/titles/7", &[ONLY_IF_CACHED])
            .await
            .status
    })
    .await;

    let (migration, next) = (f.connect().await, f.connect().await);
    let step = "begin; alter table reviews alter title type varchar using 'new'";
    migration.batch_execute(step).await.unwrap();
    // The next lock must be first in the queue, or gcache could analyze the table between the two.
    let commit = async {
        let is_first = "select cardinality(pg_blocking_pids(pid)) = 1 from pg_stat_activity \
            where query = 'begin; lock reviews'";
        until_eq("the next lock is queued", "t".to_owned(), async || {
            f.sql(is_first)
        })
        .await;
        migration.batch_execute("commit").await
    };
    tokio::try_join!(next.batch_execute("begin; lock reviews"), commit).unwrap();
    until_waiting(&f, &["all", "many", "titles"]).await;
    assert_hit(&f, "names").await;
    // The locked table does not hold up the return of another table's statement.
    f.sql("alter table users alter name type varchar using 'Bea'");
    f.cached("shop", "names", r#"[{"name":"Bea"}]"#).await;
    next.batch_execute("commit").await.unwrap();
    f.cached("shop", "titles/7", NEW).await;
}

#[tokio::test]
async fn only_a_new_dependency_waits_for_an_open_writer() {
    let f = warm(1, "").await;
    let writer = f.connect().await;
    writer
        .batch_execute("begin; update reviews set title = 'new'")
        .await
        .unwrap();
    add(
        &f,
        ("by_id", "SELECT title FROM reviews WHERE product = $1"),
    )
    .await;
    f.cached("shop", "by_id/1", "[]").await;
    add(&f, BY_ID).await;
    until_waiting(&f, &["by_id"]).await;
    assert_hit(&f, "names").await;
    assert_hit(&f, "titles/7").await;
    writer.batch_execute("commit").await.unwrap();
    f.cached("shop", "by_id/1", NEW).await;

    f.apply(&group("shop", "", &[STATEMENTS[0], BY_ID])).await;
    f.sql("update reviews set title = 'good'");
    f.get_after("shop", "by_id/1", "now")
        .await
        .assert_value(GOOD);
    assert_hit(&f, "names").await;
}

#[tokio::test]
async fn a_new_table_and_an_empty_partition_keep_the_results() {
    let f = warm(1, "").await;
    let partition = |k| format!("create table events{k} partition of events for values in ({k});");
    f.sql(&format!("create table events (k int primary key) partition by list (k); {} alter publication gcache add table events", partition(1)));
    add(&f, ("event", "SELECT k FROM events WHERE k = $1")).await;
    for k in 1..=3 {
        f.cached("shop", &format!("event/{k}"), "[]").await;
    }
    let epoch = f.cluster.state().await.epoch();
    f.sql(&partition(2));
    until_eq("the partition is noticed", true, async || {
        f.cluster.state().await.epoch() > epoch
    })
    .await;
    f.cached("shop", "event/4", "[]").await;
    // Such a server needs a new slot for a new table.
    if !is_old_minor(&f.postgres) {
        assert_hit(&f, "event/1").await;
        assert_hit(&f, "names").await;
    }
    f.sql("insert into events values (2)");
    f.get_after("shop", "event/2", "now")
        .await
        .assert_value(r#"[{"k":2}]"#);
    f.sql("create table old (k int primary key); insert into old values (3); alter table events attach partition old for values in (3)");
    f.cached("shop", "event/3", r#"[{"k":3}]"#).await;
}

#[tokio::test]
async fn a_successor_continues_added_statements_beside_a_locked_table() {
    let mut f = warm(3, "").await;
    add(&f, BY_ID).await;
    f.cached("shop", "by_id/1", GOOD).await;
    let (reader, generation) = (f.reader().await, f.generation("shop").await);
    f.spare().await;
    let migration = f.connect().await;
    migration
        .batch_execute("begin; lock users; update users set name = 'Bea'")
        .await
        .unwrap();
    f.cluster.stop(reader).await;
    until_waiting(&f, &["names"]).await;
    f.current().await;
    until_eq("the result is kept", 200, async || {
        get_with(&f, "shop/by_id/1", &[ONLY_IF_CACHED]).await.status
    })
    .await;
    migration
        .batch_execute("update reviews set title = 'new'; commit")
        .await
        .unwrap();
    f.get_after("shop", "by_id/1", "now")
        .await
        .assert_value(NEW);
    f.cached("shop", "names", r#"[{"name":"Bea"}]"#).await;
    assert_eq!(f.generation("shop").await, generation);
}

#[tokio::test]
async fn a_partition_without_the_identity_widens_a_dependency_with_a_warning() {
    let f = warm(1, "").await;
    f.sql("create table events (k int primary key, v int) partition by list (k); \
        create table events1 partition of events for values in (1); alter table events1 replica identity full; \
        alter publication gcache add table events");
    add(&f, ("event", "SELECT k FROM events WHERE v = $1")).await;
    f.cached("shop", "event/5", "[]").await;
    f.sql("create table events2 partition of events for values in (2); insert into events values (2, 5)");
    until_eq("the warning is logged", true, async || {
        let log = f.cluster.process(0).stderr();
        log.contains("statements now have wider dependencies")
    })
    .await;
    f.cached("shop", "event/5", r#"[{"k":2}]"#).await;
    f.sql("update events set v = 6");
    f.get_after("shop", "event/5", "now")
        .await
        .assert_value("[]");
}
