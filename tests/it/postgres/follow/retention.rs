//! By default, the cluster's replication slots retain no more WAL than the server's `max_wal_size`.

use nix::sys::signal::Signal;
use serde_json::Value;
use tokio_postgres::Client;

use crate::harness::followed::{Followed, Options, followed_table};
use crate::testkit::wait::until_eq;

async fn start(nodes: usize, set: &[&str], max_wal_size: &str) -> Followed {
    let followed = Followed::start(Options {
        nodes,
        sql: "create table t (k int primary key, v text); insert into t values (1, 'old'); \
            create table other (v text); create publication gcache for table t;",
        groups: &followed_table("t", "t", "k", "v"),
        set,
        postgres: &["min_wal_size=32MB"],
        ..Options::default()
    })
    .await;
    followed.cached("t", "1", "old").await;
    reload(&followed, max_wal_size);
    followed
}

fn reload(f: &Followed, max_wal_size: &str) {
    f.sql(&format!("alter system set max_wal_size = '{max_wal_size}'"));
    f.sql("select pg_reload_conf()");
}

async fn until_limit(f: &Followed, mebibytes: u64) {
    let has_limit = |status: &Value| status["max_retained_bytes"] == mebibytes << 20;
    f.until_status("the limit applies", has_limit).await;
}

async fn open_transaction(f: &Followed) -> Client {
    let writer = f.connect().await;
    let open = "begin; insert into other values ('open')";
    writer.batch_execute(open).await.expect(open);
    writer
}

/// Writes more than 32 MiB of WAL, and waits until no slot retains it.
async fn assert_released(f: &Followed) {
    let start = f.sql("select pg_current_wal_insert_lsn()");
    // Each switch skips the rest of a 16 MiB segment.
    for _ in 0..3 {
        f.sql("insert into other values ('filler')");
        f.sql("select pg_switch_wal()");
    }
    let old = format!("select count(*) from pg_replication_slots where restart_lsn <= '{start}'");
    until_eq("no slot retains the WAL", "0", async || f.sql(&old)).await;
}

async fn until_waiting(f: &Followed) {
    let waiting = "select count(*) from pg_replication_slots s, pg_stat_activity a \
        where a.pid = s.active_pid and a.wait_event = 'transactionid' and s.slot_name !~ 'advance'";
    until_eq("a new slot waits", "1", async || f.sql(waiting)).await;
}

#[tokio::test]
async fn the_limit_follows_max_wal_size_for_a_stream_its_copy_and_a_slot_that_waits() {
    let f = start(2, &[], "2GB").await;
    until_limit(&f, 2_048).await;
    f.spare().await;
    let writer = open_transaction(&f).await;
    reload(&f, "32MB");
    until_limit(&f, 32).await;
    assert_released(&f).await;
    until_waiting(&f).await;
    assert_released(&f).await;

    f.sql("update t set v = 'during the gap'");
    writer.batch_execute("commit").await.unwrap();
    f.cached("t", "1", "during the gap").await;
}

#[tokio::test]
async fn short_transactions_cause_no_gap_however_much_they_write() {
    let f = start(1, &[], "64MB").await;
    until_limit(&f, 64).await;
    let slots = "select slot_name from pg_replication_slots where slot_name !~ 'advance'";
    let slot = f.sql(slots);
    // A transaction is open at each of the server's own records.
    let mut open = open_transaction(&f).await;
    for step in 0..48 {
        let next = open_transaction(&f).await;
        let write = "select pg_logical_emit_message(false, 'filler', repeat('x', 4 << 20)); commit";
        open.batch_execute(write).await.unwrap();
        open = next;
        // Keeps the rate of writes below what the stream can follow.
        let value = step.to_string();
        f.sql(&format!(
            "update t set v = '{value}'; select pg_sleep(0.25)"
        ));
        f.cached("t", "1", &value).await;
    }
    assert_eq!(f.sql(slots), slot);
}

#[tokio::test]
async fn the_next_reader_drops_the_waiting_slot_of_a_frozen_one() {
    let f = start(3, &[], "32MB").await;
    until_limit(&f, 32).await;
    let _writer = open_transaction(&f).await;
    assert_released(&f).await;
    until_waiting(&f).await;
    let reader = f.cluster.process(f.reader().await);
    reader.signal(Signal::SIGSTOP);
    assert_released(&f).await;
    // The statement timeout would drop the slot too, but later.
    let log = f.postgres.log();
    assert!(!log.contains("statement timeout"), "{log}");
    reader.signal(Signal::SIGCONT);
}

#[tokio::test]
async fn an_explicit_limit_overrides_max_wal_size() {
    let f = start(1, &["changes.max_retained=1GiB"], "32MB").await;
    let slots = "select slot_name from pg_replication_slots";
    let (slot, _writer) = (f.sql(slots), open_transaction(&f).await);
    for _ in 0..4 {
        f.sql("insert into other values ('filler')");
        f.sql("select pg_switch_wal()");
    }
    let retains = |status: &Value| status["retained_bytes"].as_u64() > Some(48 << 20);
    f.until_status("the slot retains the WAL", retains).await;
    until_limit(&f, 1_024).await;
    assert_eq!(f.sql(slots), slot);
}

#[tokio::test]
async fn what_a_takeover_spills_counts_toward_the_limit() {
    let mut f = start(3, &[], "1GB").await;
    f.sql("alter system set logical_decoding_work_mem = '64kB'");
    let writer = open_transaction(&f).await;
    // About 20 MiB of WAL, and more once decoded.
    let rows = "insert into other select repeat('x', 100) from generate_series(1, 130000)";
    writer.batch_execute(rows).await.unwrap();
    f.sql("update t set v = 'new'");
    f.cached("t", "1", "new").await;
    let end = f.sql("select pg_current_wal_flush_lsn()");
    let current = format!(
        "select count(*) > 1 from pg_replication_slots where confirmed_flush_lsn >= '{end}'"
    );
    until_eq("the spare's copy is past the rows", "t", async || {
        f.sql(&current)
    })
    .await;
    reload(&f, "32MB");
    until_limit(&f, 32).await;
    let reader = f.reader().await;
    f.cluster.kill(&[reader]);
    until_waiting(&f).await;
}
