//! The reasons why a node is not up, each with a category and a message. Pure.
//!
//! `node::member` records them, and `readiness` reports the latest. A node that rejects another sends the category's
//! label with the rejection.

use std::fmt;

use super::Reason;
use super::obsolete_log::ObsoleteReason;
use crate::topology::commands::refusal::Refusal;
use gcache_types::ids::ClusterId;

/// Maximum number of seeds listed in a message.
const MAX_LISTED: usize = 8;

/// The category of an obstacle, used as a metric label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    /// No cluster is known, and this node may not currently bootstrap one.
    NotFounded,
    /// No seed responds.
    SilentSeeds,
    /// Members respond, but no leader is reachable through them.
    NoLeader,
    /// The join was accepted, but the members cannot reach this node's Raft port.
    NoRoute,
    /// The node's executable is too old for the cluster version.
    TooOld,
    /// The node's configuration names another cluster.
    OtherName,
    /// The node's data directory and the seeds belong to different clusters.
    OtherCluster,
    /// Another member that is not down has the same name.
    NameTaken,
    /// The member limit or the origin connection limit is reached.
    Full,
    /// The node was removed or replaced by another member.
    Removed,
    /// A later incarnation of the member exists, so this data directory is an outdated copy.
    StaleCopy,
    /// The data directory belongs to another member or is inaccessible.
    Directory,
    /// A cluster-wide setting has a different value on this node.
    OtherSettings,
    /// The node is refused for another reason.
    Refused,
}

impl Kind {
    /// Every kind with its label.
    pub const ALL: [(Self, &'static str); 14] = [
        (Self::NotFounded, "not_founded"),
        (Self::SilentSeeds, "silent_seeds"),
        (Self::NoLeader, "no_leader"),
        (Self::NoRoute, "no_route"),
        (Self::TooOld, "too_old"),
        (Self::OtherName, "other_name"),
        (Self::OtherCluster, "other_cluster"),
        (Self::NameTaken, "name_taken"),
        (Self::Full, "full"),
        (Self::Removed, "removed"),
        (Self::StaleCopy, "stale_copy"),
        (Self::Directory, "directory"),
        (Self::OtherSettings, "other_settings"),
        (Self::Refused, "refused"),
    ];

    /// The label used on the wire and in metrics.
    #[must_use]
    pub fn label(self) -> &'static str {
        let labels = Self::ALL.iter();
        let mut matching = labels.filter(|(kind, _)| *kind == self);
        matching.next().map_or("refused", |(_, label)| label)
    }

    /// Parses a label. A missing or unknown label, as from another release, becomes [`Refused`](Self::Refused).
    #[must_use]
    pub fn of_label(text: &str) -> Self {
        let mut kinds = Self::ALL.iter().filter(|(_, label)| *label == text);
        kinds.next().map_or(Self::Refused, |(kind, _)| *kind)
    }
}

impl From<&Refusal> for Kind {
    fn from(refusal: &Refusal) -> Self {
        match refusal {
            Refusal::TooOld { .. } => Self::TooOld,
            Refusal::OtherName { .. } => Self::OtherName,
            Refusal::NameTaken { .. } => Self::NameTaken,
            Refusal::TooManyMembers => Self::Full,
            Refusal::Removed(_) | Refusal::UnknownMember(_) | Refusal::Replaced { .. } => {
                Self::Removed
            }
            Refusal::OtherIncarnation { .. } => Self::StaleCopy,
            Refusal::Renamed { .. } => Self::Directory,
            Refusal::SettingDiffers { .. } => Self::OtherSettings,
            _ => Self::Refused,
        }
    }
}

impl From<&ObsoleteReason> for Obstacle {
    /// The node's Raft log is obsolete, so it rejoins as a new member.
    fn from(fate: &ObsoleteReason) -> Self {
        let kind = match fate {
            ObsoleteReason::Superseded { .. } => Kind::OtherCluster,
            ObsoleteReason::Removed(_) => Kind::Removed,
            ObsoleteReason::Stale { .. } => Kind::StaleCopy,
        };
        Self::new(
            kind,
            format!("{fate}: this node quarantines its Raft log and rejoins as a new member"),
        )
    }
}

/// A reason why a node is not up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obstacle {
    /// The category.
    pub kind: Kind,
    /// The message for the operator.
    pub why: Reason,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.why)
    }
}

impl Obstacle {
    /// Creates an obstacle.
    #[must_use]
    pub fn new(kind: Kind, reason: impl Into<Reason>) -> Self {
        let reason = reason.into();
        Self { kind, why: reason }
    }

    /// The node may not bootstrap a cluster, for the given `reason`. `responded` counts the responses from the
    /// `queried` seeds.
    #[must_use]
    pub fn before_founding(reason: Reason, queried: &[String], responded: usize) -> Self {
        if queried.is_empty() || responded > 0 {
            return Self::new(Kind::NotFounded, reason);
        }
        let seeds = listed(queried);
        Self::new(
            Kind::SilentSeeds,
            format!("{reason}; no response from {seeds}"),
        )
    }

    /// A request to join `cluster` was neither accepted nor rejected. `responded` counts the responses from the
    /// `queried` seeds.
    #[must_use]
    pub fn before_entering(cluster: ClusterId, queried: &[String], responded: usize) -> Self {
        let seeds = listed(queried);
        match responded {
            0 => Self::new(
                Kind::SilentSeeds,
                format!(
                    "the data directory belongs to cluster {cluster}, and no seed responds: {seeds}"
                ),
            ),
            _ => Self::new(
                Kind::NoLeader,
                format!("no leader of cluster {cluster} is reachable through {seeds}"),
            ),
        }
    }

    /// A seed rejected this node because their cluster names differ. `reason` includes the seed's address and both
    /// names.
    #[must_use]
    pub fn of_other_name(reason: impl fmt::Display) -> Self {
        Self::new(Kind::OtherName, reason.to_string())
    }

    /// The join was accepted, but the member's Raft log does not show it as up. `address` is its Raft address.
    #[must_use]
    pub fn of_silent_log(address: &str, knows_leader: bool) -> Self {
        if knows_leader {
            Self::new(
                Kind::NoLeader,
                "this node's incarnation is not committed yet",
            )
        } else {
            Self::new(
                Kind::NoRoute,
                format!(
                    "no contact with a leader: the other members must be able to reach {address}"
                ),
            )
        }
    }

    /// The leader reaches this member, but does not mark it as up. `address` is the leader's Raft address.
    pub fn of_unreachable_leader(address: &str) -> Self {
        Self::new(
            Kind::NoLeader,
            format!(
                "the leader has not confirmed this node yet: this node must be able to reach the leader's Raft \
                 address {address}"
            ),
        )
    }

    /// The node has no state, and must not create a cluster, because member `name` of `cluster` is running.
    pub fn of_running_member(name: &str, cluster: ClusterId) -> Self {
        Self::new(
            Kind::NoLeader,
            format!(
                "{name} still runs cluster {cluster}, which has no leader to admit this node: start its other voters \
                 or, if they are lost, use gcache cluster recover"
            ),
        )
    }

    /// The node is a member, but the others hold all `connections` allowed to the origin.
    #[must_use]
    pub fn of_no_share(connections: u32) -> Self {
        Self::new(
            Kind::Full,
            format!(
                "the other members hold all {connections} origin connections: raise the limit with gcache \
                 settings set {}",
                crate::topology::model::connections::NAME
            ),
        )
    }
}

/// Formats a list of seeds, truncating a long one.
#[must_use]
pub fn listed(seeds: &[String]) -> String {
    let shown = seeds.iter().take(MAX_LISTED);
    let mut text = shown.map(String::as_str).collect::<Vec<_>>().join(", ");
    match seeds.len() {
        0 => text.push_str("(no seed has an address)"),
        more if more > MAX_LISTED => {
            text.push_str(&format!(" and {} more", more - MAX_LISTED));
        }
        _ => {}
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use gcache_types::ids::{Incarnation, NodeId};

    #[test]
    fn each_kind_has_its_own_label_and_an_unknown_one_is_a_refusal() {
        for (kind, label) in Kind::ALL {
            assert_eq!((kind.label(), Kind::of_label(label)), (label, kind));
        }
        for text in ["", "of a later version"] {
            assert_eq!(Kind::of_label(text), Kind::Refused);
        }
    }

    #[test]
    fn a_leaders_refusal_is_classified_by_kind() {
        let (id, by) = (NodeId(4), NodeId(5));
        let name: std::sync::Arc<str> = "a".into();
        let text = || String::new();
        for (refusal, kind) in [
            (Refusal::TooOld { ours: 3, theirs: 2 }, Kind::TooOld),
            (Refusal::NameTaken { name, holder: id }, Kind::NameTaken),
            (Refusal::TooManyMembers, Kind::Full),
            (Refusal::Removed(id), Kind::Removed),
            (Refusal::Replaced { id, by }, Kind::Removed),
            (
                Refusal::OtherIncarnation {
                    id,
                    known: Incarnation(3),
                    found: Incarnation(2),
                },
                Kind::StaleCopy,
            ),
            (
                Refusal::SettingDiffers {
                    setting: "partitions",
                    ours: text(),
                    theirs: text(),
                },
                Kind::OtherSettings,
            ),
            (Refusal::BadWeight(0), Kind::Refused),
        ] {
            assert_eq!(Kind::from(&refusal), kind, "{refusal}");
        }
    }

    #[test]
    fn unresponsive_seeds_are_listed() {
        let seeds: Vec<String> = (1..=10).map(|seed| format!("n{seed}:8001")).collect();
        let single_seed = &seeds[..1];
        let (no_response, one_response) = (0, 1);
        let bootstrap_obstacle = |queried, responded| {
            let obstacle = Obstacle::before_founding("alone".into(), queried, responded);
            (obstacle.kind, obstacle.why)
        };
        assert_eq!(
            bootstrap_obstacle(&[], no_response),
            (Kind::NotFounded, "alone".into())
        );
        assert_eq!(
            bootstrap_obstacle(single_seed, one_response),
            (Kind::NotFounded, "alone".into())
        );
        let silent = "alone; no response from n1:8001".into();
        assert_eq!(
            bootstrap_obstacle(single_seed, no_response),
            (Kind::SilentSeeds, silent)
        );
        let join_obstacle = |responded| Obstacle::before_entering(ClusterId(1), &seeds, responded);
        assert_eq!(join_obstacle(one_response).kind, Kind::NoLeader);
        let silent = join_obstacle(no_response);
        assert_eq!(silent.kind, Kind::SilentSeeds);
        assert!(silent.why.ends_with("n8:8001 and 2 more"), "{silent}");
    }
}
