//! Load shedding: total and per-group limits on pending requests and loads. Pure.
//!
//! `permits` provides request permits for both ends of a pipeline and for a frontend's lookups. `queues` holds misses
//! and refreshes that wait for an origin query. `slots` keeps slow statements from delaying fast ones.

pub mod permits;
pub mod queues;
pub mod slots;
