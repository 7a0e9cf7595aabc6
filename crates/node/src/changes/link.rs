//! Starts a node's end of the link to the reader.

use std::sync::Arc;

use tokio::sync::watch;

use super::check::{CheckerContext, ConsistencyChecker};
use super::hub::Hub;
use super::lag::Lag;
use super::obsolete;
use super::service::Service;
use super::subscriber::Subscriber;
use super::versions::VersionLookup;
use crate::diagnostics::inspect::Inspector;
use crate::request::invalidate::Invalidator;
use crate::request::read::ReadPath;
use crate::state::LocalId;
use crate::state::change_tracker::ChangeTracker;
use gcache_core::cache::Cache;
use gcache_core::topology::view::View;
use gcache_postgres::Backend;
use gcache_runtime::clock::Clock;
use gcache_runtime::config::RuntimeConfig;
use gcache_runtime::metrics::Registry;
use gcache_runtime::net::{Caller, Gate};
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::task::boxed;

/// The link's dependencies.
pub(crate) struct LinkContext {
    pub(crate) me: LocalId,
    pub(crate) view: watch::Receiver<Arc<View>>,
    pub(crate) from: Caller,
    pub(crate) gate: Gate,
    pub(crate) tracker: ChangeTracker,
    pub(crate) hub: Hub,
    pub(crate) path: ReadPath,
    pub(crate) clock: Clock,
    pub(crate) cache: Cache,
    pub(crate) origin: Arc<dyn Backend>,
}

/// Starts the subscriber, the checker and the removal of obsolete results, which are idle without followed groups.
/// Returns the service for the gRPC port.
pub(crate) fn start(
    context: LinkContext,
    config: &RuntimeConfig,
    registry: &Registry,
    shutdown: &Shutdown,
) -> Service {
    let lag = Lag {
        views: context.view.clone(),
        tracker: context.tracker.clone(),
        clock: context.clock,
    };
    let invalidator = Invalidator::new(context.path.clone(), registry);
    let versions = VersionLookup {
        me: context.me.clone(),
        cache: context.cache.clone(),
        view: context.view.clone(),
        clock: context.clock,
        from: context.from.clone(),
        tracker: context.tracker.clone(),
    };
    let sweeper = obsolete::run(versions.clone(), shutdown.clone());
    shutdown.spawn_critical("obsolete result sweeper", sweeper);
    let checker_parts = CheckerContext {
        me: context.me.clone(),
        cache: context.cache,
        view: context.view.clone(),
        clock: context.clock,
        origin: context.origin.clone(),
        versions: versions.clone(),
        tracker: context.tracker.clone(),
        invalidator: invalidator.clone(),
        registry: registry.clone(),
    };
    let checker = ConsistencyChecker::new(checker_parts, config);
    let checker_task = Arc::clone(&checker).run(shutdown.clone());
    shutdown.spawn_critical("consistency checker", checker_task);
    let subscriber = Subscriber {
        me: context.me,
        views: context.view.clone(),
        from: context.from,
        hub: context.hub.clone(),
        tracker: context.tracker.clone(),
        invalidator,
        lag: lag.clone(),
    };
    let service = Service {
        gate: context.gate,
        views: context.view,
        hub: context.hub,
        tracker: context.tracker,
        path: context.path,
        lag: lag.clone(),
        checker,
        versions,
        timelines: context.origin.timelines(),
        inspector: Inspector::new(context.origin, config),
        clock: context.clock,
        ledgers: super::usage::Ledgers::new(context.clock, registry),
    };
    let (registry, stop) = (registry.clone(), shutdown.clone());
    shutdown.spawn_critical("change subscriber", async move {
        tokio::select! {
            never = boxed(subscriber.run()) => match never {},
            never = lag.export(&registry) => match never {},
            () = stop.begun() => subscriber.tracker.disconnected(None),
        }
    });
    service
}
