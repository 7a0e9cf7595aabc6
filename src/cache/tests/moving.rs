//! Partition transfers: feed contents and ordering, and acceptance of incoming entries.

use super::*;
use crate::ids::Partition;

const NEXT: Tenure = Tenure(20);

impl Bench {
    fn tap(&self, key: &str) -> Feed {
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
            partition: hash(key).partition(),
            group: GROUP,
            key: key.as_bytes(),
            value: value.as_bytes(),
            kind: Kind::Value,
            standby: false,
            tenure: NEXT,
            generation: STAMPS.generation,
            filled_at: Millis(self.now.0 - age),
            fresh_ms: 1_000,
            stale_ms: 0,
            stale_if_error_ms: 0,
        };
        self.cache
            .import(&parts, (STREAM, History::default()), self.now)
    }

    fn own_next(&mut self) {
        self.stamps.tenure = NEXT;
    }
}

/// Drains a feed and summarizes its items.
fn reported(feed: &Feed) -> Vec<String> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let short = |item: &Item| match item {
        Item::Entry(entry, _) => {
            format!("{}={}", text(entry.key()), text(entry.value()))
        }
        Item::Void(invalidation) => format!("{:?} {}", invalidation.verb, text(&invalidation.key)),
        Item::Keep(partitions, stamp) => format!("keep {partitions:?} {stamp}"),
    };
    feed.take(usize::MAX).items.iter().map(short).collect()
}

#[test]
fn what_happens_to_a_tapped_partition_is_reported_in_order() {
    let bench = Bench::new();
    let feed = bench.tap("a");
    bench.load_value("a", "1");
    let deleted = bench.cache.delete(GROUP, b"a", hash("a"));
    bench.load_value("a", "2");
    let expired = bench.cache.expire(GROUP, b"a", hash("a"), bench.now);
    bench.load_value("b", "of another partition");
    assert_eq!(reported(&feed), ["a=1", "Delete a", "a=2", "Expire a"]);
    assert_eq!((deleted.receipts.len(), expired.receipts.len()), (1, 1));
    feed.acknowledge(1);
    assert_eq!(deleted.receipts[0].heard(), Heard::Applied);
    assert_eq!(expired.receipts[0].heard(), Heard::Waits);
    bench.cache.untap(&feed);
    bench.delete("a");
    assert_eq!(reported(&feed), Vec::<String>::new());
}

#[test]
fn an_absence_is_reported_and_a_failure_and_what_a_standby_keeps_are_not() {
    let mut bench = Bench::new();
    let feed = bench.tap("a");
    bench.load("a", Loaded::Absent);
    assert_eq!(reported(&feed), ["a="]);
    bench.delete("a");
    bench.load("a", failed(UNAVAILABLE));
    bench.delete("a");
    bench.role = Role::Standby;
    bench.load_value("a", "for two seconds");
    assert_eq!(reported(&feed), ["Delete a", "Delete a"]);
}

#[test]
fn a_walk_reports_all_that_is_meant_once_and_what_ends_last_first() {
    let mut bench = Bench::new();
    for n in 0..1_000 {
        bench.load_value(&format!("key{n}"), "v");
        bench.later(1);
    }
    let feed = Feed::new();
    let all = (0..4_096).map(Partition).collect();
    bench.cache.tap(OTHER, all, feed.clone());
    let is_even = |entry: &Entry| entry.key().last().is_some_and(|last| last % 2 == 0);
    let mut walk = Walk::over((0..4_096).map(Partition).collect());
    let mut bytes = 0;
    while !walk.is_over() {
        bytes += bench.cache.walk(&mut walk, &feed, bench.now, is_even);
    }
    let mut reported = reported(&feed);
    assert_eq!(reported.len(), 500);
    assert_eq!(
        bytes,
        reported
            .iter()
            .map(|pair| pair.len() as u64 - 1)
            .sum::<u64>()
    );
    reported.sort();
    reported.dedup();
    assert_eq!(reported.len(), 500);
}

#[test]
fn the_number_of_batches_follows_the_entries_and_not_the_shards() {
    for (entries, expected) in [(0, 1..=1), (100, 1..=1), (1_000, 7..=10), (10_000, 50..=90)] {
        let bench = Bench::limited(64 << 20, 10, 10);
        for n in 0..entries {
            bench.load_value(&format!("key{n}"), "v");
        }
        let feed = Feed::new();
        let mut walk = Walk::over((0..4_096).map(Partition).collect());
        let (mut batches, mut sent) = (0, 0);
        while !walk.is_over() {
            bench
                .cache
                .walk_batch(&mut walk, &feed, bench.now, |_| true);
            batches += 1;
            sent += reported(&feed).len();
        }
        assert_eq!(sent, entries);
        assert!(expected.contains(&batches), "{batches} for {entries}");
    }
}

#[test]
fn a_walk_passes_over_other_partitions() {
    let bench = Bench::limited(64 << 20, 10, 10);
    for n in 0..10_000 {
        bench.load_value(&format!("key{n}"), "v");
    }
    let third = |partition: Partition| partition.0.is_multiple_of(3);
    let feed = Feed::new();
    let mut walk = Walk::over((0..4_096).map(Partition).filter(|at| third(*at)).collect());
    while !walk.is_over() {
        let is_present = |entry: &Entry| {
            assert!(third(entry.partition()));
            true
        };
        bench.cache.walk(&mut walk, &feed, bench.now, is_present);
    }
    let expected = (0..10_000).filter(|n| third(hash(&format!("key{n}")).partition()));
    assert_eq!(reported(&feed).len(), expected.count());
}

#[test]
fn a_walk_waits_for_room_and_leaves_nothing_out() {
    let bench = Bench::limited(64 << 20, 10, 10);
    let value = "v".repeat(64 << 10);
    let of_shard = |n: &u64| hash(&format!("key{n}")).shard() < 8;
    for n in (0..).filter(of_shard).take(200) {
        bench.load_value(&format!("key{n}"), &value);
    }
    let feed = Feed::new();
    let all = (0..4_096).map(Partition).collect();
    let (mut walk, mut count, mut rounds) = (Walk::over(all), 0, 0);
    while !walk.is_over() || feed.has_room() && count < 200 {
        while feed.has_room() && !walk.is_over() {
            bench.cache.walk(&mut walk, &feed, bench.now, |_| true);
        }
        count += feed.take(usize::MAX).items.len();
        rounds += 1;
    }
    assert_eq!(count, 200);
    assert!(rounds > 2 && feed.left_out() == 0, "{rounds} {feed:?}");
}

#[test]
fn many_feeds_have_no_more_memory_together_than_a_few() {
    let bench = Bench::limited(256 << 20, 10, 10);
    let value = "v".repeat(64 << 10);
    let feeds: Vec<Feed> = (0..64).map(|_| Feed::new()).collect();
    for feed in &feeds {
        let all = (0..4_096).map(Partition).collect();
        bench.cache.tap(OTHER, all, feed.clone());
    }
    for n in 0..100 {
        bench.load_value(&format!("key{n}"), &value);
    }
    let items = feeds.iter().map(|feed| feed.take(usize::MAX).items.len());
    // 512 KiB per feed, plus the entry that crosses the limit.
    assert!(items.max() <= Some(8), "{:?}", feeds[0]);
}

#[test]
fn what_is_sent_counts_from_the_activation_on_with_its_age() {
    let mut bench = Bench::new();
    assert!(!bench.import("a", "unexpected", 0));
    bench.expect("a");
    assert!(bench.import("a", "1", 400));
    assert!(bench.get("a").is_none(), "invalid before activation");
    bench.own_next();
    assert_eq!(bench.get("a").unwrap().value(), b"1");
    assert_eq!(bench.get("a").unwrap().age_ms(bench.now), 400);
    bench.later(600);
    assert!(bench.get("a").is_none(), "the TTL does not restart");
    assert!(!bench.import("a", "ended", 1_000));
}

#[test]
fn the_owner_is_heard_and_nothing_older_comes_back_for_what_was_taken_back_here() {
    let mut bench = Bench::new();
    bench.expect("a");
    bench.import("a", "1", 0);
    let invalidation = Void {
        group: GROUP,
        key: b"a"[..].into(),
        hash: hash("a"),
        verb: Verb::Delete,
        is_echo: false,
    };
    assert!(
        bench
            .cache
            .apply_void(&invalidation, OTHER, bench.now)
            .is_empty()
    );
    bench.own_next();
    assert!(bench.get("a").is_none());
    assert!(bench.import("a", "2", 0), "the owner has reloaded it");
    assert!(bench.cache.is_expected(hash("a"), NEXT));
    bench.delete("a");
    assert!(!bench.cache.is_expected(hash("a"), NEXT));
    assert!(
        !bench.import("a", "2", 0),
        "it may be older than the delete"
    );
    // Registering the same stream again changes nothing.
    bench.expect("a");
    assert!(!bench.import("a", "2", 0));
}

#[test]
fn a_member_that_is_given_a_key_back_hears_an_echo_of_its_delete() {
    let bench = Bench::new();
    bench.expect("a");
    bench.import("a", "1", 0);
    let feed = bench.tap("a");
    let partition = hash("a").partition();
    let mut walk = Walk::over([partition].into_iter().collect());
    while !walk.is_over() {
        bench.cache.walk(&mut walk, &feed, bench.now, |_| true);
    }
    // The entry in transit to the peer was received from it before this invalidation.
    let delete = |is_echo| Void {
        group: GROUP,
        key: b"a"[..].into(),
        hash: hash("a"),
        verb: Verb::Delete,
        is_echo,
    };
    let receipts = |is_echo| bench.cache.apply_void(&delete(is_echo), OTHER, bench.now);
    assert_eq!(receipts(false).len(), 1);
    assert_eq!(receipts(true).len(), 0, "an echo is not echoed");
    let copied = bench
        .cache
        .apply_copied_void(&delete(false), OTHER, bench.now);
    assert!(copied.is_empty(), "copy invalidations are not echoed");
    let items = feed.take(usize::MAX).items;
    let [Item::Entry(..), Item::Void(echo)] = &items[..] else {
        panic!("{items:?}");
    };
    assert_eq!(*echo, delete(true));
}

#[test]
fn what_is_expected_no_more_is_not_accepted() {
    let bench = Bench::new();
    let partitions = [hash("a").partition()];
    bench.cache.expect(partitions, (NEXT, STREAM), |_| false);
    assert!(!bench.import("a", "1", 0), "it may own it already");
    bench.expect("a");
    bench.cache.expect_no_more(|_, tenure, _| tenure < NEXT);
    assert!(bench.import("a", "1", 0));
    bench.cache.expect_no_more(|_, tenure, _| tenure == NEXT);
    assert!(!bench.import("a", "1", 0));
}

#[test]
fn a_partition_of_which_too_much_is_taken_back_is_closed() {
    let bench = Bench::new();
    bench.expect("a");
    let partition = hash("a").partition();
    let is_in_partition = |n: &u64| hash(&n.to_string()).partition() == partition;
    let keys = (0..).filter(is_in_partition).take(ARRIVAL_VOIDS_MAX + 1);
    for n in keys {
        bench.delete(&n.to_string());
    }
    assert!(!bench.import("a", "1", 0));
    bench.assert_settled();
}

#[test]
fn what_was_sent_ahead_keeps_no_answer_of_a_standby_out_and_outlasts_its_failures() {
    let mut bench = Bench::new();
    bench.expect("a");
    assert!(bench.import("a", "sent ahead", 0));
    // The owner fails before the move completes, and this member serves as the standby.
    bench.role = Role::Standby;
    assert!(bench.get("a").is_none());
    assert!(!bench.load("a", failed(UNAVAILABLE)).stored);
    let mut next_owner = bench.request("a");
    (next_owner.role, next_owner.stamps.tenure) = (Role::Owner, NEXT);
    assert_eq!(bench.cache.get(&next_owner).unwrap().value(), b"sent ahead");
    assert!(bench.load_value("a", "loaded").stored);
    assert_eq!(bench.get("a").unwrap().value(), b"loaded", "not reloaded");
    assert!(bench.cache.get(&next_owner).is_none());
    bench.assert_settled();
}

#[test]
fn a_later_stream_takes_the_place_of_an_earlier_one_and_forgets_nothing() {
    let mut bench = Bench::new();
    bench.expect("a");
    bench.own_next();
    bench.delete("b");
    let later = stream(8);
    let partitions = ["a", "b"].map(|key| hash(key).partition());
    bench.cache.expect(partitions, (NEXT, later), |_| true);
    bench.delete("a");
    assert!(!bench.import("a", "from a superseded stream", 0));
    assert!(
        !bench.cache.is_expected(hash("a"), NEXT),
        "it was invalidated locally"
    );
    bench.cache.expect_no_more(|_, _, stream| stream == STREAM);
    assert!(
        bench.cache.is_expected(hash("b"), NEXT),
        "that was another stream"
    );
    bench.assert_settled();
}

#[test]
fn a_flight_ends_with_what_the_old_owner_keeps_unless_it_was_closed() {
    let mut bench = Bench::new();
    bench.own_next();
    let parts = EntryParts {
        partition: Partition(0),
        group: GROUP,
        key: b"",
        value: b"1",
        kind: Kind::Value,
        standby: false,
        tenure: STAMPS.tenure,
        generation: STAMPS.generation,
        filled_at: Millis(bench.now.0 - 300),
        fresh_ms: 1_000,
        stale_ms: 0,
        stale_if_error_ms: 0,
    };
    let (lead, wait) = bench.lead("a");
    assert!(lead.finish_moved(&parts, &bench.fill()).stored);
    assert_eq!(outcome_now(wait).unwrap().entry.value(), b"1");
    let kept = bench.get("a").unwrap();
    assert_eq!((kept.tenure(), kept.age_ms(bench.now)), (NEXT, 300));
    let (lead, _wait) = bench.lead("b");
    bench.delete("b");
    assert!(!lead.finish_moved(&parts, &bench.fill()).stored);
    assert!(bench.get("b").is_none());
}

#[test]
fn a_copy_of_the_next_owner_is_not_sent_back_to_it() {
    let bench = Bench::new();
    let feed = bench.tap("a");
    // This member will be the standby of the next owner, which already sends it copies.
    let partition = hash("a").partition();
    bench
        .cache
        .expect_copies([partition], (NEXT, STREAM), |_| true);
    assert!(bench.copy("a", "of the next owner", NEXT, 0));
    assert!(reported(&feed).is_empty());
    assert!(bench.load_value("a", "own").stored);
    assert_eq!(reported(&feed), ["a=own"]);
}
