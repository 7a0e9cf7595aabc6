//! Delete, expire, reset and ownership changes, with and without a load in progress.

use super::*;
use crate::cache::invalidate::Reset;

/// Runs `during_load` during a load of `k`. Asserts that existing waiters receive the result, that it is not stored,
/// and that later callers start a new load.
#[track_caller]
fn assert_invalidates_pending_load(during_load: impl FnOnce(&mut Fixture)) {
    let mut fixture = Fixture::new();
    let (permit, before) = fixture.lead("k");
    during_load(&mut fixture);
    let (successor, after) = fixture.lead("k");
    assert!(!permit.finish(Loaded::Value(b"old"), &fixture.fill()).stored);
    assert_eq!(value(&outcome_now(before).unwrap()), "old");
    assert!(fixture.get("k").is_none(), "the old value was stored");
    assert!(
        successor
            .finish(Loaded::Value(b"new"), &fixture.fill())
            .stored
    );
    assert_eq!(value(&outcome_now(after).unwrap()), "new");
    assert_eq!(fixture.get("k").unwrap().value(), b"new");
    fixture.assert_settled();
}

#[test]
fn a_load_during_a_delete_is_not_stored() {
    assert_invalidates_pending_load(|fixture| {
        fixture.delete("k");
    });
}

#[test]
fn a_load_during_an_expire_is_not_stored() {
    assert_invalidates_pending_load(|fixture| {
        fixture.expire("k");
    });
}

#[test]
fn a_load_during_a_reset_is_not_stored() {
    assert_invalidates_pending_load(|fixture| {
        fixture.stamps.generation.0 += 1;
        fixture
            .cache
            .reset(&[(GROUP, fixture.stamps.generation)].into());
    });
}

#[test]
fn a_load_during_a_change_of_ownership_is_not_stored() {
    assert_invalidates_pending_load(|fixture| {
        fixture.stamps.tenure.0 += 1;
        let lost = hash("k").partition();
        assert_eq!(
            fixture
                .cache
                .close_partitions(|partition| partition == lost),
            1
        );
    });
}

#[test]
fn stamps_alone_keep_later_callers_out_of_an_older_flight() {
    assert_invalidates_pending_load(|fixture| fixture.stamps.tenure.0 += 1);
    assert_invalidates_pending_load(|fixture| fixture.stamps.generation.0 += 1);
}

#[test]
fn an_invalid_token_stores_nothing_even_if_its_flight_is_open() {
    let mut fixture = Fixture::new();
    let (permit, _wait) = fixture.lead("k");
    fixture.stamps.tenure.0 += 1;
    assert!(!permit.finish(Loaded::Value(b"v"), &fixture.fill()).stored);
    assert_eq!(fixture.cache.stats().entries, 0);
}

#[test]
fn losing_other_partitions_closes_nothing() {
    let fixture = Fixture::new();
    let (permit, _wait) = fixture.lead("k");
    let owned = hash("k").partition();
    assert_eq!(
        fixture
            .cache
            .close_partitions(|partition| partition != owned),
        0
    );
    assert!(permit.finish(Loaded::Value(b"v"), &fixture.fill()).stored);
}

#[test]
fn a_delete_removes_the_entry_and_reports_whether_it_existed() {
    let fixture = Fixture::new();
    fixture.load_value("k", "v");
    assert!(fixture.delete("k"));
    assert!(fixture.get("k").is_none());
    assert!(!fixture.delete("k"));
    fixture.assert_settled();
}

#[test]
fn an_expired_entry_is_stale_from_now_and_its_windows_begin_now() {
    let mut fixture = Fixture::new();
    fixture.load_value("k", "v");
    fixture.advance(100);
    assert!(fixture.expire("k"));
    let LookupResult::Stale {
        entry,
        refresh: Some(refresh),
    } = fixture.lookup("k")
    else {
        panic!()
    };
    assert_eq!(entry.ttl_left_ms(fixture.now), 0);
    drop(refresh);
    fixture.advance(500);
    let LookupResult::Lead {
        fallback: Some(_), ..
    } = fixture.lookup("k")
    else {
        panic!()
    };
    fixture.advance(4_500);
    let LookupResult::Lead { fallback: None, .. } = fixture.lookup("k") else {
        panic!()
    };
    fixture.assert_settled();
}

#[test]
fn expire_removes_an_entry_without_stale_windows() {
    let fixture = Fixture::new();
    fixture.load("absent", Loaded::Absent);
    fixture.load("failed", failed(UNAVAILABLE));
    assert!(fixture.expire("absent") && fixture.expire("failed"));
    assert_eq!(fixture.cache.stats().entries, 0);
    assert!(!fixture.expire("absent"));
    fixture.assert_settled();
}

#[test]
fn entries_of_an_earlier_tenure_stay_invalid_when_ownership_returns() {
    let mut fixture = Fixture::new();
    fixture.load_value("k", "first ownership");
    // The partition moved to another member for one tenure, then moved back.
    fixture.stamps.tenure.0 += 2;
    let (_lead, _wait) = fixture.lead("k");
    assert_eq!(
        fixture.cache.stats().counts.voided,
        1,
        "the entry's memory is released"
    );
}

#[test]
fn entries_and_flights_of_an_inherited_tenure_stay_valid() {
    let mut fixture = Fixture::new();
    fixture.load_value("k", "copy");
    let (permit, wait) = fixture.lead("loading");
    fixture.stamps.inherits = Some(fixture.stamps.tenure);
    fixture.stamps.tenure.0 += 5;
    assert_eq!(fixture.get("k").unwrap().value(), b"copy");
    drop(fixture.join("loading"));
    assert!(permit.finish(Loaded::Value(b"v"), &fixture.fill()).stored);
    assert_eq!(fixture.get("loading").unwrap().tenure(), STAMPS.tenure);
    drop(wait);
    fixture.stamps.inherits = None;
    assert!(fixture.get("k").is_none());
    fixture.assert_settled();
}

#[test]
fn a_caller_with_an_outdated_view_neither_sees_nor_drops_nor_displaces_newer_entries() {
    let mut fixture = Fixture::new();
    let late = fixture.stamps;
    let (permit, wait) = fixture.lead("k");
    drop(wait);
    fixture.stamps.tenure.0 += 1;
    fixture.load_value("k", "new");
    let current = std::mem::replace(&mut fixture.stamps, late);
    assert!(fixture.get("k").is_none());
    assert!(!permit.finish(Loaded::Value(b"old"), &fixture.fill()).stored);
    assert!(!fixture.load_value("k", "old again").stored);
    fixture.stamps = current;
    assert_eq!(fixture.get("k").unwrap().value(), b"new");
    fixture.assert_settled();
}

#[test]
fn a_reset_frees_only_the_memory_of_its_group() {
    let mut fixture = Fixture::new();
    let other = GroupId(2);
    for i in 0..3_000 {
        let key = format!("{i}");
        fixture.load_value(&key, "v");
        let request = Request {
            group: other,
            hash: KeyHash::of(other, key.as_bytes()),
            ..fixture.request(&key)
        };
        let LookupResult::Lead { lead, .. } = fixture.cache.get_or_join(&request) else {
            panic!()
        };
        lead.finish(Loaded::Value(b"v"), &fixture.fill());
    }
    let before = fixture.cache.stats();
    fixture.stamps.generation.0 += 1;
    fixture.load_value("new", "v");
    let reset = fixture
        .cache
        .reset(&[(GROUP, fixture.stamps.generation)].into());
    let after = fixture.cache.stats();
    assert_eq!(reset.entries, 3_000);
    assert_eq!(reset.bytes, before.groups[&GROUP].bytes);
    assert_eq!(
        (after.groups[&GROUP].entries, after.groups[&other].entries),
        (1, 3_000)
    );
    assert!(fixture.get("new").is_some());
    assert_eq!(
        fixture
            .cache
            .reset(&[(GROUP, fixture.stamps.generation)].into()),
        Reset::default()
    );
    fixture.assert_settled();
}

#[test]
fn a_newer_entry_blocks_an_inherited_load_only_until_it_expires() {
    for (elapsed_ms, is_stored) in [(1_999, false), (2_000, true)] {
        let mut fixture = Fixture::new();
        fixture.rules.ttl_ms = 60_000;
        let (permit, _wait) = fixture.lead("k");
        fixture.stamps.inherits = Some(fixture.stamps.tenure);
        fixture.stamps.tenure.0 += 1;
        fixture.role = Role::Standby;
        fixture.load_value("k", "newer");
        fixture.advance(elapsed_ms);
        assert_eq!(
            permit.finish(Loaded::Value(b"v"), &fixture.fill()).stored,
            is_stored
        );
    }
}

#[test]
fn a_clear_removes_everything_and_discards_a_concurrent_load() {
    assert_invalidates_pending_load(|fixture| {
        fixture.load_value("other", "v");
        assert_eq!(fixture.cache.clear().entries, 1);
        assert_eq!(fixture.cache.stats().entries, 0);
    });
}
