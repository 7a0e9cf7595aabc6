//! The latency of an invalidation, by the number of frontends that hold its key in their near caches.

use std::time::Duration;

use anyhow::Context;
use futures_util::future::try_join_all;
use hdrhistogram::Histogram;
use tokio::time::{Instant, timeout};

use super::cases::SMALL;
use super::cluster::Shape;
use super::connection::Http;
use super::results::Invalidation;
use super::rows::Rows;
use super::systems::Systems;
use crate::rounds::Scale;

const HOLDERS: [usize; 3] = [0, 2, 20];

const SHAPE: Shape = Shape {
    frontends: 20,
    has_near_cache: true,
    ..Shape::PLAIN
};

/// The time that a sample may take beyond its duration.
const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn measure(
    systems: &mut Systems,
    scale: &Scale,
    duration: Duration,
) -> anyhow::Result<Vec<Invalidation>> {
    let rows = systems.rows(SMALL);
    let cluster = systems.cluster(SHAPE, SMALL).await?;
    let rounds = scale.in_turns(scale.repeats, HOLDERS.len(), async |index| {
        let open = |frontend| Http::open(cluster.processes.http(frontend));
        let holders = try_join_all((0..HOLDERS[index]).map(open)).await?;
        let sampling = sample(open(0).await?, holders, &rows, duration);
        let sampled = timeout(duration + TIMEOUT, sampling).await;
        sampled.context("a frontend did not keep a key in its near cache")?
    });
    let mut invalidations = Vec::new();
    for (holders, rounds) in HOLDERS.into_iter().zip(rounds.await?) {
        let latencies_us: Histogram<u64> = rounds.into_iter().sum();
        invalidations.push(Invalidation {
            holders,
            count: latencies_us.len(),
            p50_us: latencies_us.value_at_quantile(0.5),
            p99_us: latencies_us.value_at_quantile(0.99),
        });
    }
    Ok(invalidations)
}

/// Invalidates one key after another, each once all holders have served it locally. Returns the latencies in µs.
async fn sample(
    mut writer: Http,
    mut holders: Vec<Http>,
    rows: &Rows,
    duration: Duration,
) -> anyhow::Result<Histogram<u64>> {
    let mut latencies_us = Histogram::new(3)?;
    let until = Instant::now() + duration;
    while Instant::now() < until {
        let row = fastrand::usize(..rows.dataset.keys);
        for holder in &mut holders {
            while !holder.read(rows, row).await?.contains("detail=hot") {}
        }
        let began = Instant::now();
        writer.invalidate(rows, row).await?;
        latencies_us.record(began.elapsed().as_micros() as u64)?;
    }
    Ok(latencies_us)
}
