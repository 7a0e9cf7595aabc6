//! Series colors. Failures are red in every graph, and common outcomes have the same color everywhere.

use serde_json::{Value, json};

use crate::catalogue::Values;
use crate::names;
use crate::panel::letter;
use crate::promql::selectors;
use crate::query::display_name;
use crate::source::Query;

/// Displayed label values, and words of fixed legends, that mean a failure.
const FAILURES: [&str; 23] = [
    "5xx",
    "bad-key",
    "bad-statement",
    "bad-value",
    "denied",
    "down",
    "error",
    "error-hit",
    "failed",
    "internal",
    "lost",
    "mismatch",
    "no response",
    "not found",
    "overloaded",
    "refused",
    "throttled",
    "timeout",
    "too-large",
    "unavailable",
    "unhealthy",
    "unknown",
    "unreachable",
];

/// Parts of the names of metrics that count only failures.
const FAILURE_METRICS: [&str; 12] = [
    "_5_xx_",
    "_diverged_",
    "_dropped_",
    "_error_",
    "_failed_",
    "_lost_",
    "_obstacle_",
    "_oom_",
    "_refus",
    "_rejected_",
    "_slow_",
    "_unheard_",
];

/// Colors of series that are not failures.
const COLORS: [(&str, &str); 55] = [
    ("2xx", "green"),
    ("3xx", "blue"),
    ("4xx", "#8e8e8e"),
    ("absent", "super-light-blue"),
    ("acknowledged", "green"),
    ("arguments", "dark-yellow"),
    ("baseline", "blue"),
    ("behind", "dark-yellow"),
    ("candidate", "orange"),
    ("changed", "blue"),
    ("collapsed", "yellow"),
    ("completed", "green"),
    ("covered", "green"),
    ("declined", "yellow"),
    ("deleted", "#5a5a5a"),
    ("direct", "blue"),
    ("done", "green"),
    ("equal", "green"),
    ("evicted", "orange"),
    ("expired", "#737373"),
    ("found", "green"),
    ("function", "super-light-purple"),
    ("granted", "green"),
    ("hit", "green"),
    ("invalidated", "purple"),
    ("isolated", "dark-yellow"),
    ("last-resort", "dark-orange"),
    ("load", "orange"),
    ("match", "green"),
    ("miss", "orange"),
    ("missing", "orange"),
    ("negative-hit", "light-green"),
    ("new", "blue"),
    ("not-owner", "#a6a6a6"),
    ("ok", "super-light-green"),
    ("other reads", "purple"),
    ("peek", "super-light-blue"),
    ("primary", "orange"),
    ("raced", "yellow"),
    ("reordered", "blue"),
    ("replaced", "blue"),
    ("reused", "green"),
    ("sent", "green"),
    ("session", "dark-orange"),
    ("stale", "blue"),
    ("stale-if-error", "purple"),
    ("standby", "light-blue"),
    ("stored", "blue"),
    ("token", "super-light-blue"),
    ("transaction", "dark-blue"),
    ("uncached", "blue"),
    ("unmatched", "purple"),
    ("verified-hit", "light-green"),
    ("waited", "blue"),
    ("write", "#8e8e8e"),
];

/// Colors that tell several failures in one graph apart.
const REDS: [&str; 4] = ["red", "super-light-red", "dark-red", "light-red"];

/// Colors for other enumerated values. Grafana's own palette would make every fifth series red.
const PALETTE: [&str; 10] = [
    "green",
    "yellow",
    "blue",
    "orange",
    "purple",
    "dark-green",
    "super-light-blue",
    "dark-yellow",
    "dark-blue",
    "super-light-purple",
];

/// Labels whose values say whether an operation succeeded.
const RESULT_LABELS: [&str; 2] = ["outcome", "result"];

/// The enumerated label values that the query's legend can show, each with its label.
fn legend_values(query: &Query) -> Vec<(&'static str, &'static str)> {
    let mut found = Vec::new();
    for selector in selectors(&query.expr) {
        for label in names::metric(selector.name).map_or(&[][..], |it| it.labels) {
            if let Values::These(values) = label.values
                && query.legend.contains(&format!("{{{{{}}}}}", label.name))
            {
                let shown = values
                    .iter()
                    .map(|it| display_name(selector.name, label.name, it));
                found.extend(shown.map(|it| (label.name, it)));
            }
        }
    }
    found
}

/// Outcomes in the query's legend that are neither a failure nor have a color, and so could be drawn green by chance.
pub fn unclassified(query: &Query) -> Vec<&'static str> {
    let is_known = |value: &str| FAILURES.contains(&value) || COLORS.iter().any(|it| it.0 == value);
    let values = legend_values(query).into_iter();
    values
        .filter(|(label, value)| RESULT_LABELS.contains(label) && !is_known(value))
        .map(|(_, value)| value)
        .collect()
}

/// Whether every series of the query is a failure.
pub fn counts_failures(query: &Query) -> bool {
    let found = selectors(&query.expr);
    let by_metric = found.first().is_some_and(|first| {
        let mut matchers = first.matchers.iter();
        FAILURE_METRICS.iter().any(|it| first.name.contains(it))
            || matchers.any(|(_, operator, value)| *operator == "=" && FAILURES.contains(value))
    });
    by_metric || query.legend.split(' ').any(|word| FAILURES.contains(&word))
}

fn color_override(matcher: &str, options: &str, mode: &str, color: &str) -> Value {
    json!({
        "matcher": {"id": matcher, "options": options},
        "properties": [{"id": "color", "value": {"mode": mode, "fixedColor": color}}],
    })
}

/// Grafana's field overrides for the query at `index` of a graph. Later overrides win.
pub fn overrides(query: &Query, index: usize) -> Vec<Value> {
    let mut values: Vec<&str> = legend_values(query).into_iter().map(|it| it.1).collect();
    values.sort_unstable();
    values.dedup();
    let is_failure = counts_failures(query);
    let (failures, others): (Vec<&str>, Vec<&str>) = values
        .iter()
        .partition(|it| is_failure || FAILURES.contains(it));
    let color_of = |name: &str| COLORS.iter().find(|it| it.0 == name).map(|it| it.1);
    let mut overrides = Vec::new();
    if is_failure {
        let mode = if query.legend.contains("{{") {
            "shades"
        } else {
            "fixed"
        };
        let ref_id = letter(index).to_string();
        overrides.push(color_override(
            "byFrameRefID",
            &ref_id,
            mode,
            REDS[index % REDS.len()],
        ));
    } else if let Some(color) = color_of(&query.legend) {
        overrides.push(color_override("byName", &query.legend, "fixed", color));
    }
    let taken: Vec<&str> = others.iter().filter_map(|it| color_of(it)).collect();
    let free = PALETTE.iter().filter(|it| !taken.contains(it));
    for (value, fallback) in others.into_iter().zip(free.cycle()) {
        overrides.push(color_override(
            "byName",
            value,
            "fixed",
            color_of(value).unwrap_or(fallback),
        ));
    }
    // A legend can combine labels, as in "miss, failed".
    for (value, red) in failures.into_iter().zip(REDS.iter().cycle()) {
        overrides.push(color_override(
            "byRegexp",
            &format!("/(^|[ ,:]){value}($|[ ,:])/"),
            "fixed",
            red,
        ));
    }
    overrides
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::source::Panel;

    fn query(legend: &str, expr: &str) -> Query {
        Panel::example("timeseries", legend, expr).queries.remove(0)
    }

    #[test]
    fn failures_are_red_by_value_metric_matcher_or_legend() {
        for (legend, expr, red) in [
            (
                "{{kind}}, {{outcome}}",
                "gcache_origin_load_seconds_count",
                Some("/(^|[ ,:])failed($|[ ,:])/"),
            ),
            (
                "{{outcome}}",
                "gcache_node_recalled_keys_total",
                Some("/(^|[ ,:])timeout($|[ ,:])/"),
            ),
            ("{{node}}", "gcache_process_lost_lines_total", Some("A")),
            (
                "{{method}}",
                r#"gcache_grpc_requests_total{result="error"}"#,
                Some("A"),
            ),
            ("nodes down", "gcache:processes:up", Some("A")),
            ("{{method}}", "gcache_grpc_requests_total", None),
        ] {
            let found = overrides(&query(legend, expr), 0);
            let found = found
                .iter()
                .find(|it| it["properties"][0]["value"]["fixedColor"] == "red");
            assert_eq!(
                found.and_then(|it| it["matcher"]["options"].as_str()),
                red,
                "{expr}"
            );
        }
    }

    #[test]
    fn every_outcome_in_the_catalogue_is_classified() {
        for metric in crate::catalogue::all() {
            let names = format!("{0} {0}_count", metric.name);
            let found = unclassified(&query("{{outcome}} {{result}}", &names));
            assert_eq!(found, [""; 0], "{}", metric.name);
        }
    }
}
