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
mod resolve;
mod rules;
mod usage;
mod writers;

pub(crate) use self::error::FollowError;
pub(crate) use self::mapping::MappingError;
pub(crate) use self::monitor::SchemaMonitor;
pub(crate) use self::resolve::statements::{ResolvedStatements, resolve_statements, violations};
pub(crate) use self::resolve::{
    ResolvedGroup, SchemaVerdict, are_empty, has_recovered, resolve, run_mapping, writers,
};
pub(crate) use self::writers::{Writers, table_writers};
