//! Learned hit rates per access class, shared by all shards. Based on LHD (Beckmann, Chen and Cidon, NSDI 2018).
//!
//! A class combines an entry's age with its long-term and recent frequency. Its hit rate is the number of hits divided
//! by the number of observations in eviction samples. The entry with the lowest rate is evicted, so the policy adapts
//! to recency, frequency and looping workloads without tuning.
//!
//! Shards update the counters without a lock. Lost updates affect both counters equally, so the ratio tolerates them.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use super::heat::{STATES, State};

/// A class's counters are halved at this many observations. Common classes, such as that of new entries, therefore
/// adapt quickly, while rare ones keep their history.
const SEEN_MAX: u32 = 1 << 17;

/// The weight of the prior, in observations.
const DOUBT: f32 = 4.0;

/// Scores are divided by the entry size to this power. 0 optimizes the byte hit ratio, and 1 the object hit ratio.
const SIZE_POWER: f32 = 0.5;

/// Number of size classes, two per doubling.
pub(super) const SIZES: usize = 64;

#[derive(Default)]
struct Lesson {
    hits: AtomicU32,
    seen: AtomicU32,
    first_guess: f32,
    /// Bits of an `f32`.
    rate: AtomicU32,
}

/// The hit rates of one cache (28 KiB).
pub(crate) struct Lessons {
    of_states: Box<[Lesson]>,
    by_size: [f32; SIZES],
}

impl Default for Lessons {
    fn default() -> Self {
        let lesson = |state: usize| {
            let first_guess = State(state as u16).first_guess();
            Lesson {
                first_guess,
                rate: AtomicU32::new(first_guess.to_bits()),
                ..Lesson::default()
            }
        };
        Self {
            of_states: (0..STATES).map(lesson).collect(),
            by_size: std::array::from_fn(|size| (-SIZE_POWER * size as f32 / 2.0).exp2()),
        }
    }
}

impl Lessons {
    /// Returns the class's hit rate, weighted by size class.
    #[inline]
    pub(super) fn worth(&self, state: State, size: u32) -> f32 {
        let rate = f32::from_bits(self.of_states[usize::from(state.0)].rate.load(Relaxed));
        rate * self.by_size[size as usize % SIZES]
    }

    /// Records a hit in the class.
    #[inline]
    pub(super) fn note_hit(&self, state: State) {
        let lesson = &self.of_states[usize::from(state.0)];
        add(&lesson.hits, 1);
        lesson.conclude();
    }

    /// Records `times` observations of the class.
    pub(super) fn note_seen(&self, state: State, times: u32) {
        let lesson = &self.of_states[usize::from(state.0)];
        if add(&lesson.seen, times) >= SEEN_MAX {
            halve(&lesson.seen);
            halve(&lesson.hits);
        }
        lesson.conclude();
    }
}

impl Lesson {
    fn conclude(&self) {
        let [hits, seen] = [&self.hits, &self.seen].map(|count| count.load(Relaxed) as f32);
        let rate = (hits + DOUBT * self.first_guess) / (seen + DOUBT);
        self.rate.store(rate.to_bits(), Relaxed);
    }
}

fn add(count: &AtomicU32, more: u32) -> u32 {
    let sum = count.load(Relaxed).saturating_add(more);
    count.store(sum, Relaxed);
    sum
}

fn halve(count: &AtomicU32) {
    count.store(count.load(Relaxed) / 2, Relaxed);
}
