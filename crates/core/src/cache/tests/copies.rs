//! Standby copies: validity, retention and access reports.

use super::*;
use crate::cache::entry::REPORTED_EVERY_MS;
use crate::cache::{EntryParts, Feed, Invalidation, InvalidationKind, Item, StreamId, Usage};
use gcache_types::ids::Partition;

/// The stamp of the standby's current assignment.
const STAMP: Tenure = Tenure(12);

/// A standby with copies.
fn standby() -> Fixture {
    let stamps = Stamps {
        copies: Some(STAMP),
        ..STAMPS
    };
    Fixture {
        role: Role::Standby,
        stamps,
        ..Fixture::new()
    }
}

impl Fixture {
    fn expect_copies(&self, key: &str, stamp: Tenure) {
        let partitions = [hash(key).partition()];
        self.cache
            .expect_copies(partitions, (stamp, STREAM), |_| true);
    }

    /// Imports a copy that is `age` ms old.
    pub(super) fn copy(&self, key: &str, value: &str, stamp: Tenure, age: u64) -> bool {
        let parts = EntryParts {
            tenure: stamp,
            generation: STAMPS.generation,
            filled_at: Millis(self.now.0 - age),
            stale_ms: 500,
            stale_if_error_ms: 5_000,
            ..EntryParts::new(GROUP, key.as_bytes(), value.as_bytes())
        };
        self.cache
            .import_copy(&parts, (STREAM, Usage::default()), self.now)
    }

    /// Promotes the standby to owner.
    fn promote(&mut self, stamp: Tenure) {
        self.role = Role::Owner;
        self.stamps = Stamps {
            tenure: Tenure(20),
            inherits: Some(stamp),
            copies: None,
            ..STAMPS
        };
    }

    fn subscribe_group(&self, key: &str) -> Feed {
        let feed = Feed::new();
        let partitions = [hash(key).partition()].into_iter().collect();
        self.cache
            .tap_groups(OTHER, partitions, [GROUP].into(), feed.clone());
        feed
    }
}

#[test]
fn a_standby_serves_only_copies_with_its_current_stamp() {
    let mut fixture = standby();
    assert!(!fixture.copy("a", "unexpected", STAMP, 0));
    fixture.expect_copies("a", STAMP);
    assert!(!fixture.copy("a", "another stamp", Tenure(11), 0));
    assert!(fixture.copy("a", "1", STAMP, 300));
    let entry = fixture.get("a").unwrap();
    assert_eq!((entry.value(), entry.age_ms(fixture.now)), (&b"1"[..], 300));
    fixture.stamps.copies = Some(Tenure(13));
    assert!(
        fixture.get("a").is_none(),
        "the standby assignment has changed"
    );
    fixture.stamps.copies = None;
    assert!(fixture.get("a").is_none(), "the view assigns no copies");
    fixture.role = Role::Owner;
    assert!(fixture.get("a").is_none(), "an owner does not serve copies");
}

#[test]
fn an_expired_copy_is_not_served_and_does_not_block_a_load() {
    let mut fixture = standby();
    fixture.expect_copies("a", STAMP);
    assert!(fixture.copy("a", "1", STAMP, 999));
    fixture.advance(1);
    assert!(fixture.load_value("a", "2").stored);
    assert_eq!(fixture.get("a").unwrap().value(), b"2");
    assert!(fixture.copy("a", "3", STAMP, 0), "a copy takes precedence");
    assert_eq!(fixture.get("a").unwrap().value(), b"3");
    fixture.assert_settled();
}

#[test]
fn a_promoted_standby_serves_its_copies_and_rejects_late_ones() {
    let mut fixture = standby();
    fixture.expect_copies("a", STAMP);
    assert!(fixture.copy("a", "1", STAMP, 0));
    fixture.promote(STAMP);
    fixture
        .cache
        .expect_no_more_copies(|_, stamp, _| stamp == STAMP);
    assert_eq!(fixture.get("a").unwrap().value(), b"1");
    fixture.delete("a");
    assert!(!fixture.copy("a", "1", STAMP, 0), "a late copy is rejected");
    assert!(fixture.get("a").is_none());
}

#[test]
fn an_unsettled_successor_serves_inherited_entries_and_does_not_overwrite_them() {
    let mut fixture = standby();
    fixture.expect_copies("a", STAMP);
    assert!(fixture.copy("a", "1", STAMP, 0));
    fixture.promote(STAMP);
    fixture.role = Role::Standby;
    fixture.stamps.copies = Some(Tenure(20));
    assert_eq!(fixture.get("a").unwrap().value(), b"1");
    fixture.role = Role::Owner;
    assert_eq!(fixture.get("a").unwrap().value(), b"1");
}

#[test]
fn the_owners_invalidation_applies_to_the_copy() {
    let fixture = standby();
    fixture.expect_copies("a", STAMP);
    assert!(fixture.copy("a", "1", STAMP, 0));
    let owner = Fixture::new();
    let feed = owner.subscribe_group("a");
    let deleted = owner.cache.delete(GROUP, b"a", hash("a"));
    assert_eq!(deleted.receipts.len(), 1);
    for item in feed.take(9).items {
        let Item::Void(invalidation) = item else {
            panic!("{item:?}");
        };
        assert!(
            fixture
                .cache
                .apply_void(&invalidation, OTHER, fixture.now)
                .is_empty()
        );
    }
    assert!(fixture.get("a").is_none());
}

#[test]
fn groups_that_are_not_copied_are_not_reported() {
    let fixture = Fixture::new();
    let feed = Feed::new();
    let partitions = [hash("a").partition()].into_iter().collect();
    let other = [GroupId(GROUP.0 + 1)].into();
    fixture
        .cache
        .tap_groups(OTHER, partitions, other, feed.clone());
    fixture.load_value("a", "1");
    assert!(
        fixture
            .cache
            .delete(GROUP, b"a", hash("a"))
            .receipts
            .is_empty()
    );
    assert!(feed.take(9).items.is_empty());
    // Subscribing the same feed again replaces its subscription.
    let partitions = [hash("a").partition()].into_iter().collect();
    fixture
        .cache
        .tap_groups(OTHER, partitions, [GROUP].into(), feed.clone());
    fixture.load_value("a", "2");
    assert_eq!(feed.take(9).items.len(), 1);
}

#[test]
fn accesses_are_reported_periodically_and_keep_a_copy_as_long_as_its_original() {
    let mut owner = Fixture::new();
    let feed = owner.subscribe_group("a");
    owner.rules.ttl_ms = 60_000;
    owner.load_value("a", "1");
    assert!(feed.take(9).used.is_empty());
    for _ in 0..10 {
        owner.get("a").unwrap();
        assert!(matches!(owner.lookup("a"), LookupResult::Fresh(_)));
    }
    assert_eq!(feed.take(9).used, [hash("a")]);
    assert!(matches!(owner.lookup("a"), LookupResult::Fresh(_)));
    assert!(feed.take(9).used.is_empty(), "reports are rate-limited");
    owner.advance(REPORTED_EVERY_MS);
    assert!(matches!(owner.lookup("a"), LookupResult::Fresh(_)));
    assert_eq!(feed.take(9).used, [hash("a")]);

    let fixture = standby();
    assert_eq!(
        fixture.cache.used(&[hash("a")]),
        [hash("a")],
        "the key is not cached"
    );
    owner
        .cache
        .offer_again(&[hash("a"), hash("b")], &feed, owner.now, |_| true);
    assert_eq!(feed.take(9).items.len(), 1);
    fixture.expect_copies("a", STAMP);
    assert!(fixture.copy("a", "1", STAMP, 0));
    assert!(fixture.cache.used(&[hash("a")]).is_empty());
}

#[test]
fn copies_are_counted_separately() {
    let fixture = standby();
    fixture.expect_copies("a", STAMP);
    assert!(fixture.copy("a", "1", STAMP, 0));
    fixture.load_value("b", "2");
    let stats = fixture.cache.stats().groups[&GROUP];
    assert_eq!((stats.entries, stats.copies), (2, 1));
    assert!(0 < stats.copied_bytes && stats.copied_bytes < stats.bytes);
    fixture.delete("a");
    let stats = fixture.cache.stats().groups[&GROUP];
    assert_eq!((stats.entries, stats.copies, stats.copied_bytes), (1, 0, 0));
    fixture.cache.check();
}

#[test]
fn a_later_stamp_replaces_an_earlier_one_and_an_owner_expects_no_copies() {
    let fixture = standby();
    fixture.expect_copies("a", STAMP);
    fixture.expect_copies("a", Tenure(11));
    assert!(fixture.copy("a", "1", STAMP, 0));
    fixture.expect_copies("a", Tenure(14));
    assert!(!fixture.copy("a", "2", STAMP, 0) && fixture.copy("a", "2", Tenure(14), 0));
    let partition_b: Partition = hash("b").partition();
    fixture
        .cache
        .expect_copies([partition_b], (STAMP, STREAM), |_| false);
    assert!(!fixture.copy("b", "1", STAMP, 0));
}

#[test]
fn in_flight_copies_from_a_restarted_owner_are_discarded() {
    let fixture = standby();
    fixture.expect_copies("a", STAMP);
    let partitions = [hash("a").partition()];
    let later = stream(8);
    fixture
        .cache
        .expect_copies(partitions, (STAMP, later), |_| true);
    assert!(!fixture.copy("a", "1", STAMP, 0));
    // The older stream is also rejected if it is registered last.
    fixture.expect_copies("a", STAMP);
    fixture
        .cache
        .expect_no_more_copies(|_, _, stream| stream == STREAM);
    assert!(!fixture.copy("a", "1", STAMP, 0));
    let restarted = StreamId {
        start: Incarnation(4),
        number: 0,
    };
    assert!(restarted > later);
}

#[test]
fn a_delete_is_not_forwarded_back_to_its_sender() {
    let fixture = Fixture::new();
    let feed = fixture.subscribe_group("a");
    let invalidation = Invalidation {
        group: GROUP,
        key: b"a"[..].into(),
        hash: hash("a"),
        verb: InvalidationKind::Delete,
        is_echo: false,
    };
    assert!(
        fixture
            .cache
            .apply_void(&invalidation, OTHER, fixture.now)
            .is_empty()
    );
    assert!(feed.take(9).items.is_empty());
    let third_member = NodeId(OTHER.0 + 1);
    assert_eq!(
        fixture
            .cache
            .apply_void(&invalidation, third_member, fixture.now)
            .len(),
        1
    );
}

#[test]
fn a_copy_with_an_invalid_stamp_does_not_block_a_load() {
    let mut fixture = standby();
    fixture.expect_copies("a", Tenure(30));
    assert!(fixture.copy("a", "1", Tenure(30), 0));
    assert!(
        fixture.load_value("a", "2").stored,
        "the view assigns no copies with this stamp"
    );
    assert!(fixture.copy("a", "3", Tenure(30), 0));
    fixture.promote(STAMP);
    assert!(
        fixture.load_value("a", "4").stored,
        "a different stamp is inherited"
    );
    assert_eq!(fixture.get("a").unwrap().value(), b"4");
}

#[test]
fn spare_copies_do_not_evict_entries_in_use() {
    let fixture = Fixture {
        cache: Fixture::limited(1_000, 10, 10).cache,
        ..standby()
    };
    let keys = ["a", "b", "c", "d", "e", "f", "g", "h"];
    keys.iter()
        .for_each(|key| fixture.expect_copies(key, STAMP));
    let spare = |key: &str| {
        let entry = EntryParts {
            tenure: STAMP,
            generation: STAMPS.generation,
            filled_at: fixture.now,
            ..EntryParts::new(GROUP, key.as_bytes(), &[7; 100])
        };
        let usage = Usage {
            is_spare: true,
            ..Usage::default()
        };
        fixture
            .cache
            .import_copy(&entry, (STREAM, usage), fixture.now)
    };
    let stored = keys.iter().filter(|key| spare(key)).count();
    assert!(0 < stored && stored < keys.len(), "{stored}");
    let before = fixture.cache.stats().counts.evicted;
    assert!(fixture.copy("h", "in use", STAMP, 0));
    assert_eq!(
        (before, fixture.cache.stats().counts.evicted > 0),
        (0, true)
    );
}

#[test]
fn a_standby_keeps_and_serves_its_copy_after_a_failed_load() {
    // Within the `stale` window, and after it ends.
    for age in [1_200, 1_600] {
        let mut fixture = standby();
        fixture.expect_copies("a", STAMP);
        assert!(fixture.copy("a", "1", STAMP, age));
        let LookupResult::Lead { lead, fallback, .. } = fixture.lookup("a") else {
            panic!("a standby must not serve a stale copy during the load");
        };
        assert_eq!(fallback.unwrap().value(), b"1");
        assert!(!lead.finish(failed(UNAVAILABLE), &fixture.fill()).stored);
        let LookupResult::Stale { entry, refresh } = fixture.lookup("a") else {
            panic!("expected a backoff after the origin failure");
        };
        assert!(entry.value() == b"1" && refresh.is_none());
        fixture.advance(u64::from(RULES.error_ttl_ms));
        assert!(!fixture.load("a", failed(UNAVAILABLE)).stored);
        // After promotion, the copy and its backoff still apply.
        fixture.promote(STAMP);
        assert!(matches!(
            fixture.lookup("a"),
            LookupResult::Stale { refresh: None, .. }
        ));
        fixture.advance(u64::from(RULES.error_ttl_ms));
        let LookupResult::Lead { fallback, .. } = fixture.lookup("a") else {
            panic!("the origin may have recovered");
        };
        assert_eq!(fallback.unwrap().value(), b"1");
    }
}

#[test]
fn an_unsettled_successor_keeps_transferred_entries_after_a_failed_load() {
    let mut fixture = Fixture::new();
    assert!(fixture.load_value("a", "handed over").stored);
    fixture.promote(STAMPS.tenure);
    fixture.role = Role::Standby;
    assert!(!fixture.load("a", failed(UNAVAILABLE)).stored);
    fixture.role = Role::Owner;
    assert_eq!(fixture.get("a").unwrap().value(), b"handed over");
}

#[test]
fn a_copy_received_during_a_standby_load_is_kept_regardless_of_stamp() {
    for stamp in [9, 10, 12].map(Tenure) {
        let mut fixture = standby();
        fixture.stamps.copies = Some(stamp);
        fixture.expect_copies("a", stamp);
        for loaded in [
            Loaded::Value(b"loaded"),
            Loaded::Absent,
            failed(UNAVAILABLE),
        ] {
            let (permit, _wait) = fixture.lead("a");
            assert!(fixture.copy("a", "copied", stamp, 0));
            assert!(!permit.finish(loaded, &fixture.fill()).stored, "{stamp}");
            assert_eq!(fixture.get("a").unwrap().value(), b"copied", "{stamp}");
            fixture.advance(10_000);
        }
    }
}

#[test]
fn a_copy_replaces_a_standby_load_regardless_of_stamp() {
    for stamp in [9, 10, 12].map(Tenure) {
        let mut fixture = standby();
        fixture.stamps.copies = Some(stamp);
        fixture.expect_copies("a", stamp);
        assert!(fixture.load_value("a", "loaded").stored);
        fixture.advance(5);
        assert!(fixture.copy("a", "copied", stamp, 100), "{stamp}");
        assert_eq!(fixture.get("a").unwrap().value(), b"copied", "{stamp}");
        fixture.assert_settled();
    }
}
