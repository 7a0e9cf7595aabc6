//! Edge cases of the sizing and hot key estimates. `tests/sim/demand.rs` checks their accuracy.

use super::*;

/// Cycles through more keys than fit, deleting each immediately if `is_deleted`. Returns the estimated hit ratio at the
/// largest size, where all keys would fit.
fn cyclic_hit_ratio(is_deleted: bool) -> f64 {
    let mut fixture = Fixture::limited(1 << 20, 100, 100);
    fixture.rules.ttl_ms = 600_000;
    let keys: Vec<String> = (0..10_000).map(|number| format!("key-{number}")).collect();
    for key in keys.iter().cycle().take(40_000) {
        fixture.advance(1);
        if let LookupResult::Lead { lead, .. } = fixture.lookup(key) {
            lead.finish(Loaded::Value(b"value"), &fixture.fill());
        }
        if is_deleted {
            fixture.delete(key);
        }
    }
    let estimate = &fixture.cache.estimates(fixture.now)[&GROUP];
    estimate.sizes[SIZES.len() - 1].hit_ratio
}

#[test]
fn an_invalidated_key_is_a_miss_at_any_cache_size() {
    assert!(cyclic_hit_ratio(false) > 0.6, "only the first lookups miss");
    assert!(cyclic_hit_ratio(true) < 0.01);
}

#[test]
fn the_versions_of_a_result_that_always_misses_are_not_hits() {
    let mut fixture = Fixture::new();
    fixture.rules.ttl_ms = 600_000;
    fixture.load_value("version", "value");
    for _ in 0..2_000 {
        fixture.advance(20);
        let request = fixture.request("version");
        let found = (fixture.cache).get_or_join_with(&request, EntryKind::Version, Retention::NONE);
        assert!(matches!(found, LookupResult::Fresh(_)));
        fixture.load_value("result", "value");
        fixture.delete("result");
    }
    let present = fixture.cache.estimates(fixture.now)[&GROUP].present;
    assert!(
        present.hit_ratio < 0.01 && present.load_ratio > 0.4,
        "{present:?}"
    );
}

#[test]
fn a_large_value_leaves_the_estimates_of_others_alone() {
    let mut fixture = Fixture::limited(8 << 20, 100, 100);
    fixture.rules.ttl_ms = 600_000;
    let large = vec![0; 1 << 19];
    // Enough keys that some are sampled.
    for number in 0..400 {
        fixture.advance(1);
        fixture.load(&format!("large-{number}"), Loaded::Value(&large));
        for other in 0..50 {
            let found = fixture.lookup(&format!("small-{other}"));
            if let LookupResult::Lead { lead, .. } = found {
                lead.finish(Loaded::Value(b"value"), &fixture.fill());
            }
        }
    }
    let estimate = &fixture.cache.estimates(fixture.now)[&GROUP];
    let gained = estimate.sizes[SIZES.len() - 1].hit_ratio - estimate.present.hit_ratio;
    assert!(gained.abs() < 0.02, "{estimate:?}");
}

#[test]
fn keys_that_are_no_longer_requested_are_forgotten() {
    let mut fixture = Fixture::new();
    fixture.load_value("once", "value");
    for _ in 0..200 {
        assert!(matches!(fixture.lookup("once"), LookupResult::Fresh(_)));
    }
    assert_eq!(fixture.cache.estimates(fixture.now).len(), 1);
    assert_eq!(
        &*fixture.cache.hottest(fixture.now, None, 10)[0].key,
        b"once"
    );
    fixture.advance(3_600_000);
    assert!(fixture.cache.estimates(fixture.now).is_empty());
    assert!(fixture.cache.hottest(fixture.now, None, 10).is_empty());
}
