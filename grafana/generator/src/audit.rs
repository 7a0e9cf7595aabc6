//! Checks generated dashboards for settings with which Grafana would show something untrue.

use serde_json::Value;

/// Variables that Grafana defines itself.
const BUILT_IN: [&str; 2] = ["__rate_interval", "__range"];

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The problems in a dashboard's JSON, one line each.
pub fn faults(dashboard: &Value) -> Vec<String> {
    let variables = list(&dashboard["templating"]["list"]);
    let mut faults = Vec::new();
    if !text(&dashboard["time"]["from"]).starts_with("now") {
        faults.push("a fixed time range is empty outside the preview".to_owned());
    }
    if variables
        .iter()
        .any(|it| it["name"] == "cluster" && it["multi"] == true)
    {
        faults.push("Cluster must be single-valued, or tiles add up several clusters".to_owned());
    }
    for annotation in list(&dashboard["annotations"]["list"]) {
        let found = of_variables(text(&annotation["expr"]), variables);
        faults.extend(found.map(|it| format!("{}: {it}", text(&annotation["name"]))));
    }
    for panel in list(&dashboard["panels"]) {
        let mut own: Vec<String> = of_panel(panel).into_iter().map(str::to_owned).collect();
        let targets = list(&panel["targets"]).iter();
        own.extend(targets.filter_map(|it| of_variables(text(&it["expr"]), variables)));
        faults.extend(
            own.iter()
                .map(|it| format!("{}: {it}", text(&panel["title"]))),
        );
    }
    faults
}

fn of_variables(expr: &str, variables: &[Value]) -> Option<String> {
    let mut names = expr.split('$').skip(1).filter_map(|rest| {
        let rest = rest.trim_start_matches('{');
        rest.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_')
            .next()
    });
    let unknown = names
        .find(|name| !BUILT_IN.contains(name) && !variables.iter().any(|it| it["name"] == *name))?;
    Some(if unknown == "__interval" {
        "$__interval can hold a single sample; use $__rate_interval".to_owned()
    } else {
        format!("the variable ${unknown} is not defined")
    })
}

fn of_panel(panel: &Value) -> Vec<&'static str> {
    let defaults = &panel["fieldConfig"]["defaults"];
    let targets = list(&panel["targets"]);
    let mentions = |part: &str| targets.iter().any(|it| text(&it["expr"]).contains(part));
    let is_tile = panel["type"] == "stat";
    let shows_outage = list(&defaults["mappings"])
        .iter()
        .any(|it| it["options"]["match"] == "null" && it["options"]["result"]["color"] == "red");
    let is_stacked = defaults["custom"]["stacking"]["mode"] == "normal";
    let drops_zeros = panel["type"] == "timeseries"
        && targets.iter().any(|it| text(&it["expr"]).ends_with("> 0"));
    let rules = [
        (
            is_tile && targets.iter().any(|it| it["instant"] != true),
            "a tile needs instant queries, or it keeps its last value during an outage",
        ),
        (is_tile && !shows_outage, "a tile without data must be red"),
        (
            is_tile && (mentions("$node") || mentions("$group")),
            "a tile describes the cluster and must ignore Process and Group",
        ),
        (
            is_tile && mentions("$__rate_interval"),
            "a tile needs a fixed window; $__rate_interval grows with the time range",
        ),
        (
            panel["type"] == "state-timeline" && defaults["color"]["mode"] != "fixed",
            "a state timeline needs the color mode `fixed`, or Grafana ignores its value mappings",
        ),
        (
            is_stacked && defaults["custom"]["lineWidth"] != 0,
            "a stacked graph must have no outline, which would draw a small series at the height of the total",
        ),
        (
            drops_zeros && is_stacked,
            "a stacked graph must keep zeros, because a sample between two gaps has no area",
        ),
        (
            drops_zeros && !is_stacked && defaults["custom"]["showPoints"] != "auto",
            "a graph that drops zeros needs `showPoints: auto`, because a sample between two gaps has no line",
        ),
    ];
    rules.into_iter().filter(|it| it.0).map(|it| it.1).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::dashboard;
    use crate::source::{Dashboard, Panel};

    #[test]
    fn each_misleading_setting_is_found() {
        let mut described: Dashboard = toml::from_str(
            "title = 'a'\nuid = 'a'\nabout = 'a'\nrow = [{ title = 'a', panel = [] }]",
        )
        .unwrap();
        let kinds = ["stat", "state-timeline", "timeseries", "timeseries"];
        described.row[0].panel = kinds
            .map(|it| Panel::example(it, "", "gcache_cache_entries"))
            .into();
        described.row[0].panel[2].stacked = true;
        let right = dashboard::build(&described);
        assert_eq!(faults(&right), [""; 0]);
        for (pointer, wrong, expected) in [
            (
                "/time/from",
                json!("2026-01-01T00:00:00Z"),
                "fixed time range",
            ),
            ("/templating/list/1/multi", json!(true), "single-valued"),
            (
                "/annotations/list/2/expr",
                json!("changes(a[$__interval])"),
                "single sample",
            ),
            (
                "/panels/2/targets/0/instant",
                json!(false),
                "instant queries",
            ),
            (
                "/panels/2/fieldConfig/defaults/mappings",
                json!([]),
                "must be red",
            ),
            (
                "/panels/2/targets/0/expr",
                json!("a{node=~'$node'}"),
                "ignore Process",
            ),
            (
                "/panels/2/targets/0/expr",
                json!("rate(a[$__rate_interval])"),
                "fixed window",
            ),
            (
                "/panels/3/fieldConfig/defaults/color/mode",
                json!("thresholds"),
                "value mappings",
            ),
            (
                "/panels/4/fieldConfig/defaults/custom/lineWidth",
                json!(1),
                "outline",
            ),
            ("/panels/4/targets/0/expr", json!("a > 0"), "keep zeros"),
            ("/panels/5/targets/0/expr", json!("a > 0"), "showPoints"),
            (
                "/panels/4/targets/0/expr",
                json!("a offset ${b}s"),
                "$b is not defined",
            ),
        ] {
            let mut changed = right.clone();
            *changed.pointer_mut(pointer).unwrap() = wrong;
            let found = faults(&changed);
            assert!(
                matches!(&found[..], [only] if only.contains(expected)),
                "{expected}: {found:?}"
            );
        }
    }
}
