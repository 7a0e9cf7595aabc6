//! Starts a node's end of the link to the reader.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::sync::watch;

use super::check::{CheckerParts, ConsistencyChecker};
use super::hub::Hub;
use super::lag::Lag;
use super::service::Service;
use super::subscriber::Subscriber;
use crate::cache::Cache;
use crate::clock::Clock;
use crate::config::RuntimeConfig;
use crate::metrics::Registry;
use crate::net::{Caller, Gate};
use crate::node::change_tracker::ChangeTracker;
use crate::node::local_id::LocalId;
use crate::node::request::invalidate::Invalidator;
use crate::node::request::read::ReadPath;
use crate::origin::Backend;
use crate::shutdown::Shutdown;
use crate::topology::view::View;

/// The link's dependencies.
pub(in crate::node) struct Parts {
    pub(in crate::node) me: LocalId,
    pub(in crate::node) view: watch::Receiver<Arc<View>>,
    pub(in crate::node) from: Caller,
    /// The bind address of the gRPC port.
    pub(in crate::node) bind_address: Option<SocketAddr>,
    pub(in crate::node) gate: Gate,
    pub(in crate::node) tracker: ChangeTracker,
    pub(in crate::node) hub: Hub,
    pub(in crate::node) path: ReadPath,
    pub(in crate::node) clock: Clock,
    pub(in crate::node) cache: Cache,
    pub(in crate::node) origin: Arc<dyn Backend>,
}

/// Starts the subscriber and the checker, which are idle without followed groups. Returns the service for the gRPC
/// port.
pub(in crate::node) fn start(
    parts: Parts,
    config: &RuntimeConfig,
    registry: &Registry,
    shutdown: &Shutdown,
) -> Service {
    let lag = Lag {
        views: parts.view.clone(),
        tracker: parts.tracker.clone(),
        clock: parts.clock,
    };
    let invalidator = Invalidator::new(parts.path, registry);
    let checker_parts = CheckerParts {
        me: parts.me.clone(),
        cache: parts.cache,
        view: parts.view.clone(),
        clock: parts.clock,
        origin: parts.origin,
        tracker: parts.tracker.clone(),
        invalidator: invalidator.clone(),
        registry: registry.clone(),
    };
    let checker = ConsistencyChecker::new(checker_parts, config);
    let checker_task = Arc::clone(&checker).run(shutdown.clone());
    shutdown.spawn_critical("consistency checker", checker_task);
    let subscriber = Subscriber {
        me: parts.me,
        views: parts.view.clone(),
        from: parts.from,
        bind_address: parts.bind_address,
        tracker: parts.tracker.clone(),
        invalidator,
    };
    let service = Service {
        gate: parts.gate,
        views: parts.view,
        hub: parts.hub,
        tracker: parts.tracker,
        lag: lag.clone(),
        checker,
    };
    let (registry, stop) = (registry.clone(), shutdown.clone());
    shutdown.spawn_critical("change subscriber", async move {
        tokio::select! {
            never = Box::pin(subscriber.run()) => match never {},
            never = lag.export(&registry) => match never {},
            () = stop.begun() => subscriber.tracker.disconnected(None),
        }
    });
    service
}
