//! `gcache metrics`: the metric catalog.

use clap::Args as ClapArgs;
use serde_json::{Value, json};

use super::args::help::OUTPUT;
use super::failure::Failure;
use super::print::{print_json, table, write};
use gcache_runtime::metrics::catalogue::{Metric, all};

/// `gcache metrics`.
#[derive(Debug, ClapArgs)]
pub(super) struct MetricsArgs {
    /// List the metrics (the default action)
    #[arg(long)]
    list: bool,
    /// Print JSON instead of text
    #[arg(long, help_heading = OUTPUT)]
    pub(super) json: bool,
}

/// Prints all metrics.
pub(super) fn list(is_json: bool) -> Result<(), Failure> {
    let rows: Vec<Value> = all().map(row).collect();
    if is_json {
        return print_json(&json!({ "metrics": rows }));
    }
    let text = table(&["name", "type", "unit", "labels", "meaning"], &rows);
    write(text.as_bytes(), false)
}

fn row(metric: &Metric) -> Value {
    let labels: Vec<String> = metric.labels.iter().map(ToString::to_string).collect();
    json!({
        "name": metric.name,
        "type": metric.kind.to_string(),
        "unit": metric.unit(),
        "labels": labels.join("; "),
        "meaning": metric.meaning.replace('`', ""),
    })
}
