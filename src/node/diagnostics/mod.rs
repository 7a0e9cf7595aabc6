//! What a node reports to operators: metrics, readiness and the answers to diagnostic commands.

pub(super) mod demand;
pub(super) mod explain;
pub(super) mod inspect;
pub(super) mod metrics;
pub(super) mod probe;
pub(super) mod targets;
