//! Decides whether a node may use the Raft log in its data directory. Pure.
//!
//! Only the member that wrote a log may use it, and only while it is still in the cluster. An invalid log is
//! quarantined, never repaired, and the node then starts without one.

use std::path::Path;
use std::sync::Arc;

use super::Reason;
use crate::membership::obstacle::{Kind, Obstacle};
use crate::topology::commands::Joiner;
use gcache_types::ids::{ClusterId, NodeId};

/// The result of opening the Raft log. `L` is the open log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpenOutcome<L> {
    /// There is no log.
    Nothing,
    /// The log is corrupt.
    Corrupt(Reason),
    /// The log cannot be opened but may be intact, for example because a later version wrote it.
    Unusable(Reason),
    /// The log is intact.
    Log(IntactLog<L>),
}

/// An intact Raft log and its identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IntactLog<L> {
    /// The log itself.
    pub log: L,
    /// Its cluster.
    pub cluster: ClusterId,
    /// The data directory's cluster, read after trying to publish this log's cluster there. A bootstrap node may have
    /// crashed before publishing it.
    pub latched: ClusterId,
    /// The member whose log it is.
    pub node: NodeId,
    /// The member's name in the log's state; `None` before the first snapshot.
    pub name: Option<Arc<str>>,
    /// The name of the cluster in the log's state.
    pub cluster_name: Option<Arc<str>>,
}

/// The next step after opening the Raft log. Only [`AskFate`](Self::AskFate) keeps it open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpenStep<L> {
    /// Bootstrap or join a cluster; see [`super::join::begin`].
    Begin,
    /// Quarantine the directory for this reason, and retry.
    SetAside(Reason),
    /// Stop the control plane without modifying anything.
    Refuse(Obstacle),
    /// Query the seeds, and use the log unless it is [obsolete](super::obsolete_log::ObsoleteReason). If it is, assign
    /// the data directory to any successor cluster, quarantine the log, and retry.
    AskFate(L),
}

/// Returns the next step for the log `found` in `directory`.
#[must_use]
pub fn open<L>(found: OpenOutcome<L>, joiner: &Joiner, directory: &Path) -> OpenStep<L> {
    let refuse = |kind, reason: Reason| OpenStep::Refuse(Obstacle::new(kind, reason));
    match found {
        OpenOutcome::Nothing => OpenStep::Begin,
        OpenOutcome::Corrupt(reason) => OpenStep::SetAside(reason),
        OpenOutcome::Unusable(reason) => refuse(Kind::Directory, reason),
        OpenOutcome::Log(found) if found.cluster != found.latched => OpenStep::SetAside(format!(
            "the Raft log belongs to cluster {}, but the data directory belongs to another cluster",
            found.cluster
        )),
        // With swapped directories, two nodes would assume each other's identity, and peers would use the wrong
        // addresses.
        OpenOutcome::Log(IntactLog {
            node,
            name: Some(log_node_name),
            ..
        }) if log_node_name != joiner.name => refuse(
            Kind::Directory,
            format!(
                "{} belongs to member {node}, \"{log_node_name}\", not to \"{}\": move the directories back to their \
                 original locations",
                directory.display(),
                joiner.name,
            ),
        ),
        // All other members would reject a node with a different cluster name.
        OpenOutcome::Log(IntactLog {
            cluster_name: Some(log_cluster_name),
            ..
        }) if Some(&log_cluster_name) != joiner.cluster_name.as_ref() => refuse(
            Kind::OtherName,
            format!(
                "{} contains a Raft log of cluster \"{log_cluster_name}\", but cluster.name is \"{}\": set it to \
                 \"{log_cluster_name}\", or use another data directory",
                directory.display(),
                joiner.cluster_name.as_deref().unwrap_or_default(),
            ),
        ),
        OpenOutcome::Log(found) => OpenStep::AskFate(found.log),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::fixtures::named;

    #[test]
    fn only_an_intact_log_of_this_member_and_this_cluster_is_run() {
        let valid_log = IntactLog {
            log: (),
            cluster: ClusterId(1),
            latched: ClusterId(1),
            node: NodeId(4),
            name: Some("a".into()),
            cluster_name: Some("east".into()),
        };
        let node = Joiner {
            cluster_name: Some("east".into()),
            ..named("a")
        };
        let modified = |change: fn(&mut IntactLog<()>)| {
            let mut log = valid_log.clone();
            change(&mut log);
            OpenOutcome::Log(log)
        };
        let newer = "the snapshot cannot be used: version 9 is in use";
        let matching = modified(|_| {});
        let no_snapshot = modified(|log| log.name = None);
        let swapped = modified(|log| log.name = Some("b".into()));
        let foreign = modified(|log| log.latched = ClusterId(2));
        let unnamed = modified(|log| log.cluster_name = None);
        let renamed = modified(|log| log.cluster_name = Some("west".into()));
        let both = modified(|log| {
            log.latched = ClusterId(2);
            log.name = Some("b".into());
        });
        for (found, expected, reason) in [
            (OpenOutcome::Nothing, "begin", ""),
            (
                OpenOutcome::Corrupt("bad checksum".into()),
                "quarantine",
                "bad checksum",
            ),
            // After a downgrade the log is still intact.
            (OpenOutcome::Unusable(newer.into()), "refuse", newer),
            (
                OpenOutcome::Unusable("no space".into()),
                "refuse",
                "no space",
            ),
            (matching, "query", ""),
            (no_snapshot, "query", ""),
            (unnamed, "query", ""),
            (
                renamed,
                "refuse",
                "contains a Raft log of cluster \"west\", but cluster.name is \"east\"",
            ),
            (foreign, "quarantine", "belongs to another cluster"),
            (both, "quarantine", "belongs to another cluster"),
            (
                swapped,
                "refuse",
                "/data/nodes/a belongs to member 4, \"b\"",
            ),
        ] {
            let text = format!("{found:?}");
            let (action, message) = match open(found, &node, Path::new("/data/nodes/a")) {
                OpenStep::Begin => ("begin", String::new()),
                OpenStep::SetAside(message) => ("quarantine", message),
                OpenStep::Refuse(obstacle) => ("refuse", obstacle.why),
                OpenStep::AskFate(()) => ("query", String::new()),
            };
            assert_eq!(action, expected, "{text}");
            assert!(message.contains(reason), "{text}: {message}");
        }
    }
}
