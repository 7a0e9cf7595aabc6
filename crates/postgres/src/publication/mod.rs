//! What a database publishes, and what it lacks for following a set of tables.
//!
//! `server` reads the publication, and `record` what earlier setups have changed. `publish` lists the missing
//! prerequisites, with the replica identities that `identity`, `safety` and `widening` choose.

pub(crate) mod identity;
pub(crate) mod locate;
pub(crate) mod publish;
pub(crate) mod record;
pub(crate) mod safety;
pub(crate) mod selectivity;
pub(crate) mod server;
pub(crate) mod unwritable;
pub(crate) mod wal_cost;
pub(crate) mod widening;
