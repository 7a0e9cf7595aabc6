//! The topology data model: members, groups, partitions and the Raft configuration. Pure.
//!
//! Plain data and validation rules, independent of the Raft log and of placement.

pub mod audit_log;
pub mod changes;
pub mod connections;
pub mod databases;
pub mod follow;
pub mod group;
pub mod identity;
pub mod member;
pub mod partitions;
pub mod quorum;
pub mod rules;
pub mod timing;
