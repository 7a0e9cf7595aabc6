//! Tests of the table's invariants and the eviction policy. `bench/replay` measures hit ratios.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::index::SLOTS_MAX;
use super::{
    AccessStats, Cursor, Entries, ExportCursor, History, HitRates, Insertion, Segment, SlotValue,
};
use gcache_types::hash::KeyHash;
use gcache_types::ids::Millis;

/// A test entry with the size of a real entry's pointer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Value(u64);

impl Value {
    fn hash(self) -> KeyHash {
        hash(self.0)
    }
}

impl SlotValue for Value {
    fn bytes(&self) -> usize {
        100
    }
}

fn store() -> Entries<Value> {
    // The index draws its hash factors at random, and its size depends on them.
    fastrand::seed(1);
    Entries::new(7, Arc::new(HitRates::default()))
}

/// The hash of a key in shard 7.
fn hash(key: u64) -> KeyHash {
    KeyHash((key.wrapping_mul(0x9e37_79b9_7f4a_7c15) & !0xff) | 7)
}

impl Entries<Value> {
    fn load(&mut self, key: u64, insertion: Insertion) {
        self.insert(hash(key), Value(key), NEVER, insertion);
    }

    /// Reads through a cache of `capacity` entries. Returns true on a hit.
    fn read(&mut self, key: u64, capacity: usize) -> bool {
        let is_hit = self.get(hash(key), has_key(key)).is_some();
        if !is_hit {
            while self.len() >= capacity {
                self.evict(Millis(0)).expect("the table is not empty");
            }
            self.load(key, Insertion::Loaded);
        }
        is_hit
    }

    /// Panics if the index, segments and slots are inconsistent.
    fn check(&self) {
        let count = |segment| {
            let slots = self.slots.iter();
            slots
                .filter(|slot| slot.policy.segment() == segment)
                .count()
        };
        assert_eq!(self.expiry.len(), self.slots.len());
        assert_eq!(self.window.len(), count(Segment::Window));
        assert_eq!(self.lru.len(), count(Segment::Lru));
        for (number, slot) in self.slots.iter().enumerate() {
            let value = slot.value;
            assert_eq!(
                self.find(slot.tag, |slot| slot.value == value),
                Some(number)
            );
            assert_eq!(self.peek(value.hash(), has_key(value.0)), Some(&value));
        }
    }
}

const NEVER: Millis = Millis(u64::MAX);

/// Converts an expiry tick to a time.
fn tick_time(tick: u32) -> Millis {
    Millis(256 * u64::from(tick))
}

fn has_key(key: u64) -> impl Fn(&Value) -> bool {
    move |value| value.0 == key
}

/// A deterministic generator, so that failures are reproducible.
fn next_random(random: &mut u64) -> u64 {
    *random = random
        .wrapping_mul(6_364_136_223_846_793_005)
        .wrapping_add(1);
    *random >> 33
}

#[test]
fn the_store_behaves_like_a_map() {
    for seed in 1..=8 {
        let (mut store, mut model, mut random) = (store(), BTreeMap::new(), seed);
        for step in 0..20_000u32 {
            let key = next_random(&mut random) % 900;
            let removed = match next_random(&mut random) % 16 {
                0..=5 => {
                    assert_eq!(
                        store.get(hash(key), has_key(key)).is_some(),
                        model.contains_key(&hash(key))
                    );
                    None
                }
                6..=11 if !model.contains_key(&hash(key)) => {
                    let expiry = step + next_random(&mut random) as u32 % 5_000;
                    let transferred = History(next_random(&mut random) as u32);
                    let insertions = [
                        Insertion::Loaded,
                        Insertion::Moved(transferred),
                        Insertion::Lru,
                    ];
                    let insertion = insertions[next_random(&mut random) as usize % 3];
                    store.insert(hash(key), Value(key), tick_time(expiry), insertion);
                    model.insert(hash(key), expiry);
                    None
                }
                12 => store.remove(hash(key), has_key(key)),
                13 => store.evict(Millis(0)),
                14 => {
                    let removed =
                        store.take_expired(&mut Cursor::default(), &mut 1_000, tick_time(step));
                    let has_expired = |value: Value| model[&value.hash()] <= step;
                    assert!(
                        removed.map_or(model.values().all(|expiry| *expiry > step), has_expired)
                    );
                    removed
                }
                _ if step % 1_000 == 0 => {
                    // Mass removal.
                    let mut cursor = Cursor::default();
                    while let Some(removed) = store.take_next(&mut cursor, &mut 1_000, |_| true) {
                        assert!(model.remove(&removed.hash()).is_some());
                    }
                    None
                }
                _ => None,
            };
            if let Some(removed) = removed {
                assert!(
                    model.remove(&removed.hash()).is_some(),
                    "seed {seed}, step {step}"
                );
            }
            assert_eq!(store.len(), model.len(), "seed {seed}, step {step}");
            if step % 500 == 0 {
                store.check();
            }
        }
        while let Some(removed) = store.evict(Millis(0)) {
            assert!(model.remove(&removed.hash()).is_some());
        }
        assert!(model.is_empty() && store.is_empty());
    }
}

#[test]
fn an_incremental_export_visits_all_remaining_entries_hottest_first() {
    let (mut store, mut random) = (store(), 3);
    (0..1_000).for_each(|key| store.load(key, Insertion::Loaded));
    for key in (0..100).cycle().take(500) {
        store.get(hash(key), has_key(key));
    }
    let (mut export, mut seen, mut is_finished) = (ExportCursor::default(), Vec::new(), false);
    while !is_finished {
        is_finished = store.export_batch(
            &mut export,
            (50, 10),
            |_| true,
            |value, _| {
                seen.push(value.0);
                true
            },
        );
        // Keys below 500 are never removed.
        for new in 0..5 {
            let removed = 500 + next_random(&mut random) % 500;
            store.remove(hash(removed), has_key(removed));
            store.load(10_000 + seen.len() as u64 * 5 + new, Insertion::Loaded);
        }
    }
    assert!((0..500).all(|key| seen.contains(&key)));
    assert!(seen[..100].iter().all(|key| *key < 100), "{seen:?}");
}

#[test]
fn a_transferred_entry_does_not_count_as_a_ghost_hit() {
    let mut store = store();
    (0..500).for_each(|key| store.load(key, Insertion::Loaded));
    // The first eviction allocates the ghost table.
    store.evict(Millis(0));
    let stats = AccessStats::new(store.now);
    let rate = |store: &Entries<Value>| store.hit_rates.score(stats.class(store.now), 0).to_bits();
    let reinsert = |store: &mut Entries<Value>, insertion| {
        let before = rate(store);
        for key in (0..500)
            .filter(|key| store.remove(hash(*key), has_key(*key)).is_some())
            .collect::<Vec<_>>()
        {
            store.load(key, insertion);
        }
        before != rate(store)
    };
    let transferred = stats.history(store.now);
    assert!(!reinsert(&mut store, Insertion::Moved(transferred)));
    assert!(reinsert(&mut store, Insertion::Loaded));
}

#[test]
fn keys_that_share_half_of_their_hash_coexist() {
    let mut store = store();
    let shared_hash = hash(1);
    for key in 0..8 {
        assert_eq!(store.take_collision(shared_hash), None);
        store.insert(shared_hash, Value(key), NEVER, Insertion::Loaded);
    }
    assert!((0..8).all(|key| store.get(shared_hash, has_key(key)).is_some()));
    assert!(
        store.take_collision(shared_hash).is_some(),
        "the collision limit is reached"
    );
    assert_eq!(store.take_collision(shared_hash), None);
    let remaining = std::iter::from_fn(|| store.evict(Millis(0))).count();
    assert_eq!(remaining, 7);
}

#[test]
fn expired_entries_are_evicted_first() {
    let mut store = store();
    (0..20).for_each(|key| store.load(key, Insertion::Moved(History::default())));
    store.insert(
        hash(50),
        Value(50),
        tick_time(9),
        Insertion::Moved(History::default()),
    );
    for _ in 0..10 {
        store.get(hash(50), has_key(50));
    }
    assert!(store.may_have_expired(tick_time(9)) && !store.may_have_expired(tick_time(8)));
    assert_eq!(store.evict(tick_time(9)), Some(Value(50)));
}

#[test]
fn hot_entries_survive_a_scan() {
    const CAPACITY: usize = 400;
    let mut store = store();
    let mut misses = 0;
    for round in 0..100u64 {
        misses += (0..200).filter(|key| !store.read(*key, CAPACITY)).count();
        (0..100).for_each(|key| assert!(!store.read(1_000 + round * 100 + key, CAPACITY)));
    }
    (0..10_000).for_each(|key| assert!(!store.read(100_000 + key, CAPACITY)));
    let remaining = (0..200)
        .filter(|key| store.peek(hash(*key), has_key(*key)).is_some())
        .count();
    // The first 200 are compulsory misses.
    assert!(
        misses < 300 && remaining > 180,
        "{misses} misses, {remaining} left"
    );
}

/// A single shard learns slowly; 256 shards that share their hit rates converge much faster.
#[test]
fn a_loop_larger_than_the_cache_mostly_hits() {
    let mut store = store();
    let hits = (0..50_000)
        .filter(|step| store.read(step % 500, 400))
        .count();
    assert!(hits > 30_000, "{hits} of 40,000 that are possible");
}

#[test]
fn listed_entries_are_evicted_in_lru_order() {
    let mut store = store();
    (0..100).for_each(|key| store.load(key, Insertion::Lru));
    (0..50).for_each(|key| assert!(store.get(hash(key), has_key(key)).is_some()));
    let removed: Vec<KeyHash> = (0..100)
        .map_while(|_| store.evict(Millis(0)))
        .map(|value| value.hash())
        .collect();
    let expected: Vec<KeyHash> = (50..100).chain(0..50).map(hash).collect();
    assert_eq!(removed, expected);
}

#[test]
fn it_takes_at_most_forty_bytes_per_entry_at_any_size() {
    let mut store = store();
    for key in 0..60_000u64 {
        store.load(key, Insertion::Loaded);
        if key % 1_009 == 1_008 {
            // Resizes the ghost table.
            store.evict(Millis(0));
            assert!(
                store.bytes() < 40 * store.len() + 1_000,
                "{} of {}",
                store.bytes(),
                store.len()
            );
        }
    }
    for key in 0..59_900 {
        store.remove(hash(key), has_key(key));
    }
    assert!(
        store.bytes() < 40_000,
        "{} bytes for {}",
        store.bytes(),
        store.len()
    );
    assert!(store.len() < SLOTS_MAX && !store.is_full());
}
