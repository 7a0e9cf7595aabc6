//! How much is measured, in rounds over all that are compared, and what many rounds come to.

use std::fmt;

use serde::Serialize;
use tokio::time::Instant;

/// How many cores each process of a rival has. Everybody is measured with each, and the better setting counts.
pub(crate) const WORKERS: [usize; 2] = [1, 2];

/// How much is measured.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Scale {
    /// Rounds over all rivals. A case without pairings has half as many.
    pub(crate) repeats: usize,
    /// Of one slot.
    pub(crate) seconds: u64,
    pub(crate) wrk_threads: usize,
    /// Whether only the cases with pairings are measured.
    pub(crate) is_quick: bool,
    /// Nothing more is begun after this.
    #[serde(skip)]
    pub(crate) until: Instant,
}

/// One of those that are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Setting {
    pub(crate) name: &'static str,
    /// The cores of each of its processes.
    pub(crate) workers: usize,
}

/// One number over another: the median of the rounds' own ratios, and the ends of their middle half.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Ratio {
    pub(crate) median: f64,
    pub(crate) lower: f64,
    pub(crate) upper: f64,
}

/// A number of each setting in each round. The higher the better.
pub(crate) struct Contest {
    settings: Vec<Setting>,
    numbers: Vec<Vec<f64>>,
}

impl Scale {
    /// Whether it is time to end.
    pub(crate) fn is_over(&self) -> bool {
        Instant::now() >= self.until
    }

    /// So many rounds over so many settings, from the first to the last and the next time back: what `slot` measured of
    /// each, round by round. There is one round in any case, and none begins after the end.
    pub(crate) async fn in_turns<S>(
        &self,
        rounds: usize,
        settings: usize,
        mut slot: impl AsyncFnMut(usize) -> anyhow::Result<S>,
    ) -> anyhow::Result<Vec<Vec<S>>> {
        let mut samples: Vec<Vec<S>> = (0..settings).map(|_| Vec::new()).collect();
        for round in 0..rounds.max(1) {
            if round > 0 && self.is_over() {
                break;
            }
            for turn in 0..settings {
                let is_back = round % 2 == 1;
                let at = if is_back { settings - 1 - turn } else { turn };
                let sample = slot(at).await?;
                samples[at].push(sample);
            }
        }
        Ok(samples)
    }
}

impl Contest {
    /// Takes a number from each sample.
    pub(crate) fn new<S>(
        settings: &[Setting],
        samples: &[Vec<S>],
        number: impl Fn(&S) -> f64,
    ) -> Self {
        let numbers = |rounds: &Vec<S>| -> Vec<f64> { rounds.iter().map(&number).collect() };
        Self {
            settings: settings.to_vec(),
            numbers: samples.iter().map(numbers).collect(),
        }
    }

    /// The median of a setting.
    pub(crate) fn median(&self, at: usize) -> f64 {
        median(self.numbers[at].iter().copied())
    }

    /// The place of the setting that counts for a name: the one with the highest median.
    pub(crate) fn better(&self, name: &str) -> usize {
        let own = (0..self.settings.len()).filter(|at| self.settings[*at].name == name);
        let better = own.max_by(|a, b| self.median(*a).total_cmp(&self.median(*b)));
        better.expect("whoever is named has a setting")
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

/// The middle one; the lower of the two in the middle.
pub(crate) fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    let middle = values.len().saturating_sub(1) / 2;
    values.get(middle).copied().unwrap_or(f64::NAN)
}

/// Tells people what is going on.
#[expect(clippy::print_stderr, reason = "progress, beside the result on stdout")]
pub(crate) fn note(text: &str) {
    eprintln!("rivals: {text}");
}
