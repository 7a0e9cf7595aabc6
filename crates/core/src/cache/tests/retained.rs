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

impl Fixture {
    fn gap(&mut self) {
        self.stamps.generation.0 += 1;
    }

    fn find(&self, key: &str, retention: Retention) -> Option<Entry> {
        self.cache.get(&self.request(key), retention)
    }

    fn revalidate(&self, key: &str) -> Option<LoadPermit> {
        let entry = self.find(key, SERVING).expect("it is served");
        self.cache.revalidate(&self.request(key), SERVING, &entry)
    }
}

#[test]
fn a_retained_entry_is_served_only_on_request_and_within_its_ttl() {
    let mut fixture = Fixture::new();
    fixture.load_value("a", "old");
    fixture.load("error", failed(UNAVAILABLE));
    fixture.gap();
    assert!(fixture.find("a", STRICT).is_none());
    let entry = fixture.find("a", SERVING).expect("a strict read leaves it");
    assert_eq!(entry.generation(), STAMPS.generation);
    assert!(fixture.find("error", SERVING).is_none());
    fixture.advance(RULES.ttl_ms.into());
    let found = fixture
        .cache
        .get_or_join_with(&fixture.request("a"), EntryKind::Row, SERVING);
    assert!(matches!(found, LookupResult::Lead { fallback: None, .. }));
    drop(found);
    assert_eq!(fixture.cache.stats().entries, 0);
    fixture.assert_settled();
}

#[test]
fn a_delete_a_reset_or_a_new_tenure_ends_a_retained_entry() {
    let mut fixture = Fixture::new();
    for key in ["deleted", "reset", "moved"] {
        fixture.load_value(key, "old");
    }
    fixture.gap();
    assert!(fixture.delete("deleted"));
    let reset = Retention {
        from: fixture.stamps.generation,
        ..SERVING
    };
    assert!(fixture.find("reset", reset).is_none());
    fixture.stamps.tenure.0 += 1;
    assert!(fixture.find("moved", SERVING).is_none());
    assert_eq!(fixture.cache.stats().entries, 0);
}

#[test]
fn a_retained_entry_survives_failed_reloads_until_one_succeeds() {
    for loaded in [Loaded::Value(b"old"), Loaded::Absent] {
        let mut fixture = Fixture::new();
        fixture.load("a", loaded);
        fixture.gap();
        let lead = fixture.revalidate("a").expect("the first reader reloads");
        assert!(fixture.revalidate("a").is_none(), "one reload at a time");
        lead.finish(failed(UNAVAILABLE), &fixture.fill());
        assert!(fixture.revalidate("a").is_none(), "not within error_ttl");

        let strict = fixture
            .cache
            .get_or_join_with(&fixture.request("a"), EntryKind::Row, STRICT);
        let LookupResult::Lead {
            lead,
            wait,
            fallback: None,
        } = strict
        else {
            panic!("a strict read loads without a fallback: {strict:?}");
        };
        lead.finish(failed(UNAVAILABLE), &fixture.fill());
        drop(wait);

        fixture.advance(RULES.error_ttl_ms.into());
        let lead = fixture.revalidate("a").expect("error_ttl is over");
        lead.finish(Loaded::Value(b"new"), &fixture.fill());
        assert_eq!(fixture.find("a", STRICT).unwrap().value(), b"new");
        fixture.assert_settled();
    }
}

#[test]
fn a_standby_serves_a_retained_copy_and_does_not_reload_it() {
    let mut fixture = Fixture::new();
    let (stamp, partition) = (Tenure(12), hash("a").partition());
    (fixture.role, fixture.stamps.copies) = (Role::Standby, Some(stamp));
    fixture.gap();
    fixture
        .cache
        .expect_copies([partition], (stamp, STREAM), |_| true);
    assert!(fixture.copy("a", "old", stamp, 0));
    assert!(fixture.find("a", STRICT).is_none());
    assert!(fixture.revalidate("a").is_none());
}

#[test]
fn a_read_of_the_primary_joins_only_a_query_that_starts_after_it() {
    let mut fixture = Fixture::new();
    fixture.load_value("a", "cached");
    let read = |fixture: &Fixture, since| {
        fixture
            .cache
            .join_started_after(&fixture.request("a"), since)
    };
    let arrived = fixture.now;
    let LookupResult::Lead { lead, .. } = read(&fixture, arrived) else {
        panic!("the entry is ignored");
    };
    fixture.advance(5);
    let queued = read(&fixture, fixture.now);
    assert!(matches!(queued, LookupResult::Wait { fallback: None, .. }));
    lead.dispatch(fixture.now);
    assert!(matches!(read(&fixture, arrived), LookupResult::Wait { .. }));
    assert!(matches!(
        read(&fixture, fixture.now),
        LookupResult::Lead { .. }
    ));
}
