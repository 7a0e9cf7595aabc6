//! The node identity stored in a Raft log.

use crate::ids::{ClusterId, Incarnation, NodeId};

/// Identifies the owner of a Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ident {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node ID. Every new log has a new one.
    pub node: NodeId,
    /// The number of times that the log has been opened.
    pub incarnation: Incarnation,
}
