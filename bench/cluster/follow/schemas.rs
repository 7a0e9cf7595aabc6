//! PostgreSQL's CPU, and the time for a start and a takeover, by the size of the followed schema.

use std::time::Duration;

use anyhow::ensure;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::testbed::{Database, GROUP, Options, start_cluster};
use super::workload::write_steadily;
use crate::print;
use crate::testkit::processes::Processes;
use crate::testkit::wait::until_every;

const WINDOW: Duration = Duration::from_secs(20);
const WRITES_PER_SECOND: u32 = 200;

/// The time for the nodes to plan the groups, and to compare their schemas once.
const SETTLE: Duration = Duration::from_secs(15);

pub(super) async fn measure() -> anyhow::Result<()> {
    print(&format!(
        "\n## Large schemas\n\nPostgreSQL's CPU in percent of a core, over {WINDOW:?}.\n\n\
         | Followed | Idle | {WRITES_PER_SECOND} writes/s | `group apply`, s | Then until following, s | Takeover, s |\n\
         |---|---|---|---|---|---|\n"
    ));
    let columns: Vec<_> = (0..18).map(|index| format!("c{index} int")).collect();
    let columns = format!(
        "id bigint primary key, version bigint, {}",
        columns.join(", ")
    );
    let table = |name: &str, options: &str| {
        format!(
            "create table {name} ({columns}) {options}; alter publication gcache add table {name};"
        )
    };
    let names: Vec<_> = (1..200).map(|index| format!("t{index}")).collect();
    let partitions =
        (0..2000).map(|n| format!("create table t_{n} partition of t for values in ({n});"));
    let partitioned = std::iter::once(table("t", "partition by list (id)")).chain(partitions);
    run("One table", &[], &[]).await?;
    run(
        "200 tables",
        &names,
        &names.iter().map(|name| table(name, "")).collect::<Vec<_>>(),
    )
    .await?;
    run(
        "2,000 partitions",
        &["t".to_owned()],
        &partitioned.collect::<Vec<_>>(),
    )
    .await
}

/// Follows `tables`, which `statements` create, in addition to `accounts`.
async fn run(name: &str, tables: &[String], statements: &[String]) -> anyhow::Result<()> {
    let database = Database::start()?;
    // One transaction cannot lock them all.
    for chunk in statements.chunks(100) {
        database.server.sql(&chunk.concat());
    }
    database.server.sql("vacuum analyze");
    let mut cluster = start_cluster(database.server.url(), Options::default()).await;
    let groups: String = tables
        .iter()
        .map(|table| GROUP.replace("accounts", table))
        .collect();
    let began = Instant::now();
    cluster.apply(&(groups + GROUP)).await;
    let applied = began.elapsed();
    let term = until_following(&cluster, tables.len() + 1, 0).await;
    let started = began.elapsed().saturating_sub(applied);

    sleep(SETTLE).await;
    let idle = database.cpu_during(sleep(WINDOW)).await;
    let busy = tokio::select! {
        cpu = database.cpu_during(sleep(WINDOW)) => cpu,
        Err(error) = write_steadily(database.server.url(), WRITES_PER_SECOND) => return Err(error),
    };

    let generations = async |cluster: &Processes| {
        cluster
            .generation(tables.last().map_or("accounts", String::as_str))
            .await
    };
    let (reader, before) = (cluster.streaming_node().await, generations(&cluster).await);
    let began = Instant::now();
    cluster.kill(&[reader]);
    until_following(&cluster, tables.len() + 1, term).await;
    print(&format!(
        "| {name} | {idle:.2} | {busy:.2} | {:.1} | {:.1} | {:.1} |\n",
        applied.as_secs_f64(),
        started.as_secs_f64(),
        began.elapsed().as_secs_f64()
    ));
    ensure!(
        generations(&cluster).await == before,
        "the takeover reset a group"
    );
    Ok(())
}

/// Waits until a reader after `term` follows this many groups, and returns its term.
async fn until_following(cluster: &Processes, count: usize, term: u64) -> u64 {
    until_every(
        Duration::from_millis(200),
        "all groups are followed",
        async || {
            let output = cluster
                .operate(&["changes", "status", "--json"])
                .await
                .stdout;
            let status: Value = serde_json::from_str(&output).unwrap_or_default();
            let groups = status["groups"].as_array().into_iter().flatten();
            let following = groups.filter(|group| group["state"] == "following").count();
            let is_done = |current: &u64| {
                *current > term && following == count && status["state"] == "streaming"
            };
            status["term"].as_u64().filter(is_done).ok_or(following)
        },
    )
    .await
}
