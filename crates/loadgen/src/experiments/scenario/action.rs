//! Fault injection and scaling actions, and their syntax in scenario files. Pure.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, de};

/// An action that a driver performs on a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Scales to this number of nodes.
    Nodes(u32),
    /// Scales to this number of frontends.
    Frontends(u32),
    /// Resizes all nodes in a rolling update, to these CPU units (1024 per core) and MiB of memory.
    Size(u32, u32),
    /// Kills a Raft follower.
    KillFollower,
    /// Kills the Raft leader.
    KillLeader,
    /// Kills every process in one zone.
    LoseZone,
    /// Drops all traffic between one zone and the others.
    CutZone,
    /// Drops traffic from one zone to the others.
    MuteZone,
    /// Suspends the leader's process, leaving its connections open.
    FreezeLeader,
    /// Undoes all reversible faults: restores zones, heals network partitions and resumes suspended nodes.
    Restore,
    /// Interrupts two Spot tasks.
    Spot,
    /// Replaces all nodes in a rolling update.
    Roll,
    /// [`ZoneFault::Isolate`] in a zone without the primary database.
    IsolateZone,
    /// A fault in the primary database's zone, which starts a database failover.
    PrimaryZone(ZoneFault),
    /// Changes nothing, and lasts until the database failover is complete.
    AwaitFailover,
}

/// How a zone fails. A load balancer node in the zone fails with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ZoneFault {
    /// Every process in the zone is killed.
    Lose,
    /// Traffic to and from the other zones is dropped.
    Cut,
    /// Traffic to the other zones is dropped.
    Mute,
    /// All traffic is dropped silently, including that of the load balancer and of the experiment.
    Isolate,
}

/// The names of the actions without arguments.
const ACTIONS: [(&str, Action); 15] = [
    ("kill-follower", Action::KillFollower),
    ("kill-leader", Action::KillLeader),
    ("lose-zone", Action::LoseZone),
    ("cut-zone", Action::CutZone),
    ("mute-zone", Action::MuteZone),
    ("freeze-leader", Action::FreezeLeader),
    ("restore", Action::Restore),
    ("spot", Action::Spot),
    ("roll", Action::Roll),
    ("isolate-zone", Action::IsolateZone),
    ("lose-primary-zone", Action::PrimaryZone(ZoneFault::Lose)),
    ("cut-primary-zone", Action::PrimaryZone(ZoneFault::Cut)),
    ("mute-primary-zone", Action::PrimaryZone(ZoneFault::Mute)),
    (
        "isolate-primary-zone",
        Action::PrimaryZone(ZoneFault::Isolate),
    ),
    ("await-failover", Action::AwaitFailover),
];

/// The syntax of the actions with arguments.
const NUMBERED: &str = "nodes N, frontends N, size UNITS MIB";

impl Action {
    /// Whether the action requires an existing node as its target.
    #[must_use]
    pub(crate) fn is_for_nodes(self) -> bool {
        !matches!(
            self,
            Self::Nodes(_) | Self::Frontends(_) | Self::Restore | Self::AwaitFailover
        )
    }

    /// Whether only a phase can perform the action, and not a wave or a stage.
    pub(crate) fn is_for_phases(self) -> bool {
        matches!(
            self,
            Self::IsolateZone | Self::PrimaryZone(_) | Self::AwaitFailover
        )
    }

    pub(crate) fn zone_fault(self) -> Option<ZoneFault> {
        match self {
            Self::LoseZone => Some(ZoneFault::Lose),
            Self::CutZone => Some(ZoneFault::Cut),
            Self::MuteZone => Some(ZoneFault::Mute),
            Self::IsolateZone => Some(ZoneFault::Isolate),
            Self::PrimaryZone(fault) => Some(fault),
            _ => None,
        }
    }

    /// The simplest action with the same effect on the cluster's membership; `None` if there is no effect.
    pub(crate) fn equivalent(self) -> Option<Self> {
        match self {
            Self::PrimaryZone(ZoneFault::Lose) => Some(Self::LoseZone),
            Self::IsolateZone | Self::PrimaryZone(_) => Some(Self::CutZone),
            Self::AwaitFailover => None,
            other => Some(other),
        }
    }

    fn numbered(text: &str) -> Option<Self> {
        let words: Vec<&str> = text.split(' ').collect();
        match words[..] {
            ["nodes", count] => Some(Self::Nodes(count.parse().ok()?)),
            ["frontends", count] => Some(Self::Frontends(count.parse().ok()?)),
            ["size", cpu, memory] => Some(Self::Size(cpu.parse().ok()?, memory.parse().ok()?)),
            _ => None,
        }
    }
}

impl FromStr for Action {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let named = ACTIONS.iter().find(|(name, _)| *name == text);
        let found = named
            .map(|(_, action)| *action)
            .or_else(|| Self::numbered(text));
        found.ok_or_else(|| {
            let names: Vec<_> = ACTIONS.iter().map(|(name, _)| *name).collect();
            format!(
                "unknown action {text:?}; expected {NUMBERED}, {}",
                names.join(", ")
            )
        })
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nodes(count) => write!(f, "nodes {count}"),
            Self::Frontends(count) => write!(f, "frontends {count}"),
            Self::Size(cpu, memory) => write!(f, "size {cpu} {memory}"),
            _ => {
                let found = ACTIONS.iter().find(|(_, action)| action == self);
                f.write_str(found.map_or("", |(name, _)| name))
            }
        }
    }
}

impl<'de> Deserialize<'de> for Action {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_action_round_trips() {
        let numbered = [
            Action::Nodes(12),
            Action::Frontends(10),
            Action::Size(4096, 8192),
        ];
        let named = ACTIONS.iter().map(|(_, action)| *action);
        for action in named.chain(numbered) {
            assert_eq!(action.to_string().parse(), Ok(action));
        }
        for invalid in ["", "nodes", "nodes -1", "size 1", "restore 1"] {
            assert!(invalid.parse::<Action>().is_err(), "{invalid}");
        }
    }
}
