//! The memory budget, eviction, hash collisions and transferred entries.

use super::*;

fn value_of(bytes: usize) -> Vec<u8> {
    vec![b'v'; bytes]
}

#[test]
fn the_budget_is_never_passed_and_the_least_recently_used_go_first() {
    let bench = Bench::limited(4 << 20, 10, 10);
    bench.load_value("kept", "v");
    for i in 0..20_000 {
        bench.load(&format!("{i}"), Loaded::Value(&value_of(i % 1_000)));
        assert!(bench.cache.inner.budget.used() <= 4 << 20);
        assert!(
            bench.get("kept").is_some(),
            "a key in use was evicted at {i}"
        );
    }
    let stats = bench.cache.stats();
    assert!(
        stats.bytes > (4 << 20) - 2_000,
        "the budget is used up to the last entry"
    );
    assert!(stats.counts.evicted > 10_000);
    bench.assert_settled();
}

#[test]
fn entries_that_are_moved_closer_together_stay_what_they_are() {
    let bench = Bench::new();
    // More entries per shard than one defragmentation step moves.
    let keys: Vec<String> = (0..50_000).map(|number| format!("key-{number}")).collect();
    bench.load("large", Loaded::Value(&value_of(15_000)));
    for (number, key) in keys.iter().enumerate() {
        bench.load(key, Loaded::Value(&value_of(number % 100)));
        if number % 3 == 0 {
            assert!(bench.expire(key));
        }
    }
    let peek = |key: &String| {
        let shard = bench.cache.shard(hash(key));
        let entry = shard.peek((GROUP, key.as_bytes(), hash(key)));
        entry.expect("the key is cached").clone()
    };
    let (before, large) = (keys.iter().map(peek), peek(&"large".into()));
    let before: Vec<Entry> = before.collect();
    let (mut round, mut left, mut moved) = (Round::default(), Vec::new(), 0);
    while !round.is_over() {
        moved += bench.cache.compact(&mut round, &mut left);
    }
    assert_eq!(left.len(), keys.len());
    let payload = |entry: &Entry| entry.payload_bytes() as u64;
    assert_eq!(moved, before.iter().map(payload).sum::<u64>());
    for (key, before) in keys.iter().zip(&before) {
        let after = peek(key);
        assert!(!after.is_same(before), "{key} has not moved");
        assert_eq!(after.parts(), before.parts());
        assert_eq!(after.phase(bench.now), before.phase(bench.now));
    }
    let stays = peek(&"large".into()).is_same(&large);
    assert!(stays, "large allocations are not moved");
    bench.assert_settled();
}

#[test]
fn room_is_made_in_other_shards_when_the_own_one_is_empty() {
    let bench = Bench::limited(200_000, 10, 10);
    for i in 0..2_000 {
        bench.load_value(&format!("{i}"), "small");
    }
    // Admission takes several misses, because the value displaces most other entries.
    let is_stored = |_: &i32| bench.load("big", Loaded::Value(&value_of(150_000))).stored;
    let loads = (1..).find(is_stored).expect("it is eventually admitted");
    assert!((2..40).contains(&loads), "{loads}");
    bench.assert_settled();
}

#[test]
fn a_large_value_is_paid_for_by_all_shards_alike() {
    let bench = Bench::limited(16 << 20, 10, 10);
    let mut keys: Vec<String> = (0..80_000).map(|i| format!("small-{i}")).collect();
    for key in &keys {
        bench.load_value(key, "small");
    }
    let shard = hash("large").shard();
    keys.retain(|key| hash(key).shard() == shard && bench.get(key).is_some());
    assert!(keys.len() > 200, "{} neighbours", keys.len());
    // An eighth of the budget, or 32 times a shard's share.
    let limits = Freshness {
        max_value_bytes: 4 << 20,
        ..bench.rules
    };
    let (lead, wait) = bench.lead("large");
    let at = Fill {
        freshness: limits,
        ..bench.fill()
    };
    assert!(lead.finish(Loaded::Value(&value_of(2 << 20)), &at).stored);
    drop(wait);
    let before = keys.len();
    keys.retain(|key| bench.get(key).is_some());
    assert!(
        keys.len() > before / 2,
        "{} of {before} neighbours are left",
        keys.len()
    );
    bench.assert_settled();
}

#[test]
fn what_can_never_fit_is_served_and_stored_nowhere_and_evicts_nothing() {
    let bench = Bench::limited(100_000, 10, 10);
    bench.load_value("small", "v");
    let outcome = bench.load("big", Loaded::Value(&value_of(100_000)));
    assert_eq!(
        (outcome.stored, outcome.entry.value().len()),
        (false, 100_000)
    );
    assert!(bench.get("small").is_some());
    assert_eq!(bench.cache.stats().counts.rejected, 1);
    bench.assert_settled();
}

#[test]
fn a_value_above_max_value_bytes_is_served_and_not_stored() {
    let bench = Bench::new();
    let limit = RULES.max_value_bytes as usize;
    assert!(bench.load("at", Loaded::Value(&value_of(limit))).stored);
    let over = bench.load("over", Loaded::Value(&value_of(limit + 1)));
    assert_eq!((over.stored, over.entry.value().len()), (false, limit + 1));
    bench.assert_settled();
}

#[test]
fn a_cache_without_memory_coalesces_and_stores_nothing() {
    let bench = Bench::limited(0, 10, 10);
    let (lead, first) = bench.lead("k");
    let second = bench.join("k");
    assert!(!lead.finish(Loaded::Value(b"v"), &bench.fill()).stored);
    assert!(outcome_now(first).is_some() && outcome_now(second).is_some());
    bench.assert_settled();
}

#[test]
fn keys_with_one_hash_are_two_keys() {
    let bench = Bench::new();
    let collide = |key: &'static str| Request {
        hash: hash("a"),
        ..bench.request(key)
    };
    let load = |key: &'static str| {
        let Found::Lead { lead, .. } = bench.cache.get_or_join(&collide(key)) else {
            panic!()
        };
        lead.finish(Loaded::Value(key.as_bytes()), &bench.fill());
    };
    load("a");
    load("b");
    assert_eq!(bench.cache.get(&collide("a")).unwrap().value(), b"a");
    assert_eq!(bench.cache.get(&collide("b")).unwrap().value(), b"b");
    assert!(bench.cache.delete(GROUP, b"a", hash("a")).found);
    assert!(!bench.cache.expire(GROUP, b"a", hash("a"), bench.now).found);
    assert!(bench.cache.get(&collide("b")).is_some());
    bench.assert_settled();
}

#[test]
fn the_same_bytes_in_another_group_are_another_key() {
    let bench = Bench::new();
    bench.load_value("k", "v");
    let other = Request {
        group: GroupId(2),
        ..bench.request("k")
    };
    assert!(bench.cache.get(&other).is_none(), "even with one hash");
}

#[test]
fn a_transferred_entry_is_void_until_its_tenure_is_activated() {
    let mut bench = Bench::new();
    let next = Tenure(STAMPS.tenure.0 + 1);
    let source = Bench::new().load_value("k", "moved").entry;
    assert!(bench.cache.put(&Entry::new(&EntryParts {
        tenure: next,
        ..source.parts()
    })));
    assert!(bench.get("k").is_none());
    bench.stamps.tenure = next;
    assert_eq!(bench.get("k").unwrap().value(), b"moved");
    bench.assert_settled();
}

#[test]
fn a_transferred_entry_does_not_replace_a_newer_one() {
    let mut bench = Bench::new();
    let old = Bench::new().load_value("k", "old").entry;
    bench.later(1);
    bench.load_value("k", "new");
    assert!(!bench.cache.put(&old));
    let older_tenure = EntryParts {
        tenure: Tenure(1),
        filled_at: Millis(999_999),
        ..old.parts()
    };
    assert!(!bench.cache.put(&Entry::new(&older_tenure)));
    assert_eq!(bench.get("k").unwrap().value(), b"new");
    bench.assert_settled();
}

#[test]
fn a_handle_outlives_the_entry_in_the_cache() {
    let bench = Bench::new();
    bench.load_value("k", "v");
    let entry = bench.get("k").unwrap();
    bench.delete("k");
    drop(bench);
    assert_eq!(entry.value(), b"v");
}

#[test]
fn a_group_whose_values_go_in_the_order_of_their_use_keeps_what_is_new() {
    let bench = Bench::limited(1 << 20, 10, 10);
    bench.cache.list_groups([GROUP].into_iter());
    for n in 0..20_000 {
        bench.load_value(&format!("{n}"), "v");
        assert!(bench.get(&format!("{n}")).is_some());
    }
    let is_present = |n: &i32| bench.get(&format!("{n}")).is_some();
    let stored = bench.cache.stats().entries as i32;
    let newest = (20_000 - stored / 2..20_000).filter(is_present).count();
    assert!(
        newest as i32 > stored / 2 - stored / 20,
        "{newest} of {stored}"
    );
    bench.assert_settled();
}
