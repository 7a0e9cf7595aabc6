//! The state that the parts of a node share. It imports none of them.

pub(super) mod change_tracker;
pub(super) mod fencing;
pub(super) mod lease;
pub(super) mod throttle;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use gcache_types::ids::NodeId;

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
