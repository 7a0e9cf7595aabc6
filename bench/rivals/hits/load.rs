//! Closed-loop clients, and the sample that is taken while they run.

use std::cell::{Cell, RefCell};
use std::net::{IpAddr, SocketAddr};
use std::process::Stdio;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use gcache::rpc::pipeline::Pipeline;
use gcache::shutdown::Shutdown;
use hdrhistogram::Histogram;
use nix::sys::signal::Signal;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{Instant, sleep, timeout};

use super::connection::{Http, Resp};
use super::meter::{Meter, Processes};
use super::plan::{Client, Load};
use super::results::Sample;
use super::rows::{self, Chooser, Rows, redis_key};
use crate::node;
use crate::process::find;
use crate::testkit::process::Bond;

const WARM_UP: Duration = Duration::from_millis(150);

/// Node.js needs longer, to compile its hot functions.
const NODE_JS_WARM_UP: Duration = Duration::from_secs(1);

/// The time that a sample may take beyond its duration.
const TIMEOUT: Duration = Duration::from_secs(60);

/// With writes, one of so many commands is an invalidation.
const COMMANDS_PER_WRITE: usize = 100;

pub(super) enum Endpoint {
    Http(SocketAddr),
    Resp(SocketAddr),
    Pipeline {
        node: SocketAddr,
        cluster_id: String,
        from: IpAddr,
    },
    Postgres(String),
}

/// One contestant's turn.
pub(super) struct Turn {
    pub(super) load: Load,
    pub(super) has_writes: bool,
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
            let running = async {
                match turn.load.client {
                    Client::Rust => run_rust(&turn).await,
                    Client::NodeJs => run_node_js(&turn).await,
                    other => anyhow::bail!("{other:?} is an external tool"),
                }
            };
            timeout(turn.duration + TIMEOUT, running)
                .await
                .context("the load timed out")?
        })
    });
    thread.await?
}

/// The state that the connections of the Rust client share.
struct Shared {
    load: Load,
    has_writes: bool,
    chooser: Chooser,
    keys_read: Cell<u64>,
    latencies_us: RefCell<Histogram<u64>>,
    is_stopped: Cell<bool>,
}

impl Shared {
    fn is_write(&self) -> bool {
        self.has_writes && fastrand::usize(..COMMANDS_PER_WRITE) == 0
    }
}

async fn run_rust(turn: &Turn) -> anyhow::Result<Outcome> {
    let shared = Rc::new(Shared {
        load: turn.load,
        has_writes: turn.has_writes,
        chooser: Chooser::new(Arc::clone(&turn.rows)),
        keys_read: Cell::new(0),
        latencies_us: RefCell::new(Histogram::new(3)?),
        is_stopped: Cell::new(false),
    });
    let shutdown = Shutdown::new();
    // All connect before any sends, so that the load does not slow down authentication.
    let opening = (0..turn.load.connections).map(|_| Connection::open(turn, &shutdown));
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
    let p50_us = Some(shared.latencies_us.borrow().value_at_quantile(0.5) as f64);
    let sample = meter.finish(shared.keys_read.get() - keys_before, p99_us as f64);
    shared.is_stopped.set(true);
    while let Some(ended) = clients.join_next().await {
        ended??;
    }
    shutdown.finish(Duration::from_secs(1)).await;
    Ok(Outcome {
        sample: Sample { p50_us, ..sample? },
        keys_read: shared.keys_read.get(),
    })
}

async fn run_node_js(turn: &Turn) -> anyhow::Result<Outcome> {
    let url = match &turn.endpoint {
        Endpoint::Resp(address) => format!("redis://{address}"),
        Endpoint::Postgres(url) => url.clone(),
        Endpoint::Http(_) | Endpoint::Pipeline { .. } => {
            anyhow::bail!("the Node.js client supports only RESP and PostgreSQL")
        }
    };
    let rows = rows::data(turn.load.dataset).rows();
    let rows: Vec<_> = rows.map(|(key, value)| (redis_key(&key), value)).collect();
    let task = serde_json::json!({
        "url": url,
        "inFlight": turn.load.depth,
        "select": select(turn),
        "rows": rows,
    });
    let mut command = Command::from(Bond::Thread(Signal::SIGKILL).command(find("node")?));
    command
        .args(["--eval", include_str!("client.cjs")])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut child = command.kill_on_drop(true).spawn()?;
    let id = child.id().context("node has exited")?;
    let mut input = child.stdin.take().context("stdin is piped")?;
    let mut output = BufReader::new(child.stdout.take().context("stdout is piped")?).lines();
    input.write_all(format!("{task}\n").as_bytes()).await?;
    let mut progress = async || -> anyhow::Result<Progress> {
        input.write_all(b"\n").await?;
        let line = output.next_line().await?;
        let line = line.context("the Node.js client failed; it needs redis and pg in NODE_PATH")?;
        Ok(serde_json::from_str(&line)?)
    };
    // It responds once it is connected.
    progress().await?;
    sleep(NODE_JS_WARM_UP).await;
    let before = progress().await?;
    let meter = Meter::start(&turn.processes, id);
    sleep(turn.duration).await;
    let after = progress().await?;
    let sample = meter.finish(after.rows_read - before.rows_read, after.p99_us)?;
    child.kill().await?;
    Ok(Outcome {
        sample,
        keys_read: after.rows_read,
    })
}

/// A line from the Node.js client.
#[derive(serde::Deserialize)]
#[serde(rename_all = "camelCase")]
struct Progress {
    rows_read: u64,
    p99_us: f64,
}

fn select(turn: &Turn) -> String {
    let table = rows::table(turn.load.dataset);
    format!("SELECT v FROM {table} WHERE id = $1")
}

enum Connection {
    Http(Http),
    Resp(Resp),
    Pipeline(Pipeline),
    Postgres(tokio_postgres::Client, tokio_postgres::Statement),
}

impl Connection {
    async fn open(turn: &Turn, shutdown: &Shutdown) -> anyhow::Result<Self> {
        Ok(match &turn.endpoint {
            Endpoint::Http(address) => Self::Http(Http::open(*address).await?),
            Endpoint::Resp(address) => Self::Resp(Resp::open(*address, &turn.rows).await?),
            Endpoint::Pipeline {
                node,
                cluster_id,
                from,
            } => Self::Pipeline(node::connect((*node, cluster_id), *from, shutdown).await?),
            Endpoint::Postgres(url) => {
                let (client, driver) = tokio_postgres::connect(url, tokio_postgres::NoTls).await?;
                // Its failure fails the client's next query.
                tokio::task::spawn_local(driver);
                let statement = client.prepare(&select(turn)).await?;
                Self::Postgres(client, statement)
            }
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
        let Shared { load, chooser, .. } = shared;
        let rows = &*chooser.rows;
        match self {
            Self::Http(http) if shared.is_write() => {
                http.invalidate(rows, chooser.choose()).await.map(|()| 0)
            }
            Self::Http(http) => http.read(rows, chooser.choose()).await.map(|_| 1),
            Self::Resp(resp) => {
                let mut keys = 0;
                for _ in 0..load.depth {
                    if shared.is_write() {
                        resp.queue_invalidation(rows, chooser.choose());
                    } else {
                        resp.queue_read(rows, (0..load.keys_per_command).map(|_| chooser.choose()));
                        keys += load.keys_per_command;
                    }
                }
                resp.exchange().await.map(|()| keys)
            }
            Self::Pipeline(pipeline) => {
                let pipeline = &*pipeline;
                let read = async |row| {
                    let value = node::look_up(pipeline, rows.shared_key(row)).await?;
                    check(rows, row, &value)
                };
                try_join_all((0..load.depth).map(|_| read(chooser.choose()))).await?;
                Ok(load.depth)
            }
            Self::Postgres(client, statement) => {
                let row = chooser.choose();
                let found = client.query_one(&*statement, &[&(row as i64)]).await?;
                check(rows, row, found.try_get::<_, &str>(0)?.as_bytes()).map(|()| 1)
            }
        }
    }
}

fn check(rows: &Rows, row: usize, value: &[u8]) -> anyhow::Result<()> {
    ensure!(value == rows.value(row), "row {row} has a wrong value");
    Ok(())
}
