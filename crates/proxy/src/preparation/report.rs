//! Lists the most frequent reads with their paths and times, without literals. Pure.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use super::ledger::Times;
use super::shapes::Shapes;

const MAX_STATEMENTS: usize = 200;

/// What a proxy has done with the reads that have repeated on a connection.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// False with `--no-prepare`.
    pub is_preparing: bool,
    /// The executions of all statements, including those that are not listed.
    pub executions: u64,
    /// How many of them were prepared.
    pub prepared_executions: u64,
    /// The most frequent is first.
    pub statements: Vec<ReportedStatement>,
}

/// Reads that differ only in their literals and comments.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReportedStatement {
    /// With `?` for each literal.
    pub sql: String,
    /// How often it has run.
    pub executions: u64,
    /// How often it has run as a prepared statement.
    pub prepared_executions: u64,
    /// Why its last execution was relayed. `None` if that was prepared, or was a sample.
    pub reason: Option<String>,
    /// The median time of its latest prepared executions, in microseconds.
    pub prepared_us: Option<u64>,
    /// The same for its original form.
    pub original_us: Option<u64>,
}

impl Shapes {
    pub(crate) fn report(&self) -> Report {
        let mut shapes = self.all();
        shapes.sort_by_cached_key(|it| Reverse(it.state.lock().executions));
        let micros = |times: &Times| times.median().map(|it| it.as_micros() as u64);
        let mut report = Report {
            is_preparing: true,
            ..Report::default()
        };
        for shape in shapes {
            let state = shape.state.lock();
            report.executions += state.executions;
            report.prepared_executions += state.ledger.prepared.count;
            if report.statements.len() < MAX_STATEMENTS {
                report.statements.push(ReportedStatement {
                    sql: shape.sql.clone(),
                    executions: state.executions,
                    prepared_executions: state.ledger.prepared.count,
                    reason: state.reason.map(|it| it.explain().to_owned()),
                    prepared_us: micros(&state.ledger.prepared),
                    original_us: micros(&state.ledger.originals),
                });
            }
        }
        report
    }
}
