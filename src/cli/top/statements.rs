//! The reads of each statement group over one interval, summed over all frontends. Pure.

use std::collections::BTreeSet;

use serde::Serialize;

use super::rates::{STATEMENT_READS, Selection};

/// The statistics of a statement group, without the lookups of its versions.
#[derive(Clone, Debug, Default, Serialize, PartialEq)]
pub(super) struct StatementRow {
    pub(super) group: String,
    pub(super) hits_per_second: f64,
    pub(super) loads_per_second: f64,
    pub(super) uncached_per_second: f64,
    pub(super) unmatched_per_second: f64,
    pub(super) failed_per_second: f64,
}

/// Returns a row for each statement group that a frontend reports, sorted by name.
pub(super) fn statement_rows(all: &Selection<'_>) -> Vec<StatementRow> {
    let reads = || {
        all.0
            .iter()
            .filter(|series| series.sample.name == STATEMENT_READS)
    };
    let groups: BTreeSet<&str> = reads().map(|series| series.sample.label("group")).collect();
    let rows = groups.into_iter().map(|group| {
        let rate = |result: &str| {
            let series = reads().filter(|it| {
                [it.sample.label("group"), it.sample.label("result")] == [group, result]
            });
            Selection(series.copied().collect()).rate(STATEMENT_READS)
        };
        StatementRow {
            group: group.to_owned(),
            hits_per_second: rate("hit"),
            loads_per_second: rate("load"),
            uncached_per_second: rate("uncached"),
            unmatched_per_second: rate("unmatched"),
            failed_per_second: rate("failed"),
        }
    });
    rows.collect()
}
