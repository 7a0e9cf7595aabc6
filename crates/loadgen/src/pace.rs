//! The open-loop send schedule. It is deterministic, so each thread can compute its own copy. Pure.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::plan::Arrivals;

/// A request's sequence number and scheduled offset from the start of the run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct ScheduledRequest {
    pub(super) number: u64,
    pub(super) at: Duration,
}

/// An iterator over the scheduled send times.
#[derive(Clone, Debug)]
pub(super) struct Schedule {
    gap_seconds: f64,
    random: Option<SmallRng>,
    at_seconds: f64,
    end: Duration,
    number: u64,
}

impl Schedule {
    /// Schedules `rate_per_second` requests until `end`. With even arrivals, the first is due immediately.
    pub(super) fn new(rate_per_second: f64, arrivals: Arrivals, end: Duration, seed: u64) -> Self {
        Self {
            gap_seconds: rate_per_second.recip(),
            random: match arrivals {
                Arrivals::Even => None,
                Arrivals::Poisson => Some(SmallRng::seed_from_u64(seed)),
            },
            at_seconds: 0.0,
            end,
            number: 0,
        }
    }

    /// The part of the schedule for worker `first` out of `stride` workers: every `stride`th request.
    pub(super) fn for_worker(
        self,
        first: usize,
        stride: usize,
    ) -> impl Iterator<Item = ScheduledRequest> {
        self.skip(first).step_by(stride)
    }
}

impl Iterator for Schedule {
    type Item = ScheduledRequest;

    fn next(&mut self) -> Option<ScheduledRequest> {
        let at_seconds = match &mut self.random {
            // Multiply, because summing millions of gaps would accumulate rounding error.
            None => self.number as f64 * self.gap_seconds,
            Some(random) => {
                // From 0 inclusive to 1 exclusive, so that the logarithm is finite.
                let uniform: f64 = random.random();
                self.at_seconds -= (1.0 - uniform).ln() * self.gap_seconds;
                self.at_seconds
            }
        };
        if at_seconds >= self.end.as_secs_f64() {
            return None;
        }
        let due = ScheduledRequest {
            number: self.number,
            at: Duration::from_secs_f64(at_seconds),
        };
        self.number += 1;
        Some(due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const END: Duration = Duration::from_secs(10);

    #[test]
    fn even_arrivals_match_the_rate_at_equal_intervals() {
        let schedule = Schedule::new(300.0, Arrivals::Even, END, 1);
        let times: Vec<_> = schedule.map(|due| due.at).collect();
        assert_eq!(times.len(), 3000);
        assert_eq!(times[0], Duration::ZERO);
        assert_eq!(times[2999], Duration::from_secs_f64(2999.0 / 300.0));
    }

    #[test]
    fn poisson_arrivals_have_the_rate_and_gaps_of_an_exponential_distribution() {
        let schedule = Schedule::new(1000.0, Arrivals::Poisson, END, 1);
        let times: Vec<_> = schedule.map(|due| due.at).collect();
        assert!((9_600..10_400).contains(&times.len()), "{}", times.len());
        assert!(times.is_sorted());
        let gaps = times.windows(2).map(|pair| pair[1] - pair[0]);
        let long = gaps.filter(|gap| *gap > Duration::from_millis(1)).count();
        // e⁻¹ of the gaps are longer than their mean.
        let share = long as f64 / times.len() as f64;
        assert!((share - 0.368).abs() < 0.03, "{share}");
    }

    #[test]
    fn worker_shares_sum_to_the_total() {
        for arrivals in [Arrivals::Even, Arrivals::Poisson] {
            let schedule = Schedule::new(100.0, arrivals, Duration::from_secs(1), 1);
            let mut together: Vec<_> = (0..3)
                .flat_map(|first| schedule.clone().for_worker(first, 3))
                .collect();
            together.sort_by_key(|due| due.number);
            assert_eq!(together, schedule.collect::<Vec<_>>());
        }
    }
}
