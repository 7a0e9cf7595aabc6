//! A node ID is never reused.

use std::collections::{BTreeMap, BTreeSet};

use gcache_core::topology::state::State;

use crate::violation::{Checked, Promise, ensure};

/// Every member seen so far.
#[derive(Default)]
pub(crate) struct Members {
    /// By id: the nonce of its directory.
    known: BTreeMap<u64, u64>,
    gone: BTreeSet<u64>,
    next: u64,
}

impl Members {
    /// Checks a new state.
    pub(crate) fn seen(&mut self, state: &State) -> Checked {
        let next = state.next_node().0;
        ensure(next >= self.next, Promise::IdsAreNeverReused, || {
            format!("the next id is {next} and was {}", self.next)
        })?;
        self.next = next;
        for tombstone in state.tombstones() {
            self.gone.insert(tombstone.id.0);
        }
        for member in state.members() {
            let id = member.id.0;
            let nonce = *self.known.entry(id).or_insert(member.nonce);
            let is_same = nonce == member.nonce && !self.gone.contains(&id) && id < next;
            ensure(is_same, Promise::IdsAreNeverReused, || {
                format!("id {id} is {} now, and was another's", member.name)
            })?;
        }
        let back = self
            .gone
            .iter()
            .find(|id| !state.is_tombstone(gcache_types::ids::NodeId(**id)));
        ensure(back.is_none(), Promise::IdsAreNeverReused, || {
            format!("the tombstone of {back:?} is gone")
        })
    }
}
