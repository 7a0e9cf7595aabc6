//! Promotions, restores and replaced databases: nodes load only from servers that have the current data.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tempfile::TempDir;

use crate::harness::fronted::{path, query, server, table};
use crate::harness::metrics::sum;
use crate::testkit::builder::Builder;
use crate::testkit::http::{Answer, ask, get};
use crate::testkit::postgres::Postgres;
use crate::testkit::process::Start;
use crate::testkit::processes::Processes;
use crate::testkit::wait::{until, until_in};

const ROWS: &str = "create table rows (k text primary key, v text); \
    insert into rows select n, 'old' from generate_series(0, 4999) n; create table writes (v text);";

/// A role with no privilege but SELECT.
const READER: &str = "create role reader login password 'sesame'; grant select on rows to reader";

const CHANGED_AT: &str = "gcache_origin_identifier_change_time_seconds";

fn primary() -> (TempDir, Postgres) {
    server(
        &format!("{ROWS} {READER}"),
        &["synchronous_commit=on"],
        None,
    )
}

fn standby(primary: &Postgres) -> (TempDir, Postgres) {
    let folder = tempfile::tempdir().expect("a temporary folder can be created");
    let settings = ["synchronous_commit=on", "wal_retrieve_retry_interval=100ms"];
    let standby = primary.replica(folder.path(), &settings);
    (folder, standby)
}

fn url(servers: &[&Postgres]) -> String {
    let host = |server: &&Postgres| format!("127.0.0.1:{}", server.port());
    let hosts: Vec<String> = servers.iter().map(host).collect();
    format!("postgres://reader:sesame@{}/postgres", hosts.join(","))
}

fn groups() -> String {
    table("rows", "rows", "k", "v")
}

fn promote(standby: &Postgres) {
    standby.sql("select pg_promote()");
    standby.sql("update rows set v = 'new'");
}

/// Reads a key that no test has read recently, so that it is loaded.
async fn load(http: SocketAddr) -> Answer {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let key = 100 + NEXT.fetch_add(1, Ordering::Relaxed) % 4900;
    get(http, &path("rows", &key.to_string())).await
}

async fn until_loads_return(http: SocketAddr, words: &str) {
    until(&format!("loads return {words:?}"), async || {
        for _ in 0..8 {
            let text = load(http).await.text();
            if !text.contains(words) {
                return Err(text);
            }
        }
        Ok(())
    })
    .await;
}

/// One node and one frontend with these groups.
async fn start(origin: &[&Postgres], groups: &str, set: &[&str]) -> Processes {
    let mut grown = Builder::new(1).build();
    grown.origin = url(origin);
    grown.set_nodes = set.iter().map(|set| (*set).to_owned()).collect();
    grown.run(0);
    grown.front();
    grown.complete(1).await;
    grown.apply(groups).await;
    grown.ready(0).await;
    grown
}

async fn until_cluster_has_timelines(grown: &Processes, expected: &[u64]) {
    until("the cluster has the timelines", async || {
        let status = grown.json(&["cluster", "status"]).await;
        let databases = status["databases"].as_array().into_iter().flatten();
        let timelines: Vec<_> = databases.filter_map(|it| it["timeline"].as_u64()).collect();
        (timelines == expected).then_some(()).ok_or(timelines)
    })
    .await;
}

#[tokio::test]
async fn a_former_primary_is_refused_across_restarts_until_a_restore_is_accepted() {
    let (_first_folder, first) = primary();
    let (_second_folder, mut second) = standby(&first);
    let mut grown = start(&[&first, &second], &groups(), &[]).await;
    load(grown.http(0)).await.assert_value("old");

    // The former primary keeps running, and its connections stay open.
    promote(&second);
    until_loads_return(grown.http(0), "new").await;
    until_cluster_has_timelines(&grown, &[2]).await;
    grown.applies(0, "rows", 1).await;

    // Only the Raft log knows of the promotion.
    second.stop();
    grown.kill(&[0]);
    grown.run(0);
    until("the former primary is refused", async || {
        let text = load(grown.http(0)).await.text();
        assert_ne!(text, "old");
        let is_refused = text.contains("former primary") && text.contains("accept-restore");
        is_refused.then_some(()).ok_or(text)
    })
    .await;
    grown.tells(0, "run gcache cluster accept-restore").await;

    let accepted = grown.json(&["cluster", "accept-restore"]).await;
    assert_eq!(accepted["reset_groups"][0], "rows");
    until_loads_return(grown.http(0), "old").await;
    grown.applies(0, "rows", 2).await;
    until_cluster_has_timelines(&grown, &[1]).await;
    let audit = grown.json(&["cluster", "audit"]).await.to_string();
    assert!(audit.contains("database restore accepted"), "{audit}");
}

#[tokio::test]
async fn other_nodes_serve_the_keys_of_a_node_that_restarts_without_a_leader() {
    let (_folder, postgres) = primary();
    let mut grown = Builder::new(4).build();
    grown.origin = url(&[&postgres]);
    (0..3).for_each(|node| grown.run(node));
    grown.complete(3).await;
    grown.run(3);
    grown.front();
    grown.complete(4).await;
    grown.apply(&groups()).await;
    grown.ready(0).await;
    grown.applies(3, "rows", 1).await;

    // Node 3 is the learner, so its return does not restore the quorum.
    grown.kill(&[1, 2, 3]);
    until_loads_return(grown.http(0), "old").await;
    grown.run(3);
    until("the node stops waiting for a leader", async || {
        load(grown.http(0)).await.assert_value("old");
        let log = grown.process(3).stderr();
        log.contains("no raft leader, using")
            .then_some(())
            .ok_or(())
    })
    .await;
    until_loads_return(grown.http(0), "old").await;
}

#[tokio::test]
async fn the_first_load_of_a_new_cluster_comes_from_the_highest_timeline() {
    let (_folder, first) = primary();
    let (_second_folder, second) = standby(&first);
    promote(&second);
    let grown = start(&[&first, &second], &groups(), &[]).await;
    load(grown.http(0)).await.assert_value("new");
}

#[tokio::test]
async fn a_new_identifier_resets_groups_once_and_a_promotion_needs_no_quorum() {
    let (_old_folder, old) = primary();
    let (_upgraded_folder, upgraded) = primary();
    let (_standby_folder, standby) = standby(&upgraded);
    let mut grown = start(&[&old], &groups(), &[]).await;
    until_cluster_has_timelines(&grown, &[1]).await;
    assert!(sum(grown.node_admin(0), CHANGED_AT, &[]).await < 1.0);

    // The nodes that find the new database report it to the leader, which stays on the old one until it restarts.
    grown.origin = url(&[&upgraded, &standby]);
    let (second, third) = (grown.another(), grown.another());
    grown.run(second);
    grown.run(third);
    for node in [second, third] {
        grown.tells(node, "takes no partitions").await;
        grown.tells(node, "another PostgreSQL cluster").await;
    }
    until_cluster_has_timelines(&grown, &[1]).await;
    grown.stop(0).await;
    grown.run(0);
    grown.complete(3).await;
    until_cluster_has_timelines(&grown, &[1, 1]).await;
    until_loads_return(grown.http(0), "old").await;
    for node in [0, second, third] {
        grown.applies(node, "rows", 2).await;
        grown.tells(node, "[+] origin").await;
        let changed_at = || sum(grown.node_admin(node), CHANGED_AT, &[]);
        until_in(CHANGED_AT, 2.0.., changed_at).await;
    }

    let log = grown.process(second).stderr();
    assert_eq!(log.matches("all groups were reset").count(), 1, "{log}");

    grown.kill(&[0, third]);
    promote(&standby);
    until_loads_return(grown.http(0), "new").await;
    grown.applies(second, "rows", 2).await;
}

#[tokio::test]
async fn a_promoted_test_copy_is_named_and_can_be_overruled() {
    let (_folder, primary) = primary();
    let (_copy_folder, copy) = standby(&primary);
    let replicas = format!("origin.replicas={}", url(&[&copy]));
    let grown = start(&[&primary], &groups(), &[&replicas]).await;
    load(grown.http(0)).await.assert_value("old");
    promote(&copy);
    let evidence = format!("{} was seen on timeline 2", copy.port());
    until_loads_return(grown.http(0), &evidence).await;
    until_cluster_has_timelines(&grown, &[2]).await;

    // The copy keeps running, and the node keeps logging in to it.
    grown.json(&["cluster", "accept-restore"]).await;
    let sessions = "select sessions from pg_stat_database where datname = 'postgres'";
    let count = || copy.sql(sessions).parse::<u64>().expect("it is a count");
    let (before, mut own) = (count(), 0);
    until("the node has checked the copy again", async || {
        own += 1;
        (count() > before + own + 1).then_some(()).ok_or(own)
    })
    .await;
    until_loads_return(grown.http(0), "old").await;
}

#[tokio::test]
async fn a_role_that_cannot_read_the_identifier_is_served() {
    let (_folder, primary) = primary();
    primary.sql("revoke execute on function pg_control_system() from public");
    let grown = start(&[&primary], &groups(), &[]).await;
    load(grown.http(0)).await.assert_value("old");
}

#[tokio::test]
async fn a_replica_url_of_another_database_is_not_read() {
    let (_folder, primary) = primary();
    primary.sql("create database staging");
    let (_replica_folder, replica) = standby(&primary);
    let replicas = format!(
        "origin.replicas={}",
        replica.url_of("reader", "sesame", "staging")
    );
    let grown = start(&[&primary], &groups(), &[&replicas]).await;
    grown.tells(0, "names database \"staging\"").await;
    load(grown.http(0)).await.assert_value("old");
}

#[tokio::test]
async fn a_replica_that_was_ahead_of_a_restored_primary_stays_excluded() {
    let (_folder, mut primary) = primary();
    let (snapshot_folder, mut snapshot) = standby(&primary);
    snapshot.stop();
    // Without this file it starts as a primary on the same timeline, like a disk snapshot.
    std::fs::remove_file(snapshot_folder.path().join("postgres/data/standby.signal")).unwrap();
    let (_replica_folder, replica) = standby(&primary);
    let replicas = format!("origin.replicas={}", url(&[&replica]));
    let grown = start(&[&primary, &snapshot], &groups(), &[&replicas]).await;
    grown.tells(0, "[+] replica").await;
    load(grown.http(0)).await.assert_value("old");
    primary.stop();
    snapshot.resume();

    snapshot.sql("update rows set v = 'new'");
    grown.tells(0, "the replica has diverged").await;
    for _ in 0..4 {
        snapshot.sql("insert into writes values (''); select pg_switch_wal()");
    }
    let replayed = replica.sql("select pg_last_wal_replay_lsn()");
    assert_eq!(
        snapshot.sql(&format!("select pg_current_wal_lsn() > '{replayed}'")),
        "t"
    );
    until_checked_again(&replica).await;
    let readiness = get(grown.node_admin(0), "/readyz?verbose").await.text();
    assert!(
        readiness.contains("the replica has diverged"),
        "{readiness}"
    );
    assert_eq!(
        ask(grown.http(0), "DELETE", &path("rows", "1"))
            .await
            .status,
        204
    );
    get(grown.http(0), &path("rows", "1"))
        .await
        .assert_value("new");
    load(grown.http(0)).await.assert_value("new");
}

/// Waits until two more health checks of `replica` are complete.
async fn until_checked_again(replica: &Postgres) {
    let checks = || replica.statements("%SELECT CASE WHEN%pg_last_wal_replay_lsn%");
    let before = checks();
    until("the replica is checked again", async || {
        let now = checks();
        (now >= before + 3).then_some(()).ok_or(now)
    })
    .await;
}

#[tokio::test]
async fn a_select_only_role_uses_a_replica_in_a_second_failover() {
    for is_busy in [false, true] {
        let (_folder, mut first) = primary();
        let (_replica_folder, replica) = standby(&first);
        let (_second_folder, mut second) = standby(&first);
        let replicas = format!("origin.replicas={}", url(&[&replica]));
        let groups = groups() + "on_primary_down = 'replica'\n";
        let grown = start(&[&first, &second], &groups, &[&replicas]).await;
        grown.tells(0, "[+] replica").await;
        first.stop();
        second.sql("select pg_promote()");
        // The check must not wait for a synchronous standby.
        second.sql("alter system set synchronous_standby_names = 'absent'");
        second.sql("select pg_reload_conf()");
        grown.tells(0, "has not followed a promotion").await;

        let writer = is_busy.then(|| {
            let write = "do $$ begin loop set local synchronous_commit = off; insert into writes values (''); \
                commit; perform pg_sleep(0.001); end loop; end $$";
            Start::new("writer", grown.folder()).program("psql", &[second.url(), "-c", write])
        });
        let delay = if is_busy { "100ms" } else { "0" };
        replica.sql(&format!(
            "alter system set recovery_min_apply_delay = '{delay}'"
        ));
        replica.sql(&format!(
            "alter system set primary_conninfo = '{}'",
            second.url()
        ));
        replica.sql("select pg_reload_conf()");
        until("the replica is read", async || {
            load(grown.http(0)).await.assert_value("old");
            let loads = replica.statements("SELECT q.k, CASE%");
            (loads > 0).then_some(()).ok_or(loads)
        })
        .await;
        let shown = replica.sql("select timeline_id from pg_control_checkpoint()");
        assert_eq!(shown, "1", "no restartpoint has helped");
        assert_eq!(
            second.sql("select count(*) > 0 from writes") == "t",
            is_busy
        );

        second.crash();
        drop(writer);
        grown.json(&["group", "reset", "rows"]).await;
        until("the replica serves the misses", async || {
            let answer = load(grown.http(0)).await;
            let status = answer.header("cache-status").unwrap_or_default();
            (answer.status == 200 && status.contains("detail=replica"))
                .then_some(())
                .ok_or(answer)
        })
        .await;
    }
}

#[tokio::test]
async fn a_replica_of_the_former_primary_stays_excluded_although_it_has_the_same_transaction_ids() {
    let (_folder, first) = primary();
    let (_replica_folder, replica) = standby(&first);
    let (_second_folder, second) = standby(&first);
    promote(&second);
    first.sql(
        "do $$ begin for n in 1..200 loop insert into writes values (''); commit; end loop; end $$",
    );
    let replicas = format!("origin.replicas={}", url(&[&replica]));
    let grown = start(&[&second], &groups(), &[&replicas]).await;
    until("the replica is checked for the marker", async || {
        let checks = replica.statements("%txid_status%");
        (checks >= 2).then_some(()).ok_or(checks)
    })
    .await;
    until_checked_again(&replica).await;
    grown.tells(0, "has not followed a promotion").await;
    load(grown.http(0)).await.assert_value("new");
    assert_eq!(replica.statements("SELECT q.k, CASE%"), 0);
    assert_eq!(
        second.statements("SELECT pg_catalog.txid_current()"),
        33,
        "one marker"
    );
}

#[tokio::test]
async fn wal_that_is_not_flushed_is_not_lag() {
    let (_folder, primary) = primary();
    let (_replica_folder, replica) = standby(&primary);
    let set = [
        &*format!("origin.replicas={}", url(&[&replica])),
        "origin.max_replica_lag=3s",
    ];
    let grown = start(&[&primary], &groups(), &set).await;
    grown.tells(0, "[+] replica").await;
    // Like an open transaction, this writes WAL that nothing flushes. A commit would wake the WAL writer.
    primary.sql("begin; select pg_logical_emit_message(false, 'test', 'unflushed'); rollback");
    until_checked_again(&replica).await;
    until_checked_again(&replica).await;
    let log = grown.process(0).stderr();
    assert!(!log.contains("replication lag exceeds"), "{log}");
}

#[tokio::test]
async fn a_health_check_behind_a_slow_load_does_not_exclude_the_replica() {
    const SLOW: Duration = Duration::from_secs(4);
    let (_folder, primary) = primary();
    let (_replica_folder, replica) = standby(&primary);
    let slow = format!(
        "SELECT k, v || (SELECT pg_sleep(CASE WHEN pg_is_in_recovery() THEN {} ELSE 0 END)::text) \
         FROM rows WHERE k = ANY($1)",
        SLOW.as_secs()
    );
    let set = [
        &*format!("origin.replicas={}", url(&[&replica])),
        "origin.max_connections=1",
    ];
    let groups = query("rows", "text", &slow);
    let grown = start(&[&primary], &groups, &set).await;
    grown.tells(0, "[+] replica").await;
    until("a load has run on the replica", async || {
        load(grown.http(0)).await.assert_value("old");
        let asked = sum(
            grown.node_admin(0),
            "gcache_origin_asked_keys_total",
            &["server=\"replica\""],
        )
        .await;
        (asked > 0.0).then_some(()).ok_or(asked)
    })
    .await;
    until_checked_again(&replica).await;
    let log = grown.process(0).stderr();
    assert!(!log.contains("the replica did not respond"), "{log}");
}
