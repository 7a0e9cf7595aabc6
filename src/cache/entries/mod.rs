//! A shard's entry table: lookup by hash, iteration and eviction.
//!
//! ```text
//! new ─▶ window (hashlru) ─▶ outscores the eviction candidate? ─▶ yes: main segment
//!                                 └─▶ no: ghost entry ◀─────── evicted ──────┘
//! ```
//! A hit in the main segment only updates a few bits in the slot. An entry's score is the learned hit rate of its
//! access class ([`Lessons`]). Groups can use an LRU list instead, which admits every entry. Its oldest entry is
//! evicted when it scores no higher than the main segment's candidate.
//!
//! The overhead is 36 bytes per entry: 16 for the slot and 4 for the expiry time (both with up to 12.5% spare
//! capacity), 5 in the index and 8 for two ghosts. The shard lock protects the table.

mod ahead;
mod evict;
mod ghosts;
mod heat;
mod index;
mod lessons;
mod mark;
mod order;
mod renew;
mod scan;
#[cfg(test)]
mod tests;
mod tour;

use std::cell::Cell;
use std::sync::Arc;

use crate::hash::KeyHash;
use crate::ids::Millis;

use self::evict::Suspects;
use self::ghosts::Ghosts;
pub use self::heat::History;
use self::heat::{Heat, Tick};
pub(super) use self::index::IndexHint;
use self::index::{Index, SLOTS_MAX};
pub(super) use self::lessons::Lessons;
use self::mark::{Mark, Segment};
use self::order::Order;
pub(super) use self::tour::Tour;

/// Maximum number of entries with the same tag. Ten million entries yield a few hundred pairs and no triples.
const TWINS_MAX: u32 = 8;

/// Expiry times have a resolution of 256 ms, so removal can be that much late.
const TICK_SHIFT: u32 = 8;

/// Converts a time to expiry ticks, rounding down.
fn tick(now: Millis) -> u32 {
    u32::try_from(now.0 >> TICK_SHIFT).unwrap_or(u32::MAX - 1)
}

/// Converts an expiry time to ticks, rounding up.
fn end_tick(ends_at: Millis) -> u32 {
    u32::try_from(ends_at.0.div_ceil(1 << TICK_SHIFT)).unwrap_or(u32::MAX)
}

/// A value that the table can store.
pub(super) trait Held {
    /// Bytes freed by its removal.
    fn bytes(&self) -> usize;

    /// Prefetches any out-of-line data that a lookup reads.
    fn fetch(&self) {}
}

/// The kind of an insertion, which determines the initial segment and statistics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Entrance {
    /// Loaded on a miss. Starts in the admission window.
    Loaded,
    /// Replaces an entry with the same key and inherits its statistics.
    Again,
    /// Transferred from another member with this history. An unknown history counts as two accesses, because the sender
    /// had retained the entry.
    Moved(History),
    /// Belongs to a group with LRU eviction.
    Listed,
}

impl Entrance {
    /// Whether the entry was transferred with its access history.
    #[must_use]
    pub(super) fn has_history(self) -> bool {
        matches!(self, Self::Moved(history) if history.is_known())
    }
}

/// The position of a descending scan: the lower slots remain. The default is the start.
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
    held: V,
    /// The upper half of the hash. Not unique.
    tag: u32,
    mark: Mark,
}

/// The entries of one shard.
pub(super) struct Entries<V> {
    /// Kept dense with `swap_remove`.
    slots: Vec<Slot<V>>,
    /// Expiry ticks, parallel to `slots`. Stored separately, so that a sweep reads nothing else.
    ends: Vec<u32>,
    index: Index,
    ghosts: Ghosts,
    window: Order,
    listed: Order,
    suspects: Suspects,
    /// Moving average over recently sampled entries.
    mean_worth: f32,
    lessons: Arc<Lessons>,
    now: Tick,
    /// Fractional progress toward the next tick.
    part: u32,
    random: u32,
    /// A lower bound on all expiry ticks.
    first_end: u32,
}

impl<V: Held> Entries<V> {
    /// Creates an empty table. The shard `number` seeds its sampling.
    #[must_use]
    pub(super) fn new(number: usize, lessons: Arc<Lessons>) -> Self {
        Self {
            slots: Vec::new(),
            ends: Vec::new(),
            index: Index::default(),
            ghosts: Ghosts::default(),
            window: Order::new(),
            listed: Order::new(),
            suspects: Suspects::default(),
            mean_worth: 0.0,
            lessons,
            now: 0,
            part: 0,
            random: number as u32,
            first_end: u32::MAX,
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
        self.slots.iter().map(|slot| &slot.held)
    }

    /// Whether the slot limit is reached, so that an insertion requires an eviction regardless of free memory.
    #[must_use]
    pub(super) fn is_full(&self) -> bool {
        self.slots.len() >= SLOTS_MAX
    }

    /// Returns the entry with this hash that satisfies `is_it`, and records an access.
    #[inline]
    pub(super) fn get(&mut self, hash: KeyHash, is_it: impl Fn(&V) -> bool) -> Option<&V> {
        let slot = self.find(tag(hash), |slot| is_it(&slot.held))?;
        self.note_use(slot);
        Some(&self.slots[slot].held)
    }

    /// As [`get`](Self::get), but it tries the slot `hint` before the index.
    #[inline(always)]
    pub(super) fn get_near(
        &mut self,
        hash: KeyHash,
        hint: usize,
        is_it: impl Fn(&V) -> bool,
    ) -> Option<&V> {
        let slot = match self.slots.get(hint) {
            Some(slot) if slot.tag == tag(hash) && is_it(&slot.held) => hint,
            _ => self.find(tag(hash), |slot| is_it(&slot.held))?,
        };
        self.note_use(slot);
        Some(&self.slots[slot].held)
    }

    /// As [`get`](Self::get), without recording an access.
    #[must_use]
    pub(super) fn peek(&self, hash: KeyHash, is_it: impl Fn(&V) -> bool) -> Option<&V> {
        let slot = self.find(tag(hash), |slot| is_it(&slot.held))?;
        Some(&self.slots[slot].held)
    }

    /// Whether the entry with this hash has been used about four times or more. Does not count as a use.
    pub(super) fn is_frequently_used(&self, hash: KeyHash) -> bool {
        let slot = self.find(tag(hash), |_| true);
        slot.is_some_and(|slot| self.slots[slot].mark.heat().is_high())
    }

    /// Removes one entry with this tag if the collision limit is reached, which takes adversarial keys.
    pub(super) fn take_twin(&mut self, hash: KeyHash) -> Option<V> {
        let seen = Cell::new(0);
        let slot = self.find(tag(hash), |_| {
            seen.set(seen.get() + 1);
            seen.get() == TWINS_MAX
        })?;
        Some(self.take(slot))
    }

    /// Inserts an entry whose key is not present.
    ///
    /// The caller is responsible for eviction. Panics if the table [is full](Self::is_full).
    pub(super) fn insert(&mut self, hash: KeyHash, held: V, ends_at: Millis, entrance: Entrance) {
        let ends = end_tick(ends_at);
        let tag = tag(hash);
        assert!(!self.is_full(), "there is a free number");
        let heat = self.heat_of_new(tag, entrance);
        let segment = match entrance {
            // The lists are keyed by tag, so a colliding entry goes to the main segment.
            Entrance::Loaded if self.window.add(tag) => Segment::Window,
            Entrance::Listed if self.listed.add(tag) => Segment::Listed,
            _ => Segment::Main,
        };
        let mark = Mark::new(heat, held.bytes(), segment);
        self.first_end = self.first_end.min(ends);
        self.push(Slot { held, tag, mark }, ends);
        // Without memory pressure, every entry that leaves the window is admitted.
        while self.window.len() > self.window_max()
            && let Some(oldest) = self.window.oldest()
        {
            let slot = self.find_in(oldest, Segment::Window);
            self.settle(slot.expect("what has a place has a slot"));
        }
    }

    /// Replaces an entry, keeping its access statistics, and returns the old one. Does nothing if there is no match.
    pub(super) fn replace(
        &mut self,
        hash: KeyHash,
        is_it: impl Fn(&V) -> bool,
        (held, ends_at): (V, Millis),
    ) -> Option<V> {
        let number = self.find(tag(hash), |slot| is_it(&slot.held))?;
        let ends = end_tick(ends_at);
        self.first_end = self.first_end.min(ends);
        self.ends[number] = ends;
        let slot = &mut self.slots[number];
        slot.mark = Mark::new(slot.mark.heat(), held.bytes(), slot.mark.segment());
        Some(std::mem::replace(&mut slot.held, held))
    }

    /// Updates an entry's expiry time. Returns false if there is no match.
    pub(super) fn set_end(
        &mut self,
        hash: KeyHash,
        is_it: impl Fn(&V) -> bool,
        ends_at: Millis,
    ) -> bool {
        let ends = end_tick(ends_at);
        self.first_end = self.first_end.min(ends);
        let slot = self.find(tag(hash), |slot| is_it(&slot.held));
        slot.map(|slot| self.ends[slot] = ends).is_some()
    }

    /// Removes an entry and keeps its statistics as a ghost.
    pub(super) fn remove(&mut self, hash: KeyHash, is_it: impl Fn(&V) -> bool) -> Option<V> {
        let slot = self.find(tag(hash), |slot| is_it(&slot.held))?;
        Some(self.take(slot))
    }

    /// Advances to the next entry that satisfies `is_meant` and removes it. Examines at most `looks` entries, and
    /// subtracts the number examined.
    pub(super) fn take_next(
        &mut self,
        cursor: &mut Cursor,
        looks: &mut usize,
        is_meant: impl Fn(&V) -> bool,
    ) -> Option<V> {
        let to = cursor.0.min(self.slots.len());
        let from = to.saturating_sub(*looks);
        let found = self.slots[from..to]
            .iter()
            .rposition(|slot| is_meant(&slot.held));
        self.taken(cursor, looks, (from, to), found)
    }

    /// Whether any entry may have expired by `now`.
    #[must_use]
    pub(super) fn may_have_ended(&self, now: Millis) -> bool {
        self.first_end <= tick(now)
    }

    /// Recomputes the earliest expiry after a complete sweep.
    pub(super) fn note_first_end(&mut self) {
        self.first_end = self.ends.iter().copied().min().unwrap_or(u32::MAX);
    }

    /// As [`take_next`](Self::take_next), for entries expired at `now`. Reads four bytes per entry.
    pub(super) fn take_ended(
        &mut self,
        cursor: &mut Cursor,
        looks: &mut usize,
        now: Millis,
    ) -> Option<V> {
        let now = tick(now);
        let to = cursor.0.min(self.slots.len());
        let from = to.saturating_sub(*looks);
        let found = self.ends[from..to].iter().rposition(|ends| *ends <= now);
        self.taken(cursor, looks, (from, to), found)
    }

    /// Memory overhead, excluding the entries' own allocations.
    #[cfg(test)]
    #[must_use]
    pub(super) fn bytes(&self) -> usize {
        self.slots.capacity() * size_of::<Slot<V>>()
            + self.ends.capacity() * size_of::<u32>()
            + self.index.bytes()
            + self.ghosts.bytes()
            + self.window.bytes()
            + self.listed.bytes()
    }

    fn taken(
        &mut self,
        cursor: &mut Cursor,
        looks: &mut usize,
        (from, to): (usize, usize),
        found: Option<usize>,
    ) -> Option<V> {
        cursor.0 = from + found.unwrap_or(0);
        *looks -= to - cursor.0;
        found.map(|_| self.take(cursor.0))
    }

    #[inline]
    fn find(&self, tag: u32, is_it: impl Fn(&Slot<V>) -> bool) -> Option<usize> {
        self.index.find(tag, |slot| {
            let slot = &self.slots[slot];
            slot.tag == tag && is_it(slot)
        })
    }

    /// Finds a tag in the window or the LRU segment, where tags are unique.
    fn find_in(&self, tag: u32, segment: Segment) -> Option<usize> {
        self.find(tag, |slot| slot.mark.segment() == segment)
    }

    #[inline]
    fn note_use(&mut self, slot: usize) {
        let random = self.draw();
        let (now, slot) = (self.now, &mut self.slots[slot]);
        let heat = slot.mark.heat();
        if evict::is_noted(random) {
            self.lessons.note_hit(heat.state(now));
        }
        slot.mark.set_heat(heat.used(now, random));
        match slot.mark.segment() {
            Segment::Main => {}
            Segment::Window => self.window.used(slot.tag),
            Segment::Listed => self.listed.used(slot.tag),
        }
    }

    /// Derives a new entry's statistics from its ghost and the kind of insertion.
    fn heat_of_new(&mut self, tag: u32, entrance: Entrance) -> Heat {
        let random = self.draw();
        let ghost = self.ghosts.take(tag);
        if entrance == Entrance::Again {
            return ghost.unwrap_or(Heat::new(self.now));
        }
        if let Some(ghost) = ghost
            && evict::is_noted(random)
            && !entrance.has_history()
        {
            // It would have been a hit.
            self.lessons.note_hit(ghost.state(self.now));
        }
        let before = match entrance {
            Entrance::Moved(history) => match Heat::told(history, self.now) {
                Some(heat) => return heat,
                None => ghost.or(Some(Heat::new(self.now))),
            },
            _ => ghost,
        };
        before.map_or(Heat::new(self.now), |heat| heat.used(self.now, random))
    }

    fn push(&mut self, slot: Slot<V>, ends: u32) {
        let (tag, number) = (slot.tag, self.slots.len());
        if number == self.slots.capacity() {
            // Grow by 12.5% instead of doubling, to limit unused capacity.
            self.slots.reserve_exact(number / 8 + 4);
            self.ends.reserve_exact(number / 8 + 4);
        }
        self.slots.push(slot);
        self.ends.push(ends);
        if !self.index.add(tag, number) {
            self.index.rebuild(self.slots.iter().map(|slot| slot.tag));
        }
    }

    /// Removes the entry in a slot, and moves the last entry there.
    fn take(&mut self, number: usize) -> V {
        let slot = self.slots.swap_remove(number);
        self.ends.swap_remove(number);
        self.index.change(slot.tag, number, None);
        if let Some(moved) = self.slots.get(number) {
            self.index.change(moved.tag, self.slots.len(), Some(number));
        }
        match slot.mark.segment() {
            Segment::Main => {}
            Segment::Window => self.window.remove(slot.tag),
            Segment::Listed => self.listed.remove(slot.tag),
        }
        self.ghosts.add(slot.tag, slot.mark.heat(), self.now);
        if self.slots.len() < self.slots.capacity() / 4 {
            self.shrink();
        }
        slot.held
    }

    /// Releases capacity after a mass removal.
    fn shrink(&mut self) {
        let room = self.slots.len() + self.slots.len() / 8;
        self.slots.shrink_to(room);
        self.ends.shrink_to(room);
        self.ghosts.fit(self.slots.len());
        self.index.rebuild(self.slots.iter().map(|slot| slot.tag));
    }

    /// Moves an entry from the window to the main segment.
    fn settle(&mut self, slot: usize) {
        let slot = &mut self.slots[slot];
        slot.mark.set_segment(Segment::Main);
        self.window.remove(slot.tag);
    }

    /// A linear congruential generator, which is sufficient for sampling.
    #[inline]
    fn draw(&mut self) -> u32 {
        self.random = self
            .random
            .wrapping_mul(747_796_405)
            .wrapping_add(2_891_336_453);
        self.random ^ self.random >> 16
    }
}

/// The upper half of a hash, which starts with the partition. The lowest bits select the shard.
#[inline]
fn tag(hash: KeyHash) -> u32 {
    (hash.0 >> 32) as u32
}
