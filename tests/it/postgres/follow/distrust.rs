//! The checker's last line of defense: a stream that misses changes for an unknown reason is replaced.

use std::net::Ipv4Addr;

use super::identity::{SECOND_SCHEMA, cache_all, relayed_url};
use crate::harness::followed::{
    Followed, Options, followed_table, is_behind, is_hit, logical_server,
};
use crate::testkit::relay::Relay;
use crate::testkit::wait::{until, until_in};

const SQL: &str = "create table t (k int primary key, v text); \
    insert into t select n, 'old' from generate_series(0, 29) n; \
    create table u (like t including all); insert into u table t";

const CHECKS: [&str; 1] = ["changes.checks_per_second=5"];

fn groups() -> String {
    followed_table("t", "t", "k", "v") + &followed_table("u", "u", "k", "v")
}

/// A cluster whose WAL sender omits the updates of `t`, although nothing in the catalog shows that.
async fn with_lossy_stream(nodes: usize, sql: &str) -> (Followed, Relay) {
    let options = Options {
        nodes,
        sql,
        set: &CHECKS,
        ..Options::default()
    };
    let (folder, postgres) = logical_server(&options);
    let relay = Relay::start((Ipv4Addr::LOCALHOST, 0), &postgres);
    let followed = Followed::without_groups(folder, postgres, &relayed_url(&relay), &options).await;
    followed.apply(&groups()).await;
    for group in ["t", "u"] {
        cache_all(&followed, group, "old").await;
    }
    relay.lose_updates(
        followed
            .sql("select 't'::regclass::oid")
            .parse()
            .expect("an OID is a number"),
    );
    (followed, relay)
}

async fn until_restarted(followed: &Followed, generation: u32) {
    until_in("the generation of t", generation + 1.., || {
        followed.generation("t")
    })
    .await;
    followed.current().await;
    let logs = followed.cluster.running().into_iter();
    let logs: String = logs
        .map(|node| followed.cluster.process(node).stderr())
        .collect();
    assert!(logs.contains("has missed changes of its table"), "{logs}");
}

async fn restarts_only_the_affected_group(nodes: usize) {
    let (followed, _relay) = with_lossy_stream(nodes, SQL).await;
    let generations = [
        followed.generation("t").await,
        followed.generation("u").await,
    ];
    followed.sql("update t set v = 'missed'");
    until_restarted(&followed, generations[0]).await;
    for key in (0..30).map(|key| key.to_string()) {
        assert_eq!(followed.get("t", &key).await.text(), "missed");
    }
    assert_eq!(followed.generation("u").await, generations[1]);
    let kept = followed.get("u", "1").await;
    assert!(is_hit(&kept) && !is_behind(&kept), "{kept:?}");

    cache_all(&followed, "t", "missed").await;
    followed.sql("update t set v = 'followed'");
    for key in (0..30).map(|key| key.to_string()) {
        assert_eq!(
            followed.get_after("t", &key, "now").await.text(),
            "followed"
        );
    }
}

#[tokio::test]
async fn a_single_node_replaces_a_lossy_wal_sender_and_keeps_the_other_groups() {
    restarts_only_the_affected_group(1).await;
}

#[tokio::test]
async fn the_spare_replaces_a_lossy_wal_sender_and_keeps_the_other_groups() {
    restarts_only_the_affected_group(3).await;
}

#[tokio::test]
async fn mismatches_under_row_security_only_delete_entries() {
    let sql = format!(
        "{SQL}; alter table t enable row level security; create policy p on t using (true)"
    );
    let (followed, _relay) = with_lossy_stream(1, &sql).await;
    let generation = followed.generation("t").await;
    followed.sql("update t set v = 'missed'");
    let mismatches = || followed.metric("gcache_changes_checks_total", &["result=\"mismatch\""]);
    until_in("the mismatches", 10.0.., mismatches).await;
    assert_eq!(followed.status().await["groups"][0]["state"], "following");
    assert_eq!(followed.generation("t").await, generation);
}

#[tokio::test]
async fn a_new_search_path_is_noticed_even_if_the_identity_cannot_be_read() {
    let revoke = "revoke execute on function pg_postmaster_start_time from public";
    let followed = Followed::start(Options {
        sql: &format!("{SQL}{SECOND_SCHEMA}; {revoke}"),
        groups: &groups(),
        set: &[CHECKS[0], "origin.max_lifetime=2s"],
        ..Options::default()
    })
    .await;
    cache_all(&followed, "t", "old").await;
    let generation = followed.generation("t").await;
    followed.sql("alter role cache set search_path = v2, public");
    until_restarted(&followed, generation).await;
    cache_all(&followed, "t", "v2").await;
    followed.sql("update v2.t set v = 'new'");
    until("the change is followed", async || {
        let answer = followed.get_after("t", "1", "now").await;
        assert_ne!(answer.text(), "v2");
        (answer.text() == "new").then_some(()).ok_or(answer)
    })
    .await;
}
