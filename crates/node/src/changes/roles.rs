//! Runs this node as the reader or the spare whenever the view assigns it that role.

use std::convert::Infallible;
use std::future::pending;
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;
use tokio::sync::watch;

use super::context::{Assignment, Context, RegisterMetrics};
use super::hub::Hub;
use super::metrics::ReaderMetrics;
use super::spare::HeldCopy;
use super::{reader, spare, unwritable};
use crate::member::Proposer;
use crate::state::change_tracker::ChangeTracker;
use gcache_core::topology::view::View;
use gcache_postgres::Administration;
use gcache_runtime::clock::Clock;
use gcache_runtime::config::RuntimeConfig;
use gcache_runtime::metrics::Registry;
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::task::boxed;

/// Dependencies of the reader and the spare.
pub(crate) struct RolesContext {
    pub(crate) proposer: Proposer,
    pub(crate) views: watch::Receiver<Arc<View>>,
    pub(crate) origin: Arc<dyn Administration>,
    pub(crate) tracker: ChangeTracker,
    pub(crate) hub: Hub,
    pub(crate) clock: Clock,
}

/// Starts the task, which opens no connection until the node has a role.
pub(crate) fn start(
    roles: RolesContext,
    config: &RuntimeConfig,
    registry: &Registry,
    shutdown: &Shutdown,
) {
    let settings = &config.changes;
    let source = match roles.origin.change_source(settings.url.as_ref()) {
        Some(source) => source.map_err(|error| error.to_string()),
        None => Err("follow needs a PostgreSQL origin; set origin.url".to_owned()),
    };
    let registry = registry.clone();
    let register: RegisterMetrics = Box::new(move || ReaderMetrics::register(&registry));
    let context = Arc::new(Context {
        proposer: roles.proposer,
        views: roles.views,
        source,
        tracker: roles.tracker,
        hub: roles.hub,
        clock: roles.clock,
        metrics: LazyLock::new(register),
        publication: settings.publication.clone(),
        max_retained_bytes: settings.max_retained.map(|it| it.0),
        max_pending_bytes: usize::try_from(settings.max_pending.0).unwrap_or(usize::MAX),
        leave_timeout: config.node.leave_timeout,
        probed_snapshot: Mutex::default(),
    });
    let (origin, stop) = (roles.origin, shutdown.clone());
    shutdown.spawn_critical("change reader", async move {
        tokio::select! {
            never = boxed(run(&context)) => match never {},
            never = boxed(unwritable::run(&context, &*origin)) => match never {},
            () = stop.begun() => {}
        }
    });
}

async fn run(context: &Arc<Context>) -> Infallible {
    let is_following = |view: &View| !view.changes().groups.is_empty();
    context.until_view(is_following).await;
    let metrics = &*context.metrics;
    let mut copy = None;
    loop {
        let assignment = context.assignment(&context.view());
        let is_reader = assignment.as_ref().map(|assignment| assignment.is_reader);
        metrics.is_reader.set(u8::from(is_reader == Some(true)));
        metrics.is_spare.set(u8::from(is_reader == Some(false)));
        let is_reassigned = |view: &View| context.assignment(view) != assignment;
        tokio::select! {
            biased;
            _ = context.until_view(is_reassigned) => {}
            never = run_role(context, assignment.as_ref(), &mut copy) => return never,
        }
        if is_reader == Some(true) {
            tracing::info!("this node's term as change reader has ended");
            context.hub.clear_status();
            metrics.clear_stream();
        }
    }
}

/// Runs the assigned role. `copy` carries a slot copy into the next term.
async fn run_role(
    context: &Arc<Context>,
    assignment: Option<&Assignment>,
    copy: &mut Option<HeldCopy>,
) -> Infallible {
    match assignment {
        Some(assignment) if assignment.is_reader => {
            boxed(reader::run(context, assignment, copy)).await
        }
        Some(assignment) => boxed(spare::run(context, assignment, copy)).await,
        None => {
            *copy = None;
            pending().await
        }
    }
}
