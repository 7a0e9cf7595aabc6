//! How fast gcache and `pg_recvlogical` work through the same backlog of changes.
//!
//! The consumer's WAL sender is stopped while the backlog is written, so that the writer does not limit the rate.

use std::time::Duration;

use anyhow::ensure;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::time::{Instant, sleep};

use super::control_stream::{ControlStream, MARKER};
use super::quantile;
use super::testbed::{Database, Options, ROWS, is_cached, start_cluster, until_stable, warm};
use crate::print;
use crate::testkit::http::Connection;
use crate::testkit::processes::Processes;
use crate::testkit::wait::in_time;

/// The backlog's last transaction changes the rows below this ID, which are enough to reach every owner.
const SENTINELS: usize = 20;

#[derive(Clone, Copy)]
struct Backlog {
    transactions: usize,
    rows_each: usize,
}

const BACKLOGS: [Backlog; 2] = [
    Backlog {
        transactions: 100_000,
        rows_each: 1,
    },
    Backlog {
        transactions: 3_000,
        rows_each: 100,
    },
];

pub(super) async fn measure(rounds: u32) -> anyhow::Result<()> {
    let database = Database::start()?;
    let cluster = start_cluster(database.server.url(), Options::default()).await;
    let generation = cluster.generation("accounts").await;
    print(&format!(
        "\n## Rate\n\nMedians of {rounds} interleaved rounds.\n\n\
         | Rows per transaction | gcache, rows/s | `pg_recvlogical`, rows/s | Ratio | Range |\n|---|---|---|---|---|\n"
    ));
    for backlog in BACKLOGS {
        let rows = (backlog.transactions * backlog.rows_each) as f64;
        let [mut ours, mut control, mut ratios] = [const { Vec::new() }; 3];
        for _ in 0..rounds {
            let our_time = drain_followed(&database, &cluster, backlog).await?;
            let control_time = drain_control(&database, backlog).await?;
            ours.push(rows / our_time.as_secs_f64());
            control.push(rows / control_time.as_secs_f64());
            ratios.push(control_time.div_duration_f64(our_time));
        }
        let [low, ratio, high] = [0.0, 0.5, 1.0].map(|rank| quantile(&ratios, rank));
        print(&format!(
            "| {} | {:.0} | {:.0} | {ratio:.2} | {low:.2} to {high:.2} |\n",
            backlog.rows_each,
            quantile(&ours, 0.5),
            quantile(&control, 0.5),
        ));
    }
    ensure!(
        cluster.generation("accounts").await == generation,
        "the group was reset, so not every key was invalidated separately"
    );
    Ok(())
}

async fn drain_followed(
    database: &Database,
    cluster: &Processes,
    backlog: Backlog,
) -> anyhow::Result<Duration> {
    until_stable(cluster).await;
    let mut frontend = Connection::open(cluster.http(0)).await?;
    for id in 0..SENTINELS {
        warm(&mut frontend, id).await?;
    }
    let streaming = "select pid from pg_stat_replication where state = 'streaming'";
    let wal_sender = database.server.sql(streaming).parse()?;
    let began = write_backlog(database, "accounts", backlog, wal_sender)?;
    in_time("the backlog is invalidated", async {
        for id in 0..SENTINELS {
            while is_cached(&mut frontend, id).await? {
                sleep(Duration::from_millis(5)).await;
            }
        }
        Ok(began.elapsed())
    })
    .await
}

async fn drain_control(database: &Database, backlog: Backlog) -> anyhow::Result<Duration> {
    let mut control = ControlStream::start(database).await?;
    let began = write_backlog(database, "control", backlog, control.wal_sender()?)?;
    let ended = control.next_marker().await?;
    control.stop().await;
    Ok(ended - began)
}

/// Returns when the WAL sender was resumed.
fn write_backlog(
    database: &Database,
    table: &str,
    backlog: Backlog,
    wal_sender: i32,
) -> anyhow::Result<Instant> {
    let (last, rows) = (backlog.transactions - 1, backlog.rows_each);
    let span = ROWS - SENTINELS - rows;
    kill(Pid::from_raw(wal_sender), Signal::SIGSTOP)?;
    database.server.sql(&format!(
        "do $$ declare first bigint; begin for n in 0..{last} loop \
             first := {SENTINELS} + n * {rows} % {span}; \
             set local synchronous_commit = off; \
             update {table} set version = version + 1 where id between first and first + {rows} - 1; \
             commit; \
         end loop; \
         update {table} set note = case id when 0 then '{MARKER}' end where id < {SENTINELS}; end $$"
    ));
    kill(Pid::from_raw(wal_sender), Signal::SIGCONT)?;
    Ok(Instant::now())
}
