//! Lagging replicas are read, but no read after a delete returns the earlier row.

use nix::sys::signal::Signal::SIGTERM;
use tempfile::TempDir;

use crate::harness::control::logs;
use crate::harness::fronted::{Fronted, dev, path, server, table};
use crate::harness::versions::{Versions, rows};
use crate::testkit::builder::Builder;
use crate::testkit::http::{ask, get};
use crate::testkit::postgres::Postgres;
use crate::testkit::rows::group;
use crate::testkit::wait::until;

const SQL: &str = "create table rows (k text primary key, v text); \
    insert into rows select n, n from generate_series(0, 9999) n; \
    create role reader login password 'sesame'; grant select on rows to reader";

/// A replica that applies WAL after a delay.
fn replica(postgres: &Postgres, delay: &str) -> (TempDir, Postgres) {
    let folder = tempfile::tempdir().expect("a temporary folder can be created");
    let delay = format!("recovery_min_apply_delay={delay}");
    let replica = postgres.replica(folder.path(), &[&delay]);
    (folder, replica)
}

/// The number of loads, according to the server.
fn loads(postgres: &Postgres) -> u64 {
    postgres.statements("SELECT q.k, CASE%")
}

/// Requests rows until this server receives loads too.
async fn is_read(fronted: &Fronted, replica: &Postgres, from: u32) {
    let mut key = from;
    let before = loads(replica);
    until("the replica is read", async || {
        key += 1;
        fronted
            .get("rows", &key.to_string())
            .await
            .assert_value(&key.to_string());
        match loads(replica) {
            now if now > before + 3 => Ok(()),
            now => Err(now),
        }
    })
    .await;
}

#[tokio::test]
async fn a_replica_is_read_and_never_for_keys_deleted_after_its_position() {
    let (folder, postgres) = server(SQL, &[], None);
    let (_folder, replica) = replica(&postgres, "2s");
    // A role that may only read the table.
    let url = postgres.url_of("reader", "sesame", "postgres");
    let replicas = replica.url_of("reader", "sesame", "postgres");
    let set = [
        &*format!("origin.replicas={replicas}"),
        "origin.max_replica_lag=1m",
    ];
    let fronted = Fronted::before(
        folder,
        postgres,
        &url,
        &table("rows", "rows", "k", "v"),
        &set,
    )
    .await;
    is_read(&fronted, &replica, 0).await;
    let here = loads(&fronted.postgres);
    for key in 5_000..5_040 {
        let key = key.to_string();
        fronted
            .postgres
            .sql(&format!("update rows set v = 'new' where k = '{key}'"));
        let deleted = ask(fronted.dev.http, "DELETE", &path("rows", &key)).await;
        assert_eq!(deleted.status, 204, "{deleted:?}");
        fronted.get("rows", &key).await.assert_value("new");
    }
    assert!(
        loads(&fronted.postgres) > here,
        "the replica lags by two seconds"
    );
    is_read(&fronted, &replica, 6_000).await;
}

#[tokio::test]
async fn replicas_are_read_even_with_one_connection_to_each_server() {
    let (folder, postgres) = server(SQL, &[], None);
    let (_folder, replica) = replica(&postgres, "0");
    let url = postgres.url().to_owned();
    let set = [
        &*format!("origin.replicas={}", replica.url()),
        "origin.max_connections=1",
    ];
    let groups = table("rows", "rows", "k", "v");
    let fronted = Fronted::before(folder, postgres, &url, &groups, &set).await;
    is_read(&fronted, &replica, 0).await;
    let sessions = "select count(*) from pg_stat_activity where application_name like 'gcache/%'";
    for server in [&fronted.postgres, &replica] {
        assert_eq!(server.sql(sessions), "1");
    }
}

#[tokio::test]
async fn a_replica_that_freezes_fails_no_read_and_is_read_again() {
    let (folder, postgres) = server(SQL, &[], None);
    let (_folder, mut replica) = replica(&postgres, "0");
    let url = postgres.url().to_owned();
    let set = format!("origin.replicas={}", replica.url());
    let groups = table("rows", "rows", "k", "v");
    let fronted = Fronted::before(folder, postgres, &url, &groups, &[&set]).await;
    is_read(&fronted, &replica, 0).await;
    replica.pause();
    for key in 3_000..3_100 {
        let key = key.to_string();
        fronted.get("rows", &key).await.assert_value(&key);
    }
    logs(&fronted.dev.process, "read replica not in use").await;
    let fallback = crate::harness::metrics::sum(
        fronted.dev.admin,
        "gcache_origin_asked_keys_total",
        &["server=\"fallback\""],
    );
    assert!(fallback.await > 0.0);
    replica.resume();
    is_read(&fronted, &replica, 4_000).await;
}

#[tokio::test]
async fn a_server_that_is_not_a_replica_of_the_database_is_excluded_and_reported() {
    let (folder, postgres) = server(SQL, &[], None);
    let (_other_folder, other) = server(SQL, &[], None);
    let (_other_replicas_folder, others) = replica(&other, "0");
    let url = postgres.url().to_owned();
    let set = format!(
        "origin.replicas={} {}",
        postgres.url_of("reader", "sesame", "postgres"),
        others.url()
    );
    let groups = table("rows", "rows", "k", "v");
    let fronted = Fronted::before(folder, postgres, &url, &groups, &[&set]).await;
    until("both are refused", async || {
        let log = fronted.dev.process.stderr();
        let words = ["is not a standby", "different database cluster"];
        if words.into_iter().all(|words| log.contains(words)) {
            Ok(())
        } else {
            Err(log)
        }
    })
    .await;
    for key in 0..50 {
        let key = key.to_string();
        fronted.get("rows", &key).await.assert_value(&key);
    }
    assert_eq!(loads(&others), 0);
}

/// The default total of reads, changes and deletes.
const OPERATIONS: u64 = 20_000;

/// Both replicas lag; nodes join, leave and die, and one replica becomes the primary. `GCACHE_OPERATIONS` sets the
/// total of reads, changes and deletes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_read_is_older_than_guaranteed_whatever_happens_to_nodes_and_servers() {
    let operations = std::env::var("GCACHE_OPERATIONS").ok();
    let operations = operations.and_then(|count| count.parse().ok());
    let operations: u64 = operations.unwrap_or(OPERATIONS);
    let (_folder, mut postgres) = server(&rows(), &["synchronous_standby_names=2 (*)"], None);
    let (_one, one) = replica(&postgres, "300ms");
    let (_other, other) = replica(&postgres, "0");
    let both = format!(
        "postgres://postgres:gcache@127.0.0.1:{},127.0.0.1:{}/postgres",
        postgres.port(),
        other.port()
    );
    let mut grown = Builder::new(4).build();
    grown.origin = both.clone();
    grown.set_nodes = vec![format!("origin.replicas={} {}", one.url(), other.url())];
    for node in 0..3 {
        grown.run(node);
    }
    grown.front();
    grown.front();
    grown.complete(3).await;
    grown.tells(0, "[+] replica: postgres://127.0.0.1").await;
    // A short TTL, so that rows are loaded repeatedly between two deletes.
    grown.apply(&group("scores", "ttl = '50ms'")).await;
    grown.ready(0).await;
    grown.ready(1).await;
    // No committed change is lost, because each commit waits for both replicas.
    let writer = both + "?target_session_attrs=read-write&options=-c%20synchronous_commit%3Don";
    let versions = Versions::start(&writer, &[grown.http(0), grown.http(1)]);
    loop {
        grown.run(3);
        grown.complete(4).await;
        versions.go_on_for(10).await;
        grown.kill(&[2]);
        versions.go_on_for(10).await;
        grown.run(2);
        grown.complete(4).await;
        grown.process(3).signal(SIGTERM);
        versions.go_on_for(10).await;
        grown.kill(&[3]);
        // Recently deleted keys are loaded from the primary.
        let read = [loads(&one), loads(&other)];
        if versions.operations() >= operations / 10 * 9 && read.iter().sum::<u64>() > 100 {
            break;
        }
    }
    postgres.crash();
    other.sql("select pg_promote()");
    until("enough operations are done", async || {
        match versions.operations() {
            few if few < operations => Err(few),
            _ => Ok(()),
        }
    })
    .await;
    versions.go_on_for(10).await;
    versions.assert_none_older().await;
}

#[tokio::test]
async fn after_a_promotion_the_new_primary_is_found_and_deleted_keys_stay_deleted() {
    let (folder, mut postgres) = server(SQL, &["synchronous_standby_names=*"], None);
    let (_folder, standby) = replica(&postgres, "0");
    let both = format!(
        "postgres://postgres:gcache@127.0.0.1:{},127.0.0.1:{}/postgres",
        postgres.port(),
        standby.port()
    );
    let set = format!("origin.replicas={}", standby.url());
    let groups = table("rows", "rows", "k", "v") + "stale_if_error = '1h'\n";
    let fronted = dev(&folder, &both, &groups, &[&set], &[]).await;
    let get = async |key: &str| get(fronted.http, &path("rows", key)).await;
    get("1").await.assert_value("1");
    postgres.sql("set synchronous_commit = on; update rows set v = 'new' where k = '1'");
    let deleted = ask(fronted.http, "DELETE", &path("rows", "1")).await;
    assert_eq!(deleted.status, 204);
    get("2").await.assert_value("2");
    postgres.crash();
    // Hits continue, and so do misses that a replica may serve.
    get("2").await.assert_value("2");
    standby.sql("select pg_promote()");
    // Only a primary may be queried for a deleted key.
    until("the new primary is read", async || {
        let answer = get("1").await;
        if answer.status == 200 {
            Ok(answer)
        } else {
            Err(answer)
        }
    })
    .await
    .assert_value("new");
    standby.sql("update rows set v = 'newest' where k = '2'");
    let deleted = ask(fronted.http, "DELETE", &path("rows", "2")).await;
    assert_eq!(deleted.status, 204);
    get("2").await.assert_value("newest");
}
