//! Eviction ranks transferred entries fairly against the new owner's existing entries.

use rand::SeedableRng;
use rand::distr::Distribution;
use rand::rngs::Xoshiro256PlusPlus;
use rand_distr::Zipf;

use super::*;
use gcache_types::ids::Partition;

const KEYS: f64 = 40_000.0;

/// Enough for a fifth of the keys.
const MEMORY: u64 = 2 << 20;

const WARM_UP: usize = 300_000;

/// A Zipf workload over all keys. Each member owns alternate partitions.
struct Workload(Xoshiro256PlusPlus, Zipf<f64>);

impl Workload {
    fn next(&mut self) -> String {
        format!("account:{}", self.1.sample(&mut self.0))
    }

    /// Returns the hit percentage of `requests` reads, routed by `member`.
    fn hits(&mut self, requests: usize, member: impl Fn(Partition) -> Fixture) -> f64 {
        let is_hit = |key: String| {
            let fixture = member(hash(&key).partition());
            let is_hit = fixture.get(&key).is_some();
            if !is_hit {
                fixture.load_value(&key, &"v".repeat(150));
            }
            is_hit
        };
        let hits = (0..requests).filter(|_| is_hit(self.next())).count();
        100.0 * hits as f64 / requests as f64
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
    const NEXT: Tenure = Tenure(20);
    let zipf = Zipf::new(KEYS, 0.99).expect("there are keys");
    let mut workload = Workload(Xoshiro256PlusPlus::seed_from_u64(1), zipf);
    let (sender, receiver, baseline) = (member(), member(), member());
    workload.hits(WARM_UP, |partition| {
        if is_moved(partition) {
            sender.with_tenure(STAMPS.tenure)
        } else {
            receiver.with_tenure(STAMPS.tenure)
        }
    });
    workload.hits(WARM_UP, |_| baseline.with_tenure(STAMPS.tenure));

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

    let merged_hits = workload.hits(20_000, |partition| {
        if is_moved(partition) {
            receiver.with_tenure(NEXT)
        } else {
            receiver.with_tenure(STAMPS.tenure)
        }
    });
    let baseline_hits = workload.hits(20_000, |_| baseline.with_tenure(STAMPS.tenure));
    assert!(
        merged_hits > baseline_hits - 1.0,
        "{merged_hits} % instead of {baseline_hits} %"
    );
}
