//! Makes the cluster's groups equal to a file's, as `group apply --prune` does, for a caller without a terminal.

use super::apply::{check_accepted, difference};
use super::findings::check;
use crate::cli::cluster_client::Cluster;
use crate::cli::print::plain;
use gcache_core::topology::model::group::GroupDefinition;
use gcache_core::topology::state::State;
use gcache_types::ids::Epoch;

/// The result of [`synchronize`].
pub(in crate::cli) enum Outcome {
    Current,
    /// The groups have errors, one per line, and nothing has changed.
    Invalid(String),
    /// A retry can succeed.
    Unavailable(String),
}

/// Whether applying `desired` would change the groups in `state`.
pub(in crate::cli) fn differs(state: &State, desired: Vec<(String, GroupDefinition)>) -> bool {
    !difference(state, desired, true).is_empty()
}

/// Commits the difference between `state` and `desired` as one revision, once the database has validated it.
pub(in crate::cli) async fn synchronize(
    cluster: &Cluster,
    state: &State,
    desired: Vec<(String, GroupDefinition)>,
    note: &str,
) -> Outcome {
    let difference = difference(state, desired, true);
    if difference.is_empty() {
        return Outcome::Current;
    }
    if let Err(failure) = check_accepted(state, &difference, note, false) {
        return Outcome::Invalid(failure.text());
    }
    let findings = check(cluster, difference.unvalidated.clone(), false).await;
    if let Some(reason) = findings.unchecked {
        return Outcome::Unavailable(reason);
    }
    let mut errors = Vec::new();
    for row in findings.lines() {
        let (group, text) = (plain(&row["group"]), plain(&row["text"]));
        if row["severity"] == "error" {
            errors.push(format!("group {group}: {text}"));
        } else {
            tracing::warn!(group, warning = text, "groups file needs review");
        }
    }
    if !errors.is_empty() {
        return Outcome::Invalid(errors.join("\n"));
    }
    if !difference.removed.is_empty() {
        tracing::warn!(
            groups = difference.removed.join(", "),
            "removing the groups that are not in the groups file"
        );
    }
    let command = difference.command(state, note);
    match cluster.commit(&command).await {
        Ok(committed) => {
            cluster
                .wait_for_frontends(state, Epoch(committed.epoch))
                .await;
            tracing::info!(revision = state.revision() + 1, "groups file applied");
            Outcome::Current
        }
        Err(failure) => Outcome::Unavailable(failure.text()),
    }
}
