//! `gcache ring pause` and `ring resume`: disable and enable rebalancing.

use serde_json::json;

use crate::cli::args::OperatorArgs;
use crate::cli::cluster_client::Cluster;
use crate::cli::failure::Failure;
use crate::cli::print::{print_json, write};
use gcache_core::topology::commands::Command;
use gcache_core::topology::state::State;

/// The notice that `ring` commands print while rebalancing is paused.
pub(super) const PAUSED: &str = "paused: no rebalancing until gcache ring resume";

/// Pauses or resumes rebalancing, and prints the resulting state. Idempotent.
///
/// No move starts after a pause has returned: a plan that the leader computed earlier is rejected.
pub(super) async fn set_paused(is_paused: bool, operator: &OperatorArgs) -> Result<(), Failure> {
    let cluster = Cluster::from_args(operator).await?;
    let before = cluster.state_at_any_version().await?;
    let is_unchanged = before.is_paused() == is_paused;
    let state = if is_unchanged {
        before
    } else {
        cluster.commit(&Command::SetPaused(is_paused)).await?;
        cluster.state_at_any_version().await?
    };
    let moving = moving(&state);
    if operator.json {
        return print_json(&json!({
            "paused": is_paused,
            "was_so": is_unchanged,
            "epoch": state.epoch().0,
            "moving": moving,
        }));
    }
    let text = describe(is_paused, is_unchanged, moving);
    write(format!("{text}\n").as_bytes(), false)
}

/// Returns the number of partition moves in progress.
fn moving(state: &State) -> usize {
    let moves = state.table().iter();
    moves
        .filter(|(_, assignment)| assignment.move_to.is_some())
        .count()
}

fn describe(is_paused: bool, is_unchanged: bool, moving: usize) -> String {
    let already = if is_unchanged { "already " } else { "" };
    match (is_paused, moving) {
        (true, 0) => format!("{already}{PAUSED}"),
        (true, moving) => {
            format!("{already}{PAUSED}; {moving} partition moves in progress will finish")
        }
        (false, _) if is_unchanged => "not paused: rebalancing is already enabled".into(),
        (false, _) => "resumed: rebalancing is enabled".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_current_ring_state_is_described() {
        assert_eq!(describe(true, false, 0), PAUSED);
        assert_eq!(describe(true, true, 0), format!("already {PAUSED}"));
        assert!(describe(true, false, 7).ends_with("; 7 partition moves in progress will finish"));
        assert!(describe(false, false, 0).starts_with("resumed"));
        assert!(describe(false, true, 7).starts_with("not paused"));
    }
}
