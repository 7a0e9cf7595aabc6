//! A report's line charts: the timeline of a run, and cost by node count. Pure.

use super::chart::{Floor, Line, Mark, Panel, draw, draw_with_unit};
use super::tables::workload_name;
use super::text::short_name;
use crate::experiments::analysis::record::{ClientResults, Record, Series, Stage};

/// A named line's values.
type Values<'a> = (&'a str, Vec<f64>);

/// Draws each workload's hit ratio and cost by node count; `None` without workloads.
pub(super) fn costs(record: &Record) -> Option<String> {
    let first = record
        .stages
        .first()
        .filter(|stage| !stage.loads.is_empty())?;
    let sizes: Vec<f64> = record
        .stages
        .iter()
        .map(|stage| stage.members as f64)
        .collect();
    let values = |metric: fn(&ClientResults) -> f64| -> Vec<Values<'_>> {
        let values = first.loads.iter().enumerate().map(|(index, load)| {
            let stage_value = |stage: &Stage| stage.loads.get(index).map_or(0.0, metric);
            (
                workload_name(load),
                record.stages.iter().map(stage_value).collect(),
            )
        });
        values.collect()
    };
    let hits = values(|served| 100.0 * served.hit_ratio);
    let usd = values(|served| served.usd_per_hour);
    let panels = [
        by_size("Hit ratio (%)", Floor::Least, &sizes, &hits),
        by_size(
            "Cost of nodes and database (USD per hour)",
            Floor::Zero,
            &sizes,
            &usd,
        ),
    ];
    draw_with_unit("nodes", "", &panels, &[])
}

fn by_size<'a>(title: &'a str, floor: Floor, at: &'a [f64], lines: &'a [Values<'a>]) -> Panel<'a> {
    let line = |(name, values): &'a Values<'a>| Line { name, at, values };
    Panel {
        title,
        floor,
        lines: lines.iter().map(line).collect(),
    }
}

/// Draws the load and the cluster over time, with a mark for each step; `None` without a steady load.
pub(super) fn timeline(record: &Record) -> Option<String> {
    draw("", &panels(&record.series), &marks(record))
}

/// The first two panels of [`timeline`]: requests, failures and hit ratio.
pub(super) fn client_timeline(record: &Record) -> Option<String> {
    draw("", &panels(&record.series)[..2], &marks(record))
}

fn marks(record: &Record) -> Vec<Mark<'_>> {
    let marks = record.steps.iter().enumerate().map(|(index, step)| Mark {
        at: step.at,
        label: (index + 1).to_string(),
        what: &step.what,
    });
    marks.collect()
}

fn panels(series: &Series) -> Vec<Panel<'_>> {
    let load_line = |name, values| Line {
        name,
        at: &series.at,
        values,
    };
    let cluster_line = |name, values| Line {
        name,
        at: &series.looked_at,
        values,
    };
    let panel = |title, floor, lines| Panel {
        title,
        floor,
        lines,
    };
    let requests = vec![
        load_line("all", &series.requests),
        load_line("failed", &series.failed),
    ];
    let latency = vec![
        load_line("p50", &series.p50_ms),
        load_line("p99", &series.p99_ms),
        load_line("p99.9", &series.p99_9_ms),
    ];
    let nodes = series
        .lookups
        .iter()
        .map(|(name, rates)| cluster_line(short_name(name), rates));
    vec![
        panel("Requests per second", Floor::Zero, requests),
        panel(
            "Hit ratio (%)",
            Floor::Least,
            vec![load_line("", &series.hit_percent)],
        ),
        panel("Latency (ms)", Floor::Zero, latency),
        panel(
            "Keys loaded from the origin per second",
            Floor::Zero,
            vec![load_line("", &series.origin_keys)],
        ),
        panel("Lookups per second by node", Floor::Zero, nodes.collect()),
        panel(
            "Topology epoch",
            Floor::Least,
            vec![cluster_line("", &series.epochs)],
        ),
    ]
}
