//! Lookups by a prefetched slot.

use super::*;

fn fresh_value(fixture: &Fixture, key: &str, probe: Probe) -> Option<Vec<u8>> {
    let request = fixture.request(key);
    let entry = fixture
        .cache
        .get_fresh_value(&request, EntryKind::Row, probe, usize::MAX)?;
    Some(entry.value().to_vec())
}

#[test]
fn an_outdated_slot_hint_never_yields_another_keys_value() {
    let fixture = Fixture::new();
    let keys = (0..).map(|key| format!("key-{key}"));
    let keys: Vec<String> = keys.filter(|key| hash(key).shard() == 0).take(8).collect();
    for key in &keys {
        fixture.load_value(key, key);
    }
    let mut probes: Vec<Probe> = keys.iter().map(|key| Probe::new(hash(key))).collect();
    fixture.cache.prefetch(&mut probes);
    let slots: Vec<usize> = probes.iter().map(|probe| probe.slot).collect();
    assert_eq!(slots, (0..8).collect::<Vec<_>>());
    // The last entries move into the free slots.
    assert!(fixture.delete(&keys[0]) && fixture.delete(&keys[1]));
    for (index, (key, probe)) in keys.iter().zip(probes).enumerate() {
        let expected = (index >= 2).then(|| key.as_bytes().to_vec());
        assert_eq!(fresh_value(&fixture, key, probe), expected);
    }
    fixture.assert_settled();
}

#[test]
fn fast_hits_update_the_estimates_and_the_eviction_policy() {
    let (fast, general) = (Fixture::new(), Fixture::new());
    let keys: Vec<String> = (0..200).map(|key| format!("key-{key}")).collect();
    for key in &keys {
        fast.load_value(key, "v");
        general.load_value(key, "v");
    }
    for key in keys.iter().cycle().take(20_000) {
        assert!(fresh_value(&fast, key, Probe::new(hash(key))).is_some());
        assert!(matches!(general.lookup(key), LookupResult::Fresh(_)));
    }
    let estimates = fast.cache.estimates(fast.now);
    assert!(estimates[&GROUP].present.hit_ratio > 0.9);
    assert_eq!(estimates, general.cache.estimates(general.now));
    let is_frequent = |key: &String| fast.cache.is_frequently_used(hash(key));
    assert!(keys.iter().all(is_frequent));
}
