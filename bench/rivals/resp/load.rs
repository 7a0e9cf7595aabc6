//! Closed-loop clients that check every value, and the sample of CPU time that is taken while they run.

use std::cell::Cell;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::process::Stdio;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use nix::sys::signal::Signal;
use serde::Serialize;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{Instant, sleep, timeout};

use super::DATA;
use crate::process::find;
use crate::testkit::proc;
use crate::testkit::process::Bond;
use crate::testkit::resp::shown;

const WARM_UP: Duration = Duration::from_millis(250);

/// Node.js needs longer, to compile its hot functions.
const NODE_WARM_UP: Duration = Duration::from_secs(1);

/// The time that filling a cache may take, or a sample beyond its duration.
const TIMEOUT: Duration = Duration::from_secs(60);

const SELECT: &str = "SELECT v FROM rows WHERE id = $1";

const NODE_CLIENT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/bench/rivals/resp/client.cjs");

#[derive(Clone, Copy, Serialize)]
pub(super) enum Client {
    /// One thread of this process.
    Rust,
    /// node-redis or node-postgres.
    Node,
}

/// PostgreSQL is never pipelined: it gets `connections` from the Rust client, and `depth` connections from Node.js.
#[derive(Clone, Copy, Serialize)]
pub(super) struct Load {
    pub(super) client: Client,
    pub(super) connections: usize,
    /// Commands in flight on each connection.
    pub(super) depth: usize,
    /// More than one makes the command an MGET.
    pub(super) keys_per_command: usize,
}

pub(super) enum Endpoint {
    Resp(SocketAddr),
    Postgres(String),
}

pub(super) struct Target {
    pub(super) endpoint: Endpoint,
    /// The name and id of each server process. Its children count with it.
    pub(super) processes: Vec<(&'static str, u32)>,
}

/// One system in one round. CPU times are per key.
#[derive(Serialize)]
pub(super) struct Sample {
    pub(super) keys_per_second: f64,
    pub(super) processes_cpu_us: Vec<(&'static str, f64)>,
    pub(super) client_cpu_us: f64,
    /// CPU time of unrelated processes, as a share of all cores.
    pub(super) other_cpu_percent: f64,
}

impl Sample {
    pub(super) fn servers_cpu_us(&self) -> f64 {
        self.processes_cpu_us.iter().map(|(_, cpu_us)| cpu_us).sum()
    }
}

/// The key under which every RESP server has a row.
pub(super) fn redis_key(key: &str) -> String {
    format!("rows:{key}")
}

/// Connects, warms up, and measures for `duration`. A wrong reply is an error.
pub(super) async fn run(load: Load, target: Target, duration: Duration) -> anyhow::Result<Sample> {
    // A single thread for all connections and their I/O, as redis-benchmark has.
    let thread = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        LocalSet::new().block_on(&runtime, async {
            let running = async {
                match load.client {
                    Client::Rust => run_rust(load, &target, duration).await,
                    Client::Node => run_node(load, &target, duration).await,
                }
            };
            timeout(duration + TIMEOUT, running)
                .await
                .context("the load timed out")?
        })
    });
    thread.await?
}

/// Measures an interval in which `keys_read` grows. All connections are open throughout it.
async fn sample(
    target: &Target,
    client: u32,
    duration: Duration,
    mut keys_read: impl AsyncFnMut() -> anyhow::Result<u64>,
) -> anyhow::Result<Sample> {
    let servers = || -> Vec<Duration> {
        let ids = target.processes.iter().map(|(_, id)| *id);
        ids.map(proc::used_with_children).collect()
    };
    let client = || proc::used(client).context("the client has exited");
    let keys_before = keys_read().await?;
    let (began, machine_before) = (Instant::now(), proc::machine_used());
    let (servers_before, client_before) = (servers(), client()?);
    sleep(duration).await;
    let keys = (keys_read().await? - keys_before) as f64;
    let (elapsed, machine) = (began.elapsed(), proc::machine_used() - machine_before);
    let used = servers().into_iter().zip(servers_before);
    let used: Vec<_> = used
        .map(|(after, before)| after.saturating_sub(before))
        .collect();
    let client = client()? - client_before;
    ensure!(keys > 0.0, "no key was read in {duration:?}");

    let per_key = |cpu: Duration| cpu.as_secs_f64() * 1e6 / keys;
    let other = machine.saturating_sub(client + used.iter().sum::<Duration>());
    let names = target.processes.iter().map(|(name, _)| *name);
    Ok(Sample {
        keys_per_second: keys / elapsed.as_secs_f64(),
        processes_cpu_us: names.zip(used.into_iter().map(per_key)).collect(),
        client_cpu_us: per_key(client),
        other_cpu_percent: 100.0 * other.div_duration_f64(elapsed) / crate::servers::cores() as f64,
    })
}

async fn run_rust(load: Load, target: &Target, duration: Duration) -> anyhow::Result<Sample> {
    let (rows, keys_read) = (Rc::new(Row::all()), Rc::new(Cell::new(0)));
    // All connect before any sends, so that the load does not slow down authentication.
    let mut connections = Vec::new();
    for _ in 0..load.connections {
        connections.push(Connection::open(&target.endpoint).await?);
    }
    let mut clients = JoinSet::<anyhow::Result<Infallible>>::new();
    for mut connection in connections {
        let (rows, keys_read) = (Rc::clone(&rows), Rc::clone(&keys_read));
        clients.spawn_local(async move {
            loop {
                let count = connection.read_random(load, &rows).await?;
                keys_read.set(keys_read.get() + count as u64);
            }
        });
    }
    let measuring = async {
        sleep(WARM_UP).await;
        sample(target, std::process::id(), duration, async || {
            Ok(keys_read.get())
        })
        .await
    };
    tokio::select! {
        sample = measuring => sample,
        Some(ended) = clients.join_next() => match ended?? {},
    }
}

async fn run_node(load: Load, target: &Target, duration: Duration) -> anyhow::Result<Sample> {
    let url = match &target.endpoint {
        Endpoint::Resp(address) => format!("redis://{address}"),
        Endpoint::Postgres(url) => url.clone(),
    };
    let rows: Vec<_> = DATA
        .rows()
        .map(|(key, value)| (redis_key(&key), value))
        .collect();
    let task =
        serde_json::json!({ "url": url, "inFlight": load.depth, "select": SELECT, "rows": rows });
    let mut command = Command::from(Bond::Thread(Signal::SIGKILL).command(find("node")?));
    command
        .arg(NODE_CLIENT)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut child = command.kill_on_drop(true).spawn()?;
    let id = child.id().context("node has exited")?;
    let mut input = child.stdin.take().context("stdin is piped")?;
    let mut output = BufReader::new(child.stdout.take().context("stdout is piped")?).lines();
    input.write_all(format!("{task}\n").as_bytes()).await?;
    let mut keys_read = async || {
        input.write_all(b"\n").await?;
        let line = output.next_line().await?;
        Ok(line
            .context("the Node.js client failed; it needs redis and pg in NODE_PATH")?
            .parse()?)
    };
    // It responds once it is connected.
    keys_read().await?;
    sleep(NODE_WARM_UP).await;
    sample(target, id, duration, keys_read).await
}

/// Reads every row once, which fills gcache.
pub(super) async fn read_all(server: SocketAddr) -> anyhow::Result<()> {
    let reading = async {
        let mut connection = RespConnection::open(server).await?;
        for rows in Row::all().chunks(100) {
            connection.queue(rows.iter());
            connection.exchange().await?;
        }
        anyhow::Ok(())
    };
    let read = timeout(TIMEOUT, reading).await;
    read?.with_context(|| format!("cannot read the rows from {server}"))
}

/// A row, with its key and value encoded as bulk strings.
struct Row {
    value: String,
    bulk_key: Vec<u8>,
    bulk_value: Vec<u8>,
}

impl Row {
    fn all() -> Vec<Self> {
        let bulk = |text: &str| format!("${}\r\n{text}\r\n", text.len()).into_bytes();
        let row = |(key, value): (String, String)| Self {
            bulk_key: bulk(&redis_key(&key)),
            bulk_value: bulk(&value),
            value,
        };
        DATA.rows().map(row).collect()
    }
}

enum Connection {
    Resp(RespConnection),
    Postgres(tokio_postgres::Client, tokio_postgres::Statement),
}

impl Connection {
    async fn open(endpoint: &Endpoint) -> anyhow::Result<Self> {
        match endpoint {
            Endpoint::Resp(address) => Ok(Self::Resp(RespConnection::open(*address).await?)),
            Endpoint::Postgres(url) => {
                let (client, driver) = tokio_postgres::connect(url, tokio_postgres::NoTls).await?;
                // Its failure fails the client's next query.
                tokio::task::spawn_local(driver);
                let statement = client.prepare(SELECT).await?;
                Ok(Self::Postgres(client, statement))
            }
        }
    }

    /// Makes one round trip for uniformly chosen rows, and returns their number.
    async fn read_random(&mut self, load: Load, rows: &[Row]) -> anyhow::Result<usize> {
        let random = || fastrand::usize(..rows.len());
        match self {
            Self::Resp(connection) => {
                for _ in 0..load.depth {
                    connection.queue((0..load.keys_per_command).map(|_| &rows[random()]));
                }
                connection.exchange().await?;
                Ok(load.depth * load.keys_per_command)
            }
            Self::Postgres(client, statement) => {
                let id = random();
                let row = client.query_one(&*statement, &[&(id as i64)]).await?;
                ensure!(
                    row.try_get::<_, &str>(0)? == rows[id].value,
                    "row {id} has a wrong value"
                );
                Ok(1)
            }
        }
    }
}

/// Compares replies with the expected bytes, which is cheaper than parsing them.
struct RespConnection {
    stream: TcpStream,
    request: Vec<u8>,
    expected: Vec<u8>,
    received: Vec<u8>,
}

impl RespConnection {
    async fn open(server: SocketAddr) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(server).await?;
        stream.set_nodelay(true)?;
        Ok(Self {
            stream,
            request: Vec::new(),
            expected: Vec::new(),
            received: Vec::new(),
        })
    }

    /// Queues a GET of one row, or an MGET of several.
    fn queue<'a>(&mut self, rows: impl ExactSizeIterator<Item = &'a Row>) {
        match rows.len() {
            1 => self.request.extend_from_slice(b"*2\r\n$3\r\nGET\r\n"),
            count => {
                self.request
                    .extend(format!("*{}\r\n$4\r\nMGET\r\n", count + 1).bytes());
                self.expected.extend(format!("*{count}\r\n").bytes());
            }
        }
        for row in rows {
            self.request.extend_from_slice(&row.bulk_key);
            self.expected.extend_from_slice(&row.bulk_value);
        }
    }

    /// Sends the queued commands and checks their replies.
    async fn exchange(&mut self) -> anyhow::Result<()> {
        self.stream.write_all(&self.request).await?;
        let mut expected = &self.expected[..];
        // A read that does not fill the buffer tells tokio that the socket is empty, which saves a system call.
        self.received.reserve(expected.len() + 1);
        while !expected.is_empty() {
            let length = self.stream.read_buf(&mut self.received).await?;
            ensure!(length > 0, "the server closed the connection");
            let Some(rest) = expected.strip_prefix(&self.received[..]) else {
                bail!("unexpected reply: {}", shown(&self.received));
            };
            expected = rest;
            self.received.clear();
        }
        self.request.clear();
        self.expected.clear();
        Ok(())
    }
}
