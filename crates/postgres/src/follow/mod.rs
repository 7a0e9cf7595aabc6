//! Resolves followed groups against the catalog, and detects the schema changes that affect them.
//!
//! `analyze` finds a group's tables and rules. The reader (`resolve`), `group plan` and `changes sql` (both in
//! [`setup`](super::setup)) all use it, so they agree on which groups can be followed.

pub(crate) mod analyze;
mod dependencies;
pub(crate) mod error;
mod function_reads;
mod impact;
mod mapping;
mod monitor;
pub mod resolve;
mod rules;
mod usage;
pub mod writers;

pub use self::error::FollowError;
pub use self::mapping::MappingError;
pub use self::monitor::SchemaMonitor;
pub use self::resolve::statements::{ResolvedStatements, resolve_statements, violations};
pub use self::resolve::{
    ResolvedGroup, SchemaVerdict, are_empty, has_recovered, resolve, run_mapping, writers,
};
pub use self::writers::{Writers, table_writers};
