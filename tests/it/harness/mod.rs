//! Helpers that only tests use: databases, claims, load, and further ways to start and inspect a cluster of
//! [`Builder`](crate::testkit::builder::Builder). Those shared with benchmarks are in `testkit`.

pub(crate) mod claims;
pub(crate) mod collector;
pub(crate) mod control;
pub(crate) mod dev;
pub(crate) mod followed;
pub(crate) mod fronted;
pub(crate) mod grpc;
pub(crate) mod layout;
pub(crate) mod learning;
pub(crate) mod load;
pub(crate) mod metrics;
pub(crate) mod pgbouncer;
mod serving;
pub(crate) mod versions;
