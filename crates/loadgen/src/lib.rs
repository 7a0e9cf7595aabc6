//! The load generator: sends requests to frontends and reports throughput, latency and errors.
//!
//! ```text
//! plan ─ keys, pace ─► open | closed | failover ─► connection ─► record, ledger ─► report ─ table
//!                      (in workers)                              (once a second)   verify, timeline
//! ```
//!
//! `gcache loadgen` calls this crate. It is an ordinary HTTP or RESP client that needs only the frontends' URLs.
//! With `GroundTruth`, it also compares the responses with the origin.

#![cfg_attr(not(test), warn(clippy::too_many_lines))]

mod closed;
mod connection;
mod digests;
pub mod experiments;
mod failover;
mod failures;
mod keys;
mod marks;
mod open;
mod pace;
pub mod plan;
mod progress;
mod record;
mod replies;
mod report;
mod table;
mod timeline;
mod timer;
mod verify;
mod worker;
mod worker_state;
mod workload;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use http::HeaderValue;
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

pub(crate) use report::{Latency, Report};
pub use timeline::Timeline;
pub use verify::GroundTruth;

#[cfg(any(test, feature = "testing"))]
pub use connection::resp::fuzz;
pub use failures::Client;
pub use report::Outcome;
pub use workload::{ReadCommand, Workload};

use connection::{Protocol, Route, resp};
use digests::ResponseDigests;
use keys::Keys;
use plan::{Pacing, Plan, Target};
use progress::Progress;
use record::Record;
use worker_state::{Snapshot, WorkerContext};

use gcache_runtime::clock::unix_ms;
use gcache_runtime::config::host_port;
use gcache_runtime::security::ClientCredentials;
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::task::join_all;

/// The maximum number of worker threads. More would only compete for CPU.
const MAX_WORKERS: usize = 4;

/// The open-loop rate that one worker sustains with headroom. Higher rates use more workers.
const RATE_PER_WORKER: f64 = 20_000.0;

/// The delay before the first request, which lets the workers start.
const START_DELAY: Duration = Duration::from_millis(50);

/// Snapshots per worker that may wait for the collector.
const MAX_QUEUED_SNAPSHOTS: usize = 4;

/// The maximum number of resolved addresses used per host.
const MAX_ADDRESSES: usize = 64;

/// How long the first connection may take.
const FIRST_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout of the initial proof and RESP `PING`. The run proceeds even if they time out.
const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// The inputs of a run.
pub struct Run {
    /// The targets, keys, pacing and duration.
    pub plan: Plan,
    /// The credentials for connections to the frontends.
    pub visitor: ClientCredentials,
    /// How slow and failed requests are handled.
    pub client: Client,
    /// Must have passed [`Workload::check`].
    pub workload: Workload,
    /// The origin to compare responses with afterwards.
    pub truth: Option<GroundTruth>,
    /// The destination of per-second statistics.
    pub timeline: Option<Timeline>,
    /// Ends the run early.
    pub shutdown: Shutdown,
}

impl Run {
    /// A run of plain reads, without retries, verification or a timeline.
    pub fn new(plan: Plan, visitor: ClientCredentials, shutdown: Shutdown) -> Self {
        Self {
            plan,
            visitor,
            client: Client::NoRetries,
            workload: Workload::default(),
            truth: None,
            timeline: None,
            shutdown,
        }
    }

    /// Runs the plan until it ends or shutdown begins.
    ///
    /// # Errors
    /// No frontend is reachable, or a worker cannot be started. Failed requests are not an error.
    pub async fn execute(self) -> anyhow::Result<Outcome> {
        let progress = Progress::new(self.plan.end());
        execute(self, progress).await
    }
}

/// Like [`Run::execute`], without a progress display.
async fn run_part(
    (plan, visitor): (Plan, ClientCredentials),
    shutdown: Shutdown,
) -> anyhow::Result<Report> {
    let run = Run::new(plan, visitor, shutdown);
    Ok(execute(run, Progress::silent()).await?.report)
}

/// Executes a run and shows its progress. Fails as [`Run::execute`] does.
async fn execute(run: Run, progress: Progress) -> anyhow::Result<Outcome> {
    let Run {
        plan,
        visitor,
        client,
        workload,
        truth,
        mut timeline,
        shutdown,
    } = run;
    let keys = Arc::new(Keys::new(&plan));
    let routes = routes(client, &plan, &visitor, &keys, truth.is_some()).await?;
    let digests = truth
        .as_ref()
        .map(|_| Arc::new(ResponseDigests::new(plan.keys)));
    let plan = Arc::new(plan);
    let workers = workers(&plan);
    let (snapshots, receiver) = mpsc::channel(workers * MAX_QUEUED_SNAPSHOTS);
    let context = WorkerContext {
        plan: Arc::clone(&plan),
        client,
        workload,
        keys: Arc::clone(&keys),
        routes: routes.into(),
        digests: digests.clone(),
        start: Instant::now() + START_DELAY,
        shutdown: shutdown.clone(),
        snapshots,
        number: 0,
        workers,
        wakeup: Arc::new(Notify::new()),
    };
    let start = context.start;
    let start_unix_ms = unix_ms() + START_DELAY.as_millis() as u64;
    if let Some(timeline) = &mut timeline {
        timeline.begin(start_unix_ms, client);
    }
    let threads = start_workers(context);
    let total = collect(receiver, workers, &progress, timeline.as_mut()).await;
    for result in threads.join_all().await {
        result.context("failed to start a load generator worker")?;
    }
    let interrupted = shutdown.has_begun();
    let planned_end = if interrupted {
        start
    } else {
        start + plan.end()
    };
    let end = total.last.map_or(planned_end, |last| last.max(planned_end));
    let measured = end.saturating_duration_since(start + plan.warmup);
    let mut report = Report::new(&plan, &total, measured, interrupted);
    report.timeline_failure = timeline.and_then(Timeline::failure);
    if let (Some(truth), Some(digests)) = (&truth, &digests) {
        report.verification = Some(verify::verify(truth, digests, &keys).await);
    }
    Ok(Outcome {
        report,
        failures: total.failure_counters.report(client, start_unix_ms),
        start_unix_ms,
        replica_reads: total.marks.get("replica"),
        marks: total.marks.clone(),
        workload,
        resp_errors: total.resp_errors,
    })
}

/// Writes a report or an [`Outcome`] to a JSON file atomically.
///
/// # Errors
/// The temporary file, `path` with the suffix `.tmp`, cannot be written or renamed.
pub fn save_json(report: &impl serde::Serialize, path: &Path) -> anyhow::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".tmp");
    std::fs::write(&temporary, report::json(report))
        .and_then(|()| std::fs::rename(&temporary, path))
        .with_context(|| format!("failed to write {}", path.display()))
}

fn workers(plan: &Plan) -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let useful = match plan.pacing {
        Pacing::Open {
            rate_per_second,
            max_connections,
            ..
        } => ((rate_per_second / RATE_PER_WORKER).ceil() as usize).min(max_connections),
        Pacing::Closed { connections } => connections,
    };
    useful.min(cores).clamp(1, MAX_WORKERS)
}

/// Starts a thread per worker and, in an open loop, a timer thread for each.
fn start_workers(context: WorkerContext) -> JoinSet<std::io::Result<()>> {
    let mut threads = JoinSet::new();
    for number in 0..context.workers {
        let context = WorkerContext {
            number,
            wakeup: Arc::new(Notify::new()),
            ..context.clone()
        };
        if let Pacing::Open {
            rate_per_second,
            arrivals,
            ..
        } = context.plan.pacing
        {
            let schedule = context.schedule(rate_per_second, arrivals);
            let (start, wakeup) = (context.start, Arc::clone(&context.wakeup));
            let shutdown = context.shutdown.clone();
            threads.spawn_blocking(move || {
                timer::notify_when_due(schedule, start, &wakeup, &shutdown);
                Ok(())
            });
        }
        threads.spawn_blocking(move || worker::run(context));
    }
    threads
}

/// Merges the workers' snapshots and reports each second, until all workers have exited.
async fn collect(
    mut receiver: mpsc::Receiver<Snapshot>,
    workers: usize,
    progress: &Progress,
    mut timeline: Option<&mut Timeline>,
) -> Record {
    let (mut total, mut rest) = (Record::new(), Record::new());
    // The seconds that some workers have not reported yet, starting with second `first`.
    let mut first = 1;
    let mut seconds: VecDeque<(usize, Record)> = VecDeque::new();
    while let Some(Snapshot { second, record }) = receiver.recv().await {
        total.add(&record);
        let Some(index) = second.and_then(|second| usize::try_from(second - first).ok()) else {
            rest.add(&record);
            continue;
        };
        while seconds.len() <= index {
            seconds.push_back((0, Record::new()));
        }
        seconds[index].0 += 1;
        seconds[index].1.add(&record);
        while let Some((_, last)) = seconds.pop_front_if(|(reported, _)| *reported == workers) {
            progress.report(first, &last, &total);
            if let Some(timeline) = &mut timeline {
                timeline.report(first, &last);
            }
            first += 1;
        }
    }
    progress.end();
    if let Some(timeline) = timeline {
        // The remaining seconds are incomplete, because some workers exited before reporting them.
        seconds.iter().for_each(|(_, partial)| rest.add(partial));
        timeline.end(&rest);
    }
    total
}

/// Returns a route to each reachable address of each URL, or to a URL's first address if none is reachable. Fails if no
/// URL is reachable. A failover client also keeps unreachable addresses, which may recover during the run.
async fn routes(
    client: Client,
    plan: &Plan,
    credentials: &ClientCredentials,
    keys: &Keys,
    hash_bodies: bool,
) -> anyhow::Result<Vec<Route>> {
    let mut routes = Vec::new();
    let mut connect_errors = Vec::new();
    for target in &plan.targets {
        let addresses = resolve(target).await?;
        let attempts = join_all(addresses.iter().map(async |address| {
            let stream = timeout(FIRST_CONNECT_TIMEOUT, TcpStream::connect(address)).await;
            match stream {
                Ok(Ok(_)) => Ok(*address),
                Ok(Err(error)) => Err(format!("{}: {error}", target.url)),
                Err(_) => {
                    let reason = format!("connection timed out after {FIRST_CONNECT_TIMEOUT:?}");
                    Err(format!("{}: {reason}", target.url))
                }
            }
        }))
        .await;
        let mut reachable: Vec<_> = attempts.iter().flatten().copied().collect();
        if reachable.is_empty() {
            connect_errors.extend(attempts.into_iter().find_map(Result::err));
            reachable.extend(addresses.first());
        }
        if client == Client::Failover {
            reachable = addresses;
        }
        let protocol = protocol(target, &plan.group, keys)?;
        let first = routes.len();
        routes.extend(reachable.into_iter().map(|address| Route {
            address,
            credentials: credentials.clone(),
            tls_name: target.is_tls.then(|| target.host.clone()),
            protocol: protocol.clone(),
            timeout: plan.timeout,
            hash_bodies,
        }));
        if let Ok(Some(error)) = timeout(PING_TIMEOUT, routes[first].proof_error()).await {
            bail!("{}: {error}", target.url);
        }
        if target.is_resp() {
            let is_other = timeout(PING_TIMEOUT, resp::is_other_protocol(&routes[first])).await;
            ensure!(
                is_other != Ok(true),
                "{} does not speak the Redis protocol: use the frontend's resp.port",
                target.url
            );
        }
    }
    if connect_errors.len() == plan.targets.len() {
        bail!(
            "failed to connect to any frontend: {}",
            connect_errors.join("; ")
        );
    }
    Ok(routes)
}

fn protocol(target: &Target, group: &str, keys: &Keys) -> anyhow::Result<Protocol> {
    if target.is_resp() {
        let group = group.to_owned();
        return Ok(Protocol::Resp { group });
    }
    let host = host_port(&target.host, target.port);
    Ok(Protocol::Http {
        host: HeaderValue::from_str(&host)
            .context("the --url host is not a valid Host header value")?,
        path_start: keys.path_start(target, group),
    })
}

async fn resolve(target: &Target) -> anyhow::Result<Vec<SocketAddr>> {
    let addresses = lookup_host((target.host.as_str(), target.port)).await;
    let addresses = addresses.with_context(|| format!("failed to resolve {}", target.url))?;
    let addresses: Vec<_> = addresses.take(MAX_ADDRESSES).collect();
    ensure!(
        !addresses.is_empty(),
        "{} resolved to no addresses",
        target.url
    );
    Ok(addresses)
}
