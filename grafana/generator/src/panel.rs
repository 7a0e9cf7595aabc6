//! Builds a panel's Grafana JSON.

use serde_json::{Map, Value, json};

use crate::source::{Kind, Panel, Query, Scope};
use crate::{color, query};

/// Series that show limits. They are dashed and never stacked.
const BOUNDS: [&str; 2] = ["budget", "current"];

/// The column heading for each label.
const HEADS: [(&str, &str); 14] = [
    ("group", "Group"),
    ("node", "Process"),
    ("role", "Role"),
    ("zone", "Zone"),
    ("version", "Version"),
    ("commit", "Commit"),
    ("alertname", "Alert"),
    ("severity", "Severity"),
    ("server", "Server"),
    ("experiment", "Experiment"),
    ("variant", "Step"),
    ("run", "Run"),
    ("dimension_ServiceName", "Service"),
    ("limit", "Limit"),
];

/// Widths in pixels of the table columns with long texts.
const COLUMN_WIDTHS: [(&str, u32); 3] = [("Alert", 230), ("Run", 290), ("Step", 330)];

/// The interval between the rows of a history table. CloudWatch has one value per minute.
const HISTORY_STEP: &str = "1m";

/// The text of a panel whose feature is not in use.
const NOT_CONFIGURED: &str = "Not configured";

/// The color of a text that is neither good nor bad.
const NEUTRAL: &str = "#8e8e8e";

/// The data source reference.
pub fn source() -> Value {
    json!({"type": "prometheus", "uid": "${datasource}"})
}

/// Splits `FROM COLOR`; the lowest has no `FROM`.
pub fn threshold(text: &str) -> Option<(Option<f64>, &str)> {
    match text.split_once(' ') {
        None => Some((None, text)),
        Some((from, color)) => Some((Some(from.parse().ok()?), color)),
    }
}

/// Splits `NUMBER TEXT COLOR`; the text may be empty or have spaces.
pub fn value(text: &str) -> Option<(&str, &str, &str)> {
    let (number, rest) = text.split_once(' ')?;
    let (text, color) = rest.rsplit_once(' ')?;
    number.parse::<f64>().ok()?;
    Some((number, text, color))
}

/// Builds a panel at the grid position `place`.
pub fn build(panel: &Panel, id: u32, place: &Value, scope: Scope) -> Value {
    let asked = panel.asked();
    let targets = asked.iter().enumerate();
    let mut targets: Vec<Value> = targets.map(|(n, it)| target(panel, n, it, scope)).collect();
    let mut overrides = overrides(panel, &asked);
    if query::is_optional(panel) && query::hides_zeros(panel) {
        let (target, style) = presence_series(panel, &asked, scope);
        targets.push(target);
        overrides.push(style);
    }
    let mut made = json!({
        "id": id,
        "type": panel.kind.name(),
        "title": panel.title,
        "description": panel.description,
        "datasource": source(),
        "gridPos": place,
        "fieldConfig": {"defaults": defaults(panel), "overrides": overrides},
        "options": options(panel, &asked),
        "targets": targets,
    });
    if panel.kind == Kind::Table {
        made["transformations"] = transformations(panel, &asked);
    }
    if let Some(uid) = &panel.opens {
        let url = format!("/d/{uid}?${{cluster:queryparam}}&${{__url_time_range}}");
        made["links"] = json!([{"title": "Details", "url": url}]);
    }
    made
}

/// An invisible series and its override, which keep a graph from saying "Not configured" when its feature is configured
/// but all samples are zero.
fn presence_series(panel: &Panel, asked: &[Query], scope: Scope) -> (Value, Value) {
    let mut target = target(panel, asked.len(), &asked[0], scope);
    target["expr"] = format!("0 * count({})", query::filtered(scope, panel, &asked[0])).into();
    target["legendFormat"] = "configured".into();
    let style = json!([
        {"id": "color", "value": {"mode": "fixed", "fixedColor": "transparent"}},
        {"id": "custom.hideFrom", "value": {"legend": true, "tooltip": true, "viz": false}},
    ]);
    (target, of_query(asked.len(), style))
}

/// The name of a query: A, B, C.
pub fn letter(number: usize) -> char {
    char::from(b'A' + number as u8)
}

fn target(panel: &Panel, number: usize, query: &Query, scope: Scope) -> Value {
    let mut target = json!({
        "refId": letter(number).to_string(),
        "datasource": source(),
        "editorMode": "code",
        "expr": query::expression(scope, panel, query),
        "legendFormat": if query.legend.is_empty() { "__auto" } else { &query.legend },
        "range": true,
    });
    let is_now = match panel.kind {
        Kind::Table => !panel.history,
        kind => matches!(kind, Kind::Stat | Kind::Bargauge),
    };
    if is_now {
        target["instant"] = true.into();
        target["range"] = false.into();
    }
    match panel.kind {
        Kind::Table => {
            target["format"] = "table".into();
            target["legendFormat"] = "".into();
            if panel.history {
                target["interval"] = HISTORY_STEP.into();
            }
        }
        Kind::Heatmap => {
            target["format"] = "heatmap".into();
            target["legendFormat"] = "{{le}}".into();
        }
        _ => {}
    }
    target
}

/// Grafana's thresholds. Without any, values have a neutral color, because green would claim health.
fn steps(thresholds: &[String]) -> Value {
    let steps = thresholds.iter().filter_map(|text| threshold(text));
    let mut steps: Vec<Value> = steps
        .map(|(from, color)| json!({"color": color, "value": from}))
        .collect();
    if steps.is_empty() {
        steps.push(json!({"color": "blue", "value": null}));
    }
    json!({"mode": "absolute", "steps": steps})
}

/// The text of a panel without series, if it is not Grafana's "No data".
fn no_value(panel: &Panel) -> Option<&str> {
    if panel.kind == Kind::Stat {
        None
    } else if query::is_optional(panel) {
        Some(panel.empty.as_deref().unwrap_or(NOT_CONFIGURED))
    } else {
        // A counter with labels has no series before its first event.
        let may_be_idle = query::hides_zeros(panel) || panel.stacked;
        panel
            .empty
            .as_deref()
            .or(may_be_idle.then_some("None recorded"))
    }
}

fn defaults(panel: &Panel) -> Value {
    let color = match panel.kind {
        Kind::Timeseries | Kind::Heatmap => json!({"mode": "palette-classic"}),
        Kind::StateTimeline => json!({"mode": "fixed", "fixedColor": "text"}),
        Kind::Stat | Kind::Bargauge | Kind::Table => json!({"mode": "thresholds"}),
    };
    let mut defaults = json!({
        "unit": panel.unit.as_deref().unwrap_or("none"),
        "color": color,
        "thresholds": steps(&panel.thresholds),
        "mappings": mappings(panel),
    });
    if let Some(text) = no_value(panel) {
        defaults["noValue"] = text.into();
    }
    // Without a minimum of zero, the smallest value would have no bar.
    let lowest = matches!(panel.kind, Kind::Timeseries | Kind::Bargauge) && !panel.logarithmic;
    let min = panel.min.or(lowest.then_some(0.0));
    for (key, bound) in [("min", min), ("max", panel.max)] {
        if let Some(bound) = bound {
            defaults[key] = bound.into();
        }
    }
    if let Some(decimals) = panel.decimals {
        defaults["decimals"] = decimals.into();
    }
    match panel.kind {
        Kind::Timeseries => defaults["custom"] = lines(panel),
        // With the default minimum width, Grafana hides the last columns of a wide table.
        Kind::Table => defaults["custom"] = json!({"minWidth": 80}),
        _ => {}
    }
    defaults
}

fn mappings(panel: &Panel) -> Vec<Value> {
    let values = panel.values.iter().filter_map(|text| value(text));
    let options = values.enumerate().map(|(index, (number, text, color))| {
        let shown = json!({"text": text, "color": color, "index": index});
        (number.to_owned(), shown)
    });
    let mut options: Map<String, Value> = options.collect();
    let is_tile = panel.kind == Kind::Stat;
    if is_tile && query::is_optional(panel) {
        let shown = json!({"text": NOT_CONFIGURED, "color": NEUTRAL, "index": options.len()});
        options.insert(query::NOT_CONFIGURED.to_string(), shown);
    }
    let special = |matched: &str, text: &str, color: &str| json!({"type": "special", "options": {"match": matched, "result": {"text": text, "color": color}}});
    let mut mappings = Vec::new();
    if !options.is_empty() {
        mappings.push(json!({"type": "value", "options": options}));
    }
    match panel.kind {
        Kind::Stat => mappings.extend([
            special("null", "No data", "red"),
            special(
                "nan",
                panel.empty.as_deref().unwrap_or("No traffic"),
                NEUTRAL,
            ),
        ]),
        Kind::Bargauge => mappings.push(match no_value(panel) {
            Some(text) => special("null", text, NEUTRAL),
            None => special("null", "No data", "red"),
        }),
        Kind::Table => mappings.push(special("null+nan", "-", NEUTRAL)),
        _ => {}
    }
    mappings
}

/// The least upper end of a linear axis, which keeps a threshold line in view. Without one, Grafana scales a graph of
/// zeros to 100, which is 10000% for a ratio.
fn soft_max(panel: &Panel) -> Option<f64> {
    let line = panel.thresholds.last().and_then(|it| threshold(it)?.0);
    match panel.unit.as_deref() {
        _ if panel.logarithmic => None,
        _ if line.is_some() => line,
        Some("percentunit" | "currencyUSD") => Some(0.01),
        Some("s") => Some(0.0001),
        _ => Some(1.0),
    }
}

/// The line style of a time series panel.
fn lines(panel: &Panel) -> Value {
    let scale = if panel.logarithmic {
        json!({"type": "log", "log": 10})
    } else {
        json!({"type": "linear"})
    };
    let (style, opacity) = match (panel.bars, panel.stacked) {
        (true, _) => ("bars", 40),
        (false, true) => ("line", 60),
        (false, false) => ("line", 8),
    };
    json!({
        "drawStyle": style,
        "lineWidth": u8::from(!panel.stacked),
        "fillOpacity": opacity,
        // A sample between two hidden zeros has no line, only a point.
        "showPoints": if query::has_gaps(panel) { "auto" } else { "never" },
        "pointSize": 3,
        "axisSoftMax": soft_max(panel),
        "spanNulls": false,
        "stacking": {"mode": if panel.stacked { "normal" } else { "none" }, "group": "A"},
        "thresholdsStyle": {"mode": if panel.thresholds.is_empty() { "off" } else { "line" }},
        "axisPlacement": "auto",
        "scaleDistribution": scale,
    })
}

fn of_name(name: &str, properties: Value) -> Value {
    json!({"matcher": {"id": "byName", "options": name}, "properties": properties})
}

fn of_query(number: usize, properties: Value) -> Value {
    json!({"matcher": {"id": "byFrameRefID", "options": letter(number).to_string()}, "properties": properties})
}

fn overrides(panel: &Panel, asked: &[Query]) -> Vec<Value> {
    let thresholds = |query: &Query| json!({"id": "thresholds", "value": steps(&query.thresholds)});
    let column = |query: &Query| {
        let mut properties =
            vec![json!({"id": "unit", "value": query.unit.as_deref().unwrap_or("none")})];
        if !query.thresholds.is_empty() {
            properties.push(thresholds(query));
            properties.push(json!({"id": "custom.cellOptions", "value": {"type": "color-text"}}));
        }
        of_name(&query.legend, properties.into())
    };
    match panel.kind {
        Kind::Table => {
            let widths = COLUMN_WIDTHS.map(|(name, width)| {
                of_name(name, json!([{"id": "custom.width", "value": width}]))
            });
            asked.iter().map(column).chain(widths).collect()
        }
        Kind::Stat => {
            let own = asked
                .iter()
                .enumerate()
                .filter(|(_, it)| !it.thresholds.is_empty());
            own.map(|(number, it)| of_query(number, json!([thresholds(it)])))
                .collect()
        }
        Kind::Timeseries => line_overrides(asked),
        Kind::Bargauge | Kind::Heatmap | Kind::StateTimeline => Vec::new(),
    }
}

fn line_overrides(asked: &[Query]) -> Vec<Value> {
    let queries = asked.iter().enumerate();
    let colors = queries.flat_map(|(number, it)| color::overrides(it, number));
    let bounds = BOUNDS
        .iter()
        .filter(|bound| asked.iter().any(|it| it.legend == **bound));
    let bounds = bounds.map(|bound| {
        of_name(
            bound,
            json!([
                {"id": "custom.stacking", "value": {"mode": "none"}},
                {"id": "custom.fillOpacity", "value": 0},
                {"id": "custom.lineWidth", "value": 1},
                {"id": "custom.lineStyle", "value": {"fill": "dash", "dash": [8, 8]}},
                {"id": "color", "value": {"mode": "fixed", "fixedColor": "text"}},
            ]),
        )
    });
    colors.chain(bounds).collect()
}

fn options(panel: &Panel, asked: &[Query]) -> Value {
    // `lastNotNull` would turn NaN, which means idle, into null, which means down.
    let last = json!({"calcs": ["last"], "fields": "", "values": false});
    match panel.kind {
        Kind::Timeseries => json!({
            "legend": {"displayMode": "list", "placement": "bottom", "showLegend": true, "calcs": []},
            "tooltip": {"mode": "multi", "sort": "desc"},
        }),
        Kind::Stat => json!({
            "graphMode": "none",
            "colorMode": "value",
            "justifyMode": "center",
            "text": {"titleSize": 13, "valueSize": 28},
            "wideLayout": false,
            "textMode": if asked.len() == 1 { "auto" } else { "value_and_name" },
            "reduceOptions": last,
        }),
        Kind::Bargauge => json!({
            "displayMode": "basic",
            "orientation": "horizontal",
            "reduceOptions": last,
            "showUnfilled": true,
            "text": {"titleSize": 13, "valueSize": 16},
        }),
        Kind::Table => json!({"cellHeight": "sm", "showHeader": true}),
        Kind::Heatmap => json!({
            "calculate": false,
            "cellGap": 1,
            "color": {"mode": "scheme", "scheme": "Oranges", "exponent": 0.5, "steps": 64},
            "yAxis": {"unit": panel.unit.as_deref().unwrap_or("none")},
        }),
        Kind::StateTimeline => json!({
            "mergeValues": true,
            "rowHeight": 0.9,
            "showValue": "auto",
            "legend": {"displayMode": "list", "placement": "bottom", "showLegend": false, "calcs": []},
        }),
    }
}

/// Builds a table with one row per series or timestamp, and one column per query.
fn transformations(panel: &Panel, asked: &[Query]) -> Value {
    let columns = asked.iter().enumerate().map(|(number, query)| {
        let name = format!("Value #{}", letter(number));
        (name, Value::from(query.legend.as_str()))
    });
    let heads = HEADS
        .iter()
        .map(|(label, head)| ((*label).to_owned(), Value::from(*head)));
    // Grafana omits the query's name from the column when no other query has a result.
    let only = ("Value".to_owned(), Value::from(asked[0].legend.as_str()));
    let names: Map<String, Value> = columns.chain(heads).chain([only]).collect();
    let default = if panel.history {
        "Time"
    } else {
        &asked[0].legend
    };
    let field = panel.sort_by.as_deref().unwrap_or(default);
    json!([
        {"id": "merge", "options": {}},
        {"id": "organize", "options": {"excludeByName": {"Time": !panel.history}, "renameByName": names}},
        {"id": "sortBy", "options": {"sort": [{"field": field, "desc": panel.sort_by.is_none()}]}},
    ])
}
