//! A report's line charts: the timeline of a run, and cost by node count. Pure.

use super::chart::{Floor, Line, Mark, Panel, draw, draw_over};
use super::tables::workload_name;
use super::text::short_name;
use crate::loadgen::experiments::analysis::record::{Record, Series, Served, Stage};

/// A named line's values.
type Values<'a> = (&'a str, Vec<f64>);

/// Draws each workload's hit ratio and cost by node count; `None` without workloads.
pub(super) fn costs(record: &Record) -> Option<String> {
    let first = record
        .stages
        .first()
        .filter(|stage| !stage.loads.is_empty())?;
    let sizes: Vec<f64> = record.stages.iter().map(|it| it.members as f64).collect();
    let values = |of: fn(&Served) -> f64| -> Vec<Values<'_>> {
        let values = first.loads.iter().enumerate().map(|(index, load)| {
            let of_stage = |stage: &Stage| stage.loads.get(index).map_or(0.0, of);
            (
                workload_name(load),
                record.stages.iter().map(of_stage).collect(),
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
    draw_over("nodes", "", &panels, &[])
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
    let of_load = |name, values| Line {
        name,
        at: &series.at,
        values,
    };
    let of_cluster = |name, values| Line {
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
        of_load("all", &series.requests),
        of_load("failed", &series.failed),
    ];
    let latency = vec![
        of_load("p50", &series.p50_ms),
        of_load("p99", &series.p99_ms),
        of_load("p99.9", &series.p99_9_ms),
    ];
    let nodes = series
        .lookups
        .iter()
        .map(|(name, rates)| of_cluster(short_name(name), rates));
    vec![
        panel("Requests per second", Floor::Zero, requests),
        panel(
            "Hit ratio (%)",
            Floor::Least,
            vec![of_load("", &series.hit_percent)],
        ),
        panel("Latency (ms)", Floor::Zero, latency),
        panel(
            "Keys loaded from the origin per second",
            Floor::Zero,
            vec![of_load("", &series.origin_keys)],
        ),
        panel("Lookups per second by node", Floor::Zero, nodes.collect()),
        panel(
            "Topology epoch",
            Floor::Least,
            vec![of_cluster("", &series.epochs)],
        ),
    ]
}
