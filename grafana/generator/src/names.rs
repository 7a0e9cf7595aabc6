//! Checks that every queried series is exported, and that every exported metric is used by a panel or an alert.

use std::collections::BTreeSet;

use crate::catalogue::{self, Kind, Metric, Values};
use crate::promql::{Selector, selectors};
use crate::source::Dashboard;

/// Labels allowed on every series, such as those of the process and of the scrape target.
const EVERYWHERE: [&str; 7] = ["cluster", "node", "role", "zone", "job", "instance", "le"];

/// The metric of a series, which may be a histogram's bucket, sum or count.
pub fn metric(series: &str) -> Option<&'static Metric> {
    let parts = ["_bucket", "_sum", "_count"].iter();
    let whole = parts
        .filter_map(|part| series.strip_suffix(part))
        .find_map(|name| {
            let histogram = catalogue::find(name)?;
            Kind::HISTOGRAMS
                .contains(&histogram.kind)
                .then_some(histogram)
        });
    let is_whole = |found: &&Metric| !Kind::HISTOGRAMS.contains(&found.kind);
    whole.or_else(|| catalogue::find(series).filter(is_whole))
}

/// The problems of the dashboards and the rules, one line each.
pub fn faults(dashboards: &[(String, Dashboard)], rules: &str) -> Vec<String> {
    let recorded = rules.lines().filter_map(|line| line.split_once("record: "));
    let recorded: BTreeSet<&str> = recorded
        .filter_map(|(_, rest)| rest.split([',', ' ']).next())
        .collect();
    let mut drawn = BTreeSet::new();
    let mut faults = Vec::new();
    let mut look = |place: &str, text: &str| {
        for selector in selectors(text) {
            match fault(&selector, &recorded) {
                Some(fault) => faults.push(format!("{place}: {} {fault}", selector.name)),
                None => drawn.extend(metric(selector.name).map(|it| it.name)),
            }
        }
    };
    look("rules", rules);
    for (name, dashboard) in dashboards {
        for panel in dashboard.panels() {
            for query in panel.asked() {
                look(&format!("{name}, {}", panel.title), &query.expr);
            }
        }
    }
    let names = catalogue::all().map(|metric| metric.name);
    let unseen = names.filter(|name| !drawn.contains(name));
    faults.extend(unseen.map(|name| format!("{name} is in no panel and in no rule")));
    faults
}

/// The problem with a selector, if any.
fn fault(selector: &Selector<'_>, recorded: &BTreeSet<&str>) -> Option<String> {
    let name = selector.name;
    // grafana/exporter/tests checks the CloudWatch series against the exporter's configuration.
    if recorded.contains(name) || name.starts_with("aws_") {
        return None;
    }
    let Some(metric) = metric(name) else {
        return Some("is counted nowhere".into());
    };
    for (label, operator, wanted) in &selector.matchers {
        let Some(known) = metric.labels.iter().find(|known| known.name == *label) else {
            if EVERYWHERE.contains(label) {
                continue;
            }
            return Some(format!("has no label {label}"));
        };
        let Values::These(values) = known.values else {
            continue;
        };
        let is_pattern = operator.ends_with('~');
        let mut wanted = wanted.split(|letter| is_pattern && letter == '|');
        if let Some(unknown) = wanted.find(|it| !values.contains(it)) {
            return Some(format!("never has {label}={unknown:?}"));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_series_is_found() {
        let rules = "  - record: gcache:a:rate1m\n    expr: ";
        for (expr, told) in [
            ("gcache_cache_entries", None),
            ("gcache:a:rate1m", None),
            ("aws_whatever", None),
            (
                r#"gcache_node_calls_total{outcome=~"hit|miss",cluster="a"}"#,
                None,
            ),
            ("gcache_node_flight_seconds_bucket", None),
            ("gcache_node_flight_seconds", Some("counted nowhere")),
            ("gcache_cache_entry", Some("counted nowhere")),
            ("gcache_experiment_preview_only", Some("counted nowhere")),
            ("gcache:b:rate1m", Some("counted nowhere")),
            (r#"gcache_cache_entries{group="a"}"#, Some("no label group")),
            (
                r#"gcache_node_calls_total{outcome="hits"}"#,
                Some(r#"never has outcome="hits""#),
            ),
        ] {
            let found = faults(&[], &format!("{rules}{expr}"));
            let found: Vec<_> = found.iter().filter(|it| it.starts_with("rules")).collect();
            match told {
                None => assert!(found.is_empty(), "{found:?}"),
                Some(told) => assert!(found[0].contains(told), "{found:?}"),
            }
        }
        let unseen = faults(&[], "");
        assert_eq!(unseen.len(), catalogue::all().count());
    }
}
