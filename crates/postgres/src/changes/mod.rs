//! A node's interface for following PostgreSQL's changes.
//!
//! `source` opens the connections of `replication`, within the connection budget that they share with loads.

mod settings;
mod source;

pub use self::settings::{SessionSettings, SettingNames, SettingsVersion};
pub use self::source::ChangeSource;
pub use super::replication::error::{ChangeError, ChangeErrorKind};
pub use super::replication::old_minor::Horizon;
pub use super::replication::probe::{BlockingTransaction, Health, Probe, ProbeConnection};
pub use super::replication::slot::Slot;
pub use super::replication::stream::ReplicationStream;
