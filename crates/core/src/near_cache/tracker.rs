//! The node's record of one stream: the keys that its frontend may hold, its lease, and its recalls. Pure.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::hash::BuildHasherDefault;

use super::{Grant, MAX_TERM_MS, Recall, Renewal, Update, term_end};
use crate::ownership::LeaseState;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{Epoch, GroupId, Millis};
use gcache_types::overload::permits::NumberHasher;

/// Maximum number of unsent or unconfirmed recalls. Beyond it, one reset replaces them.
pub(super) const OUTSTANDING_MAX: usize = 16_384;

/// Maximum number of unsent recalls of groups. Beyond it, one reset replaces them.
const UNSENT_GROUPS_MAX: usize = 1_024;

/// Recalls that no invalidation waits for are sent with the next grant, or once this many have accumulated.
const UNSENT_BATCH: usize = 1_024;

/// The capacity for outstanding recalls that is kept after a burst. It is outside the tracking budget.
const RETAINED_CAPACITY: usize = 64;

type Hasher = BuildHasherDefault<NumberHasher>;

/// The completion condition of an invalidation on one stream. Either field suffices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Revocation {
    /// The recall count that the frontend must confirm.
    pub recalls: u64,
    /// The time on the node's clock at which the last lease granted before the recall expires.
    pub until: Millis,
}

/// The limits on a grant. The caller reads them before locking the tracker, so that every invalidation that these times
/// depend on has issued its recall.
#[derive(Clone, Debug)]
pub struct Validity {
    /// The epoch of the node's latest view.
    pub epoch: Epoch,
    /// The node's own lease.
    pub lease: LeaseState,
    /// The maximum lease term that the node grants.
    pub max_term_ms: u64,
    /// For each followed group that may be lent, the time until which all its keys at this node are within
    /// `max_staleness`.
    pub groups: Vec<(GroupId, Millis)>,
}

/// The state of one stream. Keep it until [`leased_until`](Self::leased_until), even if the stream has ended.
#[derive(Debug)]
pub struct Tracker {
    /// The epoch of the view under which keys are lent and leases granted.
    epoch: Epoch,
    /// A tree needs no separate eviction order, frees memory as it shrinks, and never pauses to rehash.
    tracked: BTreeSet<KeyHash>,
    /// Evictions sweep `tracked` in hash order from here, so an evicted key that is lent again stays for a whole sweep.
    next_eviction: KeyHash,
    /// Recalls that may not have taken effect: a second invalidation of such a key must wait too.
    recalled: HashMap<KeyHash, Revocation, Hasher>,
    outstanding: VecDeque<(KeyHash, Revocation)>,
    last_reset: Option<Revocation>,
    /// The only keys that wait for `last_reset`, if they are known.
    held_at_reset: Option<BTreeSet<KeyHash>>,
    confirmed: u64,
    leased_until: Millis,
    /// The next message. Its `recalls` is never reset.
    unsent: Update,
    /// The groups that the next message recalls. Each counts as one recall.
    unsent_groups: Vec<GroupId>,
}

impl Tracker {
    /// Upper bound of the memory for one tracked key, when all nodes of the tree are half empty.
    pub const BYTES_PER_KEY: usize = 28;

    /// Creates a tracker without keys or a lease, at a node whose trackers have been [`reset`](Self::reset) for
    /// `epoch`.
    #[must_use]
    pub fn new(epoch: Epoch) -> Self {
        Self {
            epoch,
            tracked: BTreeSet::new(),
            next_eviction: KeyHash(0),
            recalled: HashMap::default(),
            outstanding: VecDeque::new(),
            last_reset: None,
            held_at_reset: None,
            confirmed: 0,
            leased_until: Millis(0),
            unsent: Update::default(),
            unsent_groups: Vec::new(),
        }
    }

    /// Tracks a key that the node is about to look up as its acting owner in the view of `epoch`. Returns whether the
    /// key may be lent. If `max_keys` or more are already tracked, recalls another key first.
    pub fn lend(&mut self, hash: KeyHash, epoch: Epoch, max_keys: usize, now: Millis) -> bool {
        if epoch != self.epoch || max_keys == 0 {
            return false;
        }
        if self.tracked.len() >= max_keys && !self.tracked.contains(&hash) {
            self.trim(self.tracked.len() - 1, now);
        }
        self.tracked.insert(hash);
        true
    }

    /// Recalls keys until at most `max_keys` are tracked. Call it when the stream's limit is lowered.
    pub fn trim(&mut self, max_keys: usize, now: Millis) {
        while self.tracked.len() > max_keys {
            let next = self.tracked.range(self.next_eviction..).next();
            let hash = *next.or(self.tracked.first()).expect("a key is tracked");
            self.next_eviction = KeyHash(hash.0.wrapping_add(1));
            self.recall(hash, now);
        }
    }

    /// Recalls a key whose value has been dropped. Returns the revocation to wait for if the frontend may still serve
    /// the key, in which case the caller must send the [`update`](Self::take_update).
    pub fn recall(&mut self, hash: KeyHash, now: Millis) -> Option<Revocation> {
        self.prune_finished(now);
        if !self.tracked.remove(&hash) {
            let was_held = (self.held_at_reset.as_ref()).is_none_or(|held| held.contains(&hash));
            let reset = self.last_reset.filter(|_| was_held);
            let earlier = self.recalled.get(&hash).copied().or(reset);
            return earlier.filter(|earlier| !self.is_finished(*earlier, now));
        }
        if self.outstanding.len().max(self.unsent.keys.len()) >= OUTSTANDING_MAX {
            return self.reset(self.epoch, now);
        }
        self.unsent.keys.push(hash);
        let revocation = self.next_revocation(now)?;
        self.recalled.insert(hash, revocation);
        self.outstanding.push_back((hash, revocation));
        Some(revocation)
    }

    /// Recalls all keys, and from now on lends only under the view of `epoch`. The result is as for
    /// [`recall`](Self::recall).
    pub fn reset(&mut self, epoch: Epoch, now: Millis) -> Option<Revocation> {
        *self = Self {
            confirmed: self.confirmed,
            leased_until: self.leased_until,
            unsent: Update {
                recalls: self.unsent.recalls,
                is_reset: true,
                ..Update::default()
            },
            ..Self::new(epoch)
        };
        self.last_reset = self.next_revocation(now);
        self.last_reset
    }

    /// The last [`reset`](Self::reset) of a stream. Its frontend may be gone and never confirm it, so the keys are
    /// remembered, and other keys do not wait for the lease to end.
    pub fn retire(&mut self, now: Millis) -> Option<Revocation> {
        let is_known = self
            .last_reset
            .is_none_or(|reset| self.is_finished(reset, now));
        let mut held = std::mem::take(&mut self.tracked);
        held.extend(self.recalled.keys());
        let revocation = self.reset(self.epoch, now);
        self.held_at_reset = is_known.then_some(held);
        revocation
    }

    /// Issues a view's recall, and from now on lends only under that view. The result is as for
    /// [`recall`](Self::recall). The keys of a recalled group stay tracked, because a hash does not show its group.
    pub fn apply_view(&mut self, epoch: Epoch, recall: &Recall, now: Millis) -> Option<Revocation> {
        let groups = match recall {
            Recall::Groups(groups)
                if self.unsent_groups.len() + groups.len() <= UNSENT_GROUPS_MAX =>
            {
                groups
            }
            Recall::Groups(_) | Recall::All => return self.reset(epoch, now),
        };
        self.epoch = epoch;
        self.unsent_groups.extend(groups);
        let revocations = groups.iter().map(|_| self.next_revocation(now));
        revocations.fold(None, |_, latest| latest)
    }

    fn next_revocation(&mut self, now: Millis) -> Option<Revocation> {
        self.unsent.recalls += 1;
        let (recalls, until) = (self.unsent.recalls, self.leased_until);
        (now < until).then_some(Revocation { recalls, until })
    }

    /// Grants a lease with the next update, if `validity` allows one. `now` must be read after the renewal arrived.
    pub fn renew(&mut self, renewal: Renewal, validity: &Validity, now: Millis) {
        // Use half, so that the node can report a view as applied in time even if a frontend is unresponsive.
        let half_lease_ms = validity.lease.until.since(now) / 2;
        let requested_ms = renewal.term_ms.min(validity.max_term_ms);
        let term_ms = requested_ms.min(MAX_TERM_MS).min(half_lease_ms);
        if validity.epoch != self.epoch || term_ms == 0 {
            return;
        }
        let groups = validity.groups.iter().filter_map(|(group, until)| {
            let remaining_ms = until.since(now);
            let drift_ms = term_end(Millis(0), remaining_ms).0 - remaining_ms;
            let group_term_ms = remaining_ms.saturating_sub(drift_ms);
            (group_term_ms < term_ms).then_some((*group, group_term_ms))
        });
        self.leased_until = self.leased_until.max(term_end(now, term_ms));
        self.unsent.grant = Some(Grant {
            sent_at: renewal.sent_at,
            term_ms,
            groups: groups.collect(),
        });
    }

    /// Records the number of recalls that the frontend has applied.
    pub fn confirm(&mut self, recalls: u64, now: Millis) {
        self.confirmed = self.confirmed.max(recalls.min(self.unsent.recalls));
        self.prune_finished(now);
    }

    /// Whether the revocation is complete, so that the frontend can no longer serve the recalled entries.
    #[must_use]
    pub fn is_finished(&self, revocation: Revocation, now: Millis) -> bool {
        self.confirmed >= revocation.recalls || now >= revocation.until
    }

    fn prune_finished(&mut self, now: Millis) {
        while let Some(&(hash, revocation)) = self.outstanding.front()
            && self.is_finished(revocation, now)
        {
            self.outstanding.pop_front();
            if self.recalled.get(&hash) == Some(&revocation) {
                self.recalled.remove(&hash);
            }
        }
        if self.outstanding.is_empty() && self.outstanding.capacity() > RETAINED_CAPACITY {
            (self.outstanding, self.recalled) = Default::default();
        }
    }

    /// Whether an update should be sent although no invalidation waits for it.
    #[must_use]
    pub fn is_update_due(&self) -> bool {
        let unsent = &self.unsent;
        unsent.is_reset
            || !self.unsent_groups.is_empty()
            || unsent.grant.is_some()
            || unsent.keys.len() >= UNSENT_BATCH
    }

    /// Returns the next message, if any. Messages must arrive in this order.
    pub fn take_update(&mut self) -> Option<Update> {
        let has_content = self.unsent != self.empty_update() || !self.unsent_groups.is_empty();
        has_content.then(|| self.force_update())
    }

    /// Returns the next message, even if it is empty.
    pub fn force_update(&mut self) -> Update {
        let next = self.empty_update();
        std::mem::replace(&mut self.unsent, next)
    }

    fn empty_update(&self) -> Update {
        Update {
            recalls: self.unsent.recalls,
            ..Update::default()
        }
    }

    /// The epoch of the last view whose recall has been issued.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the groups that the update just taken recalls. They travel in the same message.
    pub fn take_recalled_groups(&mut self) -> Vec<GroupId> {
        std::mem::take(&mut self.unsent_groups)
    }

    /// Whether the frontend may hold this key.
    #[must_use]
    pub fn holds(&self, hash: KeyHash) -> bool {
        self.tracked.contains(&hash)
    }

    /// The number of keys that count against the limit.
    #[must_use]
    pub fn tracked_keys(&self) -> usize {
        self.tracked.len()
    }

    /// When the last lease expires, on the node's clock.
    #[must_use]
    pub fn leased_until(&self) -> Millis {
        self.leased_until
    }
}
