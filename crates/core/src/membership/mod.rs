//! A node's membership decisions: bootstrapping, joining, restarting, leaving and exiting. Pure.
//!
//! Each module maps observations and the time to the node's next step. `node::member` performs the I/O, and the
//! simulator drives the same code. The leader's decisions about other members are in [`crate::topology`].
//!
//! In lifecycle order:
//!
//! - `open_log`: validates the Raft log in the data directory.
//! - `founding`, `join`: bootstrap or join a cluster when there is no Raft log.
//! - `bootstrap`: does the same with `cluster.bootstrap_expect`.
//! - `obsolete_log`: detects that the member was removed or its cluster recovered.
//! - `rollback`: detects a rolled-back Raft log.
//! - `announce`: commits a new incarnation.
//! - `origin_gate`: keeps a node out of the ring if only it cannot use the database.
//! - `obstacle`: classifies the reasons why a node is not up.
//! - `readiness`: derives the readiness checks.
//! - `leave`: hands off partitions before shutdown.
//! - `protection`: decides when to request scale-in protection.
//! - `termination`: handles the end of a membership, and degraded mode.
//!
//! Supporting modules:
//!
//! - `admitting`: handles other nodes' join, restart and leave requests.
//! - `directory_gc`: deletes the directories of removed members.
//! - `split`: selects a cluster when the seeds belong to several.
//! - `contacts`: remembers and relays the addresses of members that have contacted a seed.
//! - `orphan`: detects that a frontend's cluster has been replaced.
//! - `seed_status`: observations of other nodes.

pub mod open_log;

pub mod founding;

pub mod join;

pub mod bootstrap;

pub mod obsolete_log;

pub mod rollback;

pub mod announce;

pub mod obstacle;

pub mod readiness;

pub mod leave;

pub mod protection;

pub mod termination;

pub mod admitting;

pub mod directory_gc;

pub mod seed_status;

pub mod split;

pub mod origin_gate;

pub mod contacts;

pub mod orphan;

#[cfg(test)]
mod fixtures;

/// An operator-facing explanation of why a node is not participating in a cluster.
pub type Reason = String;
