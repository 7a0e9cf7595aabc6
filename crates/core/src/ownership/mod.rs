//! Ownership rules for serving reads and acknowledging invalidations.
//!
//! Pure: the view, the lease and the time are arguments. `node::request` acts on these decisions. The simulator in
//! `tests/sim/ownership` calls the same functions, so it tests the production rules. `docs/internals/ownership.md` has
//! the safety argument.
//!
//! - `authority`: a member's authority over a partition, given its lease.
//! - `read_action`: the role and method for serving a read.
//! - `settle`: the conditions for acknowledging an invalidation.
//! - `replica_fences`: the WAL position that a read replica needs to serve a key.
//! - `timelines`: whether a database server is the current primary.
//! - `identity`: whether a session is on the cluster's database.
//! - `streams`: the transfer and copy streams that a member sends and accepts.

pub(crate) mod authority;
pub mod identity;
pub mod read_action;
pub mod replica_fences;
pub mod settle;
pub mod streams;
pub mod timelines;

pub use self::authority::Authority;
pub use self::authority::LeaseState;
