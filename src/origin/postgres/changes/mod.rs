//! Follows PostgreSQL's changes through logical replication.
//!
//! `source` opens connections outside the pool. `slot` and `replication` are the phases of a replication connection,
//! and `probe` reads snapshots and WAL positions on a separate connection. `schema` reads the catalog.

mod dedicated;
mod error;
mod inspect;
mod old_minor;
mod probe;
mod replication;
pub(crate) mod schema;
mod settings;
mod slot;
mod source;

pub(crate) use self::error::{ChangeError, ChangeErrorKind};
pub(crate) use self::old_minor::Horizon;
pub(crate) use self::probe::{BlockingTransaction, Health, Probe, ProbeConnection};
pub(crate) use self::replication::ReplicationStream;
pub(crate) use self::settings::{SessionSettings, SettingNames, SettingsVersion};
pub(crate) use self::slot::Slot;
pub use self::source::ChangeSource;
