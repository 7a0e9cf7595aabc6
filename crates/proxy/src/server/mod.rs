//! Accepts clients, runs their connections on worker threads, and drains them at shutdown.

mod advice;
mod authentication;
mod background;
mod client;
mod connection;
mod dialog;
mod failure;
mod feed;
mod limits;
mod listener;
mod login;
mod lookup;
mod metrics;
mod pooling;
pub(crate) mod report;
mod sessions;
mod silence;

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tokio_util::task::TaskTracker;

use self::advice::Advice;
use self::feed::Feed;
use self::limits::Limits;
pub use self::listener::UnixSocket;
use self::metrics::Metrics;
pub use self::pooling::PoolOptions;
use self::pooling::Pooler;
use self::sessions::Sessions;
use crate::client::flights::Flights;
use crate::client::pool::{Cache, CacheOptions};
use crate::policy::local::Local;
use crate::policy::{Context, Shared};
use crate::store::Store;
use gcache_postgres::Upstream;
use gcache_runtime::admin::{Probe, Readiness};
use gcache_runtime::metrics::Registry;
use gcache_runtime::net::{Cores, open_file_limit};
use gcache_runtime::security::FrontendTls;
use gcache_runtime::shutdown::Shutdown;

/// What a proxy is started with.
pub struct ProxyContext {
    /// Accepts the application's TCP connections.
    pub listener: TcpListener,
    /// A Unix socket on which to accept clients as well.
    pub socket: Option<UnixSocket>,
    /// The certificate for clients. Without one, only those on loopback can log in.
    pub tls: Option<FrontendTls>,
    /// `None` if each client has a new server connection.
    pub pool: Option<PoolOptions>,
    /// The PostgreSQL server to which sessions are relayed.
    pub upstream: Upstream,
    /// Whether to run repeated reads as prepared statements.
    pub is_preparing: bool,
    /// Where and how to look up results. `None` without a group.
    pub cache: Option<Arc<CacheOptions>>,
    /// The memory for replies. With 0, or without a group, the proxy has no store.
    pub store_bytes: usize,
    /// Replaces the measured time of a hit in the choice of reads to look up.
    pub threshold: Option<Duration>,
    /// Whether to compare results instead of serving them.
    pub is_verifying: bool,
    /// The threads that run sessions, with one worker on each.
    pub cores: Cores,
    /// Where the proxy registers its metrics.
    pub registry: Registry,
    /// Supervises and stops the proxy's tasks.
    pub shutdown: Shutdown,
}

/// A running proxy.
pub struct Proxy {
    workers: Vec<Arc<Worker>>,
    /// Fails only during shutdown, because a proxy without gcache still relays.
    pub ready: Probe,
}

/// What all threads share.
struct State {
    /// Where the proxy listens.
    address: SocketAddr,
    limits: Limits,
    session_permits: Arc<Semaphore>,
    tls: Option<FrontendTls>,
    pooler: Option<Arc<Pooler>>,
    advice: Mutex<Advice>,
    upstream: Upstream,
    started_at: Instant,
    shared: Shared,
    feed: Feed,
    flights: Arc<Flights>,
    /// The costs and usage of each worker.
    locals: Vec<Arc<Mutex<Local>>>,
    sessions: Sessions,
    metrics: Metrics,
    cache_problem: Mutex<Option<String>>,
    upstream_problem: Mutex<Option<String>>,
}

impl State {
    fn readiness(&self) -> Readiness {
        let mut readiness = Readiness::default();
        let is_open = !self.sessions.is_draining();
        readiness.check(
            "port",
            is_open
                .then_some(None)
                .ok_or_else(|| "shutting down".to_owned()),
        );
        for (name, problem) in [
            ("cache", &self.cache_problem),
            ("upstream", &self.upstream_problem),
        ]
        .into_iter()
        .skip(usize::from(self.shared.is_alone))
        {
            match problem.lock().clone() {
                Some(problem) => readiness.warn(name, problem),
                None => readiness.check(name, Ok(None)),
            }
        }
        match self.tls.as_ref().map(FrontendTls::problem) {
            Some(Some(problem)) => readiness.warn("certificate", problem),
            Some(None) => readiness.check("certificate", Ok(None)),
            None => {}
        }
        readiness
    }

    fn set_upstream_problem(&self, problem: Option<&String>) {
        let mut known = self.upstream_problem.lock();
        if known.as_ref() != problem {
            if let Some(reason) = problem {
                tracing::warn!(reason, "failed to connect to PostgreSQL");
            }
            *known = problem.cloned();
        }
    }
}

/// One thread, with its clients and its connections to gcache.
struct Worker {
    state: Arc<State>,
    local: Arc<Mutex<Local>>,
    cache: Option<Cache>,
    shutdown: Shutdown,
    clients: TaskTracker,
}

impl Worker {
    /// Handles one event of a connection. It locks only this worker's own state.
    fn with_context<T>(&self, handle: impl FnOnce(&mut Context<'_>) -> T) -> T {
        handle(&mut Context {
            shared: &self.state.shared,
            local: &mut self.local.lock(),
            now: self.state.started_at.elapsed(),
        })
    }

    /// Runs a task on this thread until it ends, or the process stops.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.shutdown.spawn(task);
    }

    /// The same for a task that a shutdown waits for.
    fn spawn_client(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn(self.clients.track_future(task));
    }
}

/// Takes the number of threads that connect to gcache.
fn limits(threads: usize) -> Limits {
    let file_limit = open_file_limit();
    let open_files = std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
    let limits = Limits::new(file_limit.saturating_sub(open_files), threads);
    if limits.lacks_files() {
        tracing::info!(
            file_limit,
            max_clients = limits.sessions,
            "the open file limit (ulimit -n) restricts the number of clients"
        );
    }
    limits
}

/// Starts accepting clients. Their tasks end with `context.cores`.
pub fn spawn(context: ProxyContext) -> Proxy {
    let limits = limits(context.cores.count() + 1);
    let pooler = context.pool.map(|options| {
        let size = options.size.min(limits.sessions);
        Pooler::new(PoolOptions { size, ..options }, &context.registry)
    });
    let state = Arc::new(State {
        address: (context.listener.local_addr()).unwrap_or((Ipv4Addr::LOCALHOST, 0).into()),
        limits,
        session_permits: Arc::new(Semaphore::new(limits.sessions)),
        tls: context.tls,
        pooler: pooler.clone(),
        advice: Mutex::default(),
        upstream: context.upstream,
        started_at: Instant::now(),
        shared: Shared {
            is_alone: context.cache.is_none(),
            preparation: context.is_preparing.then(Default::default),
            store: (context.cache.is_some() && context.store_bytes > 0)
                .then(|| Store::new(context.store_bytes, rand::random())),
            threshold: context.threshold,
            is_verifying: context.is_verifying,
            ..Shared::default()
        },
        feed: Feed::default(),
        flights: Arc::default(),
        locals: context.cores.iter().map(|_| Arc::default()).collect(),
        sessions: Sessions::default(),
        metrics: Metrics::new(&context.registry, context.cache.is_some()),
        cache_problem: Mutex::new(Some("not yet contacted".to_owned())),
        upstream_problem: Mutex::default(),
    });
    metrics::export(&state, &context.registry);
    let worker = |shutdown, local| {
        Arc::new(Worker {
            state: Arc::clone(&state),
            local,
            cache: (context.cache.clone()).map(|it| Cache::new(it, limits.lookups)),
            shutdown,
            clients: TaskTracker::new(),
        })
    };
    let shutdown = &context.shutdown;
    let workers: Vec<_> = (context.cores.iter().zip(&state.locals))
        .map(|(core, local)| worker(core.of(&shutdown.apart()), Arc::clone(local)))
        .collect();
    if let Some(options) = context.cache.clone() {
        let watcher = worker(shutdown.clone(), Arc::default());
        if state.shared.store.is_some() {
            shutdown.spawn_critical_loop("feed", feed::follow(Arc::clone(&watcher)));
        }
        shutdown.spawn_critical_loop("gcache watcher", background::watch(watcher, options));
    }
    if let Some(pooler) = pooler {
        shutdown.spawn_critical_loop("pool", pooler.keep());
    }
    let accept = listener::accept(context.listener, context.socket, workers.clone(), limits);
    shutdown.spawn_critical_loop("PostgreSQL port", accept);
    let ready = Arc::new(move || state.readiness());
    Proxy { workers, ready }
}

impl Proxy {
    /// Refuses new sessions, and closes each open one once it is between transactions. Returns how many remain after
    /// `grace`. Cancel requests are still accepted.
    pub async fn drain(&self, grace: Duration) -> usize {
        let Some(first) = self.workers.first() else {
            return 0;
        };
        first.state.sessions.drain();
        first.state.pooler.iter().for_each(Pooler::drain);
        let closed = async {
            for worker in &self.workers {
                worker.clients.close();
                worker.clients.wait().await;
            }
        };
        let _remaining = timeout(grace, closed).await;
        background::report(first, &mut BTreeSet::new()).await;
        self.workers.iter().map(|it| it.clients.len()).sum()
    }
}
