//! The HTTP adapter of the request core.

mod batch;
pub(super) mod caching;
mod delete_many;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
pub(super) mod json;
pub(super) mod keys;
mod list;
mod many;
pub(super) mod path;
mod query;
pub(super) mod respond;
pub(super) mod service;
