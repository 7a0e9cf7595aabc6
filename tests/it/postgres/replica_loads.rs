//! Loads that involve a primary and a replica: merged keys keep their fences, and trouble on one server does not fail
//! keys that the other can serve.

use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::Instant;

use crate::harness::dev::Dev;
use crate::harness::fronted::{dev, path, query, server};
use crate::harness::metrics::sum;
use crate::testkit::http::{ask, ask_raw, get, request};
use crate::testkit::postgres::Postgres;
use crate::testkit::wait::until;

const SQL: &str = "create table rows (k int primary key, v text); \
    insert into rows select n, 'old' from generate_series(-2, 99999) n";

/// Key -1 stalls on the primary. Key -2 stalls on a replica, and takes too long on the primary to be loaded after the
/// replica's statement timeout.
const QUERY: &str = "SELECT k, v || CASE WHEN k = -1 - pg_is_in_recovery()::int THEN pg_sleep(50)::text \
    WHEN k = -2 THEN pg_sleep(0.3)::text ELSE '' END FROM rows WHERE k = ANY($1)";

/// So long that a request fails before a load that is stuck on the replica is sent to the primary.
const LONG_TIMEOUT: &str = "origin.timeout=1m";

/// A primary and its replica.
struct Servers {
    primary: Postgres,
    replica: Postgres,
    folders: [TempDir; 2],
}

impl Servers {
    fn start(settings: &[&str]) -> Self {
        let (folder, primary) = server(SQL, settings, None);
        let other = tempfile::tempdir().expect("a temporary directory can be created");
        let replica = primary.replica(other.path(), settings);
        Self {
            primary,
            replica,
            folders: [folder, other],
        }
    }

    /// Starts gcache, and waits until it reads from the replica.
    async fn gcache(&self, set: &[&str]) -> Dev {
        let (primary, replica) = (self.primary.url(), self.replica.url());
        let replicas = format!("origin.replicas={replica}");
        let set = [&[&*replicas, "origin.max_replica_lag=1h"], set].concat();
        let dev = dev(
            &self.folders[0],
            primary,
            &query("rows", "integer", QUERY),
            &set,
            &[],
        )
        .await;
        self.wait_for_replica_read(&dev, 10_000).await;
        dev
    }

    /// Reads uncached keys after `key` until the replica has answered one.
    async fn wait_for_replica_read(&self, dev: &Dev, mut key: u32) {
        let loads = || self.replica.statements("SELECT q.k, CASE%");
        let before = loads();
        until("the replica answers a load", async || {
            key += 1;
            get(dev.http, &path("rows", &key.to_string()))
                .await
                .assert_value("old");
            (loads() > before).then_some(()).ok_or(key)
        })
        .await;
    }

    async fn pause_replay(&self) {
        self.replica.sql("select pg_wal_replay_pause()");
        wait_for(
            &self.replica,
            "select pg_get_wal_replay_pause_state()",
            "paused",
        )
        .await;
    }

    /// Updates a row and deletes its key. While replay is paused, only the primary may then answer it.
    async fn update(&self, dev: &Dev, key: &str) {
        self.primary
            .sql(&format!("update rows set v = 'new' where k = {key}"));
        let deleted = ask(dev.http, "DELETE", &path("rows", key)).await;
        assert_eq!(deleted.status, 204, "{deleted:?}");
    }
}

async fn wait_for(server: &Postgres, text: &str, expected: &str) {
    until(text, async || {
        let found = server.sql(text);
        (found == expected).then_some(()).ok_or(found)
    })
    .await;
}

async fn wait_for_queued(dev: &Dev, expected: f64) {
    until("the misses are queued", async || {
        let queued = dev.sum("gcache_origin_queued_keys").await;
        (queued == expected).then_some(()).ok_or(queued)
    })
    .await;
}

async fn asked(dev: &Dev, server: &str) -> f64 {
    let label = format!("server=\"{server}\"");
    sum(dev.admin, "gcache_origin_asked_keys_total", &[&label]).await
}

#[tokio::test]
async fn a_read_after_a_reset_is_fresh_even_if_batched_with_a_miss_from_before() {
    const SLEEPING: &str = "from pg_stat_activity where wait_event = 'PgSleep'";
    let servers = Servers::start(&[]);
    let set = [
        LONG_TIMEOUT,
        "origin.max_concurrent_loads=1",
        "node.miss_queue_timeout=1m",
        "frontend.deadline=1m",
    ];
    let dev = servers.gcache(&set).await;
    let http = dev.http;
    let read = |key: &'static str| tokio::spawn(async move { get(http, &path("rows", key)).await });
    servers.pause_replay().await;
    servers.update(&dev, "-1").await;
    let blocker = read("-1");
    wait_for(
        &servers.primary,
        &format!("select count(*) {SLEEPING}"),
        "1",
    )
    .await;

    let before = read("7");
    wait_for_queued(&dev, 1.0).await;
    servers.primary.sql("update rows set v = 'new' where k = 7");
    dev.json(&["group", "reset", "rows"]).await;
    let after = read("7");
    wait_for_queued(&dev, 2.0).await;
    servers
        .primary
        .sql(&format!("select pg_cancel_backend(pid) {SLEEPING}"));

    after.await.unwrap().assert_value("new");
    read("7").await.unwrap().assert_value("new");
    assert_eq!(before.await.unwrap().status, 200);
    assert_eq!(blocker.await.unwrap().status, 504);
}

/// Splits every response into several parts.
const NOTICES: [&str; 2] = ["client_min_messages=log", "log_min_duration_statement=0"];

#[tokio::test]
async fn a_replica_that_sends_notices_is_read() {
    let servers = Servers::start(&NOTICES);
    let dev = servers.gcache(&[LONG_TIMEOUT]).await;
    // A newer fence makes a connection that has been used query its position again.
    servers.update(&dev, "7").await;
    dev.json(&["group", "reset", "rows"]).await;
    servers.wait_for_replica_read(&dev, 20_000).await;
}

#[tokio::test]
async fn a_failing_server_fails_only_the_keys_that_need_it() {
    let mut servers = Servers::start(&[]);
    let dev = servers.gcache(&[]).await;
    servers.pause_replay().await;
    for key in ["150", "250"] {
        servers.update(&dev, key).await;
    }

    // The replica passes its health check, but does not answer this statement.
    let before = asked(&dev, "replica").await;
    get(dev.http, &path("rows", "-2")).await.assert_value("old");
    assert_eq!(asked(&dev, "replica").await, before + 1.0);
    let mut key = 20_000;
    until("the replica is tried again", async || {
        key += 1;
        get(dev.http, &path("rows", &key.to_string()))
            .await
            .assert_value("old");
        (asked(&dev, "replica").await > before + 2.0)
            .then_some(())
            .ok_or(key)
    })
    .await;

    servers.primary.pause();
    assert_only_the_middle_key_fails(&dev, 100).await;
    servers.primary.resume();
    servers.primary.stop();
    assert_only_the_middle_key_fails(&dev, 200).await;
}

/// Reads 100 keys from `first` in one request.
async fn assert_only_the_middle_key_fails(dev: &Dev, first: u32) {
    let keys: Vec<String> = (first..first + 100).map(|key| key.to_string()).collect();
    let body = json!({ "keys": keys }).to_string();
    let headers = [("content-type", "application/json")];
    let answer = ask_raw(
        dev.http,
        &request("POST", "/v1/rows", &headers, body.as_bytes()),
    )
    .await
    .json();
    let results = answer["results"].as_array().expect("a result for each key");
    let failed = results.iter().filter(|result| result["value"] != "old");
    let failed: Vec<&Value> = failed.collect();
    assert_eq!(failed, [&results[50]]);
    assert!(
        matches!(failed[0]["status"].as_u64(), Some(503 | 504)),
        "{failed:?}"
    );
}

/// The primary has released the lock, as after a migration that the replica has not finished replaying.
#[tokio::test]
async fn a_lock_on_the_replica_sends_loads_to_the_primary() {
    const LOCKS: &str = "select count(*) from pg_locks where relation = 'rows'::regclass \
        and mode = 'AccessExclusiveLock'";
    let servers = Servers::start(&["max_prepared_transactions=1"]);
    let dev = &servers.gcache(&[LONG_TIMEOUT]).await;
    servers
        .primary
        .sql("begin; lock table rows; prepare transaction 'migration'");
    wait_for(&servers.replica, LOCKS, "1").await;
    servers.pause_replay().await;
    servers.primary.sql("commit prepared 'migration'");

    let (before, started) = (asked(dev, "replica").await, Instant::now());
    for key in 0..30 {
        get(dev.http, &path("rows", &key.to_string()))
            .await
            .assert_value("old");
    }
    // The first miss, and one probe every three seconds.
    let attempts = asked(dev, "replica").await - before;
    let allowed = 1.0 + started.elapsed().as_secs_f64() / 3.0;
    assert!(
        (1.0..=allowed).contains(&attempts),
        "{attempts} attempts, {allowed} allowed"
    );

    servers.replica.sql("select pg_wal_replay_resume()");
    servers.wait_for_replica_read(dev, 20_000).await;
}
