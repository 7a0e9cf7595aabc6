//! The frontend's end of one lease stream: it fills the store, and applies recalls and grants to it. Pure.

use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::sync::Arc;

use super::entry::{Entry, Key, Lease, Loan};
use super::store::Store;
use super::{Covered, Grant, Update};
use gcache_types::hash::KeyHash;
use gcache_types::ids::{GroupId, Millis};
use gcache_types::overload::permits::NumberHasher;

/// Maximum number of registered fills. Timed-out reads leak their fills, so all fills are cancelled at this limit.
pub(super) const FILLS_MAX: usize = 16_384;

/// Maximum number of hot keys in one confirmation.
const HOT_KEYS_MAX: usize = 1_024;

type Hasher = BuildHasherDefault<NumberHasher>;

/// The permission to store the response to one read. It is valid only with the holder that issued it.
#[derive(Clone, Copy, Debug)]
pub struct Fill {
    number: u64,
    sent_at: Millis,
}

/// The state of one stream. Dropping it ends its lease.
#[derive(Debug, Default)]
pub struct Holder {
    /// Shared with the entries that this stream has filled since its last reset.
    leases: HashMap<GroupId, Arc<Lease>, Hasher>,
    grant: Option<Grant>,
    fills: HashMap<KeyHash, u64, Hasher>,
    last_fill: u64,
    recalls: u64,
    /// The number of groups that the next update counts among its recalls.
    recalled_groups: usize,
    hot_keys: Vec<KeyHash>,
    /// The latest expiry time of this stream's entries.
    needed_until: Millis,
}

impl Holder {
    /// Registers a read that is about to be sent on the pipeline of this stream.
    pub fn begin_fill(&mut self, hash: KeyHash, now: Millis) -> Fill {
        if self.fills.len() >= FILLS_MAX {
            self.fills.clear();
        }
        self.last_fill += 1;
        let number = *self.fills.entry(hash).or_insert(self.last_fill);
        Fill {
            number,
            sent_at: now,
        }
    }

    /// Completes a fill, and stores the response if it is lent, fits, and was not recalled meanwhile. Returns whether
    /// it was stored.
    pub fn finish_fill<V>(
        &mut self,
        fill: Fill,
        key: &Key<'_>,
        response: Option<Loan<'_, V>>,
        store: &Store<V>,
    ) -> bool {
        if self.fills.get(&key.hash) != Some(&fill.number) {
            return false;
        }
        self.fills.remove(&key.hash);
        let Some(response) = response
            .filter(|response| response.bytes + response.inline.len() <= store.max_value_bytes())
        else {
            return false;
        };
        let lease = Arc::clone(self.lease(key.group));
        let fresh_until = fill.sent_at.plus(response.ttl_ms);
        self.needed_until = self.needed_until.max(fresh_until);
        let entry = Entry::new(key, response, fill.sent_at, lease);
        store.insert(key.hash, entry);
        true
    }

    fn lease(&mut self, group: GroupId) -> &Arc<Lease> {
        let grant = self.grant.as_ref();
        let new = || Lease::new(grant.map_or(Millis(0), |grant| grant.until(group)));
        self.leases.entry(group).or_insert_with(new)
    }

    /// Records an announced position, once the update of its message has been [applied](Self::apply).
    pub fn cover(&mut self, group: GroupId, covered: Covered) {
        self.lease(group).cover(covered);
    }

    /// Drops the entries of the groups that a message recalls. Its update must be [applied](Self::apply) next.
    pub fn recall_groups(&mut self, groups: &[GroupId]) {
        self.recalled_groups = groups.len();
        for group in groups {
            if let Some(lease) = self.leases.remove(group) {
                lease.set(Millis(0));
            }
            // A fill does not record its group.
            self.fills.clear();
        }
    }

    /// Applies an update from the node. Returns the recall count to confirm, if it has changed.
    pub fn apply<V>(&mut self, update: Update, store: &Store<V>) -> Option<u64> {
        let count = (update.keys.len() + std::mem::take(&mut self.recalled_groups)) as u64;
        let has_gap = self.recalls.checked_add(count) != Some(update.recalls);
        if update.is_reset || has_gap {
            self.reset();
        }
        for hash in update.keys {
            self.fills.remove(&hash);
            if store.remove(hash) && self.hot_keys.len() < HOT_KEYS_MAX {
                self.hot_keys.push(hash);
            }
        }
        if let Some(grant) = update.grant {
            for (group, lease) in &self.leases {
                lease.set(grant.until(*group));
            }
            self.grant = Some(grant);
        }
        let previous = std::mem::replace(&mut self.recalls, update.recalls);
        (previous != update.recalls).then_some(update.recalls)
    }

    /// Returns the keys that were hot when they were recalled, since the last call. The node cannot observe local hits,
    /// so the confirmation reports which keys it should reload.
    pub fn take_hot_keys(&mut self) -> Vec<KeyHash> {
        std::mem::take(&mut self.hot_keys)
    }

    /// Ends the lease, and permanently invalidates every entry and fill of this stream.
    pub fn reset(&mut self) {
        for (_, lease) in self.leases.drain() {
            lease.set(Millis(0));
        }
        self.fills.clear();
        (self.grant, self.needed_until) = (None, Millis(0));
    }

    /// Whether the stream has fresh entries, so that its lease should be renewed.
    #[must_use]
    pub fn needs_lease(&self, now: Millis) -> bool {
        now < self.needed_until
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        self.reset();
    }
}
