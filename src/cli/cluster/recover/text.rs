//! The text output of `gcache cluster recover`.

use std::fmt::Write as _;

use serde_json::{Value, json};

use crate::cli::print::{plain, table};

/// Renders the JSON report as text.
pub(super) fn text(report: &Value) -> String {
    let mut text = String::new();
    let mut logs = list(&report["logs"]);
    if !logs.is_empty() {
        for log in &mut logs {
            log["taken"] = json!((log["is_taken"] == true).then_some("yes"));
        }
        let columns = [
            "log",
            "rating",
            "taken",
            "cluster_id",
            "term",
            "last",
            "committed",
            "epoch",
            "unusable",
        ];
        text.push_str(&table(&columns, &logs));
        text.push('\n');
    }
    for (name, value) in plan_lines(report).into_iter().chain(result_lines(report)) {
        let _infallible = writeln!(text, "{name:<9}  {value}");
    }
    text
}

/// Returns the lines about the restored and the lost state.
fn plan_lines(report: &Value) -> Vec<(&'static str, String)> {
    let restored = &report["continues"];
    let from = format!(
        "cluster {} at epoch {}, from {}",
        plain(&restored["cluster_id"]),
        restored["epoch"],
        plain(&report["from"])
    );
    let groups: Vec<_> = list(&restored["groups"]).iter().map(plain).collect();
    let groups = if groups.is_empty() {
        "none".to_owned()
    } else {
        groups.join(", ")
    };
    let mut lines = vec![("restores", from), ("groups", groups)];
    if report["uncommitted"] != 0 {
        let entries = &report["uncommitted"];
        let kept = format!("{entries} Raft log entries not known to be committed");
        lines.push(("kept", kept));
    }
    let removed = list(&report["removed"]);
    let removed = removed
        .iter()
        .map(|member| format!("{} ({})", plain(&member["name"]), member["id"]));
    let removed: Vec<_> = removed.collect();
    if !removed.is_empty() {
        let names = removed.join(", ");
        lines.push((
            "removed",
            format!("{names}: each rejoins as a new member when it starts"),
        ));
    }
    let lost = "acknowledged changes that are in none of these Raft logs; all cached values";
    lines.push(("lost", lost.to_owned()));
    let warnings = list(&report["warnings"]);
    lines.extend(warnings.iter().map(|warning| ("warning", plain(warning))));
    lines
}

/// Returns the lines about the result and the next step.
fn result_lines(report: &Value) -> Vec<(&'static str, String)> {
    let node = plain(&report["founder"]);
    if report["is_recovered"] != true {
        let preview = format!("{node} would bootstrap a new cluster; no changes made");
        return vec![("dry run", preview)];
    }
    let created = format!(
        "cluster {} at epoch {}, {node} is member {}",
        plain(&report["cluster_id"]),
        report["epoch"],
        report["founder_id"]
    );
    let mut lines = vec![("created", created)];
    if let Some(archive) = report["set_aside"].as_str() {
        lines.push(("archived", archive.to_owned()));
    }
    let next = if report["runs"] == true {
        format!(
            "{node} now runs in this process: once other nodes are voters, stop it like any other node"
        )
    } else {
        format!("start {node}, then the other nodes")
    };
    lines.push(("next", next));
    lines
}

fn list(value: &Value) -> Vec<Value> {
    value.as_array().cloned().unwrap_or_default()
}
