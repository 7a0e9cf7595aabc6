//! `gcache group plan` and `apply`: computes and commits a new revision of the groups.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args as ClapArgs;
use serde_json::{Value, json};

use super::findings::{Findings, validate};
use super::served_file::warn_if_temporary;
use crate::cli::args::OperatorArgs;
use crate::cli::cluster_client::Cluster;
use crate::cli::failure::Failure;
use crate::cli::print::{print_json, table, write};
use crate::cli::setup::load_groups;
use gcache_core::topology::commands::{Command, SetGroups};
use gcache_core::topology::model::changes::connections_to_follow;
use gcache_core::topology::model::group::GroupDefinition;
use gcache_core::topology::state::State;
use gcache_runtime::clock::unix_ms;
use gcache_runtime::task::boxed_local;
use gcache_runtime::telemetry::complain;
use gcache_types::ids::Epoch;

/// The final status of a committed change.
const APPLIED: &str = "applied";

/// The final status of a plan with changes.
const PLANNED: &str = "not applied";

#[derive(Debug, ClapArgs)]
pub(in crate::cli) struct GroupFile {
    /// Groups file: a path, - for stdin, or env:NAME for an environment variable
    pub(super) file: PathBuf,
    /// Remove groups that are not in the file
    #[arg(long)]
    pub(super) prune: bool,
    /// Note to record with the revision
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(super) note: String,
    /// Skip validation against the origin
    #[arg(long)]
    pub(super) unchecked: bool,
    #[command(flatten)]
    pub(super) operator: OperatorArgs,
}

/// The difference between a groups file and the cluster's groups.
#[derive(Default)]
pub(super) struct Difference {
    /// Whether an existing group gets other tokens.
    changes_tokens: bool,
    pub(super) upserts: Vec<(Arc<str>, GroupDefinition)>,
    pub(super) removed: Vec<Arc<str>>,
    /// The `upserts` with a new statement or new followed tables, which need validation against the origin.
    pub(super) unvalidated: Vec<(Arc<str>, GroupDefinition)>,
    /// The other `upserts` whose `max_value_bytes` grows, possibly beyond what a node can send.
    enlarged: Vec<(Arc<str>, GroupDefinition)>,
    rows: Vec<Value>,
    findings: Findings,
}

pub(super) fn difference(
    state: &State,
    desired: Vec<(String, GroupDefinition)>,
    is_pruned: bool,
) -> Difference {
    let mut difference = Difference::default();
    let names: BTreeSet<String> = desired.iter().map(|(name, _)| name.clone()).collect();
    for (name, definition) in desired {
        let existing = state.cache_groups().find(|group| *group.name == *name);
        let change = match existing {
            Some(group) if group.definition == definition => "same",
            Some(group) if !group.definition.has_same_source(&definition) => "statement",
            Some(group) if !group.definition.follows_same_tables(&definition) => "follow",
            Some(group) if group.definition.tokens != definition.tokens => "token",
            Some(_) => "freshness",
            None => "new",
        };
        let tokens = existing.map_or(&[][..], |group| &group.definition.tokens);
        difference.changes_tokens |= existing.is_some() && *tokens != definition.tokens;
        if !tokens.is_empty() && !definition.has_token() {
            complain(&format!(
                "gcache: group {name} loses its token, so that frontend.access decides who reads it"
            ));
        }
        difference
            .rows
            .push(json!({ "group": name, "change": change }));
        let name: Arc<str> = name.into();
        if matches!(change, "new" | "statement") || change == "follow" && definition.is_followed() {
            difference
                .unvalidated
                .push((name.clone(), definition.clone()));
        } else if existing
            .is_some_and(|group| group.definition.max_value_bytes < definition.max_value_bytes)
        {
            difference.enlarged.push((name.clone(), definition.clone()));
        }
        if change != "same" {
            difference.upserts.push((name, definition));
        }
    }
    for group in state
        .cache_groups()
        .filter(|group| !names.contains(&*group.name))
    {
        let change = if is_pruned { "removed" } else { "kept" };
        difference
            .rows
            .push(json!({ "group": &*group.name, "change": change }));
        if is_pruned {
            difference.removed.push(group.name.clone());
        }
    }
    difference
}

pub(super) async fn change(args: &GroupFile, is_applied: bool) -> Result<(), Failure> {
    let desired = load_groups(&args.file)?;
    let all_groups = desired
        .iter()
        .map(|(name, definition)| (name.as_str().into(), definition.clone()));
    let all_groups: Vec<(Arc<str>, GroupDefinition)> = all_groups.collect();
    let mut cluster = Cluster::from_args(&args.operator).await?;
    if desired.iter().any(|(_, it)| it.has_token()) {
        cluster = gcache_runtime::task::boxed_local(cluster.for_secrets()).await?;
    }
    let state = cluster.state().await?;
    let mut difference = difference(&state, desired, args.prune);
    if !difference.is_empty() {
        check_accepted(&state, &difference, &args.note, is_applied)?;
    }
    let unvalidated = std::mem::take(&mut difference.unvalidated);
    let to_check = match (args.unchecked, is_applied) {
        (true, _) => Vec::new(),
        (false, true) => unvalidated,
        (false, false) => all_groups,
    };
    difference.findings = validate(&cluster.for_members_first(&state), to_check).await;
    difference.findings.warn_of_down_members(&state);
    if is_applied && !args.unchecked {
        // Only warnings are kept, because a policy change must be applicable even while the group's source is broken.
        let findings = validate(&cluster, std::mem::take(&mut difference.enlarged)).await;
        let mut rows = findings.rows;
        rows.retain(|row| row["severity"] == "warning" && !difference.findings.rows.contains(row));
        difference.findings.rows.extend(rows);
    }
    let errors = difference.findings.errors;
    if is_applied && errors == 0 {
        return commit_difference(
            &cluster,
            &state,
            difference,
            args.note.clone(),
            Some(&args.file),
            &args.operator,
        )
        .await;
    }
    let status = match (difference.is_empty(), is_applied) {
        (true, _) => "nothing to change",
        (false, true) => "refused, no changes applied",
        (false, false) => PLANNED,
    };
    let version = (state.revision(), state.epoch().0);
    report(&difference, version, status, &args.operator)?;
    match (errors, is_applied) {
        (0, _) => Ok(()),
        (_, true) => Err(Failure::Failed(format!(
            "{}; no changes applied: fix the file, or pass --unchecked",
            error_summary(errors)
        ))),
        (_, false) => Err(Failure::Failed(error_summary(errors))),
    }
}

/// Fails if the cluster would reject the change. When the change is applied, the leader performs the final validation.
pub(super) fn check_accepted(
    state: &State,
    difference: &Difference,
    note: &str,
    is_applied: bool,
) -> Result<(), Failure> {
    let command = difference.command(state, note);
    // An older node cannot decode newer group options, and its error does not name the remedy.
    state
        .check_members_support(&command)
        .map_err(Failure::Failed)?;
    if difference
        .unvalidated
        .iter()
        .any(|(_, definition)| definition.is_followed())
    {
        check_connections(state)?;
    }
    if !is_applied && let Err(refusal) = state.clone().apply(&command) {
        return Err(Failure::Failed(format!(
            "group apply would be refused: {refusal}"
        )));
    }
    Ok(())
}

/// Fails if `origin.connections` is too low to include the connections of the WAL reader and its spare.
fn check_connections(state: &State) -> Result<(), Failure> {
    let members = state.members().len();
    let needed = connections_to_follow(members);
    if needed <= state.connections() {
        return Ok(());
    }
    Err(Failure::Failed(format!(
        "follow needs origin.connections of at least {needed} with {members} members, but it is {}: run gcache \
         settings set origin.connections={needed}",
        state.connections()
    )))
}

fn error_summary(errors: usize) -> String {
    match errors {
        1 => "validation against the origin found 1 error".into(),
        errors => format!("validation against the origin found {errors} errors"),
    }
}

impl Difference {
    pub(super) fn is_empty(&self) -> bool {
        self.upserts.is_empty() && self.removed.is_empty()
    }

    /// The command that applies this difference to `state`.
    pub(super) fn command(&self, state: &State, note: &str) -> Command {
        Command::SetGroups(SetGroups {
            expected: state.revision(),
            upserts: self.upserts.clone(),
            removed: self.removed.clone(),
            at_unix_ms: unix_ms(),
            note: note.to_owned(),
        })
    }
}

/// Commits a non-empty difference as one revision, waits for it to propagate, and prints the result.
pub(super) async fn commit_difference(
    cluster: &Cluster,
    state: &State,
    difference: Difference,
    note: String,
    source: Option<&Path>,
    operator: &OperatorArgs,
) -> Result<(), Failure> {
    if difference.is_empty() {
        let version = (state.revision(), state.epoch().0);
        return report(&difference, version, "nothing to change", operator);
    }
    let command = difference.command(state, &note);
    let epoch = Epoch(cluster.commit(&command).await?.epoch);
    // The change is committed and will propagate even if these waits fail.
    cluster.settle(epoch).await?;
    let (reached, behind) = cluster.wait_for_frontends(state, epoch).await;
    if behind > 0 && difference.changes_tokens {
        return Err(Failure::Failed(format!(
            "the change is applied, but {behind} frontends have not received it, and still accept the previous \
             tokens or none; stop those that `gcache doctor` reports"
        )));
    }
    warn_if_behind((reached, behind));
    boxed_local(warn_if_temporary(state, source)).await;
    let version = (state.revision() + 1, epoch.0);
    report(&difference, version, APPLIED, operator)
}

/// Warns if some frontends have not applied the change yet.
fn warn_if_behind((reached, behind): (u64, u64)) {
    if behind > 0 {
        let total = reached + behind;
        complain(&format!(
            "gcache: {behind} of {total} frontends have not applied the change yet"
        ));
    }
}

fn report(
    difference: &Difference,
    version: (u64, u64),
    status: &str,
    operator: &OperatorArgs,
) -> Result<(), Failure> {
    let Difference { rows, findings, .. } = difference;
    let (revision, epoch) = version;
    if operator.json {
        return print_json(&json!({
            "groups": rows,
            "findings": findings.rows,
            "statements": findings.statements,
            "revision": revision,
            "epoch": epoch,
            "is_applied": status == APPLIED,
        }));
    }
    let mut text = table(&["change", "group"], rows);
    if !findings.statements.is_empty() {
        text.push('\n');
        text.push_str(&table(
            &["group", "statement", "dependencies"],
            &findings.statements,
        ));
    }
    if !findings.rows.is_empty() {
        text.push('\n');
        text.push_str(&table(&["severity", "group", "text"], &findings.lines()));
    }
    let detail = if status == PLANNED {
        " remains current; this is only a preview of `gcache group apply`".to_owned()
    } else {
        format!(", epoch {epoch}")
    };
    let _infallible = writeln!(text, "\n{status}: revision {revision}{detail}");
    write(text.as_bytes(), false)
}
