//! The parts of a topology: members, groups, partitions and the quorum. Pure.
//!
//! Plain data with its own rules; nothing here knows of the log or of placement.

pub mod audit;
#[doc(hidden)]
pub mod changes;
pub mod connections;
pub(crate) mod databases;
#[doc(hidden)]
pub mod follow;
pub mod group;
pub mod keys;
pub mod member;
pub(crate) mod names;
pub mod partitions;
pub mod quorum;
pub mod rules;
pub mod timing;
