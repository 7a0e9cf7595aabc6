//! The memory budget, eviction, hash collisions and transferred entries.

use super::*;

fn sized_value(bytes: usize) -> Vec<u8> {
    vec![b'v'; bytes]
}

#[test]
fn the_budget_is_never_exceeded_and_eviction_is_in_lru_order() {
    let fixture = Fixture::limited(4 << 20, 10, 10);
    fixture.load_value("kept", "v");
    for i in 0..20_000 {
        fixture.load(&format!("{i}"), Loaded::Value(&sized_value(i % 1_000)));
        assert!(fixture.cache.inner.budget.used() <= 4 << 20);
        assert!(
            fixture.get("kept").is_some(),
            "a key in use was evicted at {i}"
        );
    }
    let stats = fixture.cache.stats();
    assert!(
        stats.bytes > (4 << 20) - 2_000,
        "the budget is used up to the last entry"
    );
    assert!(stats.counts.evicted > 10_000);
    fixture.assert_settled();
}

#[test]
fn defragmentation_preserves_entries() {
    let fixture = Fixture::new();
    // More entries per shard than one defragmentation step moves.
    let keys: Vec<String> = (0..50_000).map(|number| format!("key-{number}")).collect();
    fixture.load("large", Loaded::Value(&sized_value(15_000)));
    for (number, key) in keys.iter().enumerate() {
        fixture.load(key, Loaded::Value(&sized_value(number % 100)));
        if number % 3 == 0 {
            assert!(fixture.expire(key));
        }
    }
    let peek = |key: &String| {
        let shard = fixture.cache.shard(hash(key));
        let entry = shard.peek((GROUP, key.as_bytes(), hash(key)));
        entry.expect("the key is cached").clone()
    };
    let (before, large) = (keys.iter().map(peek), peek(&"large".into()));
    let before: Vec<Entry> = before.collect();
    let (mut round, mut retired, mut moved) = (SweepCursor::default(), Vec::new(), 0);
    while !round.is_over() {
        moved += fixture.cache.compact(&mut round, &mut retired);
    }
    assert_eq!(retired.len(), keys.len());
    let payload = |entry: &Entry| entry.payload_bytes() as u64;
    assert_eq!(moved, before.iter().map(payload).sum::<u64>());
    for (key, before) in keys.iter().zip(&before) {
        let after = peek(key);
        assert!(!after.is_same(before), "{key} has not moved");
        assert_eq!(after.parts(), before.parts());
        assert_eq!(after.phase(fixture.now), before.phase(fixture.now));
    }
    let is_unmoved = peek(&"large".into()).is_same(&large);
    assert!(is_unmoved, "large allocations are not moved");
    fixture.assert_settled();
}

#[test]
fn an_empty_shard_evicts_from_other_shards() {
    let fixture = Fixture::limited(200_000, 10, 10);
    for i in 0..2_000 {
        fixture.load_value(&format!("{i}"), "small");
    }
    // Admission takes several misses, because the value displaces most other entries.
    let is_stored = |_: &i32| {
        fixture
            .load("big", Loaded::Value(&sized_value(150_000)))
            .stored
    };
    let loads = (1..).find(is_stored).expect("it is eventually admitted");
    assert!((2..40).contains(&loads), "{loads}");
    fixture.assert_settled();
}

#[test]
fn a_large_value_evicts_evenly_from_all_shards() {
    let fixture = Fixture::limited(16 << 20, 10, 10);
    let mut keys: Vec<String> = (0..80_000).map(|i| format!("small-{i}")).collect();
    for key in &keys {
        fixture.load_value(key, "small");
    }
    let shard = hash("large").shard();
    keys.retain(|key| hash(key).shard() == shard && fixture.get(key).is_some());
    assert!(keys.len() > 200, "{} neighbours", keys.len());
    // An eighth of the budget, or 32 times a shard's share.
    let limits = Freshness {
        max_value_bytes: 4 << 20,
        ..fixture.rules
    };
    let (permit, wait) = fixture.lead("large");
    let fill = Fill {
        freshness: limits,
        ..fixture.fill()
    };
    assert!(
        permit
            .finish(Loaded::Value(&sized_value(2 << 20)), &fill)
            .stored
    );
    drop(wait);
    let before = keys.len();
    keys.retain(|key| fixture.get(key).is_some());
    assert!(
        keys.len() > before / 2,
        "{} of {before} neighbours are left",
        keys.len()
    );
    fixture.assert_settled();
}

#[test]
fn a_value_that_cannot_fit_is_served_but_not_stored_and_evicts_nothing() {
    let fixture = Fixture::limited(100_000, 10, 10);
    fixture.load_value("small", "v");
    let outcome = fixture.load("big", Loaded::Value(&sized_value(100_000)));
    assert_eq!(
        (outcome.stored, outcome.entry.value().len()),
        (false, 100_000)
    );
    assert!(fixture.get("small").is_some());
    assert_eq!(fixture.cache.stats().counts.rejected, 1);
    fixture.assert_settled();
}

#[test]
fn a_value_above_max_value_bytes_is_served_and_not_stored() {
    let fixture = Fixture::new();
    let limit = RULES.max_value_bytes as usize;
    assert!(
        fixture
            .load("at", Loaded::Value(&sized_value(limit)))
            .stored
    );
    let over = fixture.load("over", Loaded::Value(&sized_value(limit + 1)));
    assert_eq!((over.stored, over.entry.value().len()), (false, limit + 1));
    fixture.assert_settled();
}

#[test]
fn a_cache_without_memory_coalesces_and_stores_nothing() {
    let fixture = Fixture::limited(0, 10, 10);
    let (permit, first) = fixture.lead("k");
    let second = fixture.join("k");
    assert!(!permit.finish(Loaded::Value(b"v"), &fixture.fill()).stored);
    assert!(outcome_now(first).is_some() && outcome_now(second).is_some());
    fixture.assert_settled();
}

#[test]
fn colliding_keys_are_distinct() {
    let fixture = Fixture::new();
    let collide = |key: &'static str| Request {
        hash: hash("a"),
        ..fixture.request(key)
    };
    let load = |key: &'static str| {
        let LookupResult::Lead { lead, .. } = fixture.cache.get_or_join(&collide(key)) else {
            panic!()
        };
        lead.finish(Loaded::Value(key.as_bytes()), &fixture.fill());
    };
    load("a");
    load("b");
    assert_eq!(fixture.get_request(&collide("a")).unwrap().value(), b"a");
    assert_eq!(fixture.get_request(&collide("b")).unwrap().value(), b"b");
    assert!(fixture.cache.delete(GROUP, b"a", hash("a")).found);
    assert!(
        !fixture
            .cache
            .expire(GROUP, b"a", hash("a"), fixture.now)
            .found
    );
    assert!(fixture.get_request(&collide("b")).is_some());
    fixture.assert_settled();
}

#[test]
fn equal_keys_in_different_groups_are_distinct() {
    let fixture = Fixture::new();
    fixture.load_value("k", "v");
    let other = Request {
        group: GroupId(2),
        ..fixture.request("k")
    };
    assert!(fixture.get_request(&other).is_none(), "even with one hash");
}

#[test]
fn a_transferred_entry_is_invalid_until_its_tenure_is_activated() {
    let mut fixture = Fixture::new();
    let next = Tenure(STAMPS.tenure.0 + 1);
    let source = Fixture::new().load_value("k", "moved").entry;
    assert!(fixture.cache.put(&Entry::new(&EntryParts {
        tenure: next,
        ..source.parts()
    })));
    assert!(fixture.get("k").is_none());
    fixture.stamps.tenure = next;
    assert_eq!(fixture.get("k").unwrap().value(), b"moved");
    fixture.assert_settled();
}

#[test]
fn a_transferred_entry_does_not_replace_a_newer_one() {
    let mut fixture = Fixture::new();
    let old = Fixture::new().load_value("k", "old").entry;
    fixture.advance(1);
    fixture.load_value("k", "new");
    assert!(!fixture.cache.put(&old));
    let older_tenure = EntryParts {
        tenure: Tenure(1),
        filled_at: Millis(999_999),
        ..old.parts()
    };
    assert!(!fixture.cache.put(&Entry::new(&older_tenure)));
    assert_eq!(fixture.get("k").unwrap().value(), b"new");
    fixture.assert_settled();
}

#[test]
fn a_handle_outlives_the_entry_in_the_cache() {
    let fixture = Fixture::new();
    fixture.load_value("k", "v");
    let entry = fixture.get("k").unwrap();
    fixture.delete("k");
    drop(fixture);
    assert_eq!(entry.value(), b"v");
}

#[test]
fn a_group_with_lru_eviction_keeps_new_entries() {
    let fixture = Fixture::limited(1 << 20, 10, 10);
    fixture.cache.list_groups([GROUP].into_iter());
    for n in 0..20_000 {
        fixture.load_value(&format!("{n}"), "v");
        assert!(fixture.get(&format!("{n}")).is_some());
    }
    let is_present = |n: &i32| fixture.get(&format!("{n}")).is_some();
    let stored = fixture.cache.stats().entries as i32;
    let newest = (20_000 - stored / 2..20_000).filter(is_present).count();
    assert!(
        newest as i32 > stored / 2 - stored / 20,
        "{newest} of {stored}"
    );
    fixture.assert_settled();
}
