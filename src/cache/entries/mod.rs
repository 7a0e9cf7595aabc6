//! The entries of a shard: found by hash, walked, and dropped in the order of their worth.
//!
//! ```text
//! new ─▶ window (hashlru) ─▶ worth more than the worst of some entries? ─▶ main: slots
//!                                └─▶ no: it goes, and stays a ghost ◀─ the worst goes ─┘
//! ```
//! A use changes a few bits in the entry's slot; nothing is linked anew but in the window. What an entry is worth is
//! what [`Lessons`] say of entries that were used alike. Groups that want it have a list in the order of use instead:
//! there the oldest goes, when it is worth less than the worst of the others, and what is new is never refused.
//!
//! Beside an entry's own allocation it takes 36 bytes: a slot of 16 and 4 for its end, which may be an eighth too many,
//! 5 in the index and 8 for two ghosts. `shard` calls it under its lock.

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

/// Entries that may share half of their hashes. Among ten million there are some hundred pairs, and no three.
const TWINS_MAX: u32 = 8;

/// Ends count in ticks of 256 ms: what has ended is taken out at most that much late.
const TICK_SHIFT: u32 = 8;

/// The last tick that is over at this moment.
fn tick(now: Millis) -> u32 {
    u32::try_from(now.0 >> TICK_SHIFT).unwrap_or(u32::MAX - 1)
}

/// The tick with which something is over that ends at this moment.
fn end_tick(ends_at: Millis) -> u32 {
    u32::try_from(ends_at.0.div_ceil(1 << TICK_SHIFT)).unwrap_or(u32::MAX)
}

/// What is held here.
pub(super) trait Held {
    /// Bytes that are free when it goes.
    fn bytes(&self) -> usize;

    /// Has the processor fetch what a look-up reads of it, if it is elsewhere.
    fn fetch(&self) {}
}

/// How an entry comes in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Entrance {
    /// Loaded because somebody asked for it: it has to prove itself.
    Loaded,
    /// In the place of an older one of the same key, whose heat it has.
    Again,
    /// From another member, where it was used like this. If nothing is known of that, it counts as used twice: the other
    /// had found it worth keeping.
    Moved(History),
    /// Of a group whose entries go in the order of their use alone.
    Listed,
}

impl Entrance {
    /// Whether it comes with what is known of its use.
    #[must_use]
    pub(super) fn has_history(self) -> bool {
        matches!(self, Self::Moved(history) if history.is_known())
    }
}

/// Where a walk is: it has still to see the slots below. Begins with the default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cursor(usize);

impl Default for Cursor {
    fn default() -> Self {
        Self(usize::MAX)
    }
}

impl Cursor {
    /// A walk that is over.
    pub(super) const END: Self = Self(0);

    /// Whether the walk is over.
    #[must_use]
    pub(super) fn is_at_end(self) -> bool {
        self.0 == 0
    }
}

struct Slot<V> {
    held: V,
    /// Half of the hash: others may have it, too.
    tag: u32,
    mark: Mark,
}

/// The entries of one shard.
pub(super) struct Entries<V> {
    /// Without holes: the last one fills the place of one that goes.
    slots: Vec<Slot<V>>,
    /// When each ends. Apart, so that a sweep reads nothing else.
    ends: Vec<u32>,
    index: Index,
    ghosts: Ghosts,
    window: Order,
    listed: Order,
    suspects: Suspects,
    /// Of entries that were looked at lately.
    mean_worth: f32,
    lessons: Arc<Lessons>,
    now: Tick,
    /// What is missing to the next tick.
    part: u32,
    random: u32,
    /// No entry ends with an earlier tick.
    first_end: u32,
}

impl<V: Held> Entries<V> {
    /// The empty store of the shard with this number.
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

    /// How many entries there are.
    #[must_use]
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Whether there is none.
    #[cfg(test)]
    #[must_use]
    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// All of them.
    #[cfg(test)]
    pub(super) fn all(&self) -> impl Iterator<Item = &V> {
        self.slots.iter().map(|slot| &slot.held)
    }

    /// Whether one has to be evicted before another comes, whatever room there is.
    #[must_use]
    pub(super) fn is_full(&self) -> bool {
        self.slots.len() >= SLOTS_MAX
    }

    /// The entry with this hash that `is_it` names, which counts as used.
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

    /// As [`get`](Self::get), and nothing is noted.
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

    /// Takes out an entry whose tag too many share to let in one more: somebody has chosen their keys.
    pub(super) fn take_twin(&mut self, hash: KeyHash) -> Option<V> {
        let seen = Cell::new(0);
        let slot = self.find(tag(hash), |_| {
            seen.set(seen.get() + 1);
            seen.get() == TWINS_MAX
        })?;
        Some(self.take(slot))
    }

    /// Puts an entry in, of whose key there is none.
    ///
    /// Evicts nothing: the caller has made room. Panics if it [is full](Self::is_full).
    pub(super) fn insert(&mut self, hash: KeyHash, held: V, ends_at: Millis, entrance: Entrance) {
        let ends = end_tick(ends_at);
        let tag = tag(hash);
        assert!(!self.is_full(), "there is a free number");
        let heat = self.heat_of_new(tag, entrance);
        let segment = match entrance {
            // Each order knows entries by half of their hashes.
            Entrance::Loaded if self.window.add(tag) => Segment::Window,
            Entrance::Listed if self.listed.add(tag) => Segment::Listed,
            _ => Segment::Main,
        };
        let mark = Mark::new(heat, held.bytes(), segment);
        self.first_end = self.first_end.min(ends);
        self.push(Slot { held, tag, mark }, ends);
        // While nothing has to go, everybody passes the window.
        while self.window.len() > self.window_max()
            && let Some(oldest) = self.window.oldest()
        {
            let slot = self.find_in(oldest, Segment::Window);
            self.settle(slot.expect("what has a place has a slot"));
        }
    }

    /// Puts an entry in the place of another one, whose heat it has from then on, and gives that back. None, and nothing
    /// is done, if there is no other.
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

    /// Sets another end for an entry; false if there is none.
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

    /// Takes an entry out. If it comes back, its heat is remembered.
    pub(super) fn remove(&mut self, hash: KeyHash, is_it: impl Fn(&V) -> bool) -> Option<V> {
        let slot = self.find(tag(hash), |slot| is_it(&slot.held))?;
        Some(self.take(slot))
    }

    /// Walks on to the next entry that `is_meant` and takes it out. Looks at so many at most as `looks` says, and
    /// lowers it.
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

    /// Whether an entry may have ended by `now`.
    #[must_use]
    pub(super) fn may_have_ended(&self, now: Millis) -> bool {
        self.first_end <= tick(now)
    }

    /// Finds out when the first entry ends, once a walk has taken out all that had.
    pub(super) fn note_first_end(&mut self) {
        self.first_end = self.ends.iter().copied().min().unwrap_or(u32::MAX);
    }

    /// The same as [`take_next`](Self::take_next) for what has ended by `now`. Reads four bytes of each entry.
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

    /// Bytes that it takes beside the entries' own allocations.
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

    /// The one with this tag in a segment whose order knows it.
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

    /// What is known of an entry that comes: a ghost's heat, and what its entrance says.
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
            // By an eighth, and not by doubling: what lies idle is memory, too.
            self.slots.reserve_exact(number / 8 + 4);
            self.ends.reserve_exact(number / 8 + 4);
        }
        self.slots.push(slot);
        self.ends.push(ends);
        if !self.index.add(tag, number) {
            self.index.rebuild(self.slots.iter().map(|slot| slot.tag));
        }
    }

    /// Takes an entry out of its slot; the last one comes in its place.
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

    /// After most entries went at once.
    fn shrink(&mut self) {
        let room = self.slots.len() + self.slots.len() / 8;
        self.slots.shrink_to(room);
        self.ends.shrink_to(room);
        self.ghosts.fit(self.slots.len());
        self.index.rebuild(self.slots.iter().map(|slot| slot.tag));
    }

    /// An entry leaves the window and stays.
    fn settle(&mut self, slot: usize) {
        let slot = &mut self.slots[slot];
        slot.mark.set_segment(Segment::Main);
        self.window.remove(slot.tag);
    }

    /// Random enough to take samples by.
    #[inline]
    fn draw(&mut self) -> u32 {
        self.random = self
            .random
            .wrapping_mul(747_796_405)
            .wrapping_add(2_891_336_453);
        self.random ^ self.random >> 16
    }
}

/// The upper half of a hash, which begins with the partition. The lowest bits have chosen the shard.
#[inline]
fn tag(hash: KeyHash) -> u32 {
    (hash.0 >> 32) as u32
}
