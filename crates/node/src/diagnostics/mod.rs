//! Node diagnostics: metrics and the handlers of diagnostic commands.

pub(super) mod audit;
pub(super) mod demand;
pub(super) mod explain;
pub(super) mod inspect;
pub(super) mod metrics;
