//! Compatibility with releases: their behavior, their public surface and their stored data.

mod behavior;
#[cfg(feature = "simulation")]
mod group_commands;
pub(crate) mod learning;
mod stored;
