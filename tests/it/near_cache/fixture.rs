//! A cluster with two frontends in front of PostgreSQL, and rows that one of them holds while they change.

use std::cell::Cell;
use std::net::SocketAddr;
use std::ops::Range;

use serde_json::{Value, json};
use tempfile::TempDir;
use tokio_postgres::{Client, NoTls};

use crate::harness::fronted::{server, table};
use crate::harness::metrics;
use crate::testkit::http::{Answer, ask_raw, request};
use crate::testkit::network::HUB;
use crate::testkit::postgres::Postgres;
use crate::testkit::processes::Processes;
use crate::testkit::wait::until;

/// The frontend whose near cache is checked.
pub(super) const HOLDER: usize = 0;

/// The frontend that receives the invalidations.
pub(super) const WRITER: usize = 1;

/// Timeouts that a saturated machine does not reach. A broken pipeline would empty the near cache and hide a fault.
pub(super) const LONG_TIMEOUTS: [&str; 4] = [
    "frontend.deadline=1m",
    "pipeline.ping_timeout=1m",
    "origin.timeout=1m",
    "node.miss_queue_timeout=1m",
];

/// The keys in each part of a [`Held`]: enough for each of four nodes to own some.
const PART_KEYS: u32 = 24;

/// The details of responses that may be older than an acknowledged invalidation. None is a local hit.
const DEGRADED: [&str; 3] = ["standby", "last-resort", "isolated"];

/// A group on the table `t` without the near cache. Its TTLs outlast every test.
pub(super) fn plain_group(name: &str) -> String {
    table(name, "t", "k", "v").replace("'60s'", "'1h'") + "negative_ttl = '1h'\n"
}

pub(super) fn near_group(name: &str) -> String {
    plain_group(name) + "near_cache = true\n"
}

pub(super) fn settings(all: &[&str]) -> Vec<String> {
    all.iter().map(|&setting| setting.to_owned()).collect()
}

pub(super) fn is_local(response: &Answer) -> bool {
    response.cache_status().ends_with("; detail=hot")
}

/// Consecutive keys of one group.
#[derive(Clone, Debug)]
pub(super) struct Keys {
    pub(super) group: &'static str,
    pub(super) ids: Range<u32>,
}

impl Keys {
    /// The path of the first key.
    pub(super) fn path(&self) -> String {
        format!("/v1/{}/{}", self.group, self.ids.start)
    }

    /// The keys as RESP arguments.
    pub(super) fn names(&self) -> Vec<String> {
        let name = |id| format!("{}:{id}", self.group);
        self.ids.clone().map(name).collect()
    }

    async fn post(&self, frontend: SocketAddr, suffix: &str) -> Result<Vec<Value>, Answer> {
        let body = json!({ "keys": self.ids.clone().collect::<Vec<_>>() }).to_string();
        let path = format!("/v1/{}{suffix}", self.group);
        let response = ask_raw(frontend, &request("POST", &path, &[], body.as_bytes())).await;
        if response.status != 200 {
            return Err(response);
        }
        let results = response.json()["results"].take();
        let results: Vec<Value> = serde_json::from_value(results).unwrap();
        assert_eq!(results.len(), self.ids.len(), "{response:?}");
        Ok(results)
    }

    /// The results of one multi-get.
    pub(super) async fn read(&self, frontend: SocketAddr) -> Result<Vec<Value>, Answer> {
        self.post(frontend, "").await
    }

    /// Succeeds if one multi-get returns `value` for every key from the near cache.
    pub(super) async fn read_local(&self, frontend: SocketAddr, value: &str) -> Result<(), String> {
        let results = self.read(frontend).await.map_err(|it| format!("{it:?}"))?;
        let is_local = |result: &&Value| result["value"] == value && result["detail"] == "hot";
        let other = results.iter().find(|result| !is_local(result));
        other.map_or(Ok(()), |result| Err(result.to_string()))
    }

    pub(super) async fn until_local(&self, frontend: SocketAddr, value: &str) {
        let claim = format!("{frontend} serves {self:?} locally as {value:.20}");
        until(&claim, async || self.read_local(frontend, value).await).await;
    }

    /// Repeats a multi-delete until every key is acknowledged.
    pub(super) async fn delete(&self, frontend: SocketAddr) {
        until(&format!("{self:?} are deleted"), async || {
            let results = self.post(frontend, "/delete").await;
            let is_deleted = |all: &Vec<Value>| all.iter().all(|it| it["status"] == 204);
            let is_acknowledged = results.as_ref().is_ok_and(is_deleted);
            is_acknowledged.then_some(()).ok_or(results)
        })
        .await;
    }

    /// Reads once, and panics at a value `old` that is not marked as degraded. Succeeds if every value is `new`.
    pub(super) async fn assert_not_old(&self, frontend: SocketAddr) -> Result<(), String> {
        let results = self.read(frontend).await.map_err(|it| format!("{it:?}"))?;
        for result in &results {
            let is_degraded = DEGRADED.iter().any(|detail| result["detail"] == *detail);
            assert!(result["value"] != "old" || is_degraded, "{result}");
        }
        let other = results.iter().find(|result| result["value"] != "new");
        other.map_or(Ok(()), |result| Err(result.to_string()))
    }

    /// As [`assert_not_old`](Self::assert_not_old), until every value is `new`.
    pub(super) async fn assert_new(&self, frontend: SocketAddr) {
        let claim = format!("{self:?} are new");
        until(&claim, async || self.assert_not_old(frontend).await).await;
    }
}

/// Rows that [`HOLDER`] has served locally as `old`.
pub(super) struct Held {
    /// These have since become `new` in the database.
    pub(super) changed: Keys,
    /// These are unchanged, and show whether the frontend has its leases.
    pub(super) witnesses: Keys,
}

pub(super) struct Fixture {
    pub(super) cluster: Processes,
    client: Client,
    next_id: Cell<u32>,
    _postgres: Postgres,
    _folder: TempDir,
}

impl Fixture {
    /// Starts PostgreSQL and the nodes of `cluster`, but no frontend.
    pub(super) async fn with_nodes(mut cluster: Processes) -> Self {
        let is_apart = cluster.place.network().is_some();
        let listen: &[&str] = if is_apart {
            &["listen_addresses=*"]
        } else {
            &[]
        };
        let (folder, postgres) = server("create table t (k int primary key, v text)", listen, None);
        cluster.origin = postgres.url().into();
        if is_apart {
            cluster.origin = cluster.origin.replace("127.0.0.1", &HUB.to_string());
        }
        let nodes = cluster.nodes.len();
        cluster.run_with(0, &["--bootstrap"]);
        (1..nodes).for_each(|node| cluster.run(node));
        let connected = tokio_postgres::connect(postgres.url(), NoTls).await;
        let (client, connection) = connected.unwrap();
        tokio::spawn(connection);
        cluster.complete(nodes).await;
        Self {
            cluster,
            client,
            next_id: Cell::new(1),
            _postgres: postgres,
            _folder: folder,
        }
    }

    /// Starts the nodes of `cluster` and two equal frontends, which serve `groups`.
    pub(super) async fn start(cluster: Processes, groups: &str) -> Self {
        let mut f = Self::with_nodes(cluster).await;
        f.cluster.front();
        f.cluster.front();
        f.apply(groups).await;
        f
    }

    /// Applies a groups file, and waits until the frontends are ready.
    pub(super) async fn apply(&self, groups: &str) {
        self.cluster.apply(groups).await;
        self.cluster.frontends_ready().await;
    }

    pub(super) fn holder(&self) -> SocketAddr {
        self.cluster.http(HOLDER)
    }

    pub(super) fn writer(&self) -> SocketAddr {
        self.cluster.http(WRITER)
    }

    /// Keys that have no row and have never been read.
    pub(super) fn unused(&self, group: &'static str, count: u32) -> Keys {
        let first = self.next_id.replace(self.next_id.get() + count);
        let ids = first..first + count;
        Keys { group, ids }
    }

    /// Creates rows with this value.
    pub(super) async fn insert(&self, group: &'static str, count: u32, value: &str) -> Keys {
        let keys = self.unused(group, count);
        self.write(&keys, value).await;
        keys
    }

    /// Inserts or updates rows, without an invalidation.
    pub(super) async fn write(&self, keys: &Keys, value: &str) {
        let Range { start, end } = keys.ids;
        let upsert = format!(
            "insert into t select k, $1::text from generate_series({start}, {end} - 1) k \
             on conflict (k) do update set v = excluded.v"
        );
        self.client.execute(&upsert, &[&value]).await.unwrap();
    }

    /// Creates rows, waits until [`HOLDER`] serves them locally, and changes most of them without an invalidation.
    pub(super) async fn hold(&self, group: &'static str) -> Held {
        let all = self.insert(group, 3 * PART_KEYS, "old").await;
        all.until_local(self.holder(), "old").await;
        let (changed, witnesses) = split(&all, 2 * PART_KEYS);
        self.write(&changed, "new").await;
        Held { changed, witnesses }
    }

    /// Asserts that [`HOLDER`] serves no old value of rows that have been invalidated.
    ///
    /// Half of them are read at once. The others are first read when the frontend has its leases again, because a
    /// lapsed lease would hide an entry that was not revoked, and the read would replace it.
    pub(super) async fn assert_invalidated(&self, held: &Held) {
        let (early, late) = split(&held.changed, PART_KEYS);
        early.assert_new(self.holder()).await;
        held.witnesses.until_local(self.holder(), "old").await;
        late.assert_new(self.holder()).await;
        held.changed.until_local(self.holder(), "new").await;
    }

    /// The same for the series of one group.
    pub(super) async fn group_metric(&self, name: &str, group: &str) -> f64 {
        let label = format!("group=\"{group}\"");
        self.cluster.node_sum(name, &[&label]).await
    }

    /// The keys of a group that frontends have requested from nodes.
    pub(super) async fn node_calls(&self, group: &str) -> f64 {
        self.group_metric("gcache_node_calls_total", group).await
    }

    pub(super) async fn holder_metric(&self, name: &str) -> f64 {
        metrics::sum(self.cluster.frontend_admin(HOLDER), name, &[]).await
    }
}

/// The first `count` keys, and the rest.
pub(super) fn split(keys: &Keys, count: u32) -> (Keys, Keys) {
    let (group, Range { start, end }) = (keys.group, keys.ids.clone());
    let part = |ids| Keys { group, ids };
    (part(start..start + count), part(start + count..end))
}
