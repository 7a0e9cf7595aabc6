//! Eviction ranks transferred entries fairly against the new owner's existing entries.

use rand::SeedableRng;
use rand::distr::Distribution;
use rand::rngs::Xoshiro256PlusPlus;
use rand_distr::Zipf;

use super::*;
use gcache_types::ids::Partition;

const MEMORY: u64 = 2 << 20;

/// A Zipf workload over all keys. Each member owns alternate partitions.
#[derive(Clone)]
struct Workload {
    random: Xoshiro256PlusPlus,
    keys: Zipf<f64>,
    value: String,
}

impl Workload {
    fn next(&mut self) -> String {
        format!("account:{}", self.keys.sample(&mut self.random))
    }

    /// Makes `requests` reads, routed by `member`, and loads the misses.
    fn warm(&mut self, requests: usize, member: impl Fn(Partition) -> Fixture) {
        for _ in 0..requests {
            let key = self.next();
            let fixture = member(hash(&key).partition());
            if fixture.get(&key).is_none() {
                fixture.load_value(&key, &self.value);
            }
        }
    }

    /// Returns the hit percentage of the current entries. Nothing is loaded, so a dip cannot heal meanwhile.
    fn hits(&mut self, member: impl Fn(Partition) -> Fixture) -> f64 {
        const REQUESTS: usize = 20_000;
        let is_hit = |key: String| member(hash(&key).partition()).get(&key).is_some();
        let hits = (0..REQUESTS).filter(|_| is_hit(self.next())).count();
        100.0 * hits as f64 / REQUESTS as f64
    }
}

fn is_moved(partition: Partition) -> bool {
    partition.0 % 2 == 1
}

fn member() -> Fixture {
    Fixture {
        rules: Freshness {
            ttl_ms: 1_000_000,
            ..RULES
        },
        ..Fixture::limited(MEMORY, 10, 10)
    }
}

impl Fixture {
    /// The same cache, accessed under another tenure.
    fn with_tenure(&self, tenure: Tenure) -> Self {
        Self {
            cache: self.cache.clone(),
            stamps: Stamps { tenure, ..STAMPS },
            ..*self
        }
    }
}

#[test]
fn a_member_keeps_the_most_valuable_of_its_own_and_transferred_entries() {
    assert_no_dip_after_merge(40_000, 150);
}

#[test]
fn a_member_keeps_the_most_valuable_entries_although_each_shard_holds_only_a_few() {
    assert_no_dip_after_merge(2_500, 4_000);
}

/// Moves a member's entries to another, and compares that with one that has served all keys. Each fits a fifth of them.
fn assert_no_dip_after_merge(keys: usize, value_bytes: usize) {
    const NEXT: Tenure = Tenure(20);
    let warm_up = 8 * keys;
    let mut workload = Workload {
        random: Xoshiro256PlusPlus::seed_from_u64(1),
        keys: Zipf::new(keys as f64, 0.99).expect("there are keys"),
        value: "v".repeat(value_bytes),
    };
    let (sender, receiver, baseline) = (member(), member(), member());
    workload.clone().warm(warm_up, |partition| {
        if is_moved(partition) {
            sender.with_tenure(STAMPS.tenure)
        } else {
            receiver.with_tenure(STAMPS.tenure)
        }
    });
    workload.warm(warm_up, |_| baseline.with_tenure(STAMPS.tenure));

    let all_partitions = || {
        (0..=u16::MAX)
            .take(gcache_types::hash::PARTITIONS)
            .map(Partition)
    };
    let moved = || all_partitions().filter(|partition| is_moved(*partition));
    receiver.cache.expect(moved(), (NEXT, STREAM), |_| true);
    let (feed, mut progress) = (Feed::new(), ExportProgress::over(moved().collect()));
    while !progress.is_over() {
        sender
            .cache
            .walk(&mut progress, &feed, sender.now, |_| true);
        for item in feed.take(usize::MAX).items {
            let Item::Entry(entry, usage) = item else {
                panic!("unexpected invalidation");
            };
            let parts = EntryParts {
                tenure: NEXT,
                ..entry.parts()
            };
            assert!(
                receiver
                    .cache
                    .import(&parts, (STREAM, usage.history), receiver.now)
            );
        }
    }

    let merged_hits = workload.clone().hits(|partition| {
        if is_moved(partition) {
            receiver.with_tenure(NEXT)
        } else {
            receiver.with_tenure(STAMPS.tenure)
        }
    });
    let baseline_hits = workload.hits(|_| baseline.with_tenure(STAMPS.tenure));
    assert!(
        merged_hits > baseline_hits - 1.0,
        "{merged_hits} % instead of {baseline_hits} %"
    );
}
