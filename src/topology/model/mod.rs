//! The topology data model: members, groups, partitions and the Raft configuration. Pure.
//!
//! Plain data and validation rules, independent of the Raft log and of placement.

pub(crate) mod audit_log;
#[doc(hidden)]
pub mod changes;
pub mod connections;
pub(crate) mod databases;
#[doc(hidden)]
pub mod follow;
pub mod group;
pub(crate) mod identity;
pub mod member;
pub mod partitions;
pub mod quorum;
pub mod rules;
pub mod timing;

pub use crate::compat::paths::model::{audit, keys};
