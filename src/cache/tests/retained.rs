//! Entries retained across a gap in the change stream, their revalidation, and loads that must start after a read.

use super::*;

const SERVING: Retention = Retention {
    from: STAMPS.generation,
    serves_retained: true,
};

const STRICT: Retention = Retention {
    serves_retained: false,
    ..SERVING
};

impl Bench {
    fn gap(&mut self) {
        self.stamps.generation.0 += 1;
    }

    fn find(&self, key: &str, retention: Retention) -> Option<Entry> {
        self.cache.get_with(&self.request(key), retention)
    }

    fn revalidate(&self, key: &str) -> Option<Lead> {
        let entry = self.find(key, SERVING).expect("it is served");
        self.cache.revalidate(&self.request(key), SERVING, &entry)
    }
}

#[test]
fn a_retained_entry_is_served_only_on_request_and_within_its_ttl() {
    let mut bench = Bench::new();
    bench.load_value("a", "old");
    bench.load("error", failed(UNAVAILABLE));
    bench.gap();
    assert!(bench.find("a", STRICT).is_none());
    let entry = bench.find("a", SERVING).expect("a strict read leaves it");
    assert_eq!(entry.generation(), STAMPS.generation);
    assert!(bench.find("error", SERVING).is_none());
    bench.later(RULES.ttl_ms.into());
    let found = bench.cache.get_or_join_with(&bench.request("a"), SERVING);
    assert!(matches!(found, Found::Lead { fallback: None, .. }));
    drop(found);
    assert_eq!(bench.cache.stats().entries, 0);
    bench.assert_settled();
}

#[test]
fn a_delete_a_reset_or_a_new_tenure_ends_a_retained_entry() {
    let mut bench = Bench::new();
    for key in ["deleted", "reset", "moved"] {
        bench.load_value(key, "old");
    }
    bench.gap();
    assert!(bench.delete("deleted"));
    let reset = Retention {
        from: bench.stamps.generation,
        ..SERVING
    };
    assert!(bench.find("reset", reset).is_none());
    bench.stamps.tenure.0 += 1;
    assert!(bench.find("moved", SERVING).is_none());
    assert_eq!(bench.cache.stats().entries, 0);
}

#[test]
fn a_retained_entry_outlives_failed_reloads_until_one_succeeds() {
    for loaded in [Loaded::Value(b"old"), Loaded::Absent] {
        let mut bench = Bench::new();
        bench.load("a", loaded);
        bench.gap();
        let lead = bench.revalidate("a").expect("the first reader reloads");
        assert!(bench.revalidate("a").is_none(), "one reload at a time");
        lead.finish(failed(UNAVAILABLE), &bench.fill());
        assert!(bench.revalidate("a").is_none(), "not within error_ttl");

        let strict = bench.cache.get_or_join_with(&bench.request("a"), STRICT);
        let Found::Lead {
            lead,
            wait,
            fallback: None,
        } = strict
        else {
            panic!("a strict read loads without a fallback: {strict:?}");
        };
        lead.finish(failed(UNAVAILABLE), &bench.fill());
        drop(wait);

        bench.later(RULES.error_ttl_ms.into());
        let lead = bench.revalidate("a").expect("error_ttl is over");
        lead.finish(Loaded::Value(b"new"), &bench.fill());
        assert_eq!(bench.find("a", STRICT).unwrap().value(), b"new");
        bench.assert_settled();
    }
}

#[test]
fn a_standby_serves_a_retained_copy_and_does_not_reload_it() {
    let mut bench = Bench::new();
    let (stamp, partition) = (Tenure(12), hash("a").partition());
    (bench.role, bench.stamps.copies) = (Role::Standby, Some(stamp));
    bench.gap();
    bench
        .cache
        .expect_copies([partition], (stamp, STREAM), |_| true);
    assert!(bench.copy("a", "old", stamp, 0));
    assert!(bench.find("a", STRICT).is_none());
    assert!(bench.revalidate("a").is_none());
}

#[test]
fn a_read_of_the_primary_joins_only_a_query_that_starts_after_it() {
    let mut bench = Bench::new();
    bench.load_value("a", "cached");
    let read = |bench: &Bench, since| bench.cache.join_started_after(&bench.request("a"), since);
    let arrived = bench.now;
    let Found::Lead { lead, .. } = read(&bench, arrived) else {
        panic!("the entry is ignored");
    };
    bench.later(5);
    let queued = read(&bench, bench.now);
    assert!(matches!(queued, Found::Wait { fallback: None, .. }));
    lead.dispatch(bench.now);
    assert!(matches!(read(&bench, arrived), Found::Wait { .. }));
    assert!(matches!(read(&bench, bench.now), Found::Lead { .. }));
}
