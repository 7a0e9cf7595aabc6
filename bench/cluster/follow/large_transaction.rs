//! The reader's memory while one transaction inserts millions of rows.

use std::time::Duration;

use anyhow::ensure;
use tokio::time::{Instant, sleep};

use super::testbed::{Database, Options, ROWS, connect, read, start_cluster};
use crate::print;
use crate::testkit::http::Connection;
use crate::testkit::metrics::sum;
use crate::testkit::proc::peak_bytes;
use crate::testkit::wait::in_time;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

const MIB: f64 = (1 << 20) as f64;

pub(super) async fn measure() -> anyhow::Result<()> {
    print(
        "\n## Large transactions\n\n`changes.max_pending` is 64 MiB.\n\n\
         | Rows | Highest sampled `pending_bytes`, MiB | Growth of the reader's peak RSS, MiB | Resets | \
         Commit to last row visible, s |\n|---|---|---|---|---|\n",
    );
    for rows in [1_000_000, 10_000_000] {
        insert(rows).await?;
    }
    Ok(())
}

async fn insert(rows: usize) -> anyhow::Result<()> {
    let database = Database::start()?;
    let cluster = start_cluster(database.server.url(), Options::default()).await;
    let client = connect(database.server.url()).await?;
    let mut frontend = Connection::open(cluster.http(0)).await?;
    let (reader, generation) = (
        cluster.streaming_node().await,
        cluster.generation("accounts").await,
    );
    let peak = || peak_bytes(cluster.process(reader).id()).unwrap_or(0) as f64;
    let (peak_before, last) = (peak(), ROWS + rows - 1);
    let write = async {
        let insert =
            format!("begin; insert into accounts select generate_series({ROWS}, {last}), 0");
        client.batch_execute(&insert).await?;
        // The cached 404 lasts until the commit is applied.
        let missing = read(&mut frontend, last, &[]).await?;
        ensure!(missing.status == 404, "{missing:?}");
        client.batch_execute("commit").await?;
        let committed = Instant::now();
        while read(&mut frontend, last, &[]).await?.status != 200 {
            sleep(SAMPLE_INTERVAL / 10).await;
        }
        Ok(committed.elapsed())
    };
    let mut write = std::pin::pin!(in_time("the transaction is applied", write));
    let mut pending = 0.0_f64;
    let delay = loop {
        let metrics = cluster.node_metrics(reader).await;
        pending = pending.max(sum(&metrics, "gcache_changes_pending_bytes", &[]));
        tokio::select! {
            delay = &mut write => break delay?,
            () = sleep(SAMPLE_INTERVAL) => {}
        }
    };
    print(&format!(
        "| {rows} | {:.1} | {:.1} | {} | {:.2} |\n",
        pending / MIB,
        (peak() - peak_before) / MIB,
        cluster.generation("accounts").await - generation,
        delay.as_secs_f64()
    ));
    Ok(())
}
