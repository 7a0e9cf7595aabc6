//! The time from a write to its invalidation, alternating with the time to its arrival at `pg_recvlogical`.

use std::time::Duration;

use anyhow::ensure;
use tokio::time::{Instant, sleep};

use super::control_stream::{ControlStream, MARKER};
use super::testbed::{Database, Options, connect, is_cached, read, start_cluster, warm};
use super::workload::write_steadily;
use super::{millis, quantile};
use crate::print;
use crate::testkit::http::Connection;
use crate::testkit::processes::Processes;
use crate::testkit::wait::in_time;

const SAMPLES: usize = 500;

/// Lets the previous write's work finish, and the limit on probes recover, so that samples are independent.
const PAUSE: Duration = Duration::from_millis(20);

/// The other writes per second in the second series.
const STEADY_WRITES: u32 = 200;

pub(super) async fn measure() -> anyhow::Result<()> {
    let database = Database::start()?;
    let cluster = start_cluster(database.server.url(), Options::default()).await;
    let mut control = ControlStream::start(&database).await?;
    print(&format!(
        "\n## Latency\n\n{SAMPLES} samples each, interleaved.\n\n| Other writes/s | ms | p50 | p99 | max |\n|---|---|---|---|---|\n"
    ));
    sample(0, &database, &cluster, &mut control).await?;
    tokio::select! {
        sampled = sample(STEADY_WRITES, &database, &cluster, &mut control) => sampled,
        Err(error) = write_steadily(database.server.url(), STEADY_WRITES) => Err(error),
    }
}

async fn sample(
    writes: u32,
    database: &Database,
    cluster: &Processes,
    control: &mut ControlStream<'_>,
) -> anyhow::Result<()> {
    let mut random = fastrand::Rng::with_seed(0);
    let client = connect(database.server.url()).await?;
    let update = |table| {
        format!("update {table} set version = version + 1, note = '{MARKER}' where id = $1")
    };
    let update_followed = client.prepare(&update("accounts")).await?;
    let update_control = client.prepare(&update("control")).await?;
    let mut frontend = Connection::open(cluster.http(0)).await?;
    let [mut commit, mut received, mut invalidated] = [const { Vec::new() }; 3];
    let [mut plain, mut strict] = [const { Vec::new() }; 2];
    for id in 0..SAMPLES {
        warm(&mut frontend, id).await?;
        for (samples, headers) in [
            (&mut plain, &[][..]),
            (&mut strict, &[("gcache-after", "now")]),
        ] {
            let began = Instant::now();
            let response = read(&mut frontend, id, headers).await?;
            samples.push(millis(began.elapsed()));
            ensure!(response.status == 200, "{response:?}");
        }
        // A fixed pause would synchronize the samples with the probes.
        sleep(PAUSE + Duration::from_millis(random.u64(..30))).await;
        let began = Instant::now();
        client.execute(&update_followed, &[&(id as i64)]).await?;
        commit.push(millis(began.elapsed()));
        in_time("the row is invalidated", async {
            while is_cached(&mut frontend, id).await? {}
            anyhow::Ok(())
        })
        .await?;
        invalidated.push(millis(began.elapsed()));

        sleep(PAUSE).await;
        let began = Instant::now();
        client.execute(&update_control, &[&(id as i64)]).await?;
        received.push(millis(control.next_marker().await? - began));
    }
    for (name, samples) in [
        ("UPDATE sent to commit returned", commit),
        (
            "UPDATE sent to change received by `pg_recvlogical`",
            received,
        ),
        (
            "UPDATE sent to invalidation seen through the frontend",
            invalidated,
        ),
        ("Plain hit", plain),
        ("Hit with `Gcache-After: now`", strict),
    ] {
        let [p50, p99, max] = [0.5, 0.99, 1.0].map(|rank| quantile(&samples, rank));
        print(&format!(
            "| {writes} | {name} | {p50:.2} | {p99:.2} | {max:.2} |\n"
        ));
    }
    Ok(())
}
