//! One node and frontends with the RESP port, in front of the embedded origin or PostgreSQL.

use std::net::SocketAddr;

use serde_json::json;
use tempfile::TempDir;

use crate::harness::fronted::{GATE, query, server, table};
use crate::harness::metrics;
use crate::testkit::builder::Builder;
use crate::testkit::http::{ask_raw, request, try_ask};
use crate::testkit::postgres::Postgres;
use crate::testkit::process::Process;
use crate::testkit::processes::Processes;
use crate::testkit::resp::{self, Client, Reply};
use crate::testkit::rows::{default_rows, group};
use crate::testkit::wait::until;

/// Selects the metric series of RESP requests.
pub(super) const RESP: &str = "protocol=\"resp\"";

/// The size of the value of the key `big`.
pub(super) const BIG_BYTES: usize = 256 << 10;

/// A key and value with every character that has a meaning in RESP or in a URL.
pub(super) const SPECIAL: &str = "a:b/c%2F?d e\r\n$-1\r\n\0\"é東";

pub(super) const UUID: &str = "01890a5d-ac96-774b-bcce-b302099a8057";

/// Timeouts that a saturated machine does not reach. A test overrides those that it is about.
const LONG_TIMEOUTS: [&str; 6] = [
    "resp.deadline=1m",
    "frontend.deadline=1m",
    "pipeline.ping_timeout=1m",
    "origin.timeout=1m",
    "node.miss_queue_timeout=1m",
    "process.shutdown_grace=1m",
];

/// It starts without a frontend, and its methods address the frontend that was added last.
pub(super) struct Fixture {
    pub(super) cluster: Processes,
    database: Option<(Postgres, TempDir)>,
}

impl Fixture {
    /// The embedded origin. `set` applies to all processes.
    pub(super) async fn memory(set: &[&str]) -> Self {
        Self::memory_on(Builder::new(1).build(), set).await
    }

    /// As [`Self::memory`], on a cluster of one node that has not been started.
    pub(super) async fn memory_on(cluster: Processes, set: &[&str]) -> Self {
        let row = |key: &str, value: &str| format!("{}\n", json!({ "k": key, "v": value }));
        let rows = [
            default_rows(),
            row("big", &"x".repeat(BIG_BYTES)),
            row("medium", &"x".repeat(400)),
            row("empty", ""),
            row(SPECIAL, SPECIAL),
            row(&"k".repeat(512), "long"),
        ];
        let ttl = "ttl = '1h'\nttl_jitter = 0.0\nnegative_ttl = '1h'\n";
        let groups = [
            group("scores", ttl),
            group("others", ttl),
            group("lazy", &format!("{ttl}stale = '1h'")),
            group("small", ttl) + "max_value_bytes = '4KiB'\non_oversize = 'refuse'\n",
            group("broken", ttl).replace("'rows'", "'nowhere'"),
        ];
        cluster.write("rows.jsonl", &rows.concat());
        Self {
            cluster: start_node(cluster, &groups.concat(), set).await,
            database: None,
        }
    }

    /// PostgreSQL as the origin. The groups `rows` and `gated` have the keys 1 to 9999 with the value `old`.
    pub(super) async fn postgres(set: &[&str]) -> Self {
        let sql = format!(
            "{GATE} create table t (k int primary key, v text); \
             insert into t select n, 'old' from generate_series(1, 9999) n; \
             create table uuids (k uuid primary key, v text); insert into uuids values ('{UUID}', 'old'); \
             create table blobs (k int primary key, v bytea); insert into blobs \
             select 1, decode(string_agg(lpad(to_hex(n), 2, '0'), '' order by n), 'hex') from generate_series(0, 255) n"
        );
        let (folder, postgres) = server(&sql, &[], None);
        let gated = "SELECT k, v || gate() FROM t WHERE k = ANY($1)";
        let groups = [
            table("rows", "t", "k", "v"),
            query("gated", "integer", gated),
            table("uuids", "uuids", "k", "v") + "key_type = 'uuid'\n",
            table("blobs", "blobs", "k", "v"),
        ];
        let mut cluster = Builder::new(1).build();
        cluster.origin = postgres.url().into();
        let groups = groups.concat().replace("'60s'", "'1h'");
        Self {
            cluster: start_node(cluster, &groups, set).await,
            database: Some((postgres, folder)),
        }
    }

    /// Starts a frontend with these settings, and waits until it reaches the node.
    pub(super) async fn add_frontend(&mut self, set: &[&str]) {
        let all = [&[resp::ENABLE], &LONG_TIMEOUTS[..], set].concat();
        self.cluster.set_frontends = all.into_iter().map(str::to_owned).collect();
        self.cluster.front();
        until("the frontend reaches the node", async || {
            let ended = self.cluster.frontends.last_mut().and_then(Process::status);
            assert_eq!(ended, None, "the frontend has exited");
            let response = try_ask(self.admin(), "GET", "/readyz?verbose").await;
            let response = response.map_err(|error| error.to_string())?;
            let is_ready = response.status == 200 && response.text().contains("1 of 1 reachable");
            is_ready.then_some(()).ok_or(response.text())
        })
        .await;
    }

    fn last(&self) -> usize {
        self.cluster.frontends.len() - 1
    }

    pub(super) fn frontend(&self) -> &Process {
        &self.cluster.frontends[self.last()]
    }

    pub(super) fn resp(&self) -> SocketAddr {
        self.cluster.resp(self.last())
    }

    pub(super) fn http(&self) -> SocketAddr {
        self.cluster.http(self.last())
    }

    pub(super) fn admin(&self) -> SocketAddr {
        self.cluster.frontend_admin(self.last())
    }

    pub(super) async fn connect(&self) -> Client {
        Client::connect(self.resp()).await
    }

    /// The sum of a frontend metric.
    pub(super) async fn metric(&self, name: &str, labels: &[&str]) -> f64 {
        metrics::sum(self.admin(), name, labels).await
    }

    pub(super) async fn until_metric(&self, name: &str, labels: &[&str], expected: f64) {
        until(&format!("{name} {labels:?} is {expected}"), async || {
            let value = self.metric(name, labels).await;
            (value == expected).then_some(()).ok_or(value)
        })
        .await;
    }

    /// Waits until exactly `count` reads wait for the node.
    pub(super) async fn until_waiting(&self, count: u32) {
        let name = "gcache_frontend_waiting_keys";
        self.until_metric(name, &[], count.into()).await;
    }

    /// Whether `group:key` is cached, according to the HTTP port of the first frontend.
    pub(super) async fn is_cached(&self, key: &str) -> bool {
        let path = format!("/v1/{}", key.replacen(':', "/", 1));
        let request = request("GET", &path, &[("cache-control", "only-if-cached")], b"");
        let response = ask_raw(self.cluster.http(0), &request).await;
        if response.status != 200 {
            response.assert_problem(504, "not-cached", &[]);
        }
        response.status == 200
    }

    pub(super) async fn until_cached(&self, key: &str, expected: bool) {
        until(&format!("{key} is cached: {expected}"), async || {
            let is_cached = self.is_cached(key).await;
            (is_cached == expected).then_some(()).ok_or(is_cached)
        })
        .await;
    }

    pub(super) fn sql(&self, text: &str) -> String {
        let (postgres, _) = self.database.as_ref().expect("the origin is PostgreSQL");
        postgres.sql(text)
    }

    pub(super) fn stop_database(&mut self) {
        let (postgres, _) = self.database.as_mut().expect("the origin is PostgreSQL");
        postgres.stop();
    }

    /// Blocks the loads of the group `gated` until the result is dropped.
    pub(super) fn block_loads(&self) -> BlockedLoads<'_> {
        self.sql("insert into closed default values");
        BlockedLoads(self)
    }

    /// Connects and authenticates with `token`.
    pub(super) async fn log_in(&self, token: &str) -> Client {
        let mut client = self.connect().await;
        assert_eq!(client.call(&format!("AUTH {token}")).await, ok());
        client
    }
}

pub(super) struct BlockedLoads<'a>(&'a Fixture);

impl Drop for BlockedLoads<'_> {
    fn drop(&mut self) {
        self.0.sql("delete from closed");
    }
}

async fn start_node(mut cluster: Processes, groups: &str, set: &[&str]) -> Processes {
    cluster.set = set.iter().map(|&set| set.to_owned()).collect();
    cluster.set_nodes = LONG_TIMEOUTS.map(str::to_owned).into();
    cluster.write("groups.toml", groups);
    cluster.run_with(0, &["--bootstrap"]);
    cluster.complete(1).await;
    // Unchecked, because the group `broken` has no table.
    let apply = ["group", "apply", "groups.toml", "--unchecked"];
    cluster.json(&apply).await;
    cluster
}

pub(super) fn ok() -> Reply {
    Reply::simple("OK")
}

pub(super) fn array<const N: usize>(elements: [Reply; N]) -> Reply {
    Reply::Array(elements.into())
}

/// Asserts that the next reply on the connection belongs to the next command.
pub(super) async fn assert_usable(client: &mut Client) {
    assert_eq!(client.call("ECHO usable").await, Reply::bulk("usable"));
}

/// Reads a key until the frontend serves it from its near cache.
pub(super) async fn make_hot(client: &mut Client, key: &str) {
    until(&format!("{key} is in the near cache"), async || {
        let replies = client
            .pipeline(&vec![format!("GCACHE.GET {key}"); 16])
            .await;
        let is_hot = replies[15].elements()[1].text().ends_with("detail=hot");
        is_hot.then_some(()).ok_or(replies)
    })
    .await;
}
