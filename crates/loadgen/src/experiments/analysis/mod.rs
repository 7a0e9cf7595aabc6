//! Turns the load's timeline and the cluster samples into a record, and evaluates hypotheses against it. Pure.

pub(super) mod disruption;
mod joins;
pub(super) mod judge;
pub(super) mod outcomes;
pub(super) mod record;
pub(super) mod repeat;
pub(super) mod results;
pub mod ring;
pub mod sample;
pub(super) mod steps;
pub mod totals;
pub(crate) mod windows;
