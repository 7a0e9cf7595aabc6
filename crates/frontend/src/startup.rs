//! Keeps the client port's `/health` from passing before the groups of `gcache dev` or `gcache serve` can be read.

use std::sync::atomic::{AtomicBool, Ordering};

use super::nodes::Routings;
use gcache_core::topology::view::View;
use gcache_runtime::admin::{Probe, with_checks};

/// Whether the process has started, given the frontend's view.
pub type Startup = Box<dyn Fn(&View) -> bool + Send + Sync>;

/// Makes `probe` fail until `startup` has held once. A later problem of the process's node must not take its frontend
/// out of a load balancer.
pub(super) fn gate(probe: Probe, startup: Option<Startup>, routings: &Routings) -> Probe {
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
