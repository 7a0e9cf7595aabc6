//! Termination reasons and the stall timeout of the Raft thread.

use std::time::Duration;

use crate::raft::driver::Fatal;

/// Maximum duration of a turn.
pub const STALL_MAX: Duration = Duration::from_secs(30);

/// The reason why a Raft thread terminated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExitReason {
    /// A stop was requested.
    #[error("the raft thread was stopped")]
    Stopped,
    /// The driver failed.
    #[error(transparent)]
    Fatal(#[from] Fatal),
    /// The thread panicked.
    #[error("the raft thread panicked: {0}")]
    Panicked(String),
    /// A turn exceeded the stall timeout, typically on a hung disk.
    #[error("the raft thread stalled for more than {} seconds", STALL_MAX.as_secs())]
    Stalled,
}
