//! Validates groups against the origin, through a node, before they are applied.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use crate::cli::cluster_client::Cluster;
use gcache_core::membership::obstacle::listed;
use gcache_core::topology::commands::{Command, SetGroups};
use gcache_core::topology::model::group::GroupDefinition;
use gcache_core::topology::model::member::MemberStatus;
use gcache_core::topology::state::State;
use gcache_rpc::changes::statements::derive;
use gcache_rpc::changes::wire::DeriveRequest;
use gcache_rpc::control;
use gcache_rpc::control_proto::{CheckGroupsReply, CheckedGroup};
use gcache_rpc::pipeline::Target;

/// The timeout of the status request that precedes validation.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The timeout for validating all groups. It exceeds the node's own time limit.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// The validation results, in their output format.
#[derive(Debug, Default)]
pub(in crate::cli) struct Findings {
    /// Objects with `group`, `severity` and `text`. `group` is null if the finding applies to all groups.
    pub(in crate::cli) rows: Vec<Value>,
    /// The number of rows that are errors.
    pub(in crate::cli) errors: usize,
    /// Objects with `group`, `statement` and `dependencies`.
    pub(in crate::cli) statements: Vec<Value>,
    /// Why some group could not be validated.
    pub(in crate::cli) unchecked: Option<String>,
}

/// The maximum number of group names on one line. Further groups are only counted.
const MAX_GROUP_NAMES: usize = 3;

impl Findings {
    async fn add_dependencies(&mut self, target: &Target, command: impl Into<bytes::Bytes>) {
        let request = DeriveRequest {
            command: command.into(),
            is_audit: false,
        };
        match derive(target, request, CHECK_TIMEOUT).await {
            Ok(response) => self.statements.extend(response.statements.iter().map(|it| {
                json!({ "group": it.group, "statement": it.name, "dependencies": it.dependencies })
            })),
            Err(error) => self.rows.push(finding(None, "warning", &format!("dependencies not listed: {error}"))),
        }
    }

    /// Validation runs on one node, so it says nothing about a member that cannot use the database.
    pub(super) fn warn_of_down_members(&mut self, state: &State) {
        let down = state
            .members()
            .filter(|member| member.status != MemberStatus::Up);
        let down: Vec<String> = down.map(|member| member.name.to_string()).collect();
        if !down.is_empty() {
            let text = format!(
                "members are not up: {}; `gcache doctor` shows why",
                listed(&down)
            );
            self.rows.push(finding(None, "warning", &text));
        }
    }

    /// Returns the rows for text output, errors first. Identical findings of several groups are merged and sorted last,
    /// so that they do not bury specific ones.
    pub(in crate::cli) fn lines(&self) -> Vec<Value> {
        let mut by_text: Vec<(&Value, Vec<&Value>)> = Vec::new();
        for row in &self.rows {
            let is_same = |(first, _): &&mut (&Value, Vec<&Value>)| {
                first["text"] == row["text"] && first["severity"] == row["severity"]
            };
            match by_text.iter_mut().find(is_same) {
                Some((_, groups)) => groups.push(&row["group"]),
                None => by_text.push((row, vec![&row["group"]])),
            }
        }
        by_text.sort_by_key(|(first, groups)| (first["severity"] != "error", groups.len()));
        let line = |(first, groups): (&Value, Vec<&Value>)| {
            let names = groups.iter().take(MAX_GROUP_NAMES);
            let names: Vec<_> = names.filter_map(|group| group.as_str()).collect();
            let more = groups.len().saturating_sub(MAX_GROUP_NAMES);
            let more = (more > 0).then(|| format!(" and {more} more"));
            let names = names.join(", ") + &more.unwrap_or_default();
            json!({ "group": names, "severity": first["severity"], "text": first["text"] })
        };
        by_text.into_iter().map(line).collect()
    }
}

/// Validates `groups` on the first node that responds. A check that cannot be completed is only a warning, because an
/// unavailable origin does not make a group invalid.
pub(in crate::cli) async fn validate(
    cluster: &Cluster,
    groups: Vec<(Arc<str>, GroupDefinition)>,
) -> Findings {
    let has_statements = groups.iter().any(|(_, it)| it.statements().is_some());
    check(cluster, groups, has_statements).await
}

/// Like [`validate`]. Listing the dependencies of statements takes a second analysis.
pub(super) async fn check(
    cluster: &Cluster,
    groups: Vec<(Arc<str>, GroupDefinition)>,
    lists_dependencies: bool,
) -> Findings {
    if groups.is_empty() {
        return Findings::default();
    }
    let command = Command::SetGroups(SetGroups {
        upserts: groups,
        ..SetGroups::default()
    });
    let command = command.encode();
    let mut failures = Vec::new();
    for target in cluster.seeds() {
        // Detects an unresponsive node without waiting for the long validation timeout.
        if let Err(error) = control::status(target, STATUS_TIMEOUT).await {
            failures.push(error.to_string());
            continue;
        }
        match control::check_groups(target, command.clone(), CHECK_TIMEOUT).await {
            Ok(reply) => {
                let mut findings = from_reply(&reply);
                if lists_dependencies {
                    findings.add_dependencies(target, command).await;
                }
                return findings;
            }
            Err(error) => failures.push(error.to_string()),
        }
    }
    let text = format!("not checked: {}", failures.join("; "));
    Findings {
        rows: vec![finding(None, "warning", &text)],
        unchecked: Some(text),
        ..Findings::default()
    }
}

fn from_reply(reply: &CheckGroupsReply) -> Findings {
    let groups = reply.groups.iter();
    let per_group = groups.flat_map(|group| group_findings(group, &reply.origin));
    let global = reply.warnings.iter();
    let global = global.map(|text| finding(None, "warning", text));
    let rows: Vec<Value> = per_group.chain(global).collect();
    let errors = rows.iter().filter(|row| row["severity"] == "error");
    Findings {
        errors: errors.count(),
        rows,
        statements: Vec::new(),
        unchecked: (reply
            .groups
            .iter()
            .find(|group| !group.unchecked.is_empty()))
        .map(|group| format!("{}: {}", reply.origin, group.unchecked)),
    }
}

fn group_findings(group: &CheckedGroup, origin: &str) -> Vec<Value> {
    let name = Some(group.group.as_str());
    if !group.unchecked.is_empty() {
        let text = format!("not checked: {origin}: {}", group.unchecked);
        return vec![finding(name, "warning", &text)];
    }
    let severity = |is_error| if is_error { "error" } else { "warning" };
    let findings = group.findings.iter();
    findings
        .map(|entry| finding(name, severity(entry.is_error), &entry.text))
        .collect()
}

fn finding(group: Option<&str>, severity: &str, text: &str) -> Value {
    json!({ "group": group, "severity": severity, "text": text })
}

#[cfg(test)]
mod tests {
    use super::*;
    use gcache_rpc::control_proto::Finding;

    #[test]
    fn a_finding_shared_by_many_groups_is_one_line_after_the_important_ones() {
        let superuser = |group: &str| finding(Some(group), "warning", "a superuser");
        let findings = Findings {
            statements: Vec::new(),
            unchecked: None,
            rows: vec![
                superuser("a"),
                superuser("b"),
                finding(Some("b"), "warning", "no index"),
                superuser("c"),
                superuser("d"),
                finding(Some("d"), "error", "no table"),
                superuser("e"),
            ],
            errors: 1,
        };
        let lines = findings.lines();
        let lines: Vec<_> = lines
            .iter()
            .map(|line| (line["group"].as_str(), line["text"].as_str()))
            .collect();
        let expected = [
            ("d", "no table"),
            ("b", "no index"),
            ("a, b, c and 2 more", "a superuser"),
        ];
        let expected = expected.map(|(group, text)| (Some(group), Some(text)));
        assert_eq!(lines, expected);
    }

    #[test]
    fn only_a_rejection_by_the_origin_is_an_error() {
        let entry = |is_error, text: &str| Finding {
            is_error,
            text: text.into(),
        };
        let group = |name: &str, unchecked: &str, findings| CheckedGroup {
            group: name.into(),
            unchecked: unchecked.into(),
            findings,
        };
        let findings = from_reply(&CheckGroupsReply {
            origin: "rows".into(),
            warnings: vec!["full".into()],
            groups: vec![
                group("good", "", vec![]),
                group(
                    "bad",
                    "",
                    vec![entry(true, "no table"), entry(false, "slow")],
                ),
                group("late", "no answer", vec![]),
            ],
        });
        assert_eq!(findings.errors, 1);
        let expected = [
            finding(Some("bad"), "error", "no table"),
            finding(Some("bad"), "warning", "slow"),
            finding(Some("late"), "warning", "not checked: rows: no answer"),
            finding(None, "warning", "full"),
        ];
        assert_eq!(findings.rows, expected);
    }
}
