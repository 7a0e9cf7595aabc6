//! Compatibility with releases: their behavior, their public surface and their stored data.

mod behavior;
mod learning;
#[cfg(feature = "simulation")]
mod packed_groups;
mod stored;
