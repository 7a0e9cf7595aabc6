//! Checks for panels that Grafana would draw incorrectly or not at all, or that a reader would not understand.

use std::collections::BTreeSet;

use crate::color;
use crate::dashboard::COLUMNS;
use crate::panel::{threshold, value};
use crate::source::{Dashboard, Kind, Panel};

/// The allowed units, by their Grafana IDs. Grafana treats an unknown unit as a literal suffix.
const UNITS: [&str; 12] = [
    "s",
    "bytes",
    "binBps",
    "ops",
    "reqps",
    "iops",
    "percent",
    "percentunit",
    "short",
    "none",
    "currencyUSD",
    "dateTimeAsIso",
];

/// The allowed rate windows. Others miss scrapes or hide short spikes.
const RANGES: [&str; 2] = ["$__rate_interval", "$__range"];

/// The problems of all dashboards, one line each.
pub fn faults(dashboards: &[(String, Dashboard)]) -> Vec<String> {
    let uids: Vec<&str> = dashboards.iter().map(|(_, it)| it.uid.as_str()).collect();
    let mut faults = Vec::new();
    if uids.iter().collect::<BTreeSet<_>>().len() != uids.len() {
        faults.push(format!("two dashboards have one uid: {}", uids.join(", ")));
    }
    for (name, dashboard) in dashboards {
        let mut titles = BTreeSet::new();
        for row in &dashboard.row {
            faults.extend(widths(&row.panel).map(|it| format!("{name}, {}: {it}", row.title)));
        }
        for panel in dashboard.panels() {
            let mut own = of_panel(panel);
            own.extend(misleading(panel));
            if !titles.insert(&panel.title) {
                own.push("another panel has this title".into());
            }
            if panel
                .opens
                .as_deref()
                .is_some_and(|uid| !uids.contains(&uid))
            {
                own.push("it opens a dashboard that is not there".into());
            }
            let told = own
                .iter()
                .map(|it| format!("{name}, {}: {it}", panel.title));
            faults.extend(told);
        }
    }
    faults
}

/// Checks that every line of panels fills the dashboard's width.
fn widths(panels: &[Panel]) -> Option<String> {
    let mut width = 0;
    for panel in panels {
        width = if width == COLUMNS { 0 } else { width } + panel.width;
        if width > COLUMNS {
            return Some(format!("the line of {:?} is {width} wide", panel.title));
        }
    }
    (width != COLUMNS).then(|| format!("its last line is {width} wide, not {COLUMNS}"))
}

fn of_panel(panel: &Panel) -> Vec<String> {
    let asked = panel.asked();
    let mut faults = Vec::new();
    let mut fault = |is_fault: bool, told: &str| {
        if is_fault {
            faults.push(told.to_owned());
        }
    };
    let text = &panel.description;
    fault(!text.ends_with('.'), "its description is no sentence");
    let units = panel
        .unit
        .iter()
        .chain(asked.iter().filter_map(|it| it.unit.as_ref()));
    let mut units = units.map(String::as_str);
    fault(
        units.any(|it| !UNITS.contains(&it)),
        "Grafana knows no such unit",
    );
    fault(asked.is_empty(), "it asks nothing");
    let are_right = panel
        .thresholds
        .iter()
        .chain(asked.iter().flat_map(|it| &it.thresholds))
        .all(|it| threshold(it).is_some());
    fault(!are_right, "a threshold is not `FROM COLOR`");
    let are_right = panel.values.iter().all(|it| value(it).is_some());
    fault(!are_right, "a value is not `NUMBER TEXT COLOR`");
    let legends: BTreeSet<&str> = asked.iter().map(|it| it.legend.as_str()).collect();
    let are_named = asked.len() == 1 || !legends.contains("") && legends.len() == asked.len();
    fault(!are_named, "each query needs a legend of its own");
    let is_table = panel.kind == Kind::Table;
    fault(
        is_table && asked.len() < 2,
        "a table needs two columns: Grafana names one alone otherwise",
    );
    let is_over_time = matches!(panel.kind, Kind::Timeseries | Kind::Heatmap);
    let ranges = asked.iter().flat_map(|it| it.expr.split('[').skip(1));
    let mut ranges = ranges.filter_map(|it| it.split([']', ':']).next());
    let is_fixed = ranges.any(|range| !RANGES.contains(&range));
    fault(
        is_over_time && is_fixed,
        "a rate over time needs $__rate_interval",
    );
    faults
}

/// Queries that would give a plausible but wrong picture.
fn misleading(panel: &Panel) -> Vec<String> {
    let queries = panel.asked();
    let mentions = |part: &str| queries.iter().any(|it| it.expr.contains(part));
    let is_tile = panel.kind == Kind::Stat;
    let merges_runs = |expr: &str| {
        let mut groupings = expr
            .split(" by (")
            .skip(1)
            .filter_map(|it| it.split(')').next());
        expr.contains("gcache_experiment_")
            && !expr.contains("run=\"")
            && groupings.any(|labels| !labels.split(", ").any(|it| it == "run"))
    };
    let joins_by_name = |expr: &str| {
        let mut joins = expr
            .split(" on (")
            .skip(1)
            .filter_map(|it| it.split(')').next());
        joins.any(|labels| labels.contains("node") && !labels.contains("instance"))
    };
    let rules = [
        (
            queries.iter().any(|it| joins_by_name(&it.expr)),
            "processes can share a name; join on `instance` as well as `node`",
        ),
        (
            is_tile && panel.covers_outage && mentions("vector("),
            "a constant would hide an outage; derive the default from gcache:clusters:known",
        ),
        (
            is_tile && mentions("increase(") && !mentions("round("),
            "increase() extrapolates; round a count of events",
        ),
        (
            panel.kind != Kind::Table && queries.iter().any(|it| it.unit.is_some()),
            "series with different units need separate panels",
        ),
        (
            panel.kind == Kind::StateTimeline && panel.values.is_empty(),
            "a state timeline needs `values` to name and color its states",
        ),
        (
            queries.iter().any(|it| merges_runs(&it.expr)),
            "experiment results must select one run or be grouped by `run`",
        ),
    ];
    let broken = rules
        .into_iter()
        .filter(|it| it.0)
        .map(|it| it.1.to_owned());
    let outcomes = queries.iter().flat_map(color::unclassified);
    let outcomes = outcomes
        .map(|it| format!("list the outcome {it:?} in color.rs, as a failure or with a color"));
    broken.chain(outcomes).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A dashboard with one panel.
    fn dashboard(panel: &str) -> Vec<(String, Dashboard)> {
        let head = "title = 'a'\nuid = 'a'\nabout = 'a'\n[[row]]\ntitle = 'a'\n[[row.panel]]\n";
        let described = toml::from_str(&format!("{head}{panel}")).expect("a dashboard");
        vec![("a".into(), described)]
    }

    #[test]
    fn misleading_tiles_are_found() {
        let elections = Panel::example("stat", "", "increase(gcache_raft_elections_total[1h])");
        assert!(misleading(&elections)[0].contains("round"));
        let mut constant =
            Panel::example("stat", "", "sum(gcache_node_isolated_info) or vector(0)");
        constant.covers_outage = true;
        assert!(misleading(&constant)[0].contains("hide an outage"));
    }

    #[test]
    fn each_fault_is_found() {
        let right = "title = 'b'\ntype = 'timeseries'\nwidth = 24\ndescription = 'It is.'\nunit = 's'\n\
                     queries = [{ expr = 'rate(gcache_a[$__rate_interval])' }]\n";
        assert_eq!(faults(&dashboard(right)), [""; 0]);
        for (from, to, told) in [
            ("24", "23", "23 wide"),
            ("24", "25", "25 wide"),
            ("It is.", "It is", "no sentence"),
            ("unit = 's'", "unit = 'sec'", "no such unit"),
            ("$__rate_interval", "5m", "$__rate_interval"),
            ("$__rate_interval", "$__interval", "$__rate_interval"),
            ("[{", "[{ unit = 'bytes',", "separate panels"),
            (
                "rate(gcache_a",
                "gcache_b / on (node) rate(gcache_a",
                "share a name",
            ),
            ("timeseries", "state-timeline", "needs `values`"),
            (
                "rate(gcache_a",
                "max by (variant) (gcache_experiment_a",
                "by `run`",
            ),
            ("[{", "[{ expr = 'gcache_b' }, {", "legend"),
            ("timeseries", "table", "two columns"),
            ("unit = 's'", "opens = 'b'", "not there"),
            (
                "unit = 's'",
                "thresholds = ['1 2 3 red', 'a red']",
                "FROM COLOR",
            ),
            ("unit = 's'", "values = ['1']", "NUMBER TEXT COLOR"),
        ] {
            let found = faults(&dashboard(&right.replace(from, to)));
            assert!(
                found.iter().any(|it| it.contains(told)),
                "{told}: {found:?}"
            );
        }
    }
}
