//! The near cache: frontends serve entries locally, and no invalidation or staleness bound is weakened by it.
//!
//! A busy machine can let a lease lapse at any time. So the tests wait for local hits, but fail at the first stale one.

mod fixture;
mod follow;
mod hits;
mod invalidation;
mod large_values;
mod limits;
mod partitions;
mod topology;
