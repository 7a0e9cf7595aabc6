//! Catalog analysis for `follow`: table dependencies, publication prerequisites and schema change detection.
//!
//! `analyze` matches a group against the catalog, and `publish` lists the missing prerequisites. The reader
//! (`resolve`), `group plan` (`inspect`) and `changes sql` (`setup`) all use both modules, so they agree on which
//! groups can be followed.

mod analyze;
pub(in crate::origin::postgres) mod application;
pub(in crate::origin::postgres) mod audit;
mod catalog;
mod dependencies;
mod error;
mod fingerprint;
mod function_reads;
mod functions;
mod guard;
mod identity;
mod impact;
pub(in crate::origin::postgres) mod inspect;
mod learning;
mod locate;
mod mapping;
mod monitor;
mod owners;
mod privileges;
mod publish;
mod quote;
mod record;
mod repair;
mod resolve;
mod rules;
mod safety;
mod script;
mod selectivity;
mod server;
pub(in crate::origin::postgres) mod session;
pub(in crate::origin::postgres) mod setup;
mod statements;
mod survey;
pub(in crate::origin::postgres) mod undo;
pub(in crate::origin::postgres) mod unwritable;
mod usage;
mod wal_cost;
pub(in crate::origin::postgres) mod wal_report;
pub(in crate::origin::postgres) mod widening;
mod writers;

pub(crate) use self::application::{ApplicationRole, Roles};
pub(crate) use self::error::FollowError;
pub(crate) use self::guard::GuardChoice;
pub(crate) use self::identity::IdentityPreference;
pub(crate) use self::mapping::MappingError;
pub(crate) use self::monitor::SchemaMonitor;
pub(crate) use self::privileges::RoleAccess;
pub(crate) use self::resolve::statements::{ResolvedStatements, resolve_statements, violations};
pub(crate) use self::resolve::{
    ResolvedGroup, SchemaVerdict, are_empty, has_recovered, resolve, run_mapping, writers,
};
pub(in crate::origin::postgres) use self::script::LOCK_CALL;
pub(crate) use self::setup::{Effects, Setup, SetupOptions};
pub(crate) use self::survey::Readiness;
pub(crate) use self::writers::{Writers, table_writers};
