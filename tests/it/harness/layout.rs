//! The key ownership that the nodes of a test cluster have agreed on.

use gcache_core::topology::state::State;
use gcache_core::topology::view::{MemberIndex, View};
use gcache_types::hash::KeyHash;

use crate::testkit::processes::{Processes, index_of};

/// A snapshot of a test cluster's view.
pub(crate) struct Layout {
    view: View,
}

impl Layout {
    /// The committed layout, once a leader responds.
    pub(crate) async fn current(cluster: &Processes) -> Self {
        Self::of(&cluster.state().await)
    }

    /// The layout in `state`, whose nodes are named `n1` and up.
    pub(crate) fn of(state: &State) -> Self {
        let view = state.view().expect("the committed state yields a view");
        Self { view }
    }

    /// The layout's epoch.
    pub(crate) fn epoch(&self) -> u64 {
        self.view.epoch().0
    }

    /// The index of the node that owns the key, from 0.
    pub(crate) fn owner(&self, group: &str, key: &str) -> usize {
        let owner = self.view.route(self.hash(group, key)).owner;
        self.index(owner.expect("every partition has an owner"))
    }

    /// The index of the key's standby, from 0.
    pub(crate) fn standby(&self, group: &str, key: &str) -> usize {
        let standby = self.view.route(self.hash(group, key)).standby;
        self.index(standby.expect("two nodes are enough for a standby"))
    }

    /// Nodes become members in any order.
    fn index(&self, member: MemberIndex) -> usize {
        let name = &self.view.members()[member.get()].name;
        index_of(name).expect("the tests name their nodes by number")
    }

    fn hash(&self, group: &str, key: &str) -> KeyHash {
        let group = self
            .view
            .cache_group_by_name(group)
            .expect("a group of the test");
        KeyHash::of(group.id, key.as_bytes())
    }
}
