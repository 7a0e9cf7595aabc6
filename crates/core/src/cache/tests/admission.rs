//! Admission of values that are larger than a shard's share of the budget.

use super::*;

const MEMORY_BYTES: usize = 2 << 20;
const SMALL_KEYS: u32 = 16_000;

/// Reads a key, loading `bytes` bytes on a miss. Returns whether it was a hit.
fn read(fixture: &Fixture, key: &str, bytes: usize) -> bool {
    let LookupResult::Lead { lead, .. } = fixture.lookup(key) else {
        return true;
    };
    lead.finish(Loaded::Value(&vec![7; bytes]), &fixture.fill());
    false
}

fn read_small_values(fixture: &Fixture, random: &mut fastrand::Rng, count: u32) {
    for _ in 0..count {
        read(fixture, &random.u32(..SMALL_KEYS).to_string(), 100);
    }
}

#[test]
fn a_full_cache_admits_a_popular_large_value_but_not_one_that_is_read_once() {
    let fixture = Fixture::limited(MEMORY_BYTES as u64, 10, 10);
    let mut random = fastrand::Rng::with_seed(1);
    read_small_values(&fixture, &mut random, 4 * SMALL_KEYS);
    let stored_at_once = (0..20).filter(|key| {
        let key = format!("once-{key}");
        read(&fixture, &key, 1_000_000);
        fixture.get(&key).is_some()
    });
    assert_eq!(stored_at_once.count(), 0);
    for bytes in [10_000, 100_000, 1_000_000] {
        for other_reads in [0, 20] {
            let key = format!("popular-{bytes}-{other_reads}");
            let hits = [(); 5].map(|()| {
                read_small_values(&fixture, &mut random, other_reads);
                read(&fixture, &key, bytes)
            });
            assert!(hits[4], "{key}: {hits:?}");
            fixture.delete(&key);
            read_small_values(&fixture, &mut random, 2 * SMALL_KEYS);
        }
    }
    fixture.assert_settled();
}
