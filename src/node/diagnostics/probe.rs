//! The readiness probe of a node.

use std::sync::Arc;

use tokio::sync::watch;

use crate::admin::{Probe, Readiness};
use crate::node::control;
use crate::node::maintenance::groups;
use crate::origin::Administration;
use crate::shutdown::Shutdown;
use crate::topology::view::View;

/// Builds the readiness probe. A node is ready from the time it first becomes `up` until shutdown begins.
pub(in crate::node) fn probe(
    origin: Arc<dyn Administration>,
    view: watch::Receiver<Arc<View>>,
    unusable: groups::Unusable,
    control: Option<control::Service>,
    shutdown: Shutdown,
) -> Probe {
    Arc::new(move || {
        let mut readiness = Readiness::default();
        let stopping = shutdown.has_begun();
        readiness.check(
            "process",
            if stopping {
                Err("shutting down".into())
            } else {
                Ok(None)
            },
        );
        match origin.warnings() {
            messages if messages.is_empty() => {
                readiness.check("origin", Ok(Some(origin.describe())))
            }
            messages => readiness.warn("origin", messages.join("; ")),
        }
        for (name, state) in origin.replicas() {
            match state {
                Ok(()) => readiness.check("replica", Ok(Some(name))),
                Err(reason) => readiness.warn("replica", format!("{name} is not in use: {reason}")),
            }
        }
        let mut problems = Vec::new();
        for (group, reason) in unusable.lock().iter() {
            problems.push(format!("{group} cannot be loaded: {reason}"));
        }
        let view = Arc::clone(&view.borrow());
        for group in view.cache_groups() {
            let warnings = origin.group_warnings(group.id).into_iter();
            problems.extend(warnings.map(|warning| format!("{}: {warning}", group.name)));
        }
        if problems.is_empty() {
            readiness.check("groups", Ok(None));
        } else {
            readiness.warn("groups", problems.join("; "));
        }
        if let Some(control) = &control {
            control.report(&mut readiness);
        }
        readiness
    })
}
