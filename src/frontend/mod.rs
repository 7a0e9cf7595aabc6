//! The frontend: a stateless HTTP server that knows which node owns a key and asks it.

mod budget;
mod follow;
mod gate;
mod http;
mod isolation;
mod nodes;
mod request;
mod route;
mod unread;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::net::TcpListener;
use tokio::sync::watch;

#[cfg(any(test, feature = "fuzz"))]
pub(crate) use self::http::fuzz;
use self::isolation::Isolation;
pub use self::request::{Access, TokenError};
use self::request::{Core, Protocol};
use crate::admin::{Probe, Readiness};
use crate::clock::Clock;
use crate::config::{Config, Seed};
use crate::discovery::Discovery;
use crate::http::{Limits, Port, serve};
use crate::ids::{Epoch, as_millis};
use crate::metrics::Registry;
use crate::net::{Caller, Cores};
use crate::overload::shares::Bounds;
use crate::ownership::borrowed::Room;
use crate::rpc::borrowing::Terms;
use crate::rpc::control_proto::Process;
use crate::rpc::pipeline::Settings;
use crate::security::{Front, Security};
use crate::shutdown::Shutdown;
use crate::topology::view::View;
use crate::trace::Tracer;

/// What a frontend is made of beside its configuration. The listener is bound by the caller.
pub struct Parts {
    /// For HTTP.
    pub listener: TcpListener,
    /// What serves its connections.
    pub cores: Cores,
    /// Where its views come from.
    pub views: Views,
    /// What it proves to nodes who it is with.
    pub security: Security,
    /// Which clients may ask for what, and what they are shown.
    pub entrance: Entrance,
    /// Where it counts.
    pub registry: Registry,
    /// The process's clock.
    pub clock: Clock,
    /// When to stop. Every task of the frontend belongs to it.
    pub shutdown: Shutdown,
}

/// What clients meet first. By default everybody is let in, in plain HTTP.
#[derive(Debug, Default)]
pub struct Entrance {
    /// Whose requests are answered.
    pub access: Access,
    /// The certificate of the port.
    pub front: Option<Front>,
}

/// A frontend that has been started.
pub struct Frontend {
    /// Whether it can serve.
    pub ready: Probe,
    /// Makes it unready, so that load balancers take note before it ends.
    pub drainer: Drainer,
}

/// Takes leave of a frontend's clients.
#[derive(Clone, Debug, Default)]
pub struct Drainer(Arc<AtomicBool>);

impl Drainer {
    /// Is unready from now on, and asks clients to leave, for as long as `delay`. Cancel-safe.
    pub async fn drain(self, delay: Duration) {
        if delay.is_zero() {
            return;
        }
        self.0.store(true, Ordering::Relaxed);
        tracing::info!(
            ?delay,
            "draining: reporting not ready and serving until load balancers notice"
        );
        tokio::time::sleep(delay).await;
    }
}

/// Where a frontend's views come from.
pub enum Views {
    /// From the caller that starts it: for tests of frontends that are behind.
    Given(watch::Receiver<Arc<View>>),
    /// From the nodes.
    Followed {
        /// Where nodes may be found.
        seeds: Vec<Seed>,
        /// What the frontend tells them of itself.
        own: Process,
    },
}

impl Views {
    /// The views, and the follower that is to be run for them.
    fn take(
        self,
        from: Caller,
        registry: &Registry,
        shutdown: &Shutdown,
    ) -> (Option<follow::Follower>, watch::Receiver<Arc<View>>) {
        match self {
            Self::Given(view) => (None, view),
            Self::Followed { seeds, own } => {
                let discovery = Discovery::start(seeds, from.address, registry, shutdown);
                let (follower, view) = follow::Follower::new(discovery, from, own);
                (Some(follower), view)
            }
        }
    }
}

/// The frontend as the caller of nodes.
fn caller(config: &Config, security: Security) -> Caller {
    Caller {
        security,
        address: config.process.address(),
        cluster: config.cluster.name.as_str().into(),
    }
}

/// Starts a frontend's tasks.
///
/// It is ready while it holds a view and reaches nodes that can serve, and until shutdown begins.
#[must_use]
pub fn start(config: &Config, parts: Parts) -> Frontend {
    start_with(config, parts, None)
}

/// As [`start`], and serves `dev_manifest` at [`DEV_PATH`](crate::admin::DEV_PATH).
pub(crate) fn start_with(config: &Config, parts: Parts, dev_manifest: Option<Bytes>) -> Frontend {
    let Parts {
        listener,
        cores,
        views,
        security,
        entrance,
        registry,
        clock,
        shutdown,
    } = parts;
    let caller = caller(config, security);
    let (follower, view) = views.take(caller.clone(), &registry, &shutdown);
    let stages = Stages::of(&shutdown);
    let process = nodes::Own {
        caller: caller.clone(),
        zone: config.process.zone().to_owned(),
    };
    let routings = nodes::follow(
        view,
        process,
        pipelines(config, &registry),
        registry.clone(),
        (cores.clone(), stages.pipelines.clone()),
    );
    let isolation = Isolation::start(routings.last(), caller, &shutdown);
    let discovery = follower.as_ref().map(follow::Follower::discovery);
    if let Some(follower) = follower {
        let following = follower.run(routings.last(), shutdown.clone());
        shutdown.spawn_critical("topology watcher", following);
    }
    let tracer = Tracer::start(config, "gcache-frontend", &registry);
    let drainer = Drainer::default();
    let probe = |discovery| {
        probe(
            routings.clone(),
            isolation.clone(),
            discovery,
            shutdown.clone(),
            drainer.clone(),
        )
    };
    // Clients are not told where nodes are looked for.
    let (ready, ready_for_clients) = (probe(discovery), probe(None));
    let shared = Shared {
        router: router(config, routings.last(), isolation, clock, &registry),
        ready: ready_for_clients,
        dev_manifest,
        tracer: tracer.clone(),
        guard: Arc::new(request::Guard::new(entrance.access, &registry, &shutdown)),
    };
    if let Some(front) = &entrance.front {
        front.keep(&shutdown);
    }
    let services = shared.services(config, &routings, &registry);
    let port = Port {
        listener,
        cores,
        limits: limits(config),
        front: entrance.front,
        connections: Protocol::Http.connections(&registry),
        is_draining: Arc::clone(&drainer.0),
    };
    let service = move |core: usize| services[core].clone();
    let serving = serve(port, stages.connections.clone(), service);
    stages.connections.spawn_critical("HTTP port", serving);
    let ending = stages.end(tracer, shutdown.clone(), config.process.shutdown_grace);
    shutdown.spawn_critical("frontend shutdown", ending);
    Frontend { ready, drainer }
}

/// What the services of all cores share.
struct Shared {
    router: route::Router,
    ready: Probe,
    dev_manifest: Option<Bytes>,
    tracer: Tracer,
    guard: Arc<request::Guard>,
}

impl Shared {
    /// The request core of each CPU core for one protocol, in the order of the CPU cores. Registers its metrics.
    fn cores(
        &self,
        protocol: Protocol,
        config: &Config,
        routings: &nodes::Routings,
        registry: &Registry,
    ) -> Vec<Arc<Core>> {
        let core = |routing| Core {
            router: self.router.on(routing),
            guard: Arc::clone(&self.guard),
            metrics: request::Metrics::register(registry, protocol),
            log: request::AccessLog::new(&config.frontend),
            tracer: self.tracer.clone(),
            limits: (&config.frontend).into(),
        };
        routings.all().map(core).map(Arc::new).collect()
    }

    /// The HTTP service of each core, in their order.
    fn services(
        &self,
        config: &Config,
        routings: &nodes::Routings,
        registry: &Registry,
    ) -> Vec<http::Door> {
        let cores = self.cores(Protocol::Http, config, routings, registry);
        cores[0].export_gauges(registry);
        let service = |core| http::Service {
            core,
            body_timeout: config.frontend.body_timeout,
            ready: Arc::clone(&self.ready),
            dev_manifest: self.dev_manifest.clone(),
        };
        cores
            .into_iter()
            .map(service)
            .map(Arc::new)
            .map(http::Door)
            .collect()
    }
}

/// The bounds of pipelines, and what they may borrow of their nodes together. What that takes is shown whenever somebody
/// scrapes.
fn pipelines(config: &Config, registry: &Registry) -> Settings {
    let room = Room::new(config.hot.memory.0);
    let gauge = registry.gauge("gcache_frontend_hot_bytes", &[]);
    let borrows = Terms {
        borrow_ms: u32::try_from(as_millis(config.hot.max_age)).unwrap_or(u32::MAX),
        room: room.clone(),
    };
    registry.on_scrape(move || {
        gauge.set(room.bytes() as f64);
        true
    });
    Settings {
        borrows,
        ..(&config.pipeline).into()
    }
}

/// What asks members for keys, within the bounds of the configuration.
fn router(
    config: &Config,
    routing: watch::Receiver<Arc<nodes::Routing>>,
    isolation: Isolation,
    clock: Clock,
    registry: &Registry,
) -> route::Router {
    let frontend = &config.frontend;
    let budget = budget::RetryBudget::new(frontend.retry_ratio, frontend.retry_floor_per_second);
    let waiting = Bounds {
        in_all: frontend.max_waiting,
        per_group: frontend.max_waiting_per_group,
    };
    let unread = unread::Unread::new(frontend.max_unread.0);
    let gate = gate::Gate::new(waiting, unread, registry);
    let borrows = !config.hot.max_age.is_zero();
    route::Router::new(routing, isolation, budget, gate, clock, borrows, registry)
}

/// The bounds of what clients hold open.
fn limits(config: &Config) -> Limits {
    let frontend = &config.frontend;
    Limits {
        max_connections: frontend.max_connections,
        header_timeout: frontend.header_timeout,
        idle_timeout: frontend.idle_timeout,
        write_timeout: frontend.write_timeout,
        max_header_bytes: usize::try_from(frontend.max_header_bytes.0).unwrap_or(usize::MAX),
    }
}

/// How long the collector may take to accept the last traces.
const TRACES_PATIENCE: Duration = Duration::from_secs(1);

/// What ends one after the other: a request that is being answered still needs its node.
struct Stages {
    connections: Shutdown,
    pipelines: Shutdown,
}

impl Stages {
    fn of(shutdown: &Shutdown) -> Self {
        Self {
            connections: shutdown.child(),
            pipelines: shutdown.apart(),
        }
    }

    async fn end(self, tracer: Tracer, shutdown: Shutdown, grace: Duration) {
        shutdown.begun().await;
        self.connections.finish(grace).await;
        self.pipelines.finish(grace).await;
        tracer.finish(TRACES_PATIENCE).await;
    }
}

fn probe(
    routings: nodes::Routings,
    isolation: Isolation,
    discovery: Option<Discovery>,
    shutdown: Shutdown,
    drainer: Drainer,
) -> Probe {
    Arc::new(move || {
        let mut readiness = Readiness::default();
        let stopping = shutdown.has_begun() || drainer.0.load(Ordering::Relaxed);
        readiness.check(
            "process",
            if stopping {
                Err("shutting down".into())
            } else {
                Ok(None)
            },
        );
        match discovery.as_ref().and_then(Discovery::heard) {
            None => {}
            Some(Ok(heard)) => readiness.check("seeds", Ok(Some(heard))),
            Some(Err(why)) => readiness.warn("seeds", why),
        }
        let view = routings.view();
        readiness.check(
            "topology",
            match view.epoch() {
                Epoch(0) => Err("not received yet".into()),
                epoch => Ok(Some(format!("epoch {epoch}"))),
            },
        );
        let (reach, is_judged) = routings.reach();
        let reach = reaches(reach, is_judged, isolation.is_isolated());
        readiness.check("nodes", reach.map(Some));
        if let Some(refusals) = routings.refusals() {
            readiness.warn("pipelines", refusals);
        }
        readiness
    })
}

/// The readiness check for nodes, given how many are reachable, of how many.
///
/// Only an isolated frontend is unready while it reaches a node. If most nodes or the origin are lost to all frontends,
/// they serve what they can: with all of them unready, an ALB fails open but ECS replaces them, and other load balancers
/// send them nothing.
fn reaches(
    (reachable, all): (usize, usize),
    is_judged: bool,
    is_isolated: bool,
) -> Result<String, String> {
    match reachable {
        // Else the first requests after a start would go to standbys without need.
        _ if !is_judged => Err(format!("connecting, {reachable} of {all} reachable")),
        0 => Err(format!("0 of {all} reachable")),
        some if is_isolated => Err(format!(
            "{some} of {all} reachable, and the origin is unreachable from there: probable network partition"
        )),
        some => Ok(format!("{some} of {all} reachable")),
    }
}

#[cfg(test)]
mod tests {
    use super::reaches;

    #[test]
    fn a_frontend_that_reaches_a_node_is_ready_unless_it_is_isolated() {
        for (reach, is_isolated, is_ready) in [
            ((3, 3), false, true),
            ((1, 3), false, true),
            ((1, 3), true, false),
            ((0, 3), false, false),
        ] {
            assert_eq!(
                reaches(reach, true, is_isolated).is_ok(),
                is_ready,
                "{reach:?}"
            );
            assert!(reaches(reach, false, is_isolated).is_err());
        }
    }
}
