//! `peek` has no side effects and also returns unservable entries.

use super::*;

impl Fixture {
    fn peek(&self, key: &str) -> Option<Entry> {
        self.cache.peek(GROUP, key.as_bytes(), hash(key))
    }
}

#[test]
fn a_peek_counts_nothing_and_opens_no_flight() {
    let fixture = Fixture::new();
    fixture.load_value("k", "v");
    let before = fixture.cache.stats();
    assert_eq!(fixture.peek("k").unwrap().value(), b"v");
    assert!(fixture.peek("other").is_none());
    assert_eq!(fixture.cache.stats(), before);
    fixture.assert_settled();
}

#[test]
fn a_peek_does_not_prevent_eviction() {
    // Four times as many keys as fit. The first 100 are read throughout.
    let keys: Vec<String> = (0..4_000).map(|number| number.to_string()).collect();
    let survivors = |access: fn(&Fixture, &str)| {
        let fixture = Fixture::limited(200 << 10, 10, 10);
        for key in &keys {
            fixture.load_value(key, "a value of some length");
            keys[..100].iter().for_each(|key| access(&fixture, key));
        }
        let survivors = keys[..100].iter().filter(|key| fixture.peek(key).is_some());
        survivors.count()
    };
    let (hit, peeked) = (
        survivors(|fixture, key| drop(fixture.get(key))),
        survivors(|fixture, key| drop(fixture.peek(key))),
    );
    assert!(hit > 80, "hits keep them: {hit}");
    assert!(peeked < 60, "peeks do not: {peeked}");
}

#[test]
fn a_peek_shows_expired_and_invalidated_entries() {
    let mut fixture = Fixture::new();
    fixture.load_value("k", "v");
    fixture.advance(60_000);
    let entry = fixture.peek("k").unwrap();
    assert_eq!(entry.phase(fixture.now), Phase::Dead);
    let owner = Some(Role::Owner);
    assert_eq!(entry.worth(&fixture.stamps, owner), StampValidity::Valid);
    fixture.stamps.generation.0 += 1;
    assert_eq!(
        fixture.peek("k").unwrap().worth(&fixture.stamps, owner),
        StampValidity::Void
    );
    assert!(fixture.get("k").is_none());
    assert!(fixture.peek("k").is_none(), "the lookup removed it");
}

#[test]
fn an_entry_of_another_role_or_a_newer_view_is_unused() {
    let mut fixture = Fixture::new();
    fixture.role = Role::Standby;
    fixture.load_value("k", "v");
    let entry = fixture.peek("k").unwrap();
    for (role, validity) in [
        (Some(Role::Standby), StampValidity::Valid),
        (Some(Role::Owner), StampValidity::Unused),
        (None, StampValidity::Unused),
    ] {
        assert_eq!(entry.worth(&fixture.stamps, role), validity, "{role:?}");
    }
    let older = Stamps {
        tenure: Tenure(9),
        ..STAMPS
    };
    assert_eq!(
        entry.worth(&older, Some(Role::Standby)),
        StampValidity::Unused
    );
    let newer = Stamps {
        tenure: Tenure(11),
        ..STAMPS
    };
    assert_eq!(
        entry.worth(&newer, Some(Role::Standby)),
        StampValidity::Void
    );
    let next_owner = Stamps {
        inherits: Some(STAMPS.tenure),
        copies: None,
        ..newer
    };
    assert_eq!(
        entry.worth(&next_owner, Some(Role::Standby)),
        StampValidity::Valid
    );
}
