//! The HTTP adapter of the request core.

mod access_log;
mod auth;
mod batch;
mod caching;
mod delete_many;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
// Adds the fast path to `Service`, which tries it first for every request.
mod get;
mod get_many;
mod host;
mod json;
mod keys;
mod list;
mod path;
mod problem;
mod query;
mod respond;
mod service;

pub(super) use self::service::{Service, ServiceHandle};
