//! Logical replication, on dedicated connections outside the pool.
//!
//! `slot` and `stream` are the phases of a replication connection, and `probe` reads snapshots and WAL positions on a
//! separate connection.

pub(crate) mod dedicated;
pub(crate) mod error;
pub(crate) mod old_minor;
pub(crate) mod probe;
pub(crate) mod slot;
pub(crate) mod stream;
