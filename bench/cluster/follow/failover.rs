//! The time from killing the reader until another node streams.

use anyhow::ensure;
use tokio::time::Instant;

use super::testbed::{Cluster, Database, Options};
use crate::print;
use crate::testkit::processes::name;

pub(super) async fn measure(rounds: u32) -> anyhow::Result<()> {
    let database = Database::start()?;
    let mut cluster = Cluster::start(database.server.url(), Options::default()).await;
    let generation = cluster.processes.generation("accounts").await;
    print(
        "\n## Reader failover\n\n| Killed reader | Also Raft leader | Until another node streams, s |\n|---|---|---|\n",
    );
    for _ in 0..rounds {
        let reader = cluster.reader().await;
        let status = cluster.processes.json(&["cluster", "status"]).await;
        let is_leader = status["leader"] == name(reader).as_str();
        let began = Instant::now();
        cluster.processes.kill(&[reader]);
        cluster.reader().await;
        print(&format!(
            "| {} | {} | {:.2} |\n",
            name(reader),
            if is_leader { "yes" } else { "no" },
            began.elapsed().as_secs_f64()
        ));
        cluster.processes.run(reader);
        cluster.wait_until_stable().await;
    }
    let resets = cluster.processes.generation("accounts").await - generation;
    print(&format!("\nResets: {resets}.\n"));
    ensure!(resets == 0, "a failover reset the group");
    Ok(())
}
