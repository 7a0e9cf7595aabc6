//! The released Rust API, implemented as adapters over the crate's private types.
//!
//! When a released type must change, it moves here unchanged, its original module re-exports it, and the rest of the
//! crate switches to a private successor. `./justw api-check` verifies that the public API stays exactly as released.
//!
//! Internal code must not use the adapters, because they drop all options added since the release. They are therefore
//! deprecated in the crate's own test build, where `./justw lint` denies warnings. Other crates have no alternative
//! API, so they get no deprecation warnings.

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
