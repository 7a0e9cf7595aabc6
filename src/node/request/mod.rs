//! The request path: the gRPC service, reads, invalidations and loads.

pub(super) mod answers;
mod calls;
pub(super) mod fencing;
pub(super) mod lending;
pub(super) mod loader;
mod meant;
pub(super) mod read;
pub(super) mod service;
pub(super) mod startup;
pub(super) mod trackers;
