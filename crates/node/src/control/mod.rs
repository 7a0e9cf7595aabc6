//! Startup and gRPC interface of a node's control plane.
//!
//! `service` handles requests from nodes and operators, and `watchers` streams the topology. `grant` and `operator`
//! are the leader-only handlers. Background tasks are in `member` and `leader`.

mod audit;
mod departures;
mod grant;
mod operator;
mod service;
mod watchers;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, RwLock};
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::member::{
    Bootstrapper, Lifecycle, MemberContext, Obstacles, OwnAddress, Renewer, empty_view,
};
use crate::diagnostics::inspect::Inspector;
use crate::state::LocalId;
use gcache_core::membership::leave::Stage;
use gcache_core::membership::origin_gate::Verdict;
use gcache_core::topology::commands::Joiner;
use gcache_postgres::{Administration, Backend};
use gcache_raft::driver::Settings;
use gcache_rpc::control::seed_monitor::SeedMonitor;
use gcache_runtime::clock::Clock;
use gcache_runtime::config::{NodeAddress, Seed};
use gcache_runtime::discovery::Discovery;
use gcache_runtime::identity::protection::Agent;
use gcache_runtime::metrics::Registry;
use gcache_runtime::net::{Caller, Gate};
use gcache_runtime::shutdown::Shutdown;

pub(super) use self::service::Service;

/// Settings and resources for starting a node's control plane.
pub struct Parts {
    /// This node's name, addresses and other member properties. Its incarnation and nonce come from its directory.
    pub own: Joiner,
    /// The data directory, which several nodes may share.
    pub root: PathBuf,
    /// Seeds for node discovery. To bootstrap a cluster, this node's address must be listed or resolve from a listed
    /// name.
    pub seeds: Vec<Seed>,
    /// Whether this node may bootstrap a cluster even if the seeds do not share its data directory.
    pub is_founder: bool,
    /// This process's identity for outgoing connections.
    pub from: Caller,
    /// Raft driver settings, including snapshot thresholds.
    pub settings: Settings,
    /// Target number of voters.
    pub voters: usize,
    /// Whether partition moves transfer cached entries.
    pub is_warm: bool,
    /// The Raft port, bound by the caller.
    pub listener: TcpListener,
    /// Whether to transfer leadership on shutdown. False if all nodes stop together.
    pub hands_over: bool,
    /// Whether this node has its own origin pool, which is then limited to its share of the cluster's connections.
    pub has_own_origin: bool,
    /// The ECS agent for task protection; `None` outside ECS.
    pub agent: Option<Agent>,
}

/// Returns an address of the family that discovery should prefer. Given a wildcard address, discovery would keep both
/// families, and a dual-stack seed would count as two nodes.
fn seed_family(bind_address: IpAddr) -> IpAddr {
    match bind_address {
        IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
    }
}

/// Prevents logins until the node has the cluster's state.
fn hold_logins(origin: &Arc<dyn Backend>) -> Arc<dyn Administration> {
    if let Some(timelines) = origin.timelines() {
        // The node's own Raft log may lack a promotion.
        timelines.hold();
    }
    // The node has no share of the connections yet.
    origin.limit_connections(Some(0), 0);
    origin.clone()
}

/// Starts the control plane. The service is available immediately, and reports no cluster until the node has joined.
pub(super) fn start(
    parts: Parts,
    initial_members: Option<Vec<NodeAddress>>,
    clock: Clock,
    registry: &Registry,
    shutdown: &Shutdown,
    inspector: Inspector,
) -> Service {
    let Parts {
        own: joiner,
        root,
        seeds,
        is_founder,
        from,
        settings,
        voters,
        is_warm,
        listener,
        hands_over,
        has_own_origin,
        agent,
    } = parts;
    let origin = has_own_origin.then(|| hold_logins(inspector.origin()));
    let timelines = inspector.origin().timelines();
    let shared = Arc::new(MemberContext {
        bootstrap: initial_members.map(|seeds| Bootstrapper::new(&joiner.name, seeds)),
        own_address: OwnAddress::start(&joiner, from.address, shutdown),
        joiner,
        origin_gate: watch::Sender::new(if origin.is_some() && timelines.is_some() {
            Verdict::Pending
        } else {
            Verdict::Open
        }),
        contacts: Mutex::default(),
        clock,
        origin,
        timelines,
        discovery: Discovery::start(seeds, seed_family(from.address), registry, shutdown),
        is_founder,
        gate: Gate::new(from.cluster.clone()),
        from,
        seed_monitor: SeedMonitor::default(),
        me: LocalId::default(),
        views: watch::Sender::new(Arc::new(empty_view())),
        root: OnceLock::new(),
        active_member: RwLock::new(None),
        renewer: Arc::new(Renewer::new(clock, registry)),
        paused: crate::diagnostics::metrics::paused(registry),
        collected: crate::diagnostics::metrics::collected(registry),
        stage: watch::Sender::new(Stage::Stays),
        shutdown: shutdown.clone(),
        has_been_up: watch::Sender::new(false),
        obstacles: Obstacles::register(registry),
        ended: Mutex::new(None),
    });
    shared.monitor_seeds(registry);
    let lifecycle = Lifecycle {
        shared: Arc::clone(&shared),
        path: root,
        clock,
        settings,
        voters,
        is_warm,
        transfers_leadership: hands_over,
        agent,
        registry: registry.clone(),
        shutdown: shutdown.clone(),
    };
    shutdown.spawn_critical("membership", lifecycle.run(listener));
    Service::new(shared, inspector)
}
