//! Following never harms the database: it retains bounded WAL, holds up no commit or shutdown, and leaves no slot.

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::harness::followed::{Followed, Options, followed_table};
use crate::harness::fronted::table;
use crate::testkit::wait::{until, until_every};

const ROWS: &str = "create table t (k int primary key, v text); insert into t values (1, 'old'); \
    create table other (v text); create publication gcache for table t;";

const SLOTS: &str = "select count(*) from pg_replication_slots";

async fn start(nodes: usize, set: &[&str], postgres: &[&str]) -> Followed {
    let followed = Followed::start(Options {
        nodes,
        sql: ROWS,
        groups: &followed_table("t", "t", "k", "v"),
        set,
        postgres,
        ..Options::default()
    })
    .await;
    followed.cached("t", "1", "old").await;
    followed
}

async fn until_selects(followed: &Followed, query: &str, expected: &str) {
    let interval = std::time::Duration::from_millis(200);
    until_every(interval, &format!("{query} is {expected}"), async || {
        let found = followed.sql(query);
        (found == expected).then_some(()).ok_or(found)
    })
    .await;
}

async fn until_problem(followed: &Followed, words: &str) {
    let has_words = |status: &Value| status["problem"].to_string().contains(words);
    followed.until_status(words, has_words).await;
}

fn set_synchronous_standbys(followed: &Followed, names: &str) {
    followed.sql(&format!(
        "alter system set synchronous_standby_names = '{names}'"
    ));
    followed.sql("select pg_reload_conf()");
}

#[tokio::test]
async fn the_reader_is_never_a_synchronous_standby_and_does_not_block_a_shutdown() {
    let mut followed = start(1, &[], &["synchronous_commit=local"]).await;
    set_synchronous_standbys(&followed, "*");
    until_problem(&followed, "synchronous_standby_names").await;
    until_selects(&followed, "select count(*) from pg_stat_replication", "0").await;
    until_selects(&followed, SLOTS, "0").await;

    followed.sql("update t set v = 'during the gap'");
    set_synchronous_standbys(&followed, "absent");
    followed.cached("t", "1", "during the gap").await;

    // The reader cannot confirm a commit that is not visible, and a shutdown waits for the confirmation.
    let writer = followed.connect().await;
    let update = "set synchronous_commit = on; update t set v = 'at the shutdown'";
    tokio::spawn(async move { writer.batch_execute(update).await });
    let holds_keys = |status: &Value| status["pending_bytes"].as_u64() > Some(0);
    followed
        .until_status("the commit is decoded", holds_keys)
        .await;
    followed.postgres.stop();
    followed.postgres.resume();
    // The shutdown makes the commit visible, so the old stream may still invalidate the key. The new value is then
    // served within `max_staleness`, and does not prove that the group has started on a new slot.
    let has_restarted = |status: &Value| {
        let group = &status["groups"][0];
        group["state"] == "following" && group["resets"].as_array().map(Vec::len) >= Some(3)
    };
    followed
        .until_status("the group starts again", has_restarted)
        .await;
    followed.cached("t", "1", "at the shutdown").await;
    let status = followed.status().await;
    let resets = status["groups"][0]["resets"].as_array().unwrap();
    let is_gap = |reset: &&Value| reset["reason"] == "new_slot" && reset["kept_entries"] == false;
    assert_eq!(resets.iter().filter(is_gap).count(), 2, "{status}");
    assert_eq!(resets.len(), 3, "{status}");
}

#[tokio::test]
async fn slots_are_dropped_beyond_max_retained_and_with_the_last_followed_group() {
    let followed = start(2, &["changes.max_retained=24MiB"], &[]).await;
    followed.spare().await;
    let writer = followed.connect().await;
    let open = "begin; insert into other values ('open')";
    writer.batch_execute(open).await.unwrap();
    let pid = writer.query_one("select pg_backend_pid()", &[]).await;
    let pid: i32 = pid.unwrap().get(0);
    let began = followed.sql("select pg_current_wal_insert_lsn()");
    // Each switch skips the rest of a 16 MiB segment.
    for _ in 0..3 {
        followed.sql("insert into other values ('filler')");
        followed.sql("select pg_switch_wal()");
    }
    let old_slots = format!("{SLOTS} where restart_lsn <= '{began}'");
    until_selects(&followed, &old_slots, "0").await;

    // The same transaction delays the next slot, and the status names it.
    let names_writer = |status: &Value| {
        let mut blocking = status["blocking_transactions"]
            .as_array()
            .into_iter()
            .flatten();
        status["state"] == "creating_slot" && blocking.any(|it| it["pid"] == pid)
    };
    followed
        .until_status("the writer is named", names_writer)
        .await;
    // The unfinished slot is bound by the same limit.
    let waiting_since = followed.sql("select pg_current_wal_insert_lsn()");
    for _ in 0..3 {
        followed.sql("insert into other values ('filler')");
        followed.sql("select pg_switch_wal()");
    }
    until_problem(&followed, "changes.max_retained").await;
    let old_slots = format!("{SLOTS} where restart_lsn <= '{waiting_since}'");
    until_selects(&followed, &old_slots, "0").await;
    followed.sql("update t set v = 'during the gap'");
    writer.batch_execute("commit").await.unwrap();
    followed.cached("t", "1", "during the gap").await;
    followed.spare().await;

    followed.apply(&table("t", "t", "k", "v")).await;
    until_selects(&followed, SLOTS, "0").await;
}

#[tokio::test]
async fn a_slot_is_created_beside_long_transactions_that_always_overlap() {
    let followed = start(1, &[], &[]).await;
    for delay in [0, 6] {
        let worker = followed.connect().await;
        tokio::spawn(async move {
            tokio::time::sleep(std::time::Duration::from_secs(delay)).await;
            let job = "begin; insert into other values ('job'); select pg_sleep(12); commit";
            while worker.batch_execute(job).await.is_ok() {}
        });
    }
    let writers = "select count(*) from pg_stat_activity where backend_xid is not null";
    until_selects(&followed, writers, "2").await;
    followed.sql("select pg_terminate_backend(active_pid, 10000) from pg_replication_slots");
    followed.sql("update t set v = 'during the gap'");
    followed.cached("t", "1", "during the gap").await;
}

#[tokio::test]
async fn a_stream_that_cannot_be_decoded_is_replaced_instead_of_copied() {
    let followed = start(2, &[], &[]).await;
    followed.spare().await;
    // Before version 18, every slot from before this update fails on it.
    followed.sql("drop publication gcache");
    followed.sql("update t set v = 'unpublished'");
    let has_failed = |status: &Value| status["groups"][0]["state"] == "failed";
    let status = followed.until_status("the group fails", has_failed).await;
    assert!(status.to_string().contains("publication"), "{status}");

    followed.sql("create publication gcache for table t");
    followed.cached("t", "1", "unpublished").await;
    followed.sql("update t set v = 'new'");
    followed.cached("t", "1", "new").await;
}

/// Idle for the 30 s of the server's timeouts.
#[tokio::test]
async fn frozen_nodes_leave_no_slot_and_follow_again_when_they_thaw() {
    let followed = start(2, &[], &[]).await;
    followed.spare().await;
    until("both nodes have a slot", async || {
        let slots = followed.sql(&format!("{SLOTS} where temporary"));
        (slots == "2").then_some(()).ok_or(slots)
    })
    .await;
    let signal_all = |signal| {
        for node in followed.cluster.running() {
            followed.cluster.process(node).signal(signal);
        }
    };
    signal_all(Signal::SIGSTOP);
    until_selects(&followed, SLOTS, "0").await;
    followed.sql("update t set v = 'new'");
    signal_all(Signal::SIGCONT);
    followed.cached("t", "1", "new").await;
}

#[tokio::test]
async fn waiting_for_a_slot_does_not_hold_up_an_index_build() {
    let followed = start(1, &[], &[]).await;
    let writer = followed.connect().await;
    let prepare = "begin; insert into other values ('open')";
    writer.batch_execute(prepare).await.unwrap();
    followed.sql("select pg_terminate_backend(active_pid, 10000) from pg_replication_slots");
    let waiting = "select count(*) from pg_stat_activity where backend_type = 'walsender' and wait_event = 'transactionid'";
    until_selects(&followed, waiting, "1").await;
    let builder = followed.connect().await;
    builder
        .batch_execute("set lock_timeout = '20s'")
        .await
        .unwrap();
    builder
        .batch_execute("create index concurrently on t (v)")
        .await
        .unwrap();
    writer.batch_execute("commit").await.unwrap();
    followed.cached("t", "1", "old").await;
}
