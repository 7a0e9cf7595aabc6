//! The PostgreSQL origin, which loads each batch of keys with one statement over pooled connections.
//!
//! Each module imports only those listed before it (`tests/house/layers.rs`):
//!
//! | Part | Modules | Job |
//! |---|---|---|
//! | Errors | `pg_error`, `error` | Classify failures |
//! | Connections | `url`, `pool`, `replica` | Open and limit connections, and track read replicas |
//! | Replication | `replication` | Create slots and stream the WAL |
//! | Catalog analysis | `analysis` | Build and check statements, and find their dependencies |
//! | Loads | `load` | Route keys to servers, and run their statements |
//! | Entry points | `changes`, `backend`, `catalog`, `role` | Serve the change reader, the loader and the CLI |

pub(super) mod analysis;
mod backend;
pub(crate) mod catalog;
pub(crate) mod changes;
mod error;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
mod load;
mod pg_error;
mod pool;
mod replica;
mod replication;
pub(super) mod role;
mod url;

pub(super) use self::backend::Postgres;
pub use self::error::OpenError;
pub(crate) use self::pg_error::PgError;
pub(crate) use self::pool::dial::upstream::{Duplex, Upstream};
pub(crate) use self::pool::session::OUTPUT_SETTINGS;
