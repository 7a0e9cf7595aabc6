//! Three nodes that are started at the same moment, and a fourth.

use std::time::Duration;

use tempfile::TempDir;
use tokio::time::Instant;

use super::cluster::{complete, configure};
use super::row;

/// How long it takes to become one cluster, and for a fourth to own its share.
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
