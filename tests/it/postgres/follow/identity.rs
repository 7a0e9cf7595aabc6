//! The reader follows the tables that loads read, after the server or the search path has changed under both.

use std::net::Ipv4Addr;

use crate::harness::followed::{Followed, Options, followed_table, is_behind, logical_server};
use crate::harness::fronted::table;
use crate::testkit::relay::Relay;
use crate::testkit::wait::until;

const SQL: &str = "create table t (k int primary key, v text); \
    insert into t select n, 'old' from generate_series(0, 29) n";

/// Adds a namesake of `t` that is not in the search path.
pub(super) const SECOND_SCHEMA: &str = "; create schema v2; create table v2.t (like t including all); \
    insert into v2.t select k, 'v2' from t";

/// The URL of the role `cache` through a relay.
pub(super) fn relayed_url(relay: &Relay) -> String {
    let address = relay.address();
    format!("postgres://cache:sesame@{address}/postgres?sslmode=disable")
}

pub(super) async fn cache_all(followed: &Followed, group: &str, value: &str) {
    for key in 0..30 {
        followed.cached(group, &key.to_string(), value).await;
    }
}

async fn assert_current(followed: &Followed, value: &str) {
    for key in 0..30 {
        let answer = until("the read succeeds", async || {
            let answer = followed.get_after("t", &key.to_string(), "now").await;
            if answer.status < 500 {
                Ok(answer)
            } else {
                Err(answer)
            }
        })
        .await;
        assert_eq!(answer.text(), value, "{answer:?}");
    }
}

#[tokio::test]
async fn a_move_to_a_disk_snapshot_resets_all_groups_while_the_old_server_runs() {
    let options = Options {
        nodes: 3,
        sql: SQL,
        ..Options::default()
    };
    let (folder, postgres) = logical_server(&options);
    let copy_folder = tempfile::tempdir().unwrap();
    let copy = postgres.snapshot(
        copy_folder.path(),
        &["wal_level=logical", "synchronous_commit=on"],
    );
    copy.sql("update t set v = 'restored'");
    let relay = Relay::start((Ipv4Addr::LOCALHOST, 0), &postgres);
    let followed = Followed::without_groups(folder, postgres, &relayed_url(&relay), &options).await;
    let unfollowed = table("unfollowed", "t", "k", "v").replace("'60s'", "'1h'");
    followed
        .apply(&(followed_table("t", "t", "k", "v") + &unfollowed))
        .await;
    followed.spare().await;
    cache_all(&followed, "t", "old").await;
    cache_all(&followed, "unfollowed", "old").await;

    // Only the spare's next login reaches the copy: all other connections stay open.
    relay.redirect(&copy);
    cache_all(&followed, "t", "restored").await;
    cache_all(&followed, "unfollowed", "restored").await;
    copy.sql("update t set v = 'new'");
    assert_current(&followed, "new").await;
    until("no slot is left on the old server", async || {
        let slots = followed.sql("select count(*) from pg_replication_slots");
        (slots == "0").then_some(()).ok_or(slots)
    })
    .await;
}

#[tokio::test]
async fn a_new_search_path_moves_loads_and_the_reader_together() {
    let followed = Followed::start(Options {
        sql: &format!("{SQL}{SECOND_SCHEMA}"),
        groups: &followed_table("t", "t", "k", "v"),
        set: &["origin.max_lifetime=2s"],
        ..Options::default()
    })
    .await;
    cache_all(&followed, "t", "old").await;
    followed.sql("alter role cache set search_path = v2, public");
    cache_all(&followed, "t", "v2").await;
    followed.sql("update v2.t set v = 'new'");
    assert_current(&followed, "new").await;
}

#[tokio::test]
async fn published_partitions_are_still_invalidated_beside_a_new_one() {
    let followed = Followed::start(Options {
        sql: "create table p (k int not null, v text) partition by range (k); \
            create table p1 partition of p (primary key (k)) for values from (0) to (10); \
            insert into p values (1, 'old'); create publication gcache for table p1",
        groups: &(followed_table("p", "p", "k", "v")
            + "max_staleness = '1h'\non_behind = 'serve'\n"),
        ..Options::default()
    })
    .await;
    followed.cached("p", "1", "old").await;
    followed.sql("create table p2 partition of p (primary key (k)) for values from (10) to (20)");
    let names_fix = |status: &serde_json::Value| {
        let group = &status["groups"][0];
        group["state"] == "failed"
            && group["behind"] == true
            && group.to_string().contains("ADD TABLE")
    };
    followed
        .until_status("the status names the fix", names_fix)
        .await;
    let until_behind = async |status: u16, value: &str| {
        until("the change arrives, marked", async || {
            let answer = followed.get("p", "1").await;
            let is_seen = answer.status == status && answer.text().contains(value);
            (is_seen && is_behind(&answer)).then_some(()).ok_or(answer)
        })
        .await;
    };
    for value in ["first", "second"] {
        followed.sql(&format!("update p set v = '{value}'"));
        until_behind(200, value).await;
    }
    // A rewrite is not in the stream. Like TRUNCATE, it makes the reader begin the group again.
    followed.sql("alter table p alter v type text using 'rewritten'");
    until_behind(200, "rewritten").await;
    followed.sql("truncate p1");
    until_behind(404, "").await;

    // Neither the reset nor the failed group holds back the slot.
    let position = followed.sql("select pg_current_wal_lsn()");
    let confirmed =
        format!("select bool_and(confirmed_flush_lsn >= '{position}') from pg_replication_slots");
    until("the slot advances", async || {
        (followed.sql(&confirmed) == "t").then_some(()).ok_or(())
    })
    .await;
    followed.sql("alter publication gcache add table p2; insert into p values (11, 'added')");
    followed.cached("p", "11", "added").await;
}
