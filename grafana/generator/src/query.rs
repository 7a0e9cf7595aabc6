//! Turns a panel's query into the PromQL that Grafana runs.

use crate::promql::{self, selectors};
use crate::source::{Kind, Panel, Query, Scope};
use crate::{color, names};

/// The value of a tile whose feature is not configured.
pub const NOT_CONFIGURED: i32 = -1;

/// Prefixes of the series that exist only when their feature is configured.
const OPTIONAL: [&str; 8] = [
    "aws_",
    "gcache_changes_",
    "gcache_proxy_",
    "gcache_tls_",
    "gcache_frontend_token_",
    "gcache_node_task_protection_",
    "gcache_origin_readable_replicas",
    "gcache_origin_replica_lag_",
];

/// Prefixes of the series that each role exports.
const ROLES: [(&str, &[&str]); 2] = [
    (
        "frontend",
        &[
            "gcache_frontend_",
            "gcache_pipeline_",
            "gcache:error_budget:burn_rate",
        ],
    ),
    (
        "node",
        &[
            "gcache_node_",
            "gcache_cache_",
            "gcache_changes_",
            "gcache_origin_",
            "gcache_raft_",
        ],
    ),
];

/// Label values that legends show under another name: series prefix, label, value and displayed name.
const DISPLAY_NAMES: [(&str, &str, &str, &str); 24] = [
    (
        "gcache_frontend_request_seconds",
        "outcome",
        "refused",
        "4xx",
    ),
    ("gcache_frontend_retries_", "outcome", "made", "sent"),
    (
        "gcache_node_recalled_",
        "outcome",
        "returned",
        "acknowledged",
    ),
    ("gcache_node_recalled_", "outcome", "over", "timeout"),
    ("gcache_node_moves_", "outcome", "over", "completed"),
    ("gcache_node_moves_", "outcome", "broken", "failed"),
    ("gcache_node_peeked_", "outcome", "late", "timeout"),
    ("gcache_node_lease_", "outcome", "unanswered", "no response"),
    ("gcache_node_", "direction", "kept", "stored"),
    ("gcache_node_", "direction", "passed", "discarded"),
    ("gcache_cache_removed_", "cause", "voided", "invalidated"),
    ("gcache_cache_removed_", "cause", "displaced", "replaced"),
    ("gcache_discovery_", "outcome", "answered", "ok"),
    (
        "gcache_discovery_cloud_map_",
        "outcome",
        "missing",
        "not found",
    ),
    ("gcache_raft_refusals_", "side", "told", "sent"),
    ("gcache_raft_refusals_", "side", "heard", "received"),
    ("gcache:cost:", "kind", "processors", "vCPU"),
    ("gcache:cost:", "kind", "between zones", "cross-zone"),
    ("gcache:cost:", "kind", "to the internet", "internet egress"),
    ("gcache:cost:", "kind", "log", "Raft storage"),
    ("gcache:cost:", "kind", "way out", "NAT gateways"),
    ("gcache:cross_zone:", "traffic", "look-ups", "lookups"),
    ("gcache:cross_zone:", "traffic", "copies", "replication"),
    ("gcache:cross_zone:", "traffic", "moves", "rebalancing"),
];

/// Recording rules that keep the `group` label.
const RULES_BY_GROUP: [&str; 4] = [
    "gcache:calls:",
    "gcache:hit_ratio:",
    "gcache:coalesced:",
    "gcache:origin_share:",
];

fn starts_with_any(name: &str, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| name.starts_with(prefix))
}

fn series_names(panel: &Panel) -> Vec<String> {
    let names = |query: &Query| -> Vec<String> {
        let found = selectors(&query.expr);
        found.iter().map(|it| it.name.to_owned()).collect()
    };
    panel.asked().iter().flat_map(names).collect()
}

/// Whether the panel has no series at all unless a feature is configured.
pub fn is_optional(panel: &Panel) -> bool {
    let names = series_names(panel);
    !names.is_empty() && names.iter().all(|it| starts_with_any(it, &OPTIONAL))
}

/// Whether the graph drops all samples that are zero: it counts events or has an `empty` text. A stacked graph never
/// does, because a sample between two gaps has no area.
pub fn hides_zeros(panel: &Panel) -> bool {
    let counts_events = |query: &Query| {
        let found = selectors(&query.expr);
        matches!(&found[..], [only] if only.name.ends_with("_total") || only.name.ends_with("_count"))
    };
    panel.kind == Kind::Timeseries
        && !panel.stacked
        && (panel.empty.is_some() || panel.asked().iter().all(counts_events))
}

/// Whether [`expression`] filters out the query's zeros. Failures are drawn only while they occur.
fn filters_zeros(panel: &Panel, query: &Query) -> bool {
    let is_line = panel.kind == Kind::Timeseries && !panel.stacked;
    hides_zeros(panel) || is_line && color::counts_failures(query)
}

/// Whether any series of the graph has gaps in place of zeros.
pub fn has_gaps(panel: &Panel) -> bool {
    let has_gaps = |it: &Query| filters_zeros(panel, it) || it.expr.trim_end().ends_with("> 0");
    panel.asked().iter().any(has_gaps)
}

/// The name that legends show for a label value of `series`.
pub fn display_name<'a>(series: &str, label: &str, value: &'a str) -> &'a str {
    let mut names = DISPLAY_NAMES.iter();
    let found = names.find(|it| series.starts_with(it.0) && (it.1, it.2) == (label, value));
    found.map_or(value, |it| it.3)
}

/// The PromQL of one of the panel's queries.
pub fn expression(scope: Scope, panel: &Panel, query: &Query) -> String {
    let expr = with_display_names(filtered(scope, panel, query), query);
    if filters_zeros(panel, query) {
        format!("({expr}) > 0")
    } else if panel.kind == Kind::Stat && !panel.covers_outage {
        tile(&expr, panel)
    } else {
        expr
    }
}

/// The query, restricted to the dashboard's variables.
///
/// Tiles describe the whole cluster. Process applies only if every series of the panel has its label, and Group only if
/// every series of the query has, because filtering one side of a ratio would falsify it.
pub fn filtered(scope: Scope, panel: &Panel, query: &Query) -> String {
    if scope == Scope::Experiment {
        return query.expr.trim().to_owned();
    }
    let names = series_names(panel);
    let is_of_process = |name: &String| {
        names::metric(name).is_some()
            && !starts_with_any(name, &["gcache_experiment_", "gcache_fault_"])
    };
    let has_group = |name: &str| {
        let labels = names::metric(name).map_or(&[][..], |it| it.labels);
        labels.iter().any(|it| it.name == "group") || starts_with_any(name, &RULES_BY_GROUP)
    };
    let is_tile = panel.kind == Kind::Stat;
    let mut labels = vec!["cluster"];
    if !is_tile
        && !panel.cluster_wide
        && scope == Scope::Processes
        && names.iter().all(is_of_process)
    {
        labels.push("node");
    }
    if !is_tile && selectors(&query.expr).iter().all(|it| has_group(it.name)) {
        labels.push("group");
    }
    promql::narrow(query.expr.trim(), |_| labels.clone())
}

fn with_display_names(expr: String, query: &Query) -> String {
    let found = selectors(&query.expr);
    let applies = |prefix: &str, label: &str| {
        query.legend.contains(&format!("{{{{{label}}}}}"))
            && found.iter().any(|it| it.name.starts_with(prefix))
    };
    let names = DISPLAY_NAMES.iter().filter(|it| applies(it.0, it.1));
    names.fold(expr, |expr, (_, label, value, name)| {
        format!(r#"label_replace({expr}, "{label}", "{name}", "{label}", "{value}")"#)
    })
}

/// Makes a tile return nothing as soon as the processes that it describes are down, even though its rate window or
/// recording rule still has samples. While they are up, an empty result is [`NOT_CONFIGURED`] for an optional feature
/// and NaN for a panel with an `empty` text.
fn tile(expr: &str, panel: &Panel) -> String {
    let names = series_names(panel);
    if names.iter().all(|it| it.starts_with("aws_")) {
        let exporter = r#"up{job="aws",cluster=~"$cluster"}"#;
        return format!("({expr}) or on () (vector({NOT_CONFIGURED}) unless on () {exporter})");
    }
    let expr = if is_optional(panel) {
        format!("({expr}) or on () vector({NOT_CONFIGURED})")
    } else if panel.empty.is_some() {
        format!("({expr}) or on () vector(NaN)")
    } else {
        expr.to_owned()
    };
    let roles = ROLES
        .iter()
        .filter(|(_, prefixes)| names.iter().any(|it| starts_with_any(it, prefixes)));
    let mut roles: Vec<String> = roles
        .map(|(role, _)| format!(r#"role="{role}","#))
        .collect();
    if roles.is_empty() {
        roles.push(String::new());
    }
    roles.iter().fold(format!("({expr})"), |expr, role| {
        format!(r#"{expr} and on () gcache:processes:up{{{role}cluster=~"$cluster"}} > 0"#)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn promql(kind: &str, legend: &str, expr: &str) -> String {
        let panel = Panel::example(kind, legend, expr);
        expression(Scope::Processes, &panel, &panel.queries[0])
    }

    #[test]
    fn a_tile_ignores_process_and_group_and_needs_a_live_process() {
        assert_eq!(
            promql("stat", "", "sum(gcache_cache_group_entries)"),
            r#"(sum(gcache_cache_group_entries{cluster=~"$cluster"})) and on () gcache:processes:up{role="node",cluster=~"$cluster"} > 0"#
        );
    }

    #[test]
    fn a_variable_filters_both_sides_of_a_ratio_or_neither() {
        let both = promql(
            "timeseries",
            "",
            "gcache_cache_group_memory_bytes / gcache_cache_group_entries",
        );
        assert_eq!(both.matches(r#"node=~"$node",group=~"$group""#).count(), 2);
        let no_group = promql(
            "timeseries",
            "",
            "gcache_cache_group_entries / gcache_cache_entries",
        );
        assert!(!no_group.contains("$group"), "{no_group}");
        let no_node = promql(
            "timeseries",
            "",
            "gcache:cost:usd_per_hour / gcache_cache_entries",
        );
        assert!(!no_node.contains("$node"), "{no_node}");
    }

    #[test]
    fn event_rates_drop_zeros_and_gauges_keep_them() {
        let events = promql("timeseries", "", "rate(gcache_raft_elections_total[1m])");
        assert!(events.ends_with(" > 0"), "{events}");
        assert!(!promql("timeseries", "", "gcache_node_lease_left_seconds").contains('>'));
    }

    #[test]
    fn a_stacked_graph_keeps_the_zeros_of_failures() {
        let mut panel = Panel::example("timeseries", "failed", "gcache_cache_entries");
        assert!(has_gaps(&panel));
        panel.stacked = true;
        assert!(!expression(Scope::Processes, &panel, &panel.queries[0]).contains('>'));
    }

    #[test]
    fn legends_use_display_names() {
        let moves = promql("timeseries", "{{outcome}}", "gcache_node_moves_total");
        assert!(
            moves.contains(r#""outcome", "failed", "outcome", "broken")"#),
            "{moves}"
        );
    }
}
