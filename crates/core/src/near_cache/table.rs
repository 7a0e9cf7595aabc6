//! One shard of the near cache: a hash table with linear probing and CLOCK eviction. Pure.
//!
//! A hit reads one slot and one entry, and both can be prefetched. A 32-bit tag identifies a key, so two keys with the
//! same tag replace each other.

use std::sync::atomic::{AtomicU8, Ordering};

use super::entry::Entry;

const SLOTS_MIN: usize = 16;

/// The hit count saturates here, so further hits write nothing. An unused entry survives up to this many CLOCK sweeps.
const HITS_MAX: u8 = 7;

/// The CLOCK hand visits runs of this many slots in a scattered order. A sequential sweep would leave the slots ahead
/// of the hand much fuller than those behind, causing long probe sequences.
const CLOCK_RUN: usize = 8;

/// The stride between runs. Odd, so that a sweep visits every run.
const CLOCK_STRIDE: usize = 0x9e37_79b9;

pub(super) struct Slot<V> {
    entry: Option<Entry<V>>,
    tag: u32,
    hits: AtomicU8,
}

impl<V> Default for Slot<V> {
    fn default() -> Self {
        Self {
            entry: None,
            tag: 0,
            hits: AtomicU8::new(0),
        }
    }
}

impl<V> Slot<V> {
    #[inline]
    pub(super) fn entry(&self) -> Option<&Entry<V>> {
        self.entry.as_ref()
    }

    #[inline]
    pub(super) fn count_hit(&self) {
        let hits = self.hits.load(Ordering::Relaxed);
        if hits < HITS_MAX {
            self.hits.store(hits + 1, Ordering::Relaxed);
        }
    }
}

/// The first slot that is probed for a tag.
#[inline]
pub(super) fn home(tag: u32, slots: usize) -> usize {
    ((u64::from(tag) * slots as u64) >> 32) as usize
}

pub(super) struct Table<V> {
    /// The length is a power of two, and the load factor is at most 3/4.
    slots: Box<[Slot<V>]>,
    len: usize,
    bytes: u64,
    /// The number of slots that the clock has visited. It wraps.
    clock: usize,
}

impl<V> Table<V> {
    pub(super) fn new() -> Self {
        Self {
            slots: (0..SLOTS_MIN).map(|_| Slot::default()).collect(),
            len: 0,
            bytes: 0,
            clock: 0,
        }
    }

    /// The accounted size of all entries.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn slots(&self) -> &[Slot<V>] {
        &self.slots
    }

    #[inline]
    pub(super) fn get(&self, tag: u32) -> Option<&Slot<V>> {
        Some(&self.slots[self.position(tag)]).filter(|slot| slot.entry.is_some())
    }

    /// Evicts until the entry fits into `max_bytes`, and stores it. A replacement inherits the previous entry's hit
    /// count.
    pub(super) fn insert(&mut self, tag: u32, entry: Entry<V>, max_bytes: u64) {
        let hits = AtomicU8::new(self.remove(tag).unwrap_or(0));
        let Some(remaining_budget) = max_bytes.checked_sub(entry.bytes()) else {
            return;
        };
        while self.bytes > remaining_budget {
            self.advance_clock();
        }
        if (self.len + 1) * 4 > self.slots.len() * 3 {
            self.resize(self.slots.len() * 2);
        }
        self.len += 1;
        self.bytes += entry.bytes();
        let entry = Some(entry);
        self.slots[self.position(tag)] = Slot { entry, tag, hits };
    }

    /// Returns the hit count of the removed entry, if there was one.
    pub(super) fn remove(&mut self, tag: u32) -> Option<u8> {
        self.remove_at(self.position(tag))
    }

    /// The index of the slot that has the tag, or else of the empty slot at which its probe sequence ends.
    #[inline]
    fn position(&self, tag: u32) -> usize {
        let mut position = home(tag, self.slots.len());
        while self.slots[position].entry.is_some() && self.slots[position].tag != tag {
            position = self.wrapped(position + 1);
        }
        position
    }

    #[inline]
    fn wrapped(&self, position: usize) -> usize {
        position & (self.slots.len() - 1)
    }

    /// Advances the CLOCK hand one slot: decrements the entry's hit count, or evicts the entry if the count is zero.
    fn advance_clock(&mut self) {
        let run = (self.clock / CLOCK_RUN).wrapping_mul(CLOCK_STRIDE);
        let position = self.wrapped(run.wrapping_mul(CLOCK_RUN) + self.clock % CLOCK_RUN);
        self.clock = self.clock.wrapping_add(1);
        match self.slots[position].hits.get_mut() {
            0 => _ = self.remove_at(position),
            hits => *hits -= 1,
        }
    }

    /// Closes the gap by shifting later slots back, so that probes need no tombstones.
    fn remove_at(&mut self, mut gap: usize) -> Option<u8> {
        let removed = std::mem::take(&mut self.slots[gap]);
        self.bytes -= removed.entry?.bytes();
        self.len -= 1;
        let mut next = self.wrapped(gap + 1);
        while self.slots[next].entry.is_some() {
            let distance = |from: usize| self.wrapped(next.wrapping_sub(from));
            if distance(home(self.slots[next].tag, self.slots.len())) >= distance(gap) {
                self.slots.swap(gap, next);
                gap = next;
            }
            next = self.wrapped(next + 1);
        }
        if self.slots.len() > SLOTS_MIN && self.len * 4 < self.slots.len() {
            self.resize(self.slots.len() / 2);
        }
        Some(removed.hits.into_inner())
    }

    fn resize(&mut self, slots: usize) {
        let empty = (0..slots).map(|_| Slot::default()).collect();
        for slot in std::mem::replace(&mut self.slots, empty) {
            if slot.entry.is_some() {
                let position = self.position(slot.tag);
                self.slots[position] = slot;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::entry::Lease;
    use super::super::{Key, Loan};
    use super::*;
    use gcache_types::hash::KeyHash;
    use gcache_types::ids::{GroupId, Millis};

    fn entry(value: u32, bytes: usize) -> Entry<u32> {
        let key = Key {
            group: GroupId(1),
            key: b"key",
            hash: KeyHash(0),
        };
        let response = Loan {
            value,
            inline: &[],
            bytes,
            ttl_ms: 1,
        };
        Entry::new(&key, response, Millis(0), Lease::new(Millis(1)))
    }

    fn value(table: &Table<u32>, tag: u32) -> Option<u32> {
        Some(*table.get(tag)?.entry()?.value())
    }

    /// The tags are spread evenly, or clustered at the end of the table so that probes wrap around.
    #[test]
    fn it_agrees_with_a_map_while_it_grows_and_shrinks() {
        for (seed, spacing) in [(1, u32::MAX / 300), (2, u32::MAX / 3_000), (3, 1)] {
            let mut random = fastrand::Rng::with_seed(seed);
            let (mut table, mut model) = (Table::new(), BTreeMap::new());
            for step in 0..6_000 {
                let tag = u32::MAX - random.u32(..300) * spacing;
                let insert_percent = if step / 1_500 % 2 == 0 { 90 } else { 5 };
                if random.u32(..100) < insert_percent {
                    table.insert(tag, entry(step, 0), u64::MAX);
                    model.insert(tag, step);
                } else {
                    assert_eq!(table.remove(tag).is_some(), model.remove(&tag).is_some());
                    assert_eq!(value(&table, tag), None);
                }
                assert_eq!(table.bytes(), model.len() as u64 * entry(0, 0).bytes());
                assert!(table.slots.len() <= SLOTS_MIN.max(4 * model.len()));
                if step % 20 == 0 {
                    assert!(
                        model
                            .iter()
                            .all(|(tag, expected)| value(&table, *tag) == Some(*expected))
                    );
                }
            }
        }
    }

    #[test]
    fn a_large_entry_evicts_hot_ones_and_an_oversized_one_only_its_predecessor() {
        const BUDGET: u64 = 100_000;
        let mut table = Table::new();
        for tag in (0..1_000_u32).map(|number| number.wrapping_mul(0x9e37_79b9)) {
            table.insert(tag, entry(0, 0), BUDGET);
            (0..10).for_each(|_| table.get(tag).unwrap().count_hit());
        }
        table.insert(1, entry(1, 99_000), BUDGET);
        assert!(table.bytes() <= BUDGET && table.slots.len() <= 64);
        assert_eq!(value(&table, 1), Some(1));

        let others = table.len - 1;
        table.insert(1, entry(2, 100_000), BUDGET);
        assert_eq!((value(&table, 1), table.len), (None, others));
    }

    #[test]
    fn constant_eviction_keeps_probes_short() {
        let (mut table, mut random) = (Table::new(), fastrand::Rng::with_seed(4));
        let budget = 3_000 * entry(0, 0).bytes();
        (0..50_000).for_each(|_| table.insert(random.u32(..), entry(0, 0), budget));
        assert_eq!((table.len, table.slots.len()), (3_000, 4_096));
        let runs = table.slots.split(|slot| slot.entry.is_none());
        let max_run = runs.map(<[_]>::len).max().unwrap();
        assert!(max_run < 400, "{max_run} full slots in a row");
    }
}
