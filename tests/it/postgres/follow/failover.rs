//! The loss of the reader or of the primary: what continues, and what is reset.

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::harness::followed::{
    Followed, Options, followed_table, is_behind, logical_server, origin_url,
};
use crate::testkit::wait::until;

/// Enough keys that every node owns some.
const KEYS: u32 = 24;

const ROWS: &str = "create table t (k int primary key, v text); \
    insert into t select n, 'old' from generate_series(1, 24) n;";

/// With this bound no entry is reloaded for being behind, so only an invalidation or a gap can change a value.
fn group() -> String {
    followed_table("t", "t", "k", "v") + "max_staleness = '1h'\non_behind = 'serve'\n"
}

async fn until_all_cached(followed: &Followed, value: &str) {
    for key in 1..=KEYS {
        followed.cached("t", &key.to_string(), value).await;
    }
}

fn update_all(followed: &Followed, value: &str) {
    followed.sql(&format!("update t set v = '{value}'"));
}

async fn term(followed: &Followed) -> u64 {
    let has_term = |status: &Value| status["term"].is_u64();
    let status = followed.until_status("there is a term", has_term).await;
    status["term"].as_u64().expect("the condition checked it")
}

async fn until_streaming_after(followed: &Followed, term: u64) {
    let is_streaming = |status: &Value| {
        status["term"].as_u64() > Some(term)
            && status["state"] == "streaming"
            && status["groups"][0]["state"] == "following"
    };
    followed
        .until_status("a later term streams", is_streaming)
        .await;
}

/// Waits for a reset with this reason, and returns it.
async fn until_reset(followed: &Followed, reason: &str) -> Value {
    let find = |status: &Value| {
        let mut resets = status["groups"][0]["resets"].as_array()?.iter();
        resets.find(|reset| reset["reason"] == reason).cloned()
    };
    let status = followed.until_status(reason, |status| find(status).is_some());
    find(&status.await).expect("the condition checked it")
}

fn terminate_stream(followed: &Followed) {
    followed
        .sql("select pg_terminate_backend(pid) from pg_stat_replication where state = 'streaming'");
}

async fn three_nodes() -> Followed {
    let followed = Followed::start(Options {
        nodes: 3,
        sql: ROWS,
        groups: &group(),
        ..Options::default()
    })
    .await;
    until_all_cached(&followed, "old").await;
    followed
}

#[tokio::test]
async fn a_reader_that_is_killed_frozen_or_disconnected_loses_no_commit_and_resets_nothing() {
    let mut followed = three_nodes().await;
    let generation = followed.generation("t").await;

    for fault in ["killed", "frozen", "disconnected"] {
        followed.spare().await;
        let (reader, term) = (followed.reader().await, term(&followed).await);
        match fault {
            "killed" => followed.cluster.kill(&[reader]),
            "frozen" => followed.cluster.process(reader).signal(Signal::SIGSTOP),
            _ => terminate_stream(&followed),
        }
        update_all(&followed, fault);
        until_streaming_after(&followed, term).await;
        match fault {
            "killed" => followed.cluster.run(reader),
            "frozen" => followed.cluster.process(reader).signal(Signal::SIGCONT),
            _ => {}
        }
        followed.cluster.complete(3).await;
        until_all_cached(&followed, fault).await;
        assert_eq!(followed.generation("t").await, generation, "{fault}");
    }

    // The SQL connections are opened again within the term.
    let before = term(&followed).await;
    followed.sql(
        "select pg_terminate_backend(pid) from pg_stat_activity \
         where usename = 'cache' and backend_type = 'client backend'",
    );
    update_all(&followed, "reconnected");
    until_all_cached(&followed, "reconnected").await;
    assert_eq!(term(&followed).await, before);
}

#[tokio::test]
async fn a_rolling_restart_that_follows_the_reader_resets_nothing() {
    let mut followed = three_nodes().await;
    let generation = followed.generation("t").await;
    for round in 0..3 {
        // Not waiting for the spare: the leaving reader has to.
        let (reader, term) = (followed.reader().await, term(&followed).await);
        let process = followed.cluster.nodes[reader].take().unwrap();
        process.signal(Signal::SIGTERM);
        let value = format!("round {round}");
        update_all(&followed, &value);
        let ended = process.ended().await;
        assert_eq!(ended.code, Some(0), "{}", ended.stderr);
        let log = ended.stderr;
        assert!(log.contains("handing the change stream over"), "{log}");
        followed.cluster.run(reader);
        until_streaming_after(&followed, term).await;
        followed.cluster.complete(3).await;
        until_all_cached(&followed, &value).await;
    }
    assert_eq!(followed.generation("t").await, generation);
}

#[tokio::test]
async fn a_leaving_reader_streams_until_its_successor_has_decoded_an_open_transaction() {
    let mut followed = three_nodes().await;
    let generation = followed.generation("t").await;
    let writer = followed.connect().await;
    let long = "begin; create table bulk as select generate_series(1, 500000) n";
    writer.batch_execute(long).await.unwrap();
    update_all(&followed, "before");
    until_all_cached(&followed, "before").await;
    let position = followed.sql("select pg_current_wal_flush_lsn()");
    until(
        "the reader has confirmed the transaction's WAL",
        async || {
            let query = format!(
                "select max(confirmed_flush_lsn) >= '{position}' from pg_replication_slots"
            );
            (followed.sql(&query) == "t").then_some(()).ok_or(())
        },
    )
    .await;

    followed.spare().await;
    let (reader, term) = (followed.reader().await, term(&followed).await);
    let process = followed.cluster.nodes[reader].take().unwrap();
    let sender = followed.sql("select pid from pg_stat_replication where sent_lsn is not null");
    process.signal(Signal::SIGTERM);
    // The successor's position, in the first sample without the reader's WAL sender.
    let query = format!(
        "select coalesce(max(sent_lsn) >= '{position}', false) from pg_stat_replication \
         having not bool_or(pid = {sender})"
    );
    let monitor = followed.connect().await;
    let has_caught_up: bool = until("the reader's stream has ended", async || {
        let row = monitor.query_opt(&query, &[]).await.unwrap();
        row.map(|row| row.get(0)).ok_or(())
    })
    .await;
    assert!(has_caught_up);
    until_streaming_after(&followed, term).await;
    update_all(&followed, "after");
    until_all_cached(&followed, "after").await;
    assert_eq!(followed.generation("t").await, generation);
}

#[tokio::test]
async fn a_server_that_refuses_slot_copies_is_followed_without_a_spare() {
    let revoke = "revoke execute on function pg_copy_logical_replication_slot(name, name), \
        pg_copy_logical_replication_slot(name, name, boolean), \
        pg_copy_logical_replication_slot(name, name, boolean, name) from public";
    let followed = Followed::start(Options {
        nodes: 2,
        sql: &format!("{ROWS} {revoke}"),
        groups: &group(),
        ..Options::default()
    })
    .await;
    let is_refused = |status: &Value| status["spare_state"] == "refused";
    let status = followed
        .until_status("copies are refused", is_refused)
        .await;
    let problem = status["spare_problem"].to_string();
    assert!(problem.contains("permission denied"), "{status}");
    until_all_cached(&followed, "old").await;

    terminate_stream(&followed);
    update_all(&followed, "new");
    let reset = until_reset(&followed, "new_slot").await;
    assert_eq!(reset["kept_entries"], true);
    until_all_cached(&followed, "new").await;
}

#[tokio::test]
async fn a_promotion_that_loses_a_commit_resets_the_group_while_the_former_primary_runs() {
    let options = Options {
        sql: ROWS,
        ..Options::default()
    };
    let (folder, primary) = logical_server(&options);
    let standby_folder = tempfile::tempdir().unwrap();
    let settings = ["wal_level=logical", "synchronous_commit=on"];
    let standby = primary.replica(standby_folder.path(), &settings);
    let url = origin_url(&[&primary, &standby]);
    let followed = Followed::without_groups(folder, primary, &url, &options).await;
    followed.apply(&group()).await;
    followed.current().await;

    standby.sql("alter system set primary_conninfo = ''");
    standby.sql("select pg_reload_conf()");
    until("the standby has disconnected", async || {
        let receivers = standby.sql("select count(*) from pg_stat_wal_receiver");
        (receivers == "0").then_some(()).ok_or(receivers)
    })
    .await;
    update_all(&followed, "lost");
    until_all_cached(&followed, "lost").await;
    let lost_token = followed.token();

    standby.sql("select pg_promote()");
    let reset = until_reset(&followed, "new_timeline").await;
    assert_eq!(reset["kept_entries"], false);
    followed.current().await;
    for key in 1..=KEYS {
        let read = followed.get("t", &key.to_string()).await;
        read.assert_value("old");
        assert!(!is_behind(&read), "{read:?}");
    }

    standby.sql("update t set v = 'new'");
    let read = followed.get_after("t", "1", &lost_token).await;
    read.assert_value("new");
    until_all_cached(&followed, "new").await;
}
