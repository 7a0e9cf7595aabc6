//! Starts a gcache cluster in front of PostgreSQL, warms its cache and reads its metrics.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use futures_util::future::try_join_all;
use tokio::time::{sleep, timeout};

use super::connection::Resp;
use super::plan::{DEFAULT_WORKERS, Dataset};
use super::rows::{self, Chooser, Rows};
use crate::place::Place;
use crate::process::Process;
use crate::servers::{self, kind};
use crate::testkit::address::{ADMIN, GRPC, HTTP, RESP};
use crate::testkit::http::get_text;
use crate::testkit::metrics;
use crate::testkit::resp::ENABLE;

/// For rebalancing, and for filling the caches.
const TIMEOUT: Duration = Duration::from_secs(120);

const PARTITIONS: f64 = 4096.0;

/// Connections that fill the caches, and the bytes of values that each asks for at once.
const FILLERS: usize = 8;
const FILL_BYTES: usize = 10_000;

/// Passes over all rows, after which the nodes must hold them all.
const MAX_FILLS: usize = 5;

/// Reads per key that bring a near cache with eviction to its steady state.
const WARM_UP_READS_PER_KEY: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Shape {
    pub(super) nodes: usize,
    pub(super) frontends: usize,
    pub(super) has_near_cache: bool,
}

pub(super) struct Cluster {
    pub(super) frontends: Vec<Process>,
    pub(super) nodes: Vec<Process>,
    pub(super) id: String,
    pub(super) shape: Shape,
    pub(super) place: Place,
}

/// Totals since the start, of the first frontend and of all nodes.
pub(super) struct Counters {
    pub(super) local_hits: f64,
    pub(super) calls: f64,
    pub(super) messages: f64,
    pub(super) loaded_keys: f64,
}

fn groups(dataset: Dataset, has_near_cache: bool) -> String {
    let table = format!("table = '{}'", rows::table(dataset));
    servers::GROUPS.replace("table = 'rows'", &table) + &format!("near_cache = {has_near_cache}\n")
}

impl Cluster {
    /// Returns once the partitions are balanced and every frontend is ready.
    pub(super) async fn start(
        place: Place,
        shape: Shape,
        workers: usize,
        origin: &str,
        dataset: Dataset,
    ) -> anyhow::Result<Self> {
        let seed = place.host(kind::NODE, 1).to_string();
        let setting = format!("process.workers={workers}");
        let mut common = vec!["--seeds", &seed];
        if workers != DEFAULT_WORKERS {
            common.extend(["--set", &setting]);
        }
        let mut nodes = Vec::new();
        for number in 1..=shape.nodes {
            let host = place.host(kind::NODE, number).to_string();
            let id = format!("node-{number}");
            let own = ["node", "--id", &id, "--host", &host, "--data-dir", &id];
            let args = [&own[..], &["--origin", origin], &common].concat();
            let mut node = Process::gcache(&place, "gcache node", &args);
            node.listens(place.address(kind::NODE, number, GRPC))
                .await?;
            node.listens(place.address(kind::NODE, number, ADMIN))
                .await?;
            nodes.push(node);
        }
        let groups = place.write("groups.toml", &groups(dataset, shape.has_near_cache))?;
        servers::apply(&place, &seed, &groups)?;
        let mut frontends = Vec::new();
        for number in 1..=shape.frontends {
            let host = place.host(kind::FRONTEND, number).to_string();
            let args = [&["frontend", "--host", &host, "--set", ENABLE], &common[..]].concat();
            let mut frontend = Process::gcache(&place, "gcache frontend", &args);
            frontend
                .listens(place.address(kind::FRONTEND, number, RESP))
                .await?;
            frontends.push(frontend);
        }
        let cluster = Self {
            frontends,
            nodes,
            id: servers::cluster(&place, &seed)?,
            shape,
            place,
        };
        let ready = timeout(TIMEOUT, cluster.wait_until_ready()).await;
        ready.context("the cluster did not become balanced and ready")??;
        Ok(cluster)
    }

    /// A port of the frontend with this number, from 1.
    pub(super) fn frontend(&self, number: usize, port: u16) -> SocketAddr {
        self.place.address(kind::FRONTEND, number, port)
    }

    async fn node_metrics(&self) -> anyhow::Result<Vec<String>> {
        let admin = |number| self.place.address(kind::NODE, number, ADMIN);
        try_join_all((1..=self.shape.nodes).map(|number| get_text(admin(number), "/metrics"))).await
    }

    async fn wait_until_ready(&self) -> anyhow::Result<()> {
        let share = PARTITIONS / self.shape.nodes as f64;
        let is_balanced = |text: &String| {
            let owned = metrics::sum(text, "gcache_node_owned_partitions", &[]);
            let moving = metrics::sum(text, "gcache_node_moving_partitions", &[]);
            (owned / share - 1.0).abs() < 0.1 && moving == 0.0
        };
        while !self.node_metrics().await?.iter().all(is_balanced) {
            sleep(Duration::from_millis(100)).await;
        }
        for number in 1..=self.shape.frontends {
            let frontend = self.frontend(number, HTTP);
            while get_text(frontend, "/readyz").await.is_err() {
                sleep(Duration::from_millis(10)).await;
            }
        }
        Ok(())
    }

    pub(super) async fn counters(&self) -> anyhow::Result<Counters> {
        let frontend = get_text(self.frontend(1, ADMIN), "/metrics").await?;
        let total = |name| metrics::sum(&frontend, name, &[]);
        let loaded = |text: &String| metrics::sum(text, "gcache_origin_loaded_keys_total", &[]);
        Ok(Counters {
            local_hits: total("gcache_frontend_hot_answers_total"),
            calls: total("gcache_pipeline_sent_batch_calls_sum"),
            messages: total("gcache_pipeline_sent_batch_calls_count"),
            loaded_keys: self.node_metrics().await?.iter().map(loaded).sum(),
        })
    }

    /// Reads all rows until none is loaded any more. Then warms up the near cache, which the scans have left unskewed.
    pub(super) async fn fill(&self, rows: &Arc<Rows>) -> anyhow::Result<()> {
        let keys = rows.dataset.keys;
        for _ in 0..MAX_FILLS {
            let loaded_before = self.counters().await?.loaded_keys;
            self.read(rows, (0..keys).collect()).await?;
            if self.counters().await?.loaded_keys > loaded_before {
                continue;
            }
            if self.shape.has_near_cache {
                let chooser = Chooser::new(Arc::clone(rows));
                let chosen = (0..WARM_UP_READS_PER_KEY * keys).map(move |_| chooser.choose());
                self.read(rows, chosen.collect()).await?;
            }
            return Ok(());
        }
        bail!("the nodes do not keep all {keys} rows")
    }

    async fn read(&self, rows: &Rows, chosen: Vec<usize>) -> anyhow::Result<()> {
        let filler = async |chosen: &[usize]| {
            let mut connection = Resp::open(self.frontend(1, RESP), rows).await?;
            for chosen in chosen.chunks(FILL_BYTES.div_ceil(rows.dataset.value_bytes)) {
                connection.queue_read(rows, chosen.iter().copied());
                connection.exchange().await?;
            }
            anyhow::Ok(())
        };
        let fillers = chosen.chunks(chosen.len().div_ceil(FILLERS)).map(filler);
        let filled = timeout(TIMEOUT, try_join_all(fillers)).await;
        filled?.context("cannot fill gcache")?;
        Ok(())
    }
}
