//! `gcache cluster remove`: removes a member.

use clap::Args as ClapArgs;
use serde_json::json;

use crate::cli::args::OperatorArgs;
use crate::cli::cluster_client::Cluster;
use crate::cli::failure::Failure;
use crate::cli::print::{print_json, write};
use gcache_core::topology::state::State;
use gcache_types::ids::NodeId;

/// The arguments of `cluster remove`.
#[derive(Debug, ClapArgs)]
pub(in crate::cli) struct Remove {
    /// Member name or ID
    member: String,
    #[command(flatten)]
    operator: OperatorArgs,
}

/// Permanently removes a member whose node is gone.
pub(super) async fn remove(args: &Remove) -> Result<(), Failure> {
    let Remove { member, operator } = args;
    let cluster = Cluster::from_args(operator).await?;
    let state = cluster
        .state_at_any_version()
        .await
        .map_err(with_quorum_hint)?;
    let id = find_member(&state, member).map_err(Failure::Failed)?;
    let removed = cluster.remove(id).await.map_err(with_quorum_hint)?;
    if operator.json {
        return print_json(&json!({
            "id": id.0,
            "was_gone": removed.was_gone,
            "done": removed.done,
            "epoch": removed.epoch,
        }));
    }
    let mut text = String::new();
    for step in &removed.done {
        text.push_str(&format!("{step}\n"));
    }
    text.push_str(&if removed.was_gone {
        format!("{member} was already removed\n")
    } else {
        format!("{member} was permanently removed\n")
    });
    write(text.as_bytes(), false)
}

/// Adds the remedy to a "no quorum" error, which is likely if several members have been lost.
fn with_quorum_hint(failure: Failure) -> Failure {
    match failure {
        Failure::Failed(reason) if reason.starts_with("no quorum") => Failure::Failed(format!(
            "{reason}; removing a member requires a majority of the voters: start enough voters or, if they are \
             permanently lost, use gcache cluster recover"
        )),
        other => other,
    }
}

/// Resolves `text` to a current or removed member, by name or else by ID. A reused name resolves to its current holder.
fn find_member(state: &State, text: &str) -> Result<NodeId, String> {
    let with_name = || state.members().filter(|record| *record.name == *text);
    if let Some(holder) = with_name().find(|record| record.replaced_by.is_none()) {
        return Ok(holder.id);
    }
    let mut replaced = with_name();
    if let Some(record) = replaced.next() {
        return Ok(record.id);
    }
    if let Ok(id) = text.parse().map(NodeId)
        && (state.member(id).is_some() || state.is_tombstone(id))
    {
        return Ok(id);
    }
    let removed_members = state.tombstones().iter().rev();
    let mut removed_members = removed_members.filter(|tombstone| *tombstone.name == *text);
    if let Some(tombstone) = removed_members.next() {
        return Ok(tombstone.id);
    }
    let members: Vec<_> = state
        .members()
        .map(|record| format!("{} ({})", record.name, record.id))
        .collect();
    Err(format!(
        "member {text:?} not found; members: {}",
        members.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use gcache_core::topology::commands::Command;
    use gcache_core::topology::fixtures;
    use gcache_types::ids::ClusterId;

    #[test]
    fn a_member_is_found_by_name_or_id_even_after_removal() {
        let mut state = State::founded(ClusterId(1), fixtures::named("n1"));
        for name in ["n2", "n3", "1"] {
            state.apply(&Command::Join(fixtures::named(name))).unwrap();
        }
        let down = state.plan_fail_over(NodeId(2)).unwrap();
        state.apply(&down).unwrap();
        state.apply(&Command::Join(fixtures::named("n2"))).unwrap();
        state.apply(&Command::RemoveMember(NodeId(3))).unwrap();
        let ids = [
            ("n1", 1),
            // A reused name resolves to the current member, and the replaced member is still found by its ID.
            ("n2", 5),
            ("2", 2),
            ("n3", 3),
            ("3", 3),
            // A name takes precedence over an ID.
            ("1", 4),
        ];
        for (text, id) in ids {
            assert_eq!(find_member(&state, text), Ok(NodeId(id)), "{text}");
        }
        for unknown in ["n9", "9", "0", ""] {
            let reason = find_member(&state, unknown).unwrap_err();
            assert!(reason.contains("n1 (1), n2 (2), 1 (4), n2 (5)"), "{reason}");
        }
    }
}
