//! What barriers and an idle change stream cost the primary.

use crate::harness::followed::{Followed, Options, followed_table, is_hit};
use crate::testkit::wait::until;

const SQL: &str =
    "create table t (k int primary key, v text); insert into t values (1, 'first'), (2, 'first')";

async fn start(nodes: usize) -> Followed {
    let f = Followed::start(Options {
        nodes,
        sql: SQL,
        groups: &followed_table("rows", "t", "k", "v"),
        set: &["changes.wait=1m", "frontend.deadline=1m"],
        postgres: &["autovacuum=off"],
        ..Options::default()
    })
    .await;
    f.cached("rows", "1", "first").await;
    f
}

#[tokio::test]
async fn an_open_transaction_forces_no_commit_and_hides_none() {
    let f = start(1).await;
    let (writer, observer) = (f.connect().await, f.connect().await);
    let snapshot = async || -> String {
        let row = observer.query_one("select pg_current_snapshot()::text", &[]);
        row.await.unwrap().get(0)
    };
    let write = async || {
        let update = "update t set v = v || '.' where k = 2";
        writer.batch_execute(update).await.unwrap();
    };
    f.get_after("rows", "1", "now").await.assert_value("first");
    writer.batch_execute("begin").await.unwrap();
    // The first barrier may flush a commit from before the transaction.
    until("twenty reads commit nothing", async || {
        let before = snapshot().await;
        for _ in 0..20 {
            write().await;
            let answer = f.get_after("rows", "1", "now").await;
            assert!(is_hit(&answer), "{answer:?}");
        }
        let after = snapshot().await;
        (before == after).then_some(()).ok_or((before, after))
    })
    .await;

    // Of the reads with one token, only the first two wait.
    write().await;
    let waited = || f.metric("gcache_changes_reads_total", &["outcome=\"waited\""]);
    let (token, before) = (f.token(), waited().await);
    for _ in 0..10 {
        f.get_after("rows", "1", &token).await.assert_value("first");
    }
    assert!(waited().await - before <= 2.0);

    let asynchronous =
        "set synchronous_commit = off; update t set v = 'second' where k = 1; commit";
    writer.batch_execute(asynchronous).await.unwrap();
    f.get_after("rows", "1", "now").await.assert_value("second");
}
