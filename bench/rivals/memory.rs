//! Measures memory per entry, from a process's growth for a million entries with 16-byte keys and 100-byte values.

use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use gcache_core::topology::view::fixed::CLUSTER;
use gcache_runtime::shutdown::Shutdown;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::fill;
use crate::node;
use crate::place::Place;
use crate::servers::{self, Server};
use crate::testkit::proc;
use crate::workload::{KEY_BYTES, VALUE_BYTES, key, rows};

/// Number of entries.
const ENTRIES: usize = 1_000_000;

/// Tasks that fill the gcache node, and the lookups that each has in flight.
const FILLERS: usize = 8;
const DEPTH: usize = 64;

/// Time for allocators to release unused memory.
const SETTLE: Duration = Duration::from_secs(2);

async fn resident(server: &Server) -> anyhow::Result<u64> {
    sleep(SETTLE).await;
    proc::resident_bytes(server.process.id()).context("the server has exited")
}

/// The bytes per entry beyond key and value, for this growth of the resident set.
fn overhead(growth: u64) -> f64 {
    let payload = KEY_BYTES + VALUE_BYTES;
    growth as f64 / ENTRIES as f64 - payload as f64
}

pub(crate) async fn gcache(place: &Place) -> anyhow::Result<f64> {
    let server = servers::made_up_node(place).await?;
    let shutdown = Shutdown::new();
    let pipeline = node::connect((server.address, CLUSTER), place.client(), &shutdown).await?;
    node::look_up(&pipeline, key(0).into()).await?;
    let before = resident(&server).await?;
    let mut filling = JoinSet::new();
    for filler in 0..FILLERS {
        let pipeline = pipeline.clone();
        filling.spawn(async move {
            let keys: Vec<usize> = (filler..ENTRIES).step_by(FILLERS).collect();
            for keys in keys.chunks(DEPTH) {
                let asked = keys
                    .iter()
                    .map(|index| node::look_up(&pipeline, key(*index).into()));
                try_join_all(asked).await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(filled) = filling.join_next().await {
        filled??;
    }
    let after = resident(&server).await?;
    let metrics = node::above(server.address);
    let entries = node::metric(metrics, "gcache_cache_entries").await?;
    ensure!(entries == ENTRIES as u64, "gcache holds {entries}");
    shutdown.finish(Duration::from_secs(1)).await;
    Ok(overhead(after - before))
}

pub(crate) async fn redis(place: &Place) -> anyhow::Result<f64> {
    let server = servers::redis(place, "redis-server").await?;
    let before = resident(&server).await?;
    fill::redis(server.address, rows(ENTRIES)).await?;
    let after = resident(&server).await?;
    Ok(overhead(after - before))
}

pub(crate) async fn memcached(place: &Place) -> anyhow::Result<f64> {
    let server = servers::memcached(place).await?;
    let before = resident(&server).await?;
    fill::memcached(server.address, rows(ENTRIES))?;
    let after = resident(&server).await?;
    let entries = fill::memcached_entries(server.address)?;
    ensure!(entries == ENTRIES as u64, "memcached holds {entries}");
    Ok(overhead(after - before))
}
