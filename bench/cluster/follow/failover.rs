//! The time from killing the reader until another node streams.

use anyhow::ensure;
use tokio::time::Instant;

use super::testbed::{Database, Options, start_cluster, until_stable};
use crate::print;
use crate::testkit::processes::name;

pub(super) async fn measure(rounds: u32) -> anyhow::Result<()> {
    let database = Database::start()?;
    let mut cluster = start_cluster(database.server.url(), Options::default()).await;
    let generation = cluster.generation("accounts").await;
    print(
        "\n## Reader failover\n\n| Killed reader | Also Raft leader | Until another node streams, s |\n|---|---|---|\n",
    );
    for _ in 0..rounds {
        let reader = cluster.streaming_node().await;
        let status = cluster.json(&["cluster", "status"]).await;
        let is_leader = status["leader"] == name(reader).as_str();
        let began = Instant::now();
        cluster.kill(&[reader]);
        cluster.streaming_node().await;
        print(&format!(
            "| {} | {} | {:.2} |\n",
            name(reader),
            if is_leader { "yes" } else { "no" },
            began.elapsed().as_secs_f64()
        ));
        cluster.run(reader);
        until_stable(&cluster).await;
    }
    let resets = cluster.generation("accounts").await - generation;
    print(&format!("\nResets: {resets}.\n"));
    ensure!(resets == 0, "a failover reset the group");
    Ok(())
}
