//! Measures one client's hit ratio and failures beside three greedy clients. `just bench-isolation` prints Markdown.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use tokio::time::{sleep, timeout};

use crate::print;
use crate::testkit::builder::Builder;
use crate::testkit::postgres::Postgres;
use crate::testkit::resp::{self, Client, Reply, encode_all};

const NODES: usize = 3;
const NODE_MEMORY_MIB: usize = 8;
const VALUE_BYTES: usize = 1_000;

/// Ten times the size of the cache.
const SCANNED_KEYS: usize = 10 * NODES * (NODE_MEMORY_MIB << 20) / VALUE_BYTES;

/// About twice as many as fit in half of the cache.
const OBSERVED_KEYS: f64 = 20_000.0;

/// The reads of the observed client per connection. It reconnects, because a leak affects only new connections.
const SESSION_READS: u32 = 200;
const WARM_UP_SESSIONS: u32 = 500;
const BASELINE_SESSIONS: u32 = 200;

const SESSION_TIMEOUT: Duration = Duration::from_secs(10);
const TOKENS: [&str; 4] = ["observed", "scanner", "leaker", "stalled"];

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Default)]
struct Reads {
    hits: u32,
    misses: u32,
    failed: u32,
}

impl Reads {
    fn hit_percent(&self) -> f64 {
        100.0 * f64::from(self.hits) / f64::from((self.hits + self.misses).max(1))
    }
}

/// Runs the scenario without and with limits.
///
/// # Errors
/// A cluster could not run, or the limits did not protect the observed client.
pub(crate) fn measure(_: &Args) -> anyhow::Result<()> {
    print(
        "# Isolation between clients\n\n| Shares and limits | Hit ratio alone | Beside the others | Failed reads |\n|---|--:|--:|--:|\n",
    );
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    for (has_limits, label) in [(false, "None"), (true, "Set")] {
        let [alone, beside] = runtime.block_on(scenario(has_limits))?;
        let (before, after) = (alone.hit_percent(), beside.hit_percent());
        let (failed, reads) = (beside.failed, beside.hits + beside.misses + beside.failed);
        print(&format!(
            "| {label} | {before:.1}% | {after:.1}% | {failed} of {reads} |\n"
        ));
        ensure!(
            !has_limits || failed == 0 && before - after <= 2.0,
            "the observed client was affected"
        );
    }
    Ok(())
}

/// Returns the observed client's reads alone and beside the others.
async fn scenario(has_limits: bool) -> anyhow::Result<[Reads; 2]> {
    let folder = tempfile::tempdir()?;
    let postgres = Postgres::start(folder.path(), &[], None);
    let (share, limit) = if has_limits {
        ("memory_share = 0.5", ";max_connections=20")
    } else {
        ("", "")
    };
    let tokens = TOKENS
        .map(|name| format!("name={name};file={name}{limit}"))
        .join(" ");
    let mut builder = Builder::new(NODES).frontends(1).origin(postgres.url());
    for name in TOKENS {
        builder = builder.file(name, &token(name));
    }
    let settings = [
        resp::ENABLE.to_owned(),
        format!("node.memory={NODE_MEMORY_MIB}MiB"),
        format!("frontend.tokens={tokens}"),
        "frontend.access=all".to_owned(),
        "frontend.max_connections=200".to_owned(),
    ];
    let cluster = builder.set(&settings).start().await;
    cluster.until_balanced().await;
    let groups = ["observed", "scanned"].map(|name| {
        format!(
            "[groups.{name}]\nquery = \"SELECT k, repeat('x', {VALUE_BYTES}) FROM unnest($1) k\"\n\
             key_type = 'bigint'\nttl = '1h'\n{share}\n"
        )
    });
    cluster.apply(&groups.concat()).await;
    let (address, mut random) = (cluster.resp(0), fastrand::Rng::with_seed(0));
    let [mut warm_up, mut alone, mut beside] = [(); 3].map(|()| Reads::default());
    for (sessions, reads) in [
        (WARM_UP_SESSIONS, &mut warm_up),
        (BASELINE_SESSIONS, &mut alone),
    ] {
        for _ in 0..sessions {
            observe(address, &mut random, reads).await;
        }
    }
    let (scanner, stalled) = (
        log_in(address, "scanner").await?,
        log_in(address, "stalled").await?,
    );
    let observing = async {
        loop {
            observe(address, &mut random, &mut beside).await;
            sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        scanned = scan(scanner) => scanned?,
        never = leak(address) => match never {},
        never = never_read(address, stalled) => match never {},
        () = observing => {}
    }
    Ok([alone, beside])
}

fn token(name: &str) -> String {
    format!("{name}-0123456789abcdef")
}

async fn log_in(address: SocketAddr, name: &str) -> io::Result<Client> {
    let mut client = Client::open(address).await?;
    client
        .write(&encode_all(&[format!("AUTH {}", token(name))]))
        .await?;
    match client.read().await? {
        reply if reply == Reply::simple("OK") => Ok(client),
        reply => Err(io::Error::other(format!("{reply:?}"))),
    }
}

/// Reads keys with a Zipf distribution on a new connection.
async fn observe(address: SocketAddr, random: &mut fastrand::Rng, reads: &mut Reads) {
    let before = reads.hits + reads.misses;
    let session = async {
        let mut client = log_in(address, "observed").await?;
        for _ in 0..SESSION_READS {
            let key = OBSERVED_KEYS.powf(random.f64()).floor();
            client
                .write(&encode_all(&[format!("GCACHE.GET observed:{key}")]))
                .await?;
            match client.read().await? {
                Reply::Array(fields) if fields[1].text().contains("; hit") => reads.hits += 1,
                Reply::Array(_) => reads.misses += 1,
                _ => {}
            }
        }
        io::Result::Ok(())
    };
    let _counted_below = timeout(SESSION_TIMEOUT, session).await;
    reads.failed += SESSION_READS - (reads.hits + reads.misses - before);
}

async fn scan(mut client: Client) -> anyhow::Result<()> {
    for first in (0..SCANNED_KEYS).step_by(100) {
        let command = (first..first + 100).fold("MGET".to_owned(), |text, key| {
            format!("{text} scanned:{key}")
        });
        let reply = client.call(&command).await;
        ensure!(!reply.is_error(""), "the scan failed: {reply:?}");
    }
    Ok(())
}

/// Opens a connection every 5 ms, and keeps those that log in.
async fn leak(address: SocketAddr) -> Infallible {
    let mut leaked = Vec::new();
    loop {
        leaked.extend(log_in(address, "leaker").await);
        sleep(Duration::from_millis(5)).await;
    }
}

/// Sends reads without receiving their replies, and reconnects when the frontend closes the connection.
async fn never_read(address: SocketAddr, mut client: Client) -> Infallible {
    let pipeline = encode_all(&vec!["GET scanned:0"; 1_000]);
    loop {
        while client.write(&pipeline).await.is_ok() {}
        sleep(Duration::from_millis(100)).await;
        client = log_in(address, "stalled").await.unwrap_or(client);
    }
}
