//! `on_primary_down = "replica"`: marked reads from a replica while the primary is unreachable.

use std::net::Ipv4Addr;

use futures_util::future::join_all;
use gcache_rpc::proto::cache_client::CacheClient;
use gcache_rpc::proto::{GetRequest, Via};
use gcache_runtime::net::{Caller, Connection};
use serde_json::json;
use tempfile::TempDir;
use tonic::transport::Channel;

use crate::harness::fronted::{path, query, server, table};
use crate::harness::metrics::sum;
use crate::testkit::builder::Builder;
use crate::testkit::http::{Answer, ask, ask_raw, request};
use crate::testkit::postgres::Postgres;
use crate::testkit::processes::Processes;
use crate::testkit::wait::until;

const SQL: &str = "create table rows (k text primary key, v text); \
    insert into rows select n, 'old' from generate_series(0, 999) n; \
    create role reader login password 'sesame'; grant select on rows to reader";

const OPTION: &str = "on_primary_down = 'replica'\nmax_age = '1m'\ncopies = 2\n";

/// Takes longer on the primary than the primary may be silent by default.
const SLOW: &str = "select k, v from rows, pg_sleep(case when pg_is_in_recovery() then 0 else 2.5 end) \
    where k = any($1)";

/// A cluster with the groups `lenient`, `slow` and `strict`, of which only the last lacks the option.
struct Setup {
    cluster: Processes,
    primary: Postgres,
    replica: Postgres,
    _folders: [TempDir; 2],
}

impl Setup {
    /// Returns once the replica has stopped replaying, and every row is `new` on the primary alone and invalidated.
    async fn start(nodes: usize, settings: &[&str]) -> Self {
        let (folder, primary) = server(SQL, &[], None);
        let replica_folder = tempfile::tempdir().expect("a temporary directory can be created");
        let replica = primary.replica(replica_folder.path(), &[]);
        let mut cluster = Builder::new(nodes).build();
        let (first, second) = (primary.port(), replica.port());
        cluster.origin =
            format!("postgres://reader:sesame@127.0.0.1:{first},127.0.0.1:{second}/postgres");
        let replicas = format!(
            "origin.replicas={}",
            replica.url_of("reader", "sesame", "postgres")
        );
        cluster.set_nodes = settings.iter().map(|&setting| setting.to_owned()).collect();
        cluster.set_nodes.push(replicas);
        cluster.run_all();
        cluster.front();
        cluster.complete(nodes).await;
        let groups = [
            table("lenient", "rows", "k", "v") + OPTION,
            query("slow", "text", SLOW) + OPTION,
            table("strict", "rows", "k", "v"),
        ];
        cluster.apply(&groups.concat()).await;
        cluster.ready(0).await;
        for node in 0..nodes {
            cluster
                .tells(node, "[+] replica: postgres://127.0.0.1")
                .await;
        }
        replica.sql("select pg_wal_replay_pause()");
        until("the replica has paused", async || {
            let state = replica.sql("select pg_get_wal_replay_pause_state()");
            (state == "paused").then_some(()).ok_or(state)
        })
        .await;
        primary.sql("set synchronous_commit = on; update rows set v = 'new'; insert into rows values ('added', 'new')");
        let flushed = primary.sql("select pg_current_wal_flush_lsn()");
        until("the replica has received the update", async || {
            let has_received =
                replica.sql(&format!("select pg_last_wal_receive_lsn() >= '{flushed}'"));
            (has_received == "t").then_some(()).ok_or(has_received)
        })
        .await;
        for group in ["lenient", "slow", "strict"] {
            cluster.json(&["group", "reset", group]).await;
        }
        Self {
            cluster,
            primary,
            replica,
            _folders: [folder, replica_folder],
        }
    }

    /// Repeats a read until it has `status`. No attempt may return an invalidated row without the mark.
    async fn read(&self, group: &str, key: &str, status: u16) -> Answer {
        until(&format!("{group}/{key} returns {status}"), async || {
            let answer = self.cluster.get(0, &path(group, key)).await;
            assert!(answer.text() != "old" || is_marked(&answer), "{answer:?}");
            if answer.status == status {
                Ok(answer)
            } else {
                Err(answer)
            }
        })
        .await
    }

    /// Waits until a read returns the primary's row, unmarked.
    async fn reads_primary(&self, group: &str, key: &str) {
        until("the primary is read", async || {
            let answer = self.read(group, key, 200).await;
            if is_marked(&answer) {
                return Err(answer);
            }
            answer.assert_value("new");
            Ok(())
        })
        .await;
    }

    async fn grpc(&self) -> CacheClient<Connection> {
        let url = format!("http://{}", self.cluster.grpc(0));
        let endpoint = Channel::from_shared(url).expect("an address is a URL");
        let channel = endpoint.connect().await.expect("the node listens");
        CacheClient::new(Caller::from(Ipv4Addr::LOCALHOST).over(channel))
    }
}

const LONG_LAG: &str = "origin.max_replica_lag=1h";

fn is_marked(answer: &Answer) -> bool {
    let status = answer.header("cache-status");
    status.is_some_and(|status| status.contains("ttl=-1") && status.ends_with("detail=replica"))
}

#[tokio::test]
async fn a_silent_primary_is_replaced_by_marked_reads_that_end_with_the_outage() {
    // No load times out within the test, so only the detection of silence can end one.
    let mut setup = Setup::start(1, &[LONG_LAG, "origin.timeout=5m"]).await;
    setup.primary.pause();
    for answer in join_all((0..8).map(|_| setup.read("lenient", "1", 200))).await {
        answer.assert_value("old");
        assert_eq!(answer.header("cache-control"), Some("no-cache"));
    }
    let absent = setup.read("lenient", "added", 404).await;
    assert!(is_marked(&absent), "{absent:?}");
    assert_eq!(absent.header("cache-control"), Some("no-store"));

    let body = json!({ "keys": ["2", "added"] }).to_string();
    let multi_get = request(
        "POST",
        "/v1/lenient",
        &[("content-type", "application/json")],
        body.as_bytes(),
    );
    let results = until("a multi-get succeeds", async || {
        let results = ask_raw(setup.cluster.http(0), &multi_get).await.json()["results"].take();
        let is_served = results[0]["status"] == 200 && results[1]["status"] == 404;
        if is_served { Ok(results) } else { Err(results) }
    })
    .await;
    for result in results.as_array().unwrap() {
        assert_eq!(
            (&result["detail"], &result["stale"]),
            (&json!("replica"), &json!(true))
        );
    }
    for directive in ["no-cache", "only-if-cached"] {
        let read = request("GET", "/v1/lenient/1", &[("cache-control", directive)], b"");
        let answer = ask_raw(setup.cluster.http(0), &read).await;
        assert!(answer.status >= 500, "{answer:?}");
    }
    let (frontend, node) = (setup.cluster.frontend_admin(0), setup.cluster.node_admin(0));
    assert!(
        sum(
            frontend,
            "gcache_frontend_degraded_answers_total",
            &["detail=\"replica\""]
        )
        .await
            >= 11.0
    );
    assert!(
        sum(
            node,
            "gcache_origin_asked_keys_total",
            &["server=\"unfenced\""]
        )
        .await
            >= 4.0
    );

    setup.primary.resume();
    for key in ["1", "2", "added"] {
        setup.reads_primary("lenient", key).await;
    }
}

#[tokio::test]
async fn grpc_clients_see_the_mark_and_older_frontends_and_other_groups_get_an_error() {
    let mut setup = Setup::start(1, &[LONG_LAG]).await;
    setup.primary.crash();
    setup.read("lenient", "1", 200).await.assert_value("old");
    assert!(setup.cluster.get(0, "/v1/strict/1").await.status >= 500);

    let mut client = setup.grpc().await;
    let get = |key: &'static str| GetRequest {
        group: "lenient".into(),
        key: key.into(),
    };
    let found = until("a value is read", async || client.get(get("1")).await).await;
    assert_eq!(found.metadata().get("gcache-detail").unwrap(), "replica");
    let found = found.into_inner();
    assert_eq!(
        (found.detail, found.via(), found.ttl_ms),
        (5, Via::StaleIfError, -1)
    );
    let absent = until("an absent key is read", async || {
        match client.get(get("added")).await {
            Err(status) if status.code() == tonic::Code::NotFound => Ok(status),
            other => Err(other),
        }
    })
    .await;
    assert_eq!(absent.metadata().get("gcache-detail").unwrap(), "replica");

    let group = setup.cluster.json(&["group", "show", "lenient"]).await;
    assert_eq!(group["on_primary_down"], "replica");
}

#[tokio::test]
async fn reads_continue_through_the_loss_and_restart_of_a_node_and_a_promotion() {
    let mut setup = Setup::start(3, &[LONG_LAG]).await;
    let reads_replica = async |setup: &Setup| {
        for key in 0..24 {
            setup
                .read("lenient", &key.to_string(), 200)
                .await
                .assert_value("old");
        }
    };
    setup.primary.crash();
    setup.cluster.kill(&[2]);
    reads_replica(&setup).await;
    until("the keys have new owners", async || {
        for key in 0..24 {
            let deleted = ask(
                setup.cluster.http(0),
                "DELETE",
                &format!("/v1/lenient/{key}"),
            )
            .await;
            if deleted.status != 204 {
                return Err(deleted);
            }
        }
        Ok(())
    })
    .await;
    reads_replica(&setup).await;

    // It cannot verify the replica, so other nodes read its keys.
    setup.cluster.run(2);
    setup.cluster.complete(3).await;
    reads_replica(&setup).await;
    let unfenced = sum(
        setup.cluster.node_admin(2),
        "gcache_origin_asked_keys_total",
        &["server=\"unfenced\""],
    );
    assert!(unfenced.await < 1.0);

    setup.replica.sql("select pg_promote()");
    until("all keys are read from the new primary", async || {
        for key in 0..24 {
            let answer = setup.read("lenient", &key.to_string(), 200).await;
            if is_marked(&answer) {
                return Err(answer);
            }
        }
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn a_primary_that_is_slow_or_rejects_logins_is_not_replaced() {
    let setup = Setup::start(1, &[LONG_LAG]).await;
    setup.reads_primary("slow", "1").await;
    setup.primary.sql("alter role reader nologin");
    let mut key = 0;
    // Three failures open the circuit breaker.
    until("logins have failed repeatedly", async || {
        // A login that was in progress can still have succeeded, and its row is then cached.
        let terminate =
            "select pg_terminate_backend(pid) from pg_stat_activity where usename = 'reader'";
        setup.primary.sql(terminate);
        key += 1;
        let log = setup.primary.log();
        let rejected = log.matches("not permitted to log in").count();
        let answer = setup.cluster.get(0, &format!("/v1/lenient/{key}")).await;
        (rejected >= 3 && answer.status == 503)
            .then_some(())
            .ok_or(answer)
    })
    .await;
}

#[tokio::test]
async fn a_replica_that_lagged_too_much_before_the_outage_is_not_read() {
    let mut setup = Setup::start(1, &["origin.max_replica_lag=2s"]).await;
    setup.cluster.tells(0, "replication lag exceeds").await;
    // The lag counts as of the node's last sample of the primary.
    let samples = || setup.primary.statements("%pg_current_wal_flush_lsn%");
    let before = samples();
    until("the primary is sampled again", async || {
        let count = samples();
        (count >= before + 3).then_some(()).ok_or(count)
    })
    .await;
    setup.primary.crash();
    let answer = setup.cluster.get(0, "/v1/lenient/1").await;
    assert!(answer.status >= 500, "{answer:?}");
}
