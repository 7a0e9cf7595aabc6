//! The measured, excluded and missing cases of one measure. Pure.

use crate::experiments::scenario::measure::{Measure, Metric};

/// The values of a measure, and the cases that have none.
#[derive(Debug, Default)]
pub(super) struct Findings {
    /// Each value with the name of its case. Infinite if the awaited event never occurred.
    pub(super) cases: Vec<(f64, String)>,
    /// The cases that do not count toward the verdict, each as `case: reason`.
    pub(super) excluded: Vec<String>,
    /// Required cases that were not measured. The hypothesis cannot hold unless this is empty.
    pub(super) missing: Vec<String>,
}

impl Findings {
    pub(super) fn add(&mut self, other: Self) {
        self.cases.extend(other.cases);
        self.excluded.extend(other.excluded);
        self.missing.extend(other.missing);
    }
}

impl FromIterator<(f64, String)> for Findings {
    fn from_iter<T: IntoIterator<Item = (f64, String)>>(cases: T) -> Self {
        Self {
            cases: cases.into_iter().collect(),
            ..Self::default()
        }
    }
}

/// An entry of [`Findings::excluded`] for a case whose value was measured but does not count.
pub(super) fn excluded_case(measure: Measure, case: &str, value: f64, reason: &str) -> String {
    let unit = Metric::Basic(measure).unit();
    let space = if matches!(unit, "%" | "×") { "" } else { " " };
    // Adding zero turns -0 into 0.
    let value = (value * 100.0).round() / 100.0 + 0.0;
    format!("{case} ({value}{space}{unit}): {reason}")
}
