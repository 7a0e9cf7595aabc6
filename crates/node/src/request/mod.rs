//! The request path: the gRPC service, reads, invalidations and loads.

mod calls;
pub(super) mod invalidate;
pub(super) mod loader;
pub(super) mod read;
pub(super) mod responses;
pub(super) mod service;
