//! Chooses the reads that are worth a lookup, and counts the usage. Pure.

pub(crate) mod cost;
pub(crate) mod presumed;
pub(crate) mod shared;
