//! Decides whether a session may see a cached result. Pure.

pub(crate) mod exchange;
pub(crate) mod expected;
mod plan;
pub(crate) mod queries;
mod verdict;
