//! Shared access to this node's member ID.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::ids::NodeId;

/// This node's member ID. It is 0, which is never assigned, until the node becomes a member.
#[derive(Clone, Debug, Default)]
pub(super) struct LocalId(Arc<AtomicU64>);

impl LocalId {
    pub(super) fn set(&self, id: NodeId) {
        self.0.store(id.0, Ordering::Release);
    }

    pub(super) fn get(&self) -> NodeId {
        NodeId(self.0.load(Ordering::Acquire))
    }
}

impl From<NodeId> for LocalId {
    fn from(id: NodeId) -> Self {
        Self(Arc::new(AtomicU64::new(id.0)))
    }
}
