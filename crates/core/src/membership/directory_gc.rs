//! Garbage collection of removed members' directories. Pure.
//!
//! If node names are never reused, a shared data directory grows with every task. The leader periodically marks
//! orphaned directories, and deletes each a day later, after locking its Raft log and verifying that the member was
//! removed. The newest are retained for recovery and diagnosis.

use std::time::Duration;

use crate::topology::state::State;
use gcache_types::ids::{ClusterId, NodeId};

/// How long a directory must be orphaned before it is deleted.
pub(crate) const KEPT_FOR: Duration = Duration::from_hours(24);

/// The number of most recently orphaned directories that are always retained.
pub const KEPT_DIRECTORIES: usize = 8;

/// Maximum number of directories checked and deleted per pass. Each check reads a Raft log.
pub(crate) const CHECKED_AT_ONCE: usize = 4;

/// A node directory found by a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScannedDirectory {
    /// The node's name, with the suffix `~N` if the directory is quarantined.
    pub directory: String,
    /// The time since it was marked as orphaned; `None` if it is not marked.
    pub marked: Option<Duration>,
}

/// The action to take on a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Mark it as orphaned.
    Mark(String),
    /// Remove the mark, because a member uses it.
    Unmark(String),
    /// Delete it if its Raft log is not in use and [belongs to a removed member](is_removed). Otherwise mark it again.
    Check(String),
}

/// Plans one collection pass over the node directories, using the leader's state.
#[must_use]
pub fn look(state: &State, directories: &[ScannedDirectory]) -> Vec<Step> {
    let is_in_use = |directory: &str| state.members().any(|member| *member.name == *directory);
    let mut steps = Vec::new();
    let mut marked = Vec::new();
    for ScannedDirectory {
        directory,
        marked: age,
    } in directories
    {
        match (is_in_use(directory), age) {
            (true, Some(_)) => steps.push(Step::Unmark(directory.clone())),
            (true, None) => {}
            (false, None) => steps.push(Step::Mark(directory.clone())),
            (false, Some(age)) => marked.push((*age, directory)),
        }
    }
    marked.sort_unstable();
    let due = marked.into_iter().skip(KEPT_DIRECTORIES).rev();
    let due = due
        .filter(|(age, _)| *age >= KEPT_FOR)
        .take(CHECKED_AT_ONCE);
    steps.extend(due.map(|(_, directory)| Step::Check(directory.clone())));
    steps
}

/// Whether member `node` of `cluster` has been removed according to `state`. IDs are never reused, so an allocated ID
/// without a member implies a removal.
#[must_use]
pub fn is_removed(state: &State, cluster: ClusterId, node: NodeId) -> bool {
    let is_absent = node < state.next_node() && state.member(node).is_none();
    if cluster == state.cluster() {
        is_absent
    } else {
        // A recovery removes all members of the previous cluster.
        state.supersedes().contains(&cluster)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::commands::Command;
    use crate::topology::fixtures::cluster;

    const HOUR: Duration = Duration::from_hours(1);

    fn node_dir(directory: &str, marked: Option<u32>) -> ScannedDirectory {
        ScannedDirectory {
            directory: directory.to_owned(),
            marked: marked.map(|hours| HOUR * hours),
        }
    }

    #[test]
    fn directories_of_members_and_the_newest_orphans_are_kept() {
        let state = cluster(2);
        let mut all = vec![
            node_dir("node-1", None),
            node_dir("node-2", Some(99)),
            // A member's quarantined directory counts as orphaned.
            node_dir("node-1~1", None),
            node_dir("new", None),
        ];
        for hours in 0..20 {
            all.push(node_dir(&format!("gone-{hours:02}"), Some(20 + hours)));
        }
        let steps = look(&state, &all);
        let checked = ["gone-19", "gone-18", "gone-17", "gone-16"];
        let mut expected = vec![
            Step::Unmark("node-2".into()),
            Step::Mark("node-1~1".into()),
            Step::Mark("new".into()),
        ];
        expected.extend(checked.map(|name| Step::Check(name.into())));
        assert_eq!(steps, expected);
        // Of nine orphans, only the oldest is checked, and only after a day.
        let nine_orphans: Vec<_> = (0..9)
            .map(|n| node_dir(&format!("gone-{n}"), Some(30 - n)))
            .collect();
        assert_eq!(look(&state, &nine_orphans), [Step::Check("gone-0".into())]);
        assert_eq!(look(&state, &nine_orphans[1..]), []);
        let recent: Vec<_> = (0..9)
            .map(|n| node_dir(&format!("gone-{n}"), Some(n)))
            .collect();
        assert_eq!(look(&state, &recent), []);
    }

    #[test]
    fn only_an_assigned_id_that_is_no_longer_a_member_counts_as_removed() {
        let mut state = cluster(3);
        let cluster = state.cluster();
        let removed = NodeId(3);
        assert!(!is_removed(&state, cluster, removed));
        state
            .apply(&state.plan_fail_over(removed).unwrap())
            .unwrap();
        assert!(!is_removed(&state, cluster, removed));
        state.apply(&Command::RemoveMember(removed)).unwrap();
        assert!(is_removed(&state, cluster, removed));
        // The next ID may belong to a node that has just joined in a newer state.
        assert!(!is_removed(&state, cluster, state.next_node()));
        assert!(!is_removed(&state, ClusterId(99), removed));
        let predecessor = state.supersedes()[0];
        assert!(is_removed(&state, predecessor, NodeId(1)));
    }
}
