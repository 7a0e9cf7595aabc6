//! Lock-free histograms and duration counters. Recording takes two atomic additions, and needs no later aggregation.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::catalogue::Kind;
use gcache_core::cache::AGES_MS;

/// Bucket bounds from 5 µs to 10 s, in nanoseconds. A batch of hits takes about 10 µs, and after 10 s every deadline
/// has passed.
const LATENCY: [u64; 20] = [
    5_000,
    10_000,
    25_000,
    50_000,
    100_000,
    250_000,
    500_000,
    1_000_000,
    2_500_000,
    5_000_000,
    10_000_000,
    25_000_000,
    50_000_000,
    100_000_000,
    250_000_000,
    500_000_000,
    1_000_000_000,
    2_500_000_000,
    5_000_000_000,
    10_000_000_000,
];

/// 0.5 ms to 5 s, for per-group histograms.
const COARSE: [u64; 8] = [
    500_000,
    2_500_000,
    10_000_000,
    25_000_000,
    100_000_000,
    250_000_000,
    1_000_000_000,
    5_000_000_000,
];

/// One second to one day, matching the cache's age buckets.
const AGES: [u64; AGES_MS.len()] = {
    let mut bounds = AGES_MS;
    let mut index = 0;
    while index < bounds.len() {
        bounds[index] *= 1_000_000;
        index += 1;
    }
    bounds
};

/// 1 to 1024 in powers of two.
const BATCH: [u64; 11] = [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024];

/// Nanoseconds per second.
const NANOS: f64 = 1e9;

/// An observation: a duration in nanoseconds, or a count.
#[derive(Clone, Copy, Debug)]
pub struct Amount(u64);

impl From<Duration> for Amount {
    fn from(duration: Duration) -> Self {
        Self(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX))
    }
}

impl From<usize> for Amount {
    fn from(count: usize) -> Self {
        Self(count as u64)
    }
}

/// A histogram with fixed buckets. Clones share the counts.
#[derive(Clone, Debug)]
pub struct Histogram(Arc<Cells>);

#[derive(Debug)]
struct Cells {
    /// The buckets' inclusive upper bounds, as nanoseconds or counts.
    bounds: &'static [u64],
    is_seconds: bool,
    /// One count per bound, followed by the `+Inf` bucket.
    counts: Box<[AtomicU64]>,
    sum: AtomicU64,
}

impl Histogram {
    /// Creates a histogram with the buckets of `kind`. Only histograms created through a registry are exported.
    ///
    /// # Panics
    /// `kind` is not a histogram kind.
    #[must_use]
    pub fn new(kind: Kind) -> Self {
        let (bounds, is_seconds) = match kind {
            Kind::Latency => (&LATENCY[..], true),
            Kind::Coarse => (&COARSE[..], true),
            Kind::Ages => (&AGES[..], true),
            Kind::Batch => (&BATCH[..], false),
            Kind::Counter | Kind::Gauge | Kind::Seconds => panic!("a {kind} has no buckets"),
        };
        let counts = (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect();
        Self(Arc::new(Cells {
            bounds,
            is_seconds,
            counts,
            sum: AtomicU64::new(0),
        }))
    }

    /// Records a duration or a count, which must match the histogram's unit.
    pub fn record(&self, amount: impl Into<Amount>) {
        self.record_many(amount, 1);
    }

    /// Records the same amount `count` times.
    #[inline]
    pub fn record_many(&self, amount: impl Into<Amount>, count: u64) {
        let Amount(amount) = amount.into();
        let bucket = self.0.bounds.partition_point(|bound| *bound < amount);
        self.0.counts[bucket].fetch_add(count, Ordering::Relaxed);
        self.0
            .sum
            .fetch_add(amount.saturating_mul(count), Ordering::Relaxed);
    }

    /// Overwrites the histogram with externally collected data. `counts` is per bucket, and ends with `+Inf`.
    pub fn absolute(&self, counts: &[u64], sum: impl Into<Amount>) {
        for (cell, count) in self.0.counts.iter().zip(counts) {
            cell.store(*count, Ordering::Relaxed);
        }
        self.0.sum.store(sum.into().0, Ordering::Relaxed);
    }

    /// Returns each upper bound (`None` for `+Inf`) with its cumulative count, and the sum.
    pub(super) fn read(&self) -> (Vec<(Option<f64>, u64)>, f64) {
        let scale = if self.0.is_seconds { NANOS } else { 1.0 };
        let bounds = self
            .0
            .bounds
            .iter()
            .map(|bound| Some(*bound as f64 / scale));
        let mut cumulative = 0;
        let counts = self.0.counts.iter().map(|count| {
            cumulative += count.load(Ordering::Relaxed);
            cumulative
        });
        let buckets = bounds.chain([None]).zip(counts).collect();
        (buckets, self.0.sum.load(Ordering::Relaxed) as f64 / scale)
    }
}

/// A counter of fractional seconds. Clones share the value.
#[derive(Clone, Debug, Default)]
pub struct SecondsTotal(Arc<AtomicU64>);

impl SecondsTotal {
    /// Sets the total.
    pub fn absolute(&self, total: Duration) {
        self.0.store(Amount::from(total).0, Ordering::Relaxed);
    }

    pub(super) fn read(&self) -> f64 {
        self.0.load(Ordering::Relaxed) as f64 / NANOS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_upper_bounds_are_inclusive() {
        let histogram = Histogram::new(Kind::Batch);
        for count in [1, 2, 3, 4, 1024, 1025, 9_999] {
            histogram.record(count);
        }
        let (buckets, sum) = histogram.read();
        let up_to = |bound: Option<f64>| buckets.iter().find(|(up_to, _)| *up_to == bound);
        for (bound, count) in [(1.0, 1), (2.0, 2), (4.0, 4), (512.0, 4), (1024.0, 5)] {
            assert_eq!(up_to(Some(bound)), Some(&(Some(bound), count)));
        }
        assert_eq!(up_to(None), Some(&(None, 7)));
        assert!((sum - 12_058.0).abs() < f64::EPSILON, "{sum}");
    }

    #[test]
    fn durations_are_shown_in_seconds() {
        let histogram = Histogram::new(Kind::Coarse);
        histogram.record(Duration::from_micros(100_000));
        histogram.record(Duration::from_secs(60));
        let (buckets, sum) = histogram.read();
        assert!(buckets.contains(&(Some(0.1), 1)), "{buckets:?}");
        assert!(buckets.contains(&(Some(5.0), 1)), "{buckets:?}");
        assert_eq!(buckets.last(), Some(&(None, 2)));
        assert!((sum - 60.1).abs() < 1e-9, "{sum}");
    }
}
