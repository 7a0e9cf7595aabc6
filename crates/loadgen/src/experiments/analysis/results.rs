//! The content of `report.json`: the [`Record`] of a run, and the analysis of it. Pure.

use std::ops::Deref;

use serde::{Deserialize, Serialize};

use super::disruption::Disruption;
use super::record::{HypothesisOutcome, Record, Step};

/// The results of an experiment. Reports from earlier releases contain only the record.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Results {
    /// The measurements and verdicts, serialized at the top level.
    #[serde(flatten)]
    pub record: Record,
    /// The details of each verdict in the record, in the same order.
    pub details: Vec<Detail>,
    /// The runs that were merged; empty for a single run.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub runs: Vec<RunSummary>,
    /// The effect of the scenario's commands; `None` without commands, or unless every phase completed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) disruption: Option<Disruption>,
}

/// The measurements behind a verdict.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Detail {
    pub measure: String,
    pub unit: String,
    pub scope: String,
    pub(crate) lower_is_better: bool,
    pub(crate) stretch: Option<Stretch>,
    /// The worst value of all cases and runs; `None` if nothing was measured or the value is infinite.
    pub worst: Option<f64>,
    /// Each measured case, with its worst value of all runs.
    pub cases: Vec<Case>,
    /// Each case that has no value, as `case: reason`.
    pub excluded: Vec<String>,
}

/// A stretch target and whether it was met.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Stretch {
    pub(crate) threshold: String,
    pub(crate) verdict: HypothesisOutcome,
}

/// A phase, wave or stage that a hypothesis covers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Case {
    pub what: String,
    /// `None` if infinite: the awaited event never occurred.
    pub value: Option<f64>,
}

/// One of several runs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RunSummary {
    pub began: String,
    pub steps: Vec<Step>,
}

impl Results {
    /// The text of `report.json`.
    pub fn json(&self) -> String {
        serde_json::to_string_pretty(self).expect("results are plain data") + "\n"
    }
}

impl From<Record> for Results {
    fn from(record: Record) -> Self {
        Self {
            record,
            ..Self::default()
        }
    }
}

impl Deref for Results {
    type Target = Record;

    fn deref(&self) -> &Record {
        &self.record
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_and_records_read_each_others_json() {
        let record = Record {
            experiment: "zone".into(),
            steps: vec![Step {
                errors: [("503".into(), 2)].into(),
                ..Step::default()
            }],
            ..Record::default()
        };
        let old: Results = serde_json::from_str(&record.json()).unwrap();
        assert_eq!(old, record.clone().into());
        let new = Results {
            details: vec![Detail::default()],
            ..old
        };
        assert_eq!(serde_json::from_str::<Record>(&new.json()).unwrap(), record);
        assert_eq!(serde_json::from_str::<Results>(&new.json()).unwrap(), new);
    }
}
