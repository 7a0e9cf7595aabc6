//! Configures a gcache cluster in front of PostgreSQL, warms its cache and reads its metrics.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, bail};
use futures_util::future::try_join_all;
use tokio::time::timeout;

use super::connection::Resp;
use super::plan::Dataset;
use super::rows::{self, Rows};
use crate::node;
use crate::place::Place;
use crate::servers::{self};
use crate::testkit::address::{ADMIN, HTTP, RESP};
use crate::testkit::http::{get_text, try_ask};
use crate::testkit::metrics;
use crate::testkit::processes::Processes;
use crate::testkit::resp::ENABLE;
use crate::testkit::wait::until;
use crate::workload::{VALUE_BYTES, key};

/// For filling the caches.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Connections that fill the caches, and the bytes of values that each requests at once.
const FILLERS: usize = 8;
const FILL_BYTES: usize = 10_000;

/// Passes over all rows, after which the nodes must hold them all.
const MAX_FILLS: usize = 5;

/// Passes that fill the near cache, which admits only keys that are read repeatedly.
const NEAR_CACHE_PASSES: usize = 20;

const MINIMUM_MEMORY: &str = "node.memory=1MiB";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Shape {
    pub(super) nodes: usize,
    /// Without any, the node is a `gcache serve`.
    pub(super) frontends: usize,
    pub(super) has_mtls: bool,
    pub(super) has_near_cache: bool,
}

impl Shape {
    /// One node and one frontend.
    pub(super) const PLAIN: Self = Self {
        nodes: 1,
        frontends: 1,
        has_mtls: false,
        has_near_cache: false,
    };
}

pub(super) struct Deployment {
    pub(super) processes: Processes,
    pub(super) shape: Shape,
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

fn address(processes: &Processes, port: u16) -> SocketAddr {
    let first = processes.all_http().first().copied();
    SocketAddr::new(first.unwrap_or_else(|| processes.grpc(0)).ip(), port)
}

impl Deployment {
    /// A port of the first process that serves clients.
    pub(super) fn address(&self, port: u16) -> SocketAddr {
        address(&self.processes, port)
    }

    /// Returns once the partitions are balanced and every frontend is ready.
    pub(super) async fn start(
        place: &Place,
        shape: Shape,
        origin: &str,
        dataset: Dataset,
    ) -> anyhow::Result<Self> {
        let mut builder = servers::gcache(place, shape.nodes, origin).set(&[ENABLE]);
        if dataset.is_uncached {
            builder = builder.set_nodes(&[MINIMUM_MEMORY]);
        }
        if shape.has_mtls {
            builder = builder.mtls();
        }
        builder = match shape.frontends {
            0 => builder.combined(),
            frontends => builder.frontends(frontends),
        };
        let processes = servers::serve(builder, &groups(dataset, shape.has_near_cache)).await?;
        let path = format!("/v1/rows/{}", key(0));
        let first_read = || try_ask(address(&processes, HTTP), "GET", &path);
        until("the group is served", async || match first_read().await {
            Ok(answer) if answer.status == 200 => Ok(()),
            other => Err(other),
        })
        .await;
        Ok(Self { processes, shape })
    }

    pub(super) async fn counters(&self) -> anyhow::Result<Counters> {
        let frontend = get_text(self.address(ADMIN), "/metrics").await?;
        let total = |name| metrics::sum(&frontend, name, &[]);
        let mut loaded_keys = 0.0;
        for index in 0..self.shape.nodes {
            let admin = self.processes.node_admin(index);
            loaded_keys += node::metric(admin, "gcache_origin_loaded_keys_total").await? as f64;
        }
        Ok(Counters {
            local_hits: total("gcache_frontend_hot_answers_total"),
            calls: total("gcache_pipeline_sent_batch_calls_sum"),
            messages: total("gcache_pipeline_sent_batch_calls_count"),
            loaded_keys,
        })
    }

    /// Reads all rows until none is loaded any more. Then fills the near cache.
    pub(super) async fn fill(&self, rows: &Rows) -> anyhow::Result<()> {
        let keys = rows.dataset.keys;
        for _ in 0..MAX_FILLS {
            let loaded_before = self.counters().await?.loaded_keys;
            self.read(rows, (0..keys).collect()).await?;
            if self.counters().await?.loaded_keys > loaded_before {
                continue;
            }
            if self.shape.has_near_cache {
                self.read(
                    rows,
                    (0..NEAR_CACHE_PASSES * keys)
                        .map(|_| rows.choose())
                        .collect(),
                )
                .await?;
            }
            return Ok(());
        }
        bail!("the nodes do not keep all {keys} rows")
    }

    async fn read(&self, rows: &Rows, chosen: Vec<usize>) -> anyhow::Result<()> {
        let filler = async |chosen: &[usize]| {
            let mut connection = Resp::open(self.address(RESP)).await?;
            for chosen in chosen.chunks(FILL_BYTES.div_ceil(VALUE_BYTES)) {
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
