//! Helpers that only tests use: cluster fixtures, claims and load. Those shared with benchmarks are in `testkit`.

pub(crate) mod claims;
pub(crate) mod cluster;
pub(crate) mod collector;
pub(crate) mod control;
pub(crate) mod dev;
pub(crate) mod followed;
pub(crate) mod fronted;
pub(crate) mod grown;
pub(crate) mod grpc;
pub(crate) mod layout;
pub(crate) mod learning;
pub(crate) mod load;
pub(crate) mod metrics;
pub(crate) mod pgbouncer;
pub(crate) mod setup;
pub(crate) mod versions;
