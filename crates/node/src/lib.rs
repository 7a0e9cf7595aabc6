//! The node role: owns partitions, caches their values in memory, and loads misses from the origin.

#![cfg_attr(not(test), warn(clippy::too_many_lines))]

mod admin;
mod changes;
pub mod control;
mod control_state;
mod diagnostics;
mod leader;
mod load_probe;
mod maintenance;
mod member;
mod moves;
mod near_cache;
mod port;
mod request;
mod settings;
mod state;
#[cfg(test)]
mod tests;
mod topology_source;

use std::sync::Arc;

use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::watch;

use self::control_state::ControlState;
use self::diagnostics::{explain, inspect, metrics};
use self::maintenance::{compact, groups, pool_maintenance, sweep, view_watcher};
use self::port::{Services, Stages, serve};
use self::request::service::StartupGate;
use self::request::{loader, read, service};
use self::settings::{
    cache_limits, loader_settings, max_message, near_cache_settings, read_settings,
    service_settings,
};
use self::state::change_tracker::ChangeTracker;
use self::state::{LocalId, fencing};
pub use self::topology_source::TopologySource;
use gcache_core::cache::Cache;
use gcache_core::topology::view::View;
use gcache_postgres::{Backend, Loading};
use gcache_rpc::pipeline::local::LocalService;
use gcache_rpc::pipeline::unsent::Unsent;
use gcache_runtime::admin::{Probe, Targets, export_readiness};
use gcache_runtime::clock::Clock;
use gcache_runtime::config::{NodeAddress, RuntimeConfig};
use gcache_runtime::machine::heap::Heap;
use gcache_runtime::metrics::Registry;
use gcache_runtime::net::Cores;
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::task::{self, boxed};

/// The resources that a node needs in addition to its configuration. The caller binds the listener.
pub struct NodeContext {
    /// The source of the member ID and the view.
    pub place: TopologySource,
    /// The bound listener of the gRPC server.
    pub listener: TcpListener,
    /// The runtimes that serve connections. Everything else, including loads and moves, runs on the runtime that starts
    /// the node.
    pub cores: Cores,
    /// The origin that values are loaded from.
    pub origin: Arc<dyn Backend>,
    /// The registry of the node's metrics.
    pub registry: Registry,
    /// The process's clock.
    pub clock: Clock,
    /// The signal to stop. Every task of the node is tied to it.
    pub shutdown: Shutdown,
    /// The seeds, if `cluster.bootstrap_expect` is set.
    pub initial_members: Option<Vec<NodeAddress>>,
    /// Whether all members use the same `cores`, so that draining a slow one cannot help.
    pub shares_cores: bool,
}

/// Handles to a running node.
pub struct Node {
    /// The readiness probe.
    pub ready: Probe,
    /// Triggers a graceful leave before shutdown.
    pub leaver: member::LeaveHandle,
    /// Lists the cluster's processes for Prometheus; `None` with a fixed view.
    pub targets: Option<Targets>,
}

/// Starts a node's tasks. Also returns the service for a frontend in the same process.
///
/// The node is ready from the time it first becomes `up` until shutdown begins. A failing group or origin is reported
/// by the probe, but does not make the node unready, because other groups are still served.
pub fn spawn(config: &RuntimeConfig, context: NodeContext) -> (Node, Arc<dyn LocalService>) {
    let NodeContext {
        initial_members,
        place,
        listener,
        cores,
        origin,
        registry,
        clock,
        shutdown,
        shares_cores,
    } = context;
    // Transferred entries can be older than this process, and keep their age.
    let clock = clock.advanced_by(gcache_core::cache::LIFETIME_MAX_MS);
    let stages = Stages::new(config, &registry, &shutdown);
    let shutdown = shutdown.on(&Handle::current());
    let inspector = inspect::Inspector::new(Arc::clone(&origin), config);
    let (control, control_state) =
        place.start(initial_members, clock, &registry, &shutdown, inspector);
    let (me, view) = (control_state.me.clone(), control_state.view.clone());
    let server_context = (&registry, control_state.from.security.clone());
    let shared = DataPlaneContext {
        config,
        origin: &origin,
        cores: &cores,
        registry: &registry,
        clock,
        shutdown: &shutdown,
    };
    if !shares_cores && config.node.drain_if_starved {
        load_probe::start(&control_state, &cores, &shutdown);
    }
    let services = data_plane(control_state, control.as_ref(), &stages, &shared);
    let (changes, local) = (services.changes.clone(), Arc::new(services.cache.clone()));
    let serving = serve(
        (listener, cores.clone()),
        services,
        (config, server_context),
        &stages.pipelines,
    );
    let server = task::spawn(stages.pipelines.supervise("gRPC port", serving));
    let unusable = check_groups(me, view.clone(), startup_gate(control.as_ref()), &shared);
    let ending = stages.shut_down(server, shutdown.clone(), config.process.shutdown_grace);
    shutdown.spawn_critical("node shutdown", ending);
    let leave_handle = control.as_ref().map(control::Service::leaver);
    let ready = changes.extend_probe(admin::probe(
        origin,
        view,
        unusable,
        control.clone(),
        shutdown,
    ));
    export_readiness(&ready, &registry);
    let node = Node {
        leaver: leave_handle.unwrap_or_else(member::LeaveHandle::noop),
        targets: admin::targets(control.as_ref(), config),
        ready,
    };
    (node, local)
}

/// Dependencies shared by the data plane's components.
#[derive(Clone, Copy)]
struct DataPlaneContext<'a> {
    config: &'a RuntimeConfig,
    origin: &'a Arc<dyn Backend>,
    cores: &'a Cores,
    registry: &'a Registry,
    clock: Clock,
    shutdown: &'a Shutdown,
}

/// Starts the cache and its tasks, and returns their gRPC services.
fn data_plane(
    control_state: ControlState,
    control: Option<&control::Service>,
    stages: &Stages,
    shared: &DataPlaneContext<'_>,
) -> Services {
    let DataPlaneContext {
        config,
        origin,
        cores,
        registry,
        clock,
        shutdown,
        ..
    } = *shared;
    let (me, view) = (control_state.me.clone(), control_state.view.clone());
    let cache = Cache::new(cache_limits(config));
    let ownership = fencing::Ownership::new(
        control_state.me.clone(),
        control_state.view.clone(),
        control_state.node_lease.clone(),
        clock,
    );
    let loading: Arc<dyn Loading> = origin.clone();
    let fencing = fencing::Fencing::start(&loading, ownership, registry, shutdown);
    let moves = moves(&control_state, &cache, &fencing, shared);
    let unsent = unsent(config, registry);
    let tracker = ChangeTracker::new(clock);
    let revalidator = loader::Revalidator::new(&control_state, &cache, &tracker);
    let loader = loader::Loader::new(
        (loading, fencing),
        view.clone(),
        clock,
        loader_settings(config),
        (registry, unsent.clone()),
        stages.loads.clone(),
        (moves.clone(), Some(revalidator)),
    );
    let reads = metrics::ReadMetrics::register(registry);
    let recorders = (registry, (reads.clone(), loader.clone()));
    let (gate, spawner) = (control_state.gate.clone(), (cores, shutdown));
    sweep(&control_state, (&cache, clock), config, recorders, spawner);
    let epoch = view.borrow().epoch();
    let trackers = near_cache::Trackers::new(near_cache_settings(config), epoch, clock, registry);
    let caches = (cache.clone(), trackers.clone());
    let explainer = explain::Explainer::new(me.clone(), caches.clone(), view.clone(), clock);
    let state = read::NodeState {
        me,
        node_lease: control_state.node_lease.clone(),
        trackers,
        changes: tracker.clone(),
    };
    let settings = read_settings(config);
    let path = read::ReadPath::new(state, cache.clone(), loader, view, clock, settings, reads);
    let leases = lease_service(&control_state, &path, tracker.clone(), stages);
    let changes = follow_changes(&control_state, control, &path, cache, tracker, shared);
    watch_views(control_state, moves.clone(), caches, spawner);
    let service = service::Service::new(
        gate,
        path,
        (service_settings(config), unsent),
        (
            metrics::BatchMetrics::register(registry),
            stages.tracer.clone(),
        ),
        stages.pipelines.clone(),
        explainer,
        moves,
    );
    Services {
        cache: service.gated_by(startup_gate(control)),
        control: control.cloned(),
        changes,
        leases,
    }
}

/// The service for the near caches of frontends. Its streams end with the pipelines.
fn lease_service(
    control_state: &ControlState,
    path: &read::ReadPath,
    changes: ChangeTracker,
    stages: &Stages,
) -> near_cache::LeaseService {
    let trackers = path.trackers().clone();
    let validity = near_cache::ValiditySource::new(trackers.clone(), control_state, changes);
    near_cache::LeaseService::new(
        control_state.gate.clone(),
        trackers,
        validity,
        stages.pipelines.clone(),
    )
}

/// Starts the tasks that invalidate followed groups. A node with a fixed view is never the reader.
fn follow_changes(
    control_state: &ControlState,
    control: Option<&control::Service>,
    path: &read::ReadPath,
    cache: Cache,
    tracker: ChangeTracker,
    shared: &DataPlaneContext<'_>,
) -> changes::Service {
    let hub = changes::Hub::new();
    if let Some(control) = control {
        let context = changes::roles::RolesContext {
            proposer: control.proposer(),
            views: control_state.view.clone(),
            origin: shared.origin.clone(),
            tracker: tracker.clone(),
            hub: hub.clone(),
            clock: shared.clock,
        };
        changes::roles::start(context, shared.config, shared.registry, shared.shutdown);
    } else {
        topology_source::cover_fixed_view(
            tracker.coverage(),
            &control_state.view.borrow(),
            shared.clock.now(),
        );
    }
    let context = changes::link::LinkContext {
        me: control_state.me.clone(),
        view: control_state.view.clone(),
        from: control_state.from.clone(),
        gate: control_state.gate.clone(),
        tracker,
        hub,
        path: path.clone(),
        cache,
        origin: Arc::clone(shared.origin),
        clock: shared.clock,
    };
    changes::link::start(context, shared.config, shared.registry, shared.shutdown)
}

/// Creates the state for partition moves; `None` with a fixed view.
fn moves(
    control_state: &ControlState,
    cache: &Cache,
    fencing: &fencing::Fencing,
    shared: &DataPlaneContext<'_>,
) -> Option<moves::Moves> {
    let DataPlaneContext {
        config,
        cores,
        registry,
        clock,
        shutdown,
        ..
    } = *shared;
    let context = moves::MovesContext {
        me: control_state.me.clone(),
        cache: cache.clone(),
        view: control_state.view.clone(),
        clock,
        renewer: Arc::clone(control_state.renewer.as_ref()?),
        from: control_state.from.clone(),
        settings: moves::Settings {
            max_rate: config.transfer.max_rate.0,
            max_message: max_message(config) / 2,
        },
        shutdown: shutdown.clone(),
        runtimes: cores.everywhere(shutdown),
        fencing: fencing.clone(),
    };
    Some(moves::Moves::new(context, registry))
}

/// Starts the expiry and compaction tasks.
fn sweep(
    control_state: &ControlState,
    (cache, clock): (&Cache, Clock),
    config: &RuntimeConfig,
    group_metrics: (&Registry, (metrics::ReadMetrics, loader::Loader)),
    (cores, shutdown): (&Cores, &Shutdown),
) {
    let context = (cores.everywhere(shutdown), group_metrics.0.clone());
    let compacting = compact::run(cache.clone(), Heap::read, context, shutdown.clone());
    shutdown.spawn_critical("cache compactor", compacting);
    let sweeper = sweep::Sweeper::new(control_state, cache, clock, config, group_metrics);
    let sweeping = sweeper.run(config.node.sweep_interval, shutdown.clone());
    shutdown.spawn_critical("sweeper", sweeping);
}

/// Starts the task that applies new views.
fn watch_views(
    control_state: ControlState,
    moves: Option<moves::Moves>,
    caches: (Cache, near_cache::Trackers),
    (cores, shutdown): (&Cores, &Shutdown),
) {
    let runtimes = cores.everywhere(shutdown);
    let watching =
        view_watcher::watch_views(control_state, moves, caches, (runtimes, shutdown.clone()));
    shutdown.spawn_critical("topology view watcher", watching);
}

/// Starts pool maintenance and the group checker. Returns the shared map of groups that cannot be loaded.
fn check_groups(
    me: LocalId,
    view: watch::Receiver<Arc<View>>,
    startup: StartupGate,
    shared: &DataPlaneContext<'_>,
) -> groups::Unusable {
    let DataPlaneContext {
        config,
        origin,
        registry,
        shutdown,
        ..
    } = *shared;
    let maintaining = pool_maintenance::run(Arc::clone(origin), shutdown.clone());
    shutdown.spawn_critical("origin connection maintenance", maintaining);
    let check_timeout = config.origin.timeout;
    let checker = groups::Checker::new(me, origin.clone(), view, check_timeout, registry);
    let unusable = Arc::clone(&checker.unusable);
    let stop = shutdown.clone();
    shutdown.spawn_critical("group checker", async move {
        // Earlier checks would fail only because logins are held.
        tokio::select! {
            () = startup.decided() => boxed(checker.run(stop.clone())).await,
            () = stop.begun() => {}
        }
    });
    unusable
}

fn startup_gate(control: Option<&control::Service>) -> StartupGate {
    StartupGate(control.map(control::Service::origin_gate))
}

/// Creates the budget for unsent responses and registers its gauge.
fn unsent(config: &RuntimeConfig, registry: &Registry) -> Unsent {
    let unsent = settings::unsent(config);
    let (gauge, budget) = (
        registry.gauge("gcache_node_unsent_bytes", &[]),
        unsent.clone(),
    );
    registry.on_scrape(move || {
        gauge.set(budget.bytes() as f64);
        true
    });
    unsent
}
