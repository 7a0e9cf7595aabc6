//! Closed-loop clients, and the sample that is taken while they run.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::try_join_all;
use hdrhistogram::Histogram;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{Instant, sleep, timeout};

use super::connection::Resp;
use super::meter::{Meter, Processes};
use super::plan::Load;
use super::results::Sample;
use super::rows::Rows;
use super::sql::Sql;

const WARM_UP: Duration = Duration::from_millis(80);

/// The time that a sample may take beyond its duration.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) enum Endpoint {
    Resp(SocketAddr),
    Postgres(String),
}

/// One system's turn.
pub(super) struct Turn {
    pub(super) load: Load,
    pub(super) rows: Arc<Rows>,
    pub(super) endpoint: Endpoint,
    pub(super) processes: Processes,
    pub(super) duration: Duration,
}

pub(super) struct Outcome {
    pub(super) sample: Sample,
    /// Including the warm-up.
    pub(super) keys_read: u64,
}

/// Connects, warms up, and measures. A wrong reply is an error.
pub(super) async fn run(turn: Turn) -> anyhow::Result<Outcome> {
    // A single thread for all connections and their I/O, as redis-benchmark has.
    let thread = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        LocalSet::new().block_on(&runtime, async {
            timeout(turn.duration + TIMEOUT, measure(&turn))
                .await
                .context("the load timed out")?
        })
    });
    thread.await?
}

/// The state that the connections share.
struct Shared {
    load: Load,
    rows: Arc<Rows>,
    keys_read: Cell<u64>,
    latencies_us: RefCell<Histogram<u64>>,
    is_stopped: Cell<bool>,
}

async fn measure(turn: &Turn) -> anyhow::Result<Outcome> {
    let shared = Rc::new(Shared {
        load: turn.load,
        rows: Arc::clone(&turn.rows),
        keys_read: Cell::new(0),
        latencies_us: RefCell::new(Histogram::new(3)?),
        is_stopped: Cell::new(false),
    });
    // All connect before any sends, so that the load does not slow down authentication.
    let opening = (0..turn.load.connections).map(|_| Connection::open(turn));
    let mut clients = JoinSet::new();
    for connection in try_join_all(opening).await? {
        clients.spawn_local(connection.run(Rc::clone(&shared)));
    }
    sleep(WARM_UP).await;
    shared.latencies_us.borrow_mut().reset();
    let meter = Meter::start(&turn.processes, std::process::id());
    let keys_before = shared.keys_read.get();
    sleep(turn.duration).await;
    let p99_us = shared.latencies_us.borrow().value_at_quantile(0.99);
    let p50_us = shared.latencies_us.borrow().value_at_quantile(0.5) as f64;
    let sample = meter.finish(shared.keys_read.get() - keys_before, p99_us as f64);
    shared.is_stopped.set(true);
    while let Some(ended) = clients.join_next().await {
        ended??;
    }
    Ok(Outcome {
        sample: Sample { p50_us, ..sample? },
        keys_read: shared.keys_read.get(),
    })
}

enum Connection {
    Resp(Resp),
    Postgres(Sql),
}

impl Connection {
    async fn open(turn: &Turn) -> anyhow::Result<Self> {
        Ok(match &turn.endpoint {
            Endpoint::Resp(address) => Self::Resp(Resp::open(*address).await?),
            Endpoint::Postgres(url) => Self::Postgres(Sql::open(url, turn.load).await?),
        })
    }

    async fn run(mut self, shared: Rc<Shared>) -> anyhow::Result<()> {
        let mut began = Instant::now();
        while !shared.is_stopped.get() {
            let keys = self.round_trip(&shared).await?;
            shared.keys_read.set(shared.keys_read.get() + keys as u64);
            let now = Instant::now();
            let latency_us = (now - began).as_micros() as u64;
            shared.latencies_us.borrow_mut().record(latency_us)?;
            began = now;
        }
        Ok(())
    }

    /// Returns the number of keys read.
    async fn round_trip(&mut self, shared: &Shared) -> anyhow::Result<usize> {
        let Shared { load, rows, .. } = shared;
        let keys = load.depth * load.keys_per_command;
        let chosen = || (0..load.keys_per_command).map(|_| rows.choose());
        match self {
            Self::Resp(resp) => {
                (0..load.depth).for_each(|_| resp.queue_read(rows, chosen()));
                resp.exchange().await.map(|()| keys)
            }
            Self::Postgres(sql) => {
                (0..load.depth).for_each(|_| sql.queue_read(rows, chosen()));
                sql.exchange().await.map(|()| keys)
            }
        }
    }
}
