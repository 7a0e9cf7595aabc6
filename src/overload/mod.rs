//! Load shedding: total and per-group limits on pending requests and loads. Pure.
//!
//! `shares` provides request permits for both ends of a pipeline and for a frontend's lookups. `queues` holds misses
//! and refreshes that wait for an origin query.

pub mod queues;
pub mod shares;
