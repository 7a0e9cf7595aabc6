//! The released entry point of a node.

use std::sync::Arc;

use tokio::net::TcpListener;

use crate::clock::Clock;
use crate::config::Config;
use crate::metrics::Registry;
use crate::net::Cores;
use crate::node::{Node, NodeContext, TopologySource, spawn};
use crate::origin::Origin;
use crate::shutdown::Shutdown;

/// The resources that a node needs in addition to its configuration. The caller binds the listener.
pub struct Parts {
    /// The source of the member ID and the view.
    pub place: TopologySource,
    /// The bound listener of the gRPC server.
    pub listener: TcpListener,
    /// The runtimes that serve connections. Everything else, including loads and moves, runs on the runtime that starts
    /// the node.
    pub cores: Cores,
    /// The origin that values are loaded from.
    pub origin: Arc<dyn Origin>,
    /// The registry of the node's metrics.
    pub registry: Registry,
    /// The process's clock.
    pub clock: Clock,
    /// The shutdown token, which owns every task of the node.
    pub shutdown: Shutdown,
}

/// Starts a node's tasks.
///
/// The node is ready from the time it first becomes `up` until shutdown begins. A failing group or origin is reported
/// by the probe, but does not make the node unready, because other groups are still served.
#[must_use]
pub fn start(config: &Config, parts: Parts) -> Node {
    let context = NodeContext {
        shares_cores: false,
        place: parts.place,
        listener: parts.listener,
        cores: parts.cores,
        origin: super::origin::import(parts.origin),
        registry: parts.registry,
        clock: parts.clock,
        shutdown: parts.shutdown,
        initial_members: None,
    };
    spawn(&config.into(), context)
}
