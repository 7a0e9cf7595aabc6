//! Collects the workers' usage, and encodes it for `GCACHE.REPORT`. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};

use super::local::Local;
use super::shapes::Shapes;
use crate::check::expected::Cause;
use gcache_sql::usage::{OTHER, Outcomes};

/// The limit of one `GCACHE.REPORT`, which is within the lowest limit of a command.
const MAX_REPORT_BYTES: usize = 255 << 10;

/// The statements of one interval.
#[derive(Default)]
pub(crate) struct Usage {
    statements: BTreeMap<String, Outcomes>,
    pub(crate) causes: BTreeMap<Cause, u64>,
}

impl Usage {
    /// Removes the usage since the last call. It locks one worker at a time. Only reads that are worth a lookup have their
    /// SQL in it.
    pub(crate) fn take(workers: &[Arc<Mutex<Local>>], shared: &Shapes) -> Self {
        let (mut usage, mut statements) = (Self::default(), Vec::new());
        for worker in workers {
            let mut local = worker.lock();
            for (key, shape) in (local.shapes.iter_mut()).filter(|(_, it)| !it.outcomes.is_empty())
            {
                let sql = shared.status(key).map_or(OTHER, |_| &shape.sql);
                statements.push((sql.to_owned(), std::mem::take(&mut shape.outcomes)));
            }
            statements.push((OTHER.to_owned(), std::mem::take(&mut local.others)));
            for (cause, count) in std::mem::take(&mut local.causes) {
                *usage.causes.entry(cause).or_default() += count;
            }
        }
        for (sql, outcomes) in statements.into_iter().filter(|(_, it)| !it.is_empty()) {
            let sums = usage.statements.entry(sql).or_default();
            for (outcome, tally) in outcomes {
                *sums.entry(outcome).or_default() += tally;
            }
        }
        usage
    }

    /// The arguments of as many `GCACHE.REPORT` commands as it needs.
    pub(crate) fn reports(&self) -> Vec<String> {
        let entry = |sql: &str, outcomes: &Outcomes| {
            let tallies = outcomes
                .iter()
                .map(|(outcome, it)| (outcome.name(), json!([it.count, it.micros])));
            json!({"sql": sql, "outcomes": tallies.collect::<Value>()}).to_string()
        };
        let statements = self.statements.iter().map(|(sql, outcomes)| {
            let whole = Some(entry(sql, outcomes)).filter(|it| it.len() < MAX_REPORT_BYTES);
            whole.unwrap_or_else(|| entry(OTHER, outcomes))
        });
        let causes = self.causes.iter().map(|((name, arguments), count)| {
            let cause = json!({"name": name, "arguments": arguments, "count": count});
            json!({"sql": OTHER, "outcomes": {}, "bypasses": [cause]}).to_string()
        });
        let mut reports: Vec<String> = Vec::new();
        for entry in statements.chain(causes) {
            match reports
                .last_mut()
                .filter(|it| it.len() + entry.len() < MAX_REPORT_BYTES)
            {
                Some(report) => report.extend([",", &entry]),
                None => reports.push(entry),
            }
        }
        reports
            .iter()
            .map(|entries| format!("[{entries}]"))
            .collect()
    }
}
