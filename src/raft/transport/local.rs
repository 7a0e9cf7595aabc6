//! The local node's context for the sender tasks.

use super::address_book::Address;
use super::metrics::Metrics;
use super::report::Reporter;
use crate::net::Caller;

/// Context shared by the sender tasks of all peers.
pub(super) struct LocalNode {
    pub(super) report: Reporter,
    pub(super) metrics: Metrics,
    /// Source address and credentials for outgoing connections.
    pub(super) from: Caller,
    /// The Raft address announced to peers.
    pub(super) address: Option<Address>,
}
