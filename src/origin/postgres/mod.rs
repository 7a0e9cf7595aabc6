//! The PostgreSQL origin, which loads each batch of keys with one statement over pooled connections.
//!
//! `pool` manages connections, `query` plans and runs a group's statement, `validate` checks groups and keys,
//! `replica` tracks read replicas, `changes` follows the WAL, and `error` classifies failures.

mod backend;
pub(crate) mod catalog;
pub(crate) mod changes;
mod error;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
mod pg_error;
mod pool;
mod query;
mod replica;
pub(super) mod role;
mod url;
mod validate;

pub(super) use self::backend::Postgres;
pub use self::error::OpenError;
pub(crate) use self::pg_error::PgError;
pub(crate) use self::pool::session::OUTPUT_SETTINGS;
