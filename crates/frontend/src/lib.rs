//! The frontend: a stateless HTTP and RESP server that routes each key to the node that owns it.

#![cfg_attr(not(test), warn(clippy::too_many_lines))]

mod http;
mod isolation;
mod nodes;
mod offers;
mod payoff;
mod ports;
mod request;
mod resp;
mod response_budget;
mod route;
mod seeds;
mod statement_costs;
mod syncs;
mod topology_watcher;
mod usage;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::Instant;

#[cfg(any(test, feature = "testing"))]
pub use self::http::fuzz;
use self::isolation::Isolation;
use self::nodes::Routings;
use self::ports::Ports;
pub use self::request::{Access, TokenError};
#[cfg(any(test, feature = "testing"))]
pub use self::resp::fuzz as resp_fuzz;
use self::seeds::Seeds;
use self::topology_watcher::TopologyWatcher;
use gcache_core::topology::view::View;
use gcache_rpc::control_proto::Process;
use gcache_rpc::near_cache::lease::NearCache;
use gcache_rpc::pipeline::local::LocalNode;
use gcache_runtime::admin::{Probe, Readiness, export_readiness, with_checks};
use gcache_runtime::clock::Clock;
use gcache_runtime::config::{RuntimeConfig, Seed};
use gcache_runtime::discovery::Discovery;
use gcache_runtime::metrics::Registry;
use gcache_runtime::net::{Caller, Cores};
use gcache_runtime::security::{FrontendTls, Security};
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::trace::Tracer;
use gcache_types::ids::Epoch;
use gcache_types::overload::permits::PermitLimits;

/// The runtime dependencies of a frontend.
pub struct FrontendContext {
    /// The HTTP listener, bound by the caller.
    pub listener: TcpListener,
    /// The runtimes that serve connections.
    pub cores: Cores,
    /// The source of topology views.
    pub views: Views,
    /// The mTLS credentials for connections to nodes.
    pub security: Security,
    /// Client authorization and TLS.
    pub entrance: ClientSecurity,
    /// The metrics registry.
    pub registry: Registry,
    /// The process's clock.
    pub clock: Clock,
    /// The shutdown token, which owns every task of the frontend.
    pub shutdown: Shutdown,
    /// The bound listener for the Redis protocol, if that is enabled.
    pub resp: Option<TcpListener>,
    /// The body of `/dev.json`, which only `gcache dev` serves.
    pub dev_manifest: Option<bytes::Bytes>,
    /// The node of this process, which is then called in memory.
    pub local_node: Option<LocalNode>,
    /// Whether the rest of the process can serve its groups. Until it first can, the client port reports not ready.
    pub startup: Option<Startup>,
}

/// A frontend that has been started.
pub struct Frontend {
    /// The readiness probe.
    pub ready: Probe,
    /// Drains the frontend, so that load balancers remove it before it stops.
    pub drainer: Drainer,
}

/// Drains a frontend's client connections before shutdown.
#[derive(Clone, Debug, Default)]
pub struct Drainer {
    is_draining: Arc<AtomicBool>,
    /// The end of the drain, once it has begun.
    end: watch::Sender<Option<Instant>>,
}

impl Drainer {
    /// Reports unready from now on, starts closing client connections gracefully, and waits for `delay`. Cancel-safe.
    pub async fn drain(self, delay: Duration) {
        if delay.is_zero() {
            return;
        }
        self.is_draining.store(true, Ordering::Relaxed);
        self.end.send_replace(Instant::now().checked_add(delay));
        tracing::info!(
            ?delay,
            "draining: reporting not ready and serving until load balancers notice"
        );
        tokio::time::sleep(delay).await;
    }
}

/// The source of a frontend's topology views.
pub enum Views {
    /// Supplied by the caller, for tests of frontends with an outdated view.
    Given(watch::Receiver<Arc<View>>),
    /// Streamed from the nodes.
    Followed {
        /// The seeds for node discovery.
        seeds: Vec<Seed>,
        /// The description of this frontend that is sent to the nodes.
        own: Process,
    },
}

impl Views {
    /// Returns the watcher that the caller must run, if any, and the receiver of the views.
    fn take(
        self,
        caller: Caller,
        registry: &Registry,
        shutdown: &Shutdown,
    ) -> (Option<TopologyWatcher>, watch::Receiver<Arc<View>>) {
        match self {
            Self::Given(view) => (None, view),
            Self::Followed {
                seeds,
                own: process,
            } => {
                let discovery = Discovery::start(seeds, caller.address, registry, shutdown);
                let (watcher, view) = TopologyWatcher::new(discovery, caller, process, registry);
                (Some(watcher), view)
            }
        }
    }
}

/// The identity that the frontend uses in RPCs to nodes.
fn caller(config: &RuntimeConfig, security: Security) -> Caller {
    Caller {
        security,
        address: config.process.address(),
        cluster: config.cluster.name.as_str().into(),
    }
}

/// Starts a frontend's tasks.
///
/// The frontend is ready while it has a view and can reach nodes that serve requests, until shutdown begins.
pub fn spawn(config: &RuntimeConfig, context: FrontendContext) -> Frontend {
    let FrontendContext {
        resp,
        dev_manifest,
        local_node,
        startup,
        listener,
        cores,
        views,
        security,
        entrance,
        registry,
        clock,
        shutdown,
    } = context;
    let caller = caller(config, security);
    let (watcher, view) = views.take(caller.clone(), &registry, &shutdown);
    let stages = Stages::new(&shutdown);
    let near_cache = Arc::new(NearCache::new(&config.hot, clock, &registry));
    export_memory(&near_cache, &registry);
    let process = nodes::LocalProcess {
        caller: caller.clone(),
        zone: config.process.zone().to_owned(),
        near_cache: Arc::clone(&near_cache),
        node: local_node,
    };
    let routings = nodes::start(
        view,
        process,
        (&config.pipeline).into(),
        registry.clone(),
        (cores.clone(), stages.pipelines.clone()),
    );
    let isolation = Isolation::start(routings.last(), caller.clone(), &shutdown);
    let seeds = watcher.map(|it| start_watcher(it, routings.last(), &shutdown));
    let tracer = Tracer::spawn(config, "gcache-frontend", &registry);
    let drainer = Drainer::default();
    let probe = |seeds| {
        let (routings, isolation) = (routings.clone(), isolation.clone());
        let (shutdown, drainer) = (shutdown.clone(), drainer.clone());
        probe(routings, isolation, seeds, shutdown, drainer)
    };
    // The client-facing probe must not reveal the seeds.
    let (ready, ready_for_clients) = (probe(seeds), startup_gate(probe(None), startup, &routings));
    let isolations = isolation.onsets();
    let router = router(config, routings.last(), isolation, near_cache, &registry);
    router.start_tasks(&caller, &shutdown);
    let ports = Ports {
        config,
        registry: &registry,
        routings: &routings,
        isolations,
        router,
        guard: Arc::new(request::Guard::new(entrance.access, &registry, &shutdown)),
        syncs: Arc::new(syncs::Syncs::new(caller.clone())),
        reports: usage::Reports::start(routings.last(), caller, &shutdown),
        tracer: &tracer,
        ready: ready_for_clients,
        drainer: &drainer,
        front: entrance.front,
        cores,
        shutdown: &stages.connections,
    };
    let checks = ports.serve(listener, resp, dev_manifest);
    let ready = with_checks(ready, move |readiness| checks.report(readiness));
    export_readiness(&ready, &registry);
    let shutdown_task = stages.end(tracer, shutdown.clone(), config.process.shutdown_grace);
    shutdown.spawn_critical("frontend shutdown", shutdown_task);
    Frontend { ready, drainer }
}

fn start_watcher(
    watcher: TopologyWatcher,
    routing: watch::Receiver<Arc<nodes::Routing>>,
    shutdown: &Shutdown,
) -> Seeds {
    let seeds = watcher.seeds();
    shutdown.spawn_critical("topology watcher", watcher.run(routing, shutdown.clone()));
    seeds
}

/// Exports the memory of the near cache for as long as it exists.
fn export_memory(near_cache: &Arc<NearCache>, registry: &Registry) {
    let near_cache = Arc::downgrade(near_cache);
    let gauge = registry.gauge("gcache_frontend_hot_bytes", &[]);
    registry.on_scrape(move || {
        let Some(near_cache) = near_cache.upgrade() else {
            return false;
        };
        gauge.set(near_cache.bytes() as f64);
        true
    });
}

/// Builds the router with the configured limits.
fn router(
    config: &RuntimeConfig,
    routing: watch::Receiver<Arc<nodes::Routing>>,
    isolation: Isolation,
    near_cache: Arc<NearCache>,
    registry: &Registry,
) -> route::Router {
    let frontend = &config.frontend;
    let budget = route::RetryBudget::new(frontend.retry_ratio, frontend.retry_floor_per_second);
    let limits = PermitLimits {
        in_all: frontend.max_waiting,
        per_group: frontend.max_waiting_per_group,
    };
    let response_budget = response_budget::ResponseBudget::new(frontend.max_unread.0);
    let gate = route::Gate::new(limits, response_budget, registry);
    route::Router::new(routing, isolation, budget, gate, near_cache, registry)
}

/// The timeout for flushing traces to the collector at shutdown.
const TRACE_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The shutdown stages, in order. Pipelines close last, because requests in flight still need them.
struct Stages {
    connections: Shutdown,
    pipelines: Shutdown,
}

impl Stages {
    fn new(shutdown: &Shutdown) -> Self {
        Self {
            connections: shutdown.child(),
            pipelines: shutdown.apart(),
        }
    }

    async fn end(self, tracer: Tracer, shutdown: Shutdown, grace: Duration) {
        shutdown.begun().await;
        self.connections.finish(grace).await;
        self.pipelines.finish(grace).await;
        tracer.finish(TRACE_FLUSH_TIMEOUT).await;
    }
}

fn probe(
    routings: nodes::Routings,
    isolation: Isolation,
    seeds: Option<Seeds>,
    shutdown: Shutdown,
    drainer: Drainer,
) -> Probe {
    Arc::new(move || {
        let mut readiness = Readiness::default();
        let stopping = shutdown.has_begun() || drainer.is_draining.load(Ordering::Relaxed);
        readiness.check(
            "process",
            if stopping {
                Err("shutting down".into())
            } else {
                Ok(None)
            },
        );
        if let Some(seeds) = &seeds {
            seeds.report(&mut readiness);
        }
        let view = routings.view();
        readiness.check(
            "topology",
            match view.epoch() {
                Epoch(0) => Err("not received yet".into()),
                epoch => Ok(Some(format!("epoch {epoch}"))),
            },
        );
        let (reachability, all_probed) = routings.reachability();
        let reachability = check_nodes(reachability, all_probed, isolation.is_isolated());
        readiness.check("nodes", reachability.map(Some));
        if let Some(refusals) = routings.refusals() {
            readiness.warn("pipelines", refusals);
        }
        readiness
    })
}

/// The readiness check for nodes, given the reachable and total member counts.
///
/// A frontend that reaches any node is unready only if it is isolated. If all frontends lose most nodes or the origin,
/// they stay ready and serve the requests that they still can. If all became unready, an ALB would fail open but ECS
/// would replace them, and other load balancers would send them no traffic.
fn check_nodes(
    (reachable, total): (usize, usize),
    all_probed: bool,
    is_isolated: bool,
) -> Result<String, String> {
    match reachable {
        // Otherwise the first requests after startup would fail over to standbys unnecessarily.
        _ if !all_probed => Err(format!("connecting, {reachable} of {total} reachable")),
        0 => Err(format!("0 of {total} reachable")),
        count if is_isolated => Err(format!(
            "{count} of {total} reachable, and the origin is unreachable from there: probable network partition"
        )),
        count => Ok(format!("{count} of {total} reachable")),
    }
}

/// Client-facing security. The default is plain HTTP without authentication.
#[derive(Debug, Default)]
pub struct ClientSecurity {
    /// The tokens, and the operations that require one.
    pub access: Access,
    /// The TLS certificate of the client ports.
    pub front: Option<FrontendTls>,
}

/// Whether the process has started, given the frontend's view. Keeps the client port's `/health` from passing before
/// the groups of `gcache dev` or `gcache serve` can be read.
pub type Startup = Box<dyn Fn(&View) -> bool + Send + Sync>;

/// Makes `probe` fail until `startup` has held once. A later problem of the process's node must not take its frontend
/// out of a load balancer.
fn startup_gate(probe: Probe, startup: Option<Startup>, routings: &Routings) -> Probe {
    let Some(startup) = startup else {
        return probe;
    };
    let (routings, has_started) = (routings.clone(), AtomicBool::new(false));
    with_checks(probe, move |readiness| {
        if has_started.load(Ordering::Relaxed) || startup(&routings.view()) {
            has_started.store(true, Ordering::Relaxed);
        } else {
            readiness.check("groups", Err("the process is starting".into()));
        }
    })
}

#[cfg(test)]
mod tests {
    use super::check_nodes;

    #[test]
    fn a_frontend_that_reaches_a_node_is_ready_unless_it_is_isolated() {
        for (reachability, is_isolated, is_ready) in [
            ((3, 3), false, true),
            ((1, 3), false, true),
            ((1, 3), true, false),
            ((0, 3), false, false),
        ] {
            assert_eq!(
                check_nodes(reachability, true, is_isolated).is_ok(),
                is_ready,
                "{reachability:?}"
            );
            assert!(check_nodes(reachability, false, is_isolated).is_err());
        }
    }
}
