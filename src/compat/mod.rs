//! The released Rust API, as adapters over the product's private types.
//!
//! When a released type must change, it moves here unchanged, its module re-exports it, and the product gets a private
//! successor. `./justw api-check` requires that the public API stays exactly as released.
//!
//! The product must not use an adapter, which would drop every later option. The adapters are therefore deprecated in
//! the crate's own test build, where `./justw lint` denies warnings. Other crates have no alternative, and get none.

pub(crate) mod command;
#[cfg_attr(test, deprecated = "use the private successor")]
pub(crate) mod config;
#[cfg_attr(test, deprecated = "use the private successor")]
mod constructors;
#[cfg_attr(test, deprecated = "use the private successor")]
pub(crate) mod dev;
#[cfg_attr(test, deprecated = "use the private successor")]
pub(crate) mod frontend;
#[cfg_attr(test, deprecated = "use the private successor")]
pub(crate) mod group;
#[cfg_attr(test, deprecated = "use the private successor")]
pub(crate) mod loadgen;
mod mirror;
#[cfg_attr(test, deprecated = "use the private successor")]
pub(crate) mod node;
#[cfg_attr(test, deprecated = "use the private successor")]
pub(crate) mod origin;
pub(crate) mod paths;
pub(crate) mod scenario;
#[cfg_attr(test, deprecated = "use the private successor")]
pub(crate) mod topology;

#[cfg(test)]
mod tests;

pub(crate) use mirror::Mirror;
