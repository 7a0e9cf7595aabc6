//! Learned hit rates per access class, shared by all shards. Based on LHD (Beckmann, Chen and Cidon, NSDI 2018).
//!
//! A class combines an entry's age with its long-term and recent frequency. Its hit rate is the number of hits divided
//! by the number of observations in eviction samples. The entry with the lowest rate is evicted, so the policy adapts
//! to recency, frequency and looping workloads without tuning.
//!
//! Shards update the counters without a lock. Lost updates affect both counters equally, so the ratio tolerates them.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use super::access_stats::{AccessClass, CLASSES};

/// A class's counters are halved at this many observations. Common classes, such as that of new entries, therefore
/// adapt quickly, while rare ones keep their history.
const MAX_OBSERVATIONS: u32 = 1 << 17;

/// The weight of the prior, in observations.
const PRIOR_WEIGHT: f32 = 4.0;

/// Scores are divided by the entry size to this power. 0 optimizes the byte hit ratio, and 1 the object hit ratio.
const SIZE_POWER: f32 = 0.5;

/// Number of size classes, two per doubling.
pub(super) const SIZES: usize = 64;

#[derive(Default)]
struct ClassCounters {
    hits: AtomicU32,
    observations: AtomicU32,
    prior: f32,
    /// Bits of an `f32`.
    rate: AtomicU32,
}

/// The hit rates of one cache (28 KiB).
pub(crate) struct HitRates {
    by_class: Box<[ClassCounters]>,
    by_size: [f32; SIZES],
}

impl Default for HitRates {
    fn default() -> Self {
        let counters = |class: usize| {
            let prior = AccessClass(class as u16).prior();
            ClassCounters {
                prior,
                rate: AtomicU32::new(prior.to_bits()),
                ..ClassCounters::default()
            }
        };
        Self {
            by_class: (0..CLASSES).map(counters).collect(),
            by_size: std::array::from_fn(|size| (-SIZE_POWER * size as f32 / 2.0).exp2()),
        }
    }
}

impl HitRates {
    /// Returns the class's hit rate, weighted by size class.
    #[inline]
    pub(super) fn score(&self, class: AccessClass, size: u32) -> f32 {
        let rate = f32::from_bits(self.by_class[usize::from(class.0)].rate.load(Relaxed));
        rate * self.by_size[size as usize % SIZES]
    }

    /// Records a hit in the class.
    #[inline]
    pub(super) fn record_hit(&self, class: AccessClass) {
        let counters = &self.by_class[usize::from(class.0)];
        add(&counters.hits, 1);
        counters.update_rate();
    }

    /// Records `times` observations of the class.
    pub(super) fn record_observations(&self, class: AccessClass, times: u32) {
        let counters = &self.by_class[usize::from(class.0)];
        if add(&counters.observations, times) >= MAX_OBSERVATIONS {
            halve(&counters.observations);
            halve(&counters.hits);
        }
        counters.update_rate();
    }
}

impl ClassCounters {
    fn update_rate(&self) {
        let [hits, observations] =
            [&self.hits, &self.observations].map(|count| count.load(Relaxed) as f32);
        let rate = (hits + PRIOR_WEIGHT * self.prior) / (observations + PRIOR_WEIGHT);
        self.rate.store(rate.to_bits(), Relaxed);
    }
}

fn add(count: &AtomicU32, delta: u32) -> u32 {
    let sum = count.load(Relaxed).saturating_add(delta);
    count.store(sum, Relaxed);
    sum
}

fn halve(count: &AtomicU32) {
    count.store(count.load(Relaxed) / 2, Relaxed);
}
