//! Bootstraps three nodes that start simultaneously, then adds a fourth.

use std::time::Duration;

use tempfile::TempDir;
use tokio::time::Instant;

use super::cluster::{complete, configure};
use super::row;

/// Measures the time to form a cluster, and the time until a fourth node owns its share of partitions.
pub(crate) fn measure(
    starts: usize,
    folder: impl Fn() -> anyhow::Result<TempDir>,
) -> anyhow::Result<String> {
    let (mut formed, mut joined) = (Vec::<Duration>::new(), Vec::<Duration>::new());
    for _ in 0..starts {
        let folder = folder()?;
        let mut cluster = configure(folder.path(), 4).build();
        let began = Instant::now();
        for node in 0..3 {
            cluster.run(node);
        }
        complete(&cluster, 3)?;
        formed.push(began.elapsed());
        let began = Instant::now();
        cluster.run(3);
        complete(&cluster, 4)?;
        joined.push(began.elapsed());
    }
    Ok(row(
        "three nodes at once: one cluster, three voters, all shared out",
        &formed,
    ) + &row("a fourth owns its share", &joined))
}
