//! A shard's entry table: lookup by hash, iteration and eviction.
//!
//! ```text
//! new ─▶ window (hashlru) ─▶ outscores the eviction candidate? ─▶ yes: main segment
//!                                 └─▶ no: ghost entry ◀─────── evicted ──────┘
//! ```
//! A hit in the main segment only updates a few bits in the slot. An entry's score is the learned hit rate of its
//! access class ([`HitRates`]). Groups can use an LRU list instead, which admits every entry. Its oldest entry is
//! evicted when it scores no higher than the main segment's candidate.
//!
//! The overhead is 36 bytes per entry: 16 for the slot and 4 for the expiry time (both with up to 12.5% spare
//! capacity), 5 in the index and 8 for two ghosts. The shard lock protects the table.

mod access_stats;
mod evict;
mod ghosts;
mod hit_rates;
mod index;
mod lru;
mod policy_bits;
mod scan;
#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::sync::Arc;

use gcache_types::hash::KeyHash;
use gcache_types::ids::Millis;

pub use self::access_stats::History;
use self::access_stats::{AccessStats, Tick};
use self::evict::CandidatePool;
pub(super) use self::evict::SAMPLE_SIZE;
use self::ghosts::Ghosts;
pub(super) use self::hit_rates::HitRates;
pub(super) use self::index::IndexHint;
use self::index::{Index, SLOTS_MAX};
use self::lru::LruList;
use self::policy_bits::{PolicyBits, Segment};
pub(super) use self::scan::ExportCursor;
use super::prefetch::prefetch;

/// Maximum number of entries with the same tag. Ten million entries yield a few hundred pairs and no triples.
const MAX_TAG_COLLISIONS: u32 = 8;

/// Expiry times have a resolution of 256 ms, so removal can be that much late.
const TICK_SHIFT: u32 = 8;

/// Converts a time to expiry ticks, rounding down.
fn tick(now: Millis) -> u32 {
    u32::try_from(now.0 >> TICK_SHIFT).unwrap_or(u32::MAX - 1)
}

/// Converts an expiry time to ticks, rounding up.
fn expiry_tick(expires_at: Millis) -> u32 {
    u32::try_from(expires_at.0.div_ceil(1 << TICK_SHIFT)).unwrap_or(u32::MAX)
}

/// A value that the table can store.
pub(super) trait SlotValue {
    /// Returns the bytes that removing the value frees.
    fn bytes(&self) -> usize;

    /// Prefetches any out-of-line data that a lookup reads.
    fn prefetch(&self) {}
}

/// The kind of an insertion, which determines the initial segment and statistics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Insertion {
    /// Loaded on a miss. Starts in the admission window.
    Loaded,
    /// Replaces an entry with the same key and inherits its statistics.
    Replacement,
    /// Transferred from another member with this history. An unknown history counts as two accesses, because the sender
    /// had retained the entry.
    Moved(History),
    /// Belongs to a group with LRU eviction.
    Lru,
}

impl Insertion {
    /// Whether the entry was transferred with its access history.
    #[must_use]
    pub(super) fn has_history(self) -> bool {
        matches!(self, Self::Moved(history) if history.is_known())
    }
}

/// The position of a descending scan: the slots below it are still to be visited. The default is the start of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cursor(usize);

impl Default for Cursor {
    fn default() -> Self {
        Self(usize::MAX)
    }
}

impl Cursor {
    /// A finished scan.
    pub(super) const END: Self = Self(0);

    #[must_use]
    pub(super) fn is_at_end(self) -> bool {
        self.0 == 0
    }
}

struct Slot<V> {
    value: V,
    /// The upper half of the hash. Not unique.
    tag: u32,
    policy: PolicyBits,
}

/// The entries of one shard.
pub(super) struct Entries<V> {
    /// Kept dense with `swap_remove`.
    slots: Vec<Slot<V>>,
    /// Expiry ticks, parallel to `slots`. Stored separately, so that a sweep reads nothing else.
    expiry: Vec<u32>,
    index: Index,
    ghosts: Ghosts,
    window: LruList,
    lru: LruList,
    candidates: CandidatePool,
    /// Moving average over recently sampled entries.
    mean_score: f32,
    hit_rates: Arc<HitRates>,
    now: Tick,
    /// Fractional progress toward the next tick.
    tick_remainder: u32,
    random: u32,
    /// A lower bound on all expiry ticks.
    earliest_expiry: u32,
}

impl<V: SlotValue> Entries<V> {
    /// Creates an empty table. The shard `number` seeds its sampling.
    #[must_use]
    pub(super) fn new(number: usize, hit_rates: Arc<HitRates>) -> Self {
        Self {
            slots: Vec::new(),
            expiry: Vec::new(),
            index: Index::default(),
            ghosts: Ghosts::default(),
            window: LruList::new(),
            lru: LruList::new(),
            candidates: CandidatePool::default(),
            mean_score: 0.0,
            hit_rates,
            now: 0,
            tick_remainder: 0,
            random: number as u32,
            earliest_expiry: u32::MAX,
        }
    }

    #[must_use]
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    #[cfg(test)]
    #[must_use]
    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    #[cfg(test)]
    pub(super) fn all(&self) -> impl Iterator<Item = &V> {
        self.slots.iter().map(|slot| &slot.value)
    }

    /// Whether the slot limit is reached, so that an insertion requires an eviction regardless of free memory.
    #[must_use]
    pub(super) fn is_full(&self) -> bool {
        self.slots.len() >= SLOTS_MAX
    }

    /// Returns the entry with this hash that satisfies `is_match`, and records an access.
    #[inline]
    pub(super) fn get(&mut self, hash: KeyHash, is_match: impl Fn(&V) -> bool) -> Option<&V> {
        let slot = self.find(tag(hash), |slot| is_match(&slot.value))?;
        self.record_access(slot);
        Some(&self.slots[slot].value)
    }

    /// As [`get`](Self::get), but tries the slot `hint` before the index.
    #[inline(always)]
    pub(super) fn get_near(
        &mut self,
        hash: KeyHash,
        hint: usize,
        is_match: impl Fn(&V) -> bool,
    ) -> Option<&V> {
        let slot = match self.slots.get(hint) {
            Some(slot) if slot.tag == tag(hash) && is_match(&slot.value) => hint,
            _ => self.find(tag(hash), |slot| is_match(&slot.value))?,
        };
        self.record_access(slot);
        Some(&self.slots[slot].value)
    }

    /// As [`get`](Self::get), without recording an access.
    #[must_use]
    pub(super) fn peek(&self, hash: KeyHash, is_match: impl Fn(&V) -> bool) -> Option<&V> {
        let slot = self.find(tag(hash), |slot| is_match(&slot.value))?;
        Some(&self.slots[slot].value)
    }

    /// Whether the entry with this hash has about four or more accesses. Does not record an access.
    pub(super) fn is_frequently_used(&self, hash: KeyHash) -> bool {
        let slot = self.find(tag(hash), |_| true);
        slot.is_some_and(|slot| self.slots[slot].policy.stats().is_frequent())
    }

    /// Removes one entry with this tag if the collision limit is reached, which only adversarial keys can cause.
    pub(super) fn take_collision(&mut self, hash: KeyHash) -> Option<V> {
        let seen = Cell::new(0);
        let slot = self.find(tag(hash), |_| {
            seen.set(seen.get() + 1);
            seen.get() == MAX_TAG_COLLISIONS
        })?;
        Some(self.take(slot))
    }

    /// Inserts an entry whose key is not present.
    ///
    /// The caller is responsible for eviction. Panics if the table [is full](Self::is_full).
    pub(super) fn insert(
        &mut self,
        hash: KeyHash,
        value: V,
        expires_at: Millis,
        insertion: Insertion,
    ) {
        let expiry = expiry_tick(expires_at);
        let tag = tag(hash);
        assert!(!self.is_full(), "the slot limit is not reached");
        let stats = self.initial_stats(tag, insertion);
        let segment = match insertion {
            // The lists are keyed by tag, so a colliding entry goes to the main segment.
            Insertion::Loaded if self.window.add(tag) => Segment::Window,
            Insertion::Lru if self.lru.add(tag) => Segment::Lru,
            _ => Segment::Main,
        };
        let policy = PolicyBits::new(stats, value.bytes(), segment);
        self.earliest_expiry = self.earliest_expiry.min(expiry);
        self.push(Slot { value, tag, policy }, expiry);
        // Without memory pressure, every entry that leaves the window is admitted.
        while self.window.len() > self.window_max()
            && let Some(oldest) = self.window.oldest()
        {
            let slot = self.find_in(oldest, Segment::Window);
            self.admit(slot.expect("every tag in the window has a slot"));
        }
    }

    /// Replaces an entry, keeping its access statistics, and returns the old one. Does nothing if there is no match.
    pub(super) fn replace(
        &mut self,
        hash: KeyHash,
        is_match: impl Fn(&V) -> bool,
        (value, expires_at): (V, Millis),
    ) -> Option<V> {
        let position = self.find(tag(hash), |slot| is_match(&slot.value))?;
        let expiry = expiry_tick(expires_at);
        self.earliest_expiry = self.earliest_expiry.min(expiry);
        self.expiry[position] = expiry;
        let slot = &mut self.slots[position];
        slot.policy = PolicyBits::new(slot.policy.stats(), value.bytes(), slot.policy.segment());
        Some(std::mem::replace(&mut slot.value, value))
    }

    /// Updates an entry's expiry time. Returns false if there is no match.
    pub(super) fn set_expiry(
        &mut self,
        hash: KeyHash,
        is_match: impl Fn(&V) -> bool,
        expires_at: Millis,
    ) -> bool {
        let expiry = expiry_tick(expires_at);
        self.earliest_expiry = self.earliest_expiry.min(expiry);
        let slot = self.find(tag(hash), |slot| is_match(&slot.value));
        slot.map(|slot| self.expiry[slot] = expiry).is_some()
    }

    /// Removes an entry and keeps its statistics as a ghost.
    pub(super) fn remove(&mut self, hash: KeyHash, is_match: impl Fn(&V) -> bool) -> Option<V> {
        let slot = self.find(tag(hash), |slot| is_match(&slot.value))?;
        Some(self.take(slot))
    }

    /// Advances to the next entry that satisfies `is_selected` and removes it. Examines at most `scan_budget` entries,
    /// and subtracts the number examined.
    pub(super) fn take_next(
        &mut self,
        cursor: &mut Cursor,
        scan_budget: &mut usize,
        is_selected: impl Fn(&V) -> bool,
    ) -> Option<V> {
        let to = cursor.0.min(self.slots.len());
        let from = to.saturating_sub(*scan_budget);
        let found = self.slots[from..to]
            .iter()
            .rposition(|slot| is_selected(&slot.value));
        self.advance_and_take(cursor, scan_budget, (from, to), found)
    }

    /// Whether any entry may have expired by `now`.
    #[must_use]
    pub(super) fn may_have_expired(&self, now: Millis) -> bool {
        self.earliest_expiry <= tick(now)
    }

    /// Recomputes the earliest expiry after a complete sweep.
    pub(super) fn update_earliest_expiry(&mut self) {
        self.earliest_expiry = self.expiry.iter().copied().min().unwrap_or(u32::MAX);
    }

    /// As [`take_next`](Self::take_next), for entries expired at `now`. Reads four bytes per entry.
    pub(super) fn take_expired(
        &mut self,
        cursor: &mut Cursor,
        scan_budget: &mut usize,
        now: Millis,
    ) -> Option<V> {
        let now = tick(now);
        let to = cursor.0.min(self.slots.len());
        let from = to.saturating_sub(*scan_budget);
        let found = self.expiry[from..to]
            .iter()
            .rposition(|expiry| *expiry <= now);
        self.advance_and_take(cursor, scan_budget, (from, to), found)
    }

    /// Memory overhead, excluding the entries' own allocations.
    #[cfg(test)]
    #[must_use]
    pub(super) fn bytes(&self) -> usize {
        self.slots.capacity() * size_of::<Slot<V>>()
            + self.expiry.capacity() * size_of::<u32>()
            + self.index.bytes()
            + self.ghosts.bytes()
            + self.window.bytes()
            + self.lru.bytes()
    }

    fn advance_and_take(
        &mut self,
        cursor: &mut Cursor,
        scan_budget: &mut usize,
        (from, to): (usize, usize),
        found: Option<usize>,
    ) -> Option<V> {
        cursor.0 = from + found.unwrap_or(0);
        *scan_budget -= to - cursor.0;
        found.map(|_| self.take(cursor.0))
    }

    #[inline]
    fn find(&self, tag: u32, is_match: impl Fn(&Slot<V>) -> bool) -> Option<usize> {
        self.index.find(tag, |slot| {
            let slot = &self.slots[slot];
            slot.tag == tag && is_match(slot)
        })
    }

    /// Finds a tag in the window or the LRU segment, where tags are unique.
    fn find_in(&self, tag: u32, segment: Segment) -> Option<usize> {
        self.find(tag, |slot| slot.policy.segment() == segment)
    }

    #[inline]
    fn record_access(&mut self, slot: usize) {
        let random = self.next_random();
        let (now, slot) = (self.now, &mut self.slots[slot]);
        let stats = slot.policy.stats();
        if evict::is_training_sample(random) {
            self.hit_rates.record_hit(stats.class(now));
        }
        slot.policy.set_stats(stats.after_access(now, random));
        match slot.policy.segment() {
            Segment::Main => {}
            Segment::Window => self.window.touch(slot.tag),
            Segment::Lru => self.lru.touch(slot.tag),
        }
    }

    /// Derives a new entry's statistics from its ghost and the kind of insertion.
    fn initial_stats(&mut self, tag: u32, insertion: Insertion) -> AccessStats {
        let random = self.next_random();
        let ghost = self.ghosts.take(tag);
        if insertion == Insertion::Replacement {
            return ghost.unwrap_or(AccessStats::new(self.now));
        }
        if let Some(ghost) = ghost
            && evict::is_training_sample(random)
            && !insertion.has_history()
        {
            // A ghost hit: the lookup would have hit if the entry were still cached.
            self.hit_rates.record_hit(ghost.class(self.now));
        }
        let previous = match insertion {
            Insertion::Moved(history) => match AccessStats::from_history(history, self.now) {
                Some(stats) => return stats,
                None => ghost.or(Some(AccessStats::new(self.now))),
            },
            _ => ghost,
        };
        previous.map_or(AccessStats::new(self.now), |stats| {
            stats.after_access(self.now, random)
        })
    }

    fn push(&mut self, slot: Slot<V>, expiry: u32) {
        let (tag, position) = (slot.tag, self.slots.len());
        if position == self.slots.capacity() {
            // Grow by 12.5% instead of doubling, to limit unused capacity.
            self.slots.reserve_exact(position / 8 + 4);
            self.expiry.reserve_exact(position / 8 + 4);
        }
        self.slots.push(slot);
        self.expiry.push(expiry);
        if !self.index.add(tag, position) {
            self.index.rebuild(self.slots.iter().map(|slot| slot.tag));
        }
    }

    /// Removes the entry in a slot, and moves the last entry there.
    fn take(&mut self, position: usize) -> V {
        let slot = self.slots.swap_remove(position);
        self.expiry.swap_remove(position);
        self.index.remap(slot.tag, position, None);
        if let Some(moved) = self.slots.get(position) {
            self.index
                .remap(moved.tag, self.slots.len(), Some(position));
        }
        match slot.policy.segment() {
            Segment::Main => {}
            Segment::Window => self.window.remove(slot.tag),
            Segment::Lru => self.lru.remove(slot.tag),
        }
        self.ghosts.add(slot.tag, slot.policy.stats(), self.now);
        if self.slots.len() < self.slots.capacity() / 4 {
            self.shrink();
        }
        slot.value
    }

    /// Releases capacity after a mass removal.
    fn shrink(&mut self) {
        let capacity = self.slots.len() + self.slots.len() / 8;
        self.slots.shrink_to(capacity);
        self.expiry.shrink_to(capacity);
        self.ghosts.fit(self.slots.len());
        self.index.rebuild(self.slots.iter().map(|slot| slot.tag));
    }

    /// Moves an entry from the window to the main segment.
    fn admit(&mut self, slot: usize) {
        let slot = &mut self.slots[slot];
        slot.policy.set_segment(Segment::Main);
        self.window.remove(slot.tag);
    }

    /// A linear congruential generator, which is sufficient for sampling.
    #[inline]
    fn next_random(&mut self) -> u32 {
        self.random = self
            .random
            .wrapping_mul(747_796_405)
            .wrapping_add(2_891_336_453);
        self.random ^ self.random >> 16
    }

    /// Updates `hint` from the current index.
    #[inline]
    pub(super) fn update_hint(&self, hint: &IndexHint) {
        self.index.update_hint(hint);
    }

    /// Prefetches the hash's first candidate slot and returns its number.
    #[inline]
    pub(super) fn prefetch_slot(&self, hash: KeyHash) -> Option<usize> {
        let slot = self.index.find(tag(hash), |_| true)?;
        prefetch(&self.slots[slot]);
        Some(slot)
    }

    /// Prefetches the entry in a slot.
    #[inline]
    pub(super) fn prefetch_value(&self, slot: usize) {
        if let Some(slot) = self.slots.get(slot) {
            slot.value.prefetch();
        }
    }
}

// A lookup prefetches in three stages: index bucket, slot and entry.
impl IndexHint {
    /// Prefetches the hash's index bucket.
    #[inline]
    pub(super) fn prefetch_bucket(&self, hash: KeyHash) {
        self.prefetch(tag(hash));
    }
}

/// The upper half of a hash, which starts with the partition. The lowest bits select the shard.
#[inline]
fn tag(hash: KeyHash) -> u32 {
    (hash.0 >> 32) as u32
}
