//! Decides when a frontend offers an unmatched shape to the reader. Pure.

use std::collections::HashMap;

use gcache_types::ids::Millis;

/// The number of shapes in each of the two generations.
const GENERATION_SHAPES: usize = 4_096;

/// The backoff range between the offers of one shape. An offer can be lost, and a refusal can end with a migration.
const BACKOFF_MS: (u64, u64) = (1_000, 16_000);

#[derive(Clone, Copy, Default)]
struct Sighting {
    next_offer_at: Millis,
    backoff_ms: u64,
}

/// The recent unmatched shapes, by their hashes.
#[derive(Default)]
pub struct Sightings {
    current: HashMap<u64, Sighting>,
    previous: HashMap<u64, Sighting>,
}

impl Sightings {
    /// Records a read, and returns whether to offer its shape. The first read of a shape never does.
    pub fn record(&mut self, shape: u64, now: Millis) -> bool {
        let known = (self.current.remove(&shape)).or_else(|| self.previous.remove(&shape));
        let mut sighting = known.unwrap_or_default();
        let is_due = known.is_some() && now >= sighting.next_offer_at;
        if is_due {
            sighting.backoff_ms = (2 * sighting.backoff_ms).clamp(BACKOFF_MS.0, BACKOFF_MS.1);
            sighting.next_offer_at = now.plus(sighting.backoff_ms);
        }
        if self.current.len() >= GENERATION_SHAPES {
            self.previous = std::mem::take(&mut self.current);
        }
        self.current.insert(shape, sighting);
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn among_a_million_single_shapes_only_a_repeated_one_is_offered() {
        let (mut sightings, mut offered_at) = (Sightings::default(), Vec::new());
        for number in 1..=1_000_000 {
            let now = Millis(number / 20);
            assert!(!sightings.record(number, now));
            if number % 2_000 == 0 && sightings.record(0, now) {
                offered_at.push(now.0);
            }
        }
        assert_eq!(
            offered_at,
            [200, 1_200, 3_200, 7_200, 15_200, 31_200, 47_200]
        );
        assert!(sightings.current.len() + sightings.previous.len() <= 2 * GENERATION_SHAPES);
    }
}
