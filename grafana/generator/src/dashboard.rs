//! Builds a dashboard's Grafana JSON: rows of panels, variables and annotations.

use serde_json::{Value, json};

use crate::panel::{self, source};
use crate::source::{Dashboard, Panel, Row, Scope};
use crate::{promql, variables};

/// The width of Grafana's grid.
pub const COLUMNS: u32 = 24;

/// The schema version of Grafana 11. Later versions migrate it.
const SCHEMA: u32 = 39;

/// Splits a row into lines of panels that fit the dashboard's width.
fn lines(row: &Row) -> Vec<Vec<&Panel>> {
    let mut lines: Vec<Vec<&Panel>> = Vec::new();
    let mut width = COLUMNS;
    for panel in &row.panel {
        width += panel.width;
        match lines.last_mut() {
            Some(line) if width <= COLUMNS => line.push(panel),
            _ => {
                lines.push(vec![panel]);
                width = panel.width;
            }
        }
    }
    lines
}

/// Builds the dashboard's JSON.
pub fn build(described: &Dashboard) -> Value {
    let about = json!({"mode": "markdown", "content": described.about});
    let mut panels = vec![json!({
        "id": 1, "type": "text", "title": "", "transparent": true, "options": about,
        "gridPos": {"x": 0, "y": 0, "w": COLUMNS, "h": 2},
    })];
    let mut y = 2;
    for row in &described.row {
        panels.push(json!({
            "id": panels.len() + 1, "type": "row", "title": row.title, "collapsed": false, "panels": [],
            "gridPos": {"x": 0, "y": y, "w": COLUMNS, "h": 1},
        }));
        y += 1;
        for line in lines(row) {
            let heights = line.iter().map(|it| it.height.unwrap_or(it.kind.height()));
            let height = heights.max().unwrap_or_default();
            let mut x = 0;
            for panel in line {
                let place = json!({"x": x, "y": y, "w": panel.width, "h": height});
                let id = panels.len() as u32 + 1;
                panels.push(panel::build(panel, id, &place, described.scope));
                x += panel.width;
            }
            y += height;
        }
    }
    json!({
        "title": format!("gcache / {}", described.title),
        "uid": described.uid,
        "description": described.about,
        "schemaVersion": SCHEMA,
        "version": 1,
        "tags": ["gcache"],
        "timezone": "utc",
        "graphTooltip": 1,
        "refresh": if described.scope == Scope::Experiment { "" } else { "5s" },
        "editable": true,
        "time": {"from": "now-15m", "to": "now"},
        "links": links(),
        "annotations": {"list": annotations(described)},
        "templating": {"list": variables::list(described.scope, &panels)},
        "panels": panels,
    })
}

fn links() -> Value {
    json!([
        {"title": "gcache", "type": "dashboards", "tags": ["gcache"], "asDropdown": true,
         "includeVars": true, "keepTime": true},
    ])
}

fn annotations(described: &Dashboard) -> Vec<Value> {
    let mark = |name: &str, expr: &str, color: &str, text: &str, is_shown: bool| {
        let expr = promql::narrow(expr, |_| vec!["cluster"]);
        json!({
            "name": name, "datasource": source(), "enable": is_shown, "iconColor": color, "expr": expr,
            "titleFormat": text, "step": "5s",
        })
    };
    let mut all = vec![json!({
        "builtIn": 1, "datasource": {"type": "grafana", "uid": "-- Grafana --"}, "enable": true, "hide": true,
        "iconColor": "rgba(0, 211, 255, 1)", "name": "Annotations & Alerts", "type": "dashboard",
    })];
    if described.scope == Scope::Experiment {
        return all;
    }
    let elections = "max(changes(gcache_raft_current_term[$__rate_interval])) > 0";
    let epochs = "max(changes(gcache_topology_epoch[$__rate_interval])) > 0";
    let faults = "max by (fault, target) (gcache_fault_active_info) == 1";
    all.push(mark("Faults", faults, "red", "{{fault}} {{target}}", true));
    all.push(mark("Elections", elections, "purple", "election", true));
    all.push(mark(
        "Topology changes",
        epochs,
        "blue",
        "topology change",
        false,
    ));
    let own = described.annotation.iter();
    all.extend(own.map(|it| mark(&it.name, &it.expr, &it.color, &it.text, true)));
    all
}
