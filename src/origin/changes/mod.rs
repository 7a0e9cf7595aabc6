//! A node's interface for following PostgreSQL's changes.
//!
//! `source` opens the connections of `replication`, within the connection budget that they share with loads.

mod settings;
mod source;

pub(crate) use self::settings::{SessionSettings, SettingNames, SettingsVersion};
pub use self::source::ChangeSource;
pub(crate) use super::replication::error::{ChangeError, ChangeErrorKind};
pub(crate) use super::replication::old_minor::Horizon;
pub(crate) use super::replication::probe::{BlockingTransaction, Health, Probe, ProbeConnection};
pub(crate) use super::replication::slot::Slot;
pub(crate) use super::replication::stream::ReplicationStream;
