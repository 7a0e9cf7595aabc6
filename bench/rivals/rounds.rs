//! Runs interleaved rounds over the compared systems, and summarizes their samples.

use std::fmt;

use serde::Serialize;
use tokio::time::Instant;

/// The size of a run.
pub(crate) struct Scale {
    /// Rounds over all systems.
    pub(crate) repeats: usize,
    /// No measurement starts after this deadline.
    pub(crate) until: Instant,
}

/// The median and quartiles of the per-round ratios of two measurements.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Ratio {
    pub(crate) median: f64,
    pub(crate) lower: f64,
    pub(crate) upper: f64,
}

impl Scale {
    /// Whether the deadline has passed.
    pub(crate) fn is_over(&self) -> bool {
        Instant::now() >= self.until
    }

    /// Calls `slot` for each system in each round, reversing the order in every other round. Returns the samples by
    /// system and round. The first round always runs; no other starts after the deadline.
    pub(crate) async fn in_turns<S>(
        &self,
        rounds: usize,
        systems: usize,
        mut slot: impl AsyncFnMut(usize) -> anyhow::Result<S>,
    ) -> anyhow::Result<Vec<Vec<S>>> {
        let mut samples: Vec<Vec<S>> = (0..systems).map(|_| Vec::new()).collect();
        for round in 0..rounds.max(1) {
            if round > 0 && self.is_over() {
                break;
            }
            for turn in 0..systems {
                let is_back = round % 2 == 1;
                let at = if is_back { systems - 1 - turn } else { turn };
                let sample = slot(at).await?;
                samples[at].push(sample);
            }
        }
        Ok(samples)
    }
}

impl Ratio {
    /// The median and quartiles of the ratios of all rounds. Fewer than four rounds give their whole range.
    pub(crate) fn of(ratios: impl Iterator<Item = f64>) -> Self {
        let mut ratios: Vec<f64> = ratios.collect();
        ratios.sort_by(f64::total_cmp);
        let quarter = ratios.len() / 4;
        let middle = &ratios[quarter..ratios.len() - quarter];
        Self {
            median: median(ratios.iter().copied()),
            lower: middle.first().copied().unwrap_or(f64::NAN),
            upper: middle.last().copied().unwrap_or(f64::NAN),
        }
    }

    /// Whether the middle half of the rounds is within 10% of the median.
    pub(crate) fn is_stable(self) -> bool {
        self.lower >= 0.9 * self.median && self.upper <= 1.1 * self.median
    }
}

impl fmt::Display for Ratio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            median,
            lower,
            upper,
        } = self;
        write!(f, "{median:.2} × ({lower:.2} to {upper:.2})")
    }
}

/// The median, or the lower of the two middle values.
pub(crate) fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    let middle = values.len().saturating_sub(1) / 2;
    values.get(middle).copied().unwrap_or(f64::NAN)
}

/// Prints a progress message.
#[expect(clippy::print_stderr, reason = "progress, beside the result on stdout")]
pub(crate) fn note(text: &str) {
    eprintln!("rivals: {text}");
}
