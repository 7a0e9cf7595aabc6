//! Logical replication, on dedicated connections outside the pool.
//!
//! `slot` and `stream` are the phases of a replication connection, and `probe` reads snapshots and WAL positions on a
//! separate connection.

pub(super) mod dedicated;
pub(super) mod error;
pub(super) mod old_minor;
pub(super) mod probe;
pub(super) mod slot;
pub(super) mod stream;
