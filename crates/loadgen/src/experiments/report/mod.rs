//! Renders an experiment's results as Markdown, HTML and SVG.
//!
//! Every report has the same parts: the result in one sentence and a chart (`summary`), one row per hypothesis
//! (`hypotheses`), the cases that were excluded, the measurements (`tables`) and the setup.

mod bars;
pub(crate) mod chart;
pub(super) mod compare;
mod curves;
mod hypotheses;
pub(super) mod markdown;
pub(super) mod page;
mod step_tables;
mod summary;
mod tables;
#[cfg(test)]
mod tests;
mod text;
mod worst;

use std::path::Path;

use anyhow::Context;

pub use self::compare::compare_results;
pub use self::markdown::render_markdown;
pub use self::summary::headline;
use crate::experiments::analysis::results::Results;

/// Writes `report.json`, `report.md`, `report.html` and the charts to an existing directory.
///
/// # Errors
/// A file cannot be written.
pub fn save_results(results: &Results, dir: &Path) -> anyhow::Result<()> {
    let files = [
        ("report.json", Some(results.json())),
        ("report.md", Some(render_markdown(results))),
        ("report.html", Some(page::render_page(results))),
        (
            "summary.svg",
            summary::chart(results).map(|chart| chart.svg()),
        ),
        ("curves.svg", curves::timeline(results)),
        ("glance.svg", curves::client_timeline(results)),
        ("costs.svg", curves::costs(results)),
    ];
    for (name, text) in files {
        let Some(text) = text else { continue };
        let path = dir.join(name);
        std::fs::write(&path, text)
            .with_context(|| format!("failed to write {}", path.display()))?;
    }
    Ok(())
}

/// A titled table, which the Markdown and HTML reports share.
#[derive(Clone, Debug)]
struct Section {
    title: &'static str,
    /// Definitions and limits that a reader needs for the table. May be empty.
    note: String,
    headers: Vec<&'static str>,
    /// Each row has one cell per header.
    rows: Vec<Vec<String>>,
}

impl Section {
    /// Removes the columns that have no value in any row.
    fn without_empty_columns(mut self) -> Self {
        for column in (0..self.headers.len()).rev() {
            if self.rows.iter().all(|row| row[column] == text::NONE) {
                self.headers.remove(column);
                for row in &mut self.rows {
                    row.remove(column);
                }
            }
        }
        self
    }
}
