//! The verdicts of several reports side by side. Pure.

use super::hypotheses::{measured, threshold};
use super::markdown::table;
use super::text::NONE;
use crate::experiments::analysis::record::{HypothesisOutcome, Record, Verdict};
use crate::experiments::analysis::results::Results;

/// One bound of one hypothesis, and each report's result.
struct Row<'a> {
    claim: &'a str,
    threshold: &'a str,
    unit: &'a str,
    cells: Vec<Option<String>>,
}

/// Renders a Markdown table with a row per bound and a column per report. Each report comes with its name.
pub fn compare_results(reports: &[(String, Results)]) -> String {
    let mut rows: Vec<Row<'_>> = Vec::new();
    for (column, (_, results)) in reports.iter().enumerate() {
        let claims = wording(results, reports);
        for (index, verdict) in results.verdicts.iter().enumerate() {
            let (claim, detail) = (
                claims[index].hypothesis.as_str(),
                results.details.get(index),
            );
            let stretch = detail.and_then(|detail| detail.stretch.as_ref());
            let stretch = stretch.map(|stretch| (stretch.threshold.as_str(), stretch.verdict));
            for (threshold, outcome) in [(verdict.threshold.as_str(), verdict.verdict)]
                .into_iter()
                .chain(stretch)
            {
                let is_free = |row: &Row<'_>| row.cells[column].is_none();
                let existing = rows.iter().position(|row| {
                    row.claim == claim && row.threshold == threshold && is_free(row)
                });
                let position = existing.unwrap_or_else(|| {
                    let cells = vec![None; reports.len()];
                    rows.push(Row {
                        claim,
                        threshold,
                        unit: "",
                        cells,
                    });
                    rows.len() - 1
                });
                let row = &mut rows[position];
                row.unit = detail.map_or(row.unit, |detail| &detail.unit);
                row.cells[column] = Some(match outcome {
                    HypothesisOutcome::NotMeasured => outcome.name().to_owned(),
                    _ => format!("{}, {}", measured(verdict, detail), outcome.name()),
                });
            }
        }
    }
    let names = reports.iter().map(|(name, _)| name.as_str());
    let headers: Vec<&str> = ["hypothesis", "bound"].into_iter().chain(names).collect();
    let cells = |row: Row<'_>| {
        let results = row
            .cells
            .into_iter()
            .map(|cell| cell.unwrap_or_else(|| NONE.into()));
        let bound = [row.claim.to_owned(), threshold(row.threshold, row.unit)];
        bound.into_iter().chain(results).collect()
    };
    table(&headers, &rows.into_iter().map(cells).collect::<Vec<_>>())
}

/// Returns, for each verdict in `results`, the verdict whose claim labels its row.
///
/// Older releases word the built-in hypotheses differently. A report from such a release, which has no details, uses
/// the wording of a newer report with the same experiment and the same sequence of bounds.
fn wording<'a>(results: &'a Results, reports: &'a [(String, Results)]) -> &'a [Verdict] {
    let bounds = |record: &'a Record| {
        record
            .verdicts
            .iter()
            .map(|verdict| (verdict.of, &verdict.threshold))
    };
    let is_newer = |other: &&'a Results| {
        results.details.is_empty()
            && !other.details.is_empty()
            && other.experiment == results.experiment
            && bounds(other).eq(bounds(results))
    };
    let newer = reports.iter().map(|(_, other)| other).find(is_newer);
    &newer.unwrap_or(results).verdicts
}
