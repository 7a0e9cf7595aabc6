//! Partition transfers: feed contents and ordering, and acceptance of incoming entries.

use super::*;
use crate::cache::incoming::ARRIVAL_VOIDS_MAX;
use gcache_types::ids::Partition;

const NEXT: Tenure = Tenure(20);

impl Fixture {
    fn subscribe(&self, key: &str) -> Feed {
        let feed = Feed::new();
        let partitions = [hash(key).partition()].into_iter().collect();
        self.cache.tap(OTHER, partitions, feed.clone());
        feed
    }

    fn expect(&self, key: &str) {
        let partition = hash(key).partition();
        self.cache.expect([partition], (NEXT, STREAM), |_| true);
    }

    /// Imports an entry under the future tenure.
    fn import(&self, key: &str, value: &str, age: u64) -> bool {
        let parts = EntryParts {
            tenure: NEXT,
            generation: STAMPS.generation,
            filled_at: Millis(self.now.0 - age),
            ..EntryParts::new(GROUP, key.as_bytes(), value.as_bytes())
        };
        self.cache
            .import(&parts, (STREAM, History::default()), self.now)
    }

    fn activate_next_tenure(&mut self) {
        self.stamps.tenure = NEXT;
    }
}

/// Drains a feed and summarizes its items.
fn drain_feed(feed: &Feed) -> Vec<String> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let summarize = |item: &Item| match item {
        Item::Entry(entry, _) => {
            format!("{}={}", text(entry.key()), text(entry.value()))
        }
        Item::Void(invalidation) => format!("{:?} {}", invalidation.verb, text(&invalidation.key)),
        Item::Keep(partitions, stamp) => format!("keep {partitions:?} {stamp}"),
    };
    feed.take(usize::MAX).items.iter().map(summarize).collect()
}

#[test]
fn changes_to_a_subscribed_partition_are_reported_in_order() {
    let fixture = Fixture::new();
    let feed = fixture.subscribe("a");
    fixture.load_value("a", "1");
    let deleted = fixture.cache.delete(GROUP, b"a", hash("a"));
    fixture.load_value("a", "2");
    let expired = fixture.cache.expire(GROUP, b"a", hash("a"), fixture.now);
    fixture.load_value("b", "another partition");
    assert_eq!(drain_feed(&feed), ["a=1", "Delete a", "a=2", "Expire a"]);
    assert_eq!((deleted.receipts.len(), expired.receipts.len()), (1, 1));
    feed.acknowledge(1);
    assert_eq!(deleted.receipts[0].heard(), AckStatus::Applied);
    assert_eq!(expired.receipts[0].heard(), AckStatus::Waits);
    fixture.cache.untap(&feed);
    fixture.delete("a");
    assert_eq!(drain_feed(&feed), Vec::<String>::new());
}

#[test]
fn absences_are_reported_but_failures_and_standby_entries_are_not() {
    let mut fixture = Fixture::new();
    let feed = fixture.subscribe("a");
    fixture.load("a", Loaded::Absent);
    assert_eq!(drain_feed(&feed), ["a="]);
    fixture.delete("a");
    fixture.load("a", failed(UNAVAILABLE));
    fixture.delete("a");
    fixture.role = Role::Standby;
    fixture.load_value("a", "for two seconds");
    assert_eq!(drain_feed(&feed), ["Delete a", "Delete a"]);
}

#[test]
fn an_export_reports_each_selected_entry_once_latest_expiry_first() {
    let mut fixture = Fixture::new();
    for n in 0..1_000 {
        fixture.load_value(&format!("key{n}"), "v");
        fixture.advance(1);
    }
    let feed = Feed::new();
    let all_partitions = (0..4_096).map(Partition).collect();
    fixture.cache.tap(OTHER, all_partitions, feed.clone());
    let is_even = |entry: &Entry| entry.key().last().is_some_and(|last| last % 2 == 0);
    let mut progress = ExportProgress::over((0..4_096).map(Partition).collect());
    let mut bytes = 0;
    while !progress.is_over() {
        bytes += fixture
            .cache
            .walk(&mut progress, &feed, fixture.now, is_even);
    }
    let mut items = drain_feed(&feed);
    assert_eq!(items.len(), 500);
    assert_eq!(
        bytes,
        items.iter().map(|pair| pair.len() as u64 - 1).sum::<u64>()
    );
    items.sort();
    items.dedup();
    assert_eq!(items.len(), 500);
}

#[test]
fn the_number_of_batches_depends_on_entries_and_not_on_shards() {
    for (entries, expected) in [(0, 1..=1), (100, 1..=1), (1_000, 7..=10), (10_000, 50..=90)] {
        let fixture = Fixture::limited(64 << 20, 10, 10);
        for n in 0..entries {
            fixture.load_value(&format!("key{n}"), "v");
        }
        let feed = Feed::new();
        let mut progress = ExportProgress::over((0..4_096).map(Partition).collect());
        let (mut batches, mut sent) = (0, 0);
        while !progress.is_over() {
            fixture
                .cache
                .walk_batch(&mut progress, &feed, fixture.now, |_| true);
            batches += 1;
            sent += drain_feed(&feed).len();
        }
        assert_eq!(sent, entries);
        assert!(expected.contains(&batches), "{batches} for {entries}");
    }
}

#[test]
fn an_export_skips_other_partitions() {
    let fixture = Fixture::limited(64 << 20, 10, 10);
    for n in 0..10_000 {
        fixture.load_value(&format!("key{n}"), "v");
    }
    let is_selected = |partition: Partition| partition.0.is_multiple_of(3);
    let feed = Feed::new();
    let mut progress = ExportProgress::over(
        (0..4_096)
            .map(Partition)
            .filter(|partition| is_selected(*partition))
            .collect(),
    );
    while !progress.is_over() {
        let is_present = |entry: &Entry| {
            assert!(is_selected(entry.partition()));
            true
        };
        fixture
            .cache
            .walk(&mut progress, &feed, fixture.now, is_present);
    }
    let expected = (0..10_000).filter(|n| is_selected(hash(&format!("key{n}")).partition()));
    assert_eq!(drain_feed(&feed).len(), expected.count());
}

#[test]
fn an_export_waits_for_feed_capacity_and_omits_nothing() {
    let fixture = Fixture::limited(64 << 20, 10, 10);
    let value = "v".repeat(64 << 10);
    let is_in_first_shards = |n: &u64| hash(&format!("key{n}")).shard() < 8;
    for n in (0..).filter(is_in_first_shards).take(200) {
        fixture.load_value(&format!("key{n}"), &value);
    }
    let feed = Feed::new();
    let all_partitions = (0..4_096).map(Partition).collect();
    let (mut progress, mut count, mut rounds) = (ExportProgress::over(all_partitions), 0, 0);
    while !progress.is_over() || feed.has_room() && count < 200 {
        while feed.has_room() && !progress.is_over() {
            fixture
                .cache
                .walk(&mut progress, &feed, fixture.now, |_| true);
        }
        count += feed.take(usize::MAX).items.len();
        rounds += 1;
    }
    assert_eq!(count, 200);
    assert!(rounds > 2 && feed.left_out() == 0, "{rounds} {feed:?}");
}

#[test]
fn many_feeds_use_no_more_memory_in_total_than_a_few() {
    let fixture = Fixture::limited(256 << 20, 10, 10);
    let value = "v".repeat(64 << 10);
    let feeds: Vec<Feed> = (0..64).map(|_| Feed::new()).collect();
    for feed in &feeds {
        let all_partitions = (0..4_096).map(Partition).collect();
        fixture.cache.tap(OTHER, all_partitions, feed.clone());
    }
    for n in 0..100 {
        fixture.load_value(&format!("key{n}"), &value);
    }
    let items = feeds.iter().map(|feed| feed.take(usize::MAX).items.len());
    // 512 KiB per feed, plus the entry that crosses the limit.
    assert!(items.max() <= Some(8), "{:?}", feeds[0]);
}

#[test]
fn a_transferred_entry_is_valid_from_activation_and_keeps_its_age() {
    let mut fixture = Fixture::new();
    assert!(!fixture.import("a", "unexpected", 0));
    fixture.expect("a");
    assert!(fixture.import("a", "1", 400));
    assert!(fixture.get("a").is_none(), "invalid before activation");
    fixture.activate_next_tenure();
    assert_eq!(fixture.get("a").unwrap().value(), b"1");
    assert_eq!(fixture.get("a").unwrap().age_ms(fixture.now), 400);
    fixture.advance(600);
    assert!(fixture.get("a").is_none(), "the TTL does not restart");
    assert!(!fixture.import("a", "ended", 1_000));
}

#[test]
fn the_owners_invalidations_apply_and_a_local_delete_blocks_older_transfers() {
    let mut fixture = Fixture::new();
    fixture.expect("a");
    fixture.import("a", "1", 0);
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
    fixture.activate_next_tenure();
    assert!(fixture.get("a").is_none());
    assert!(fixture.import("a", "2", 0), "the owner has reloaded it");
    assert!(fixture.cache.is_expected(hash("a"), NEXT));
    fixture.delete("a");
    assert!(!fixture.cache.is_expected(hash("a"), NEXT));
    assert!(
        !fixture.import("a", "2", 0),
        "it may be older than the delete"
    );
    // Registering the same stream again changes nothing.
    fixture.expect("a");
    assert!(!fixture.import("a", "2", 0));
}

#[test]
fn a_delete_is_echoed_to_a_member_that_is_sent_the_key_back() {
    let fixture = Fixture::new();
    fixture.expect("a");
    fixture.import("a", "1", 0);
    let feed = fixture.subscribe("a");
    let partition = hash("a").partition();
    let mut progress = ExportProgress::over([partition].into_iter().collect());
    while !progress.is_over() {
        fixture
            .cache
            .walk(&mut progress, &feed, fixture.now, |_| true);
    }
    // The entry in transit to the peer was received from it before this invalidation.
    let delete = |is_echo| Invalidation {
        group: GROUP,
        key: b"a"[..].into(),
        hash: hash("a"),
        verb: InvalidationKind::Delete,
        is_echo,
    };
    let receipts = |is_echo| {
        fixture
            .cache
            .apply_void(&delete(is_echo), OTHER, fixture.now)
    };
    assert_eq!(receipts(false).len(), 1);
    assert_eq!(receipts(true).len(), 0, "an echo is not echoed");
    let copied = fixture
        .cache
        .apply_copied_void(&delete(false), OTHER, fixture.now);
    assert!(copied.is_empty(), "copy invalidations are not echoed");
    let items = feed.take(usize::MAX).items;
    let [Item::Entry(..), Item::Void(echo)] = &items[..] else {
        panic!("{items:?}");
    };
    assert_eq!(*echo, delete(true));
}

#[test]
fn transfers_that_are_no_longer_expected_are_rejected() {
    let fixture = Fixture::new();
    let partitions = [hash("a").partition()];
    fixture.cache.expect(partitions, (NEXT, STREAM), |_| false);
    assert!(
        !fixture.import("a", "1", 0),
        "this node may already own the partition"
    );
    fixture.expect("a");
    fixture.cache.expect_no_more(|_, tenure, _| tenure < NEXT);
    assert!(fixture.import("a", "1", 0));
    fixture.cache.expect_no_more(|_, tenure, _| tenure == NEXT);
    assert!(!fixture.import("a", "1", 0));
}

#[test]
fn a_partition_with_too_many_invalidations_is_closed() {
    let fixture = Fixture::new();
    fixture.expect("a");
    let partition = hash("a").partition();
    let is_in_partition = |n: &u64| hash(&n.to_string()).partition() == partition;
    let keys = (0..).filter(is_in_partition).take(ARRIVAL_VOIDS_MAX + 1);
    for n in keys {
        fixture.delete(&n.to_string());
    }
    assert!(!fixture.import("a", "1", 0));
    fixture.assert_settled();
}

#[test]
fn a_transferred_entry_does_not_block_standby_loads_and_survives_their_failures() {
    let mut fixture = Fixture::new();
    fixture.expect("a");
    assert!(fixture.import("a", "sent ahead", 0));
    // The owner fails before the move completes, and this member serves as the standby.
    fixture.role = Role::Standby;
    assert!(fixture.get("a").is_none());
    assert!(!fixture.load("a", failed(UNAVAILABLE)).stored);
    let mut next_owner = fixture.request("a");
    (next_owner.role, next_owner.stamps.tenure) = (Role::Owner, NEXT);
    assert_eq!(
        fixture.get_request(&next_owner).unwrap().value(),
        b"sent ahead"
    );
    assert!(fixture.load_value("a", "loaded").stored);
    assert_eq!(fixture.get("a").unwrap().value(), b"loaded", "not reloaded");
    assert!(fixture.get_request(&next_owner).is_none());
    fixture.assert_settled();
}

#[test]
fn a_later_stream_replaces_an_earlier_one_and_keeps_its_state() {
    let mut fixture = Fixture::new();
    fixture.expect("a");
    fixture.activate_next_tenure();
    fixture.delete("b");
    let later = stream(8);
    let partitions = ["a", "b"].map(|key| hash(key).partition());
    fixture.cache.expect(partitions, (NEXT, later), |_| true);
    fixture.delete("a");
    assert!(!fixture.import("a", "from a superseded stream", 0));
    assert!(
        !fixture.cache.is_expected(hash("a"), NEXT),
        "it was invalidated locally"
    );
    fixture
        .cache
        .expect_no_more(|_, _, stream| stream == STREAM);
    assert!(
        fixture.cache.is_expected(hash("b"), NEXT),
        "a different stream was cancelled"
    );
    fixture.assert_settled();
}

#[test]
fn a_flight_completes_with_the_old_owners_entry_unless_it_was_closed() {
    let mut fixture = Fixture::new();
    fixture.activate_next_tenure();
    let parts = EntryParts {
        partition: Partition(0),
        tenure: STAMPS.tenure,
        generation: STAMPS.generation,
        filled_at: Millis(fixture.now.0 - 300),
        ..EntryParts::new(GROUP, b"", b"1")
    };
    let (permit, wait) = fixture.lead("a");
    assert!(permit.finish_moved(&parts, &fixture.fill()).stored);
    assert_eq!(outcome_now(wait).unwrap().entry.value(), b"1");
    let entry = fixture.get("a").unwrap();
    assert_eq!((entry.tenure(), entry.age_ms(fixture.now)), (NEXT, 300));
    let (permit, _wait) = fixture.lead("b");
    fixture.delete("b");
    assert!(!permit.finish_moved(&parts, &fixture.fill()).stored);
    assert!(fixture.get("b").is_none());
}

#[test]
fn a_copy_of_the_next_owner_is_not_sent_back_to_it() {
    let fixture = Fixture::new();
    let feed = fixture.subscribe("a");
    // This member will be the standby of the next owner, which already sends it copies.
    let partition = hash("a").partition();
    fixture
        .cache
        .expect_copies([partition], (NEXT, STREAM), |_| true);
    assert!(fixture.copy("a", "of the next owner", NEXT, 0));
    assert!(drain_feed(&feed).is_empty());
    assert!(fixture.load_value("a", "own").stored);
    assert_eq!(drain_feed(&feed), ["a=own"]);
}
