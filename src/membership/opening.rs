//! What becomes of the log that a node finds in its data directory. Pure.
//!
//! A log is run only by the member whose log it is, and only while its cluster still has that member. A log
//! that must not be used is set aside and never repaired; then the node looks again, finds none, and begins
//! as one that never had a log.

use std::path::Path;
use std::sync::Arc;

use super::Reason;
use crate::ids::{ClusterId, NodeId};
use crate::membership::obstacle::{Kind, Obstacle};
use crate::topology::commands::Joiner;

/// What a node finds where its log should be. `L` is the open log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found<L> {
    /// No log: nothing was founded or joined here.
    Nothing,
    /// What is there is not what was written.
    Corrupt(Reason),
    /// It cannot be opened, for a reason that says nothing against what is there: a later version wrote it,
    /// for example.
    Unusable(Reason),
    /// A log that can be run.
    Log(FoundLog<L>),
}

/// A log that can be run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundLog<L> {
    /// The log itself.
    pub log: L,
    /// Its cluster.
    pub cluster: ClusterId,
    /// The cluster that the data directory belongs to, after this log's was published there: a founder may
    /// have crashed before it could publish.
    pub latched: ClusterId,
    /// The member whose log it is.
    pub node: NodeId,
    /// That member's name in the log's state. A member that has no snapshot yet does not know it.
    pub name: Option<Arc<str>>,
    /// The name of the cluster in the log's state.
    pub cluster_name: Option<Arc<str>>,
}

/// What a node does about what it found. Only one that may run the log still has it open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Opening<L> {
    /// It founds a cluster or joins one: see [`super::joining`].
    Begin,
    /// It sets the directory aside for this reason, and looks again.
    SetAside(Reason),
    /// It touches nothing, and its control plane ends for this reason.
    Refuse(Obstacle),
    /// It asks the seeds for this member's [`Fate`](super::superseded::Fate). If that is none it runs the
    /// log; else it gives the directory to the fate's successor, sets the log aside, and looks again.
    AskFate(L),
}

/// Decides what this node, whose directory is `directory`, does about what it `found` there.
#[must_use]
pub fn open<L>(found: Found<L>, own: &Joiner, directory: &Path) -> Opening<L> {
    let refuse = |kind, reason: Reason| Opening::Refuse(Obstacle::new(kind, reason));
    match found {
        Found::Nothing => Opening::Begin,
        Found::Corrupt(reason) => Opening::SetAside(reason),
        Found::Unusable(reason) => refuse(Kind::Directory, reason),
        Found::Log(found) if found.cluster != found.latched => Opening::SetAside(format!(
            "the Raft log belongs to cluster {}, but the data directory belongs to another cluster",
            found.cluster
        )),
        // Of two nodes whose directories were swapped, each would act as the other, and peers would look for
        // it at the other's address.
        Found::Log(FoundLog {
            node,
            name: Some(other),
            ..
        }) if other != own.name => refuse(
            Kind::Directory,
            format!(
                "{} belongs to member {node}, \"{other}\", not to \"{}\": move the directories back to their \
                 original locations",
                directory.display(),
                own.name,
            ),
        ),
        // All other members would refuse it.
        Found::Log(FoundLog {
            cluster_name: Some(theirs),
            ..
        }) if Some(&theirs) != own.cluster_name.as_ref() => refuse(
            Kind::OtherName,
            format!(
                "{} contains a Raft log of cluster \"{theirs}\", but cluster.name is \"{}\": set it to \
                 \"{theirs}\", or use another data directory",
                directory.display(),
                own.cluster_name.as_deref().unwrap_or_default(),
            ),
        ),
        Found::Log(found) => Opening::AskFate(found.log),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::fixtures::named;

    #[test]
    fn only_an_intact_log_of_this_member_and_this_cluster_is_run() {
        let own = FoundLog {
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
        let with = |change: fn(&mut FoundLog<()>)| {
            let mut log = own.clone();
            change(&mut log);
            Found::Log(log)
        };
        let newer = "the snapshot cannot be used: version 9 is in use";
        let mine = with(|_| {});
        let young = with(|log| log.name = None);
        let swapped = with(|log| log.name = Some("b".into()));
        let foreign = with(|log| log.latched = ClusterId(2));
        let unnamed = with(|log| log.cluster_name = None);
        let renamed = with(|log| log.cluster_name = Some("west".into()));
        let both = with(|log| {
            log.latched = ClusterId(2);
            log.name = Some("b".into());
        });
        for (found, does, reason) in [
            (Found::Nothing, "begin", ""),
            (
                Found::Corrupt("a wrong sum".into()),
                "set aside",
                "a wrong sum",
            ),
            // After a rollback the log is sound.
            (Found::Unusable(newer.into()), "refuse", newer),
            (Found::Unusable("no space".into()), "refuse", "no space"),
            (mine, "ask", ""),
            (young, "ask", ""),
            (unnamed, "ask", ""),
            (
                renamed,
                "refuse",
                "contains a Raft log of cluster \"west\", but cluster.name is \"east\"",
            ),
            (foreign, "set aside", "belongs to another cluster"),
            (both, "set aside", "belongs to another cluster"),
            (
                swapped,
                "refuse",
                "/data/nodes/a belongs to member 4, \"b\"",
            ),
        ] {
            let text = format!("{found:?}");
            let (does_it, why) = match open(found, &node, Path::new("/data/nodes/a")) {
                Opening::Begin => ("begin", String::new()),
                Opening::SetAside(why) => ("set aside", why),
                Opening::Refuse(obstacle) => ("refuse", obstacle.why),
                Opening::AskFate(()) => ("ask", String::new()),
            };
            assert_eq!(does_it, does, "{text}");
            assert!(why.contains(reason), "{text}: {why}");
        }
    }
}
