//! Errors that prevent or end the reader's replication stream.

use gcache_postgres::changes::{ChangeError, ChangeErrorKind};

/// An error that prevents streaming. Its message includes the remedy, if there is one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ReaderError {
    #[error(transparent)]
    Database(#[from] ChangeError),
    #[error("{0}")]
    NoSource(String),
    #[error("no group can be followed: {0}")]
    NoGroup(String),
    #[error(
        "synchronous_standby_names matches gcache, so commits would wait for it instead of a replica; list the \
         standbys by name in that setting"
    )]
    SynchronousStandby,
    #[error("the replication slot no longer exists on the primary, or has been invalidated")]
    SlotLost,
    #[error(
        "the replication slot retains {retained} bytes of WAL and spill files, and would exceed \
         changes.max_retained ({limit}), which defaults to the server's max_wal_size; end long write transactions, or \
         raise the limit"
    )]
    Retention { retained: u64, limit: u64 },
    #[error(
        "stopped waiting for a replication slot, because that delayed another session, such as an index build"
    )]
    DelaysSession,
    #[error("the database has been replaced or restored")]
    Superseded,
    #[error(
        "the publication has changed, and this minor release of PostgreSQL needs a new stream after that"
    )]
    OutdatedSender,
    #[error("the stream has missed changes, so it is replaced")]
    Distrusted,
    #[error("the stream cannot get past one transaction, so it is replaced with a new slot: {0}")]
    Stuck(String),
    #[error("the database server is shutting down or restarting")]
    ShuttingDown,
    #[error(
        "the other nodes have not confirmed the new reader; check that the cluster has a quorum"
    )]
    Unsettled,
}

impl ReaderError {
    /// The kind of a failed request to the database.
    pub(super) fn kind(&self) -> Option<ChangeErrorKind> {
        match self {
            Self::Database(error) => Some(error.kind),
            _ => None,
        }
    }

    /// Whether every copy of the slot would fail at the same position.
    pub(super) fn needs_new_slot(&self) -> bool {
        matches!(self, Self::Stuck(_)) || self.kind() == Some(ChangeErrorKind::Unreadable)
    }
}
