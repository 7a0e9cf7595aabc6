//! Every action that a phase can perform: the public [`Action`]s and additional zone faults. Pure.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, de};

use super::action::Action;

/// The value of a phase's `do` key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Basic(Action),
    /// [`ZoneFault::Isolate`] in a zone without the primary database.
    IsolateZone,
    /// A fault in the primary database's zone, which starts a database failover.
    PrimaryZone(ZoneFault),
    /// Changes nothing, and lasts until the database failover is complete.
    AwaitFailover,
}

/// How a zone fails. A load balancer node in the zone fails with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ZoneFault {
    /// Every process in the zone is killed.
    Lose,
    /// Traffic to and from the other zones is dropped.
    Cut,
    /// Traffic to the other zones is dropped.
    Mute,
    /// All traffic is dropped silently, including that of the load balancer and of the experiment.
    Isolate,
}

const NAMED: [(&str, Operation); 6] = [
    ("isolate-zone", Operation::IsolateZone),
    ("lose-primary-zone", Operation::PrimaryZone(ZoneFault::Lose)),
    ("cut-primary-zone", Operation::PrimaryZone(ZoneFault::Cut)),
    ("mute-primary-zone", Operation::PrimaryZone(ZoneFault::Mute)),
    (
        "isolate-primary-zone",
        Operation::PrimaryZone(ZoneFault::Isolate),
    ),
    ("await-failover", Operation::AwaitFailover),
];

impl Operation {
    pub(crate) fn zone_fault(self) -> Option<ZoneFault> {
        match self {
            Self::Basic(Action::LoseZone) => Some(ZoneFault::Lose),
            Self::Basic(Action::CutZone) => Some(ZoneFault::Cut),
            Self::Basic(Action::MuteZone) => Some(ZoneFault::Mute),
            Self::IsolateZone => Some(ZoneFault::Isolate),
            Self::PrimaryZone(fault) => Some(fault),
            Self::Basic(_) | Self::AwaitFailover => None,
        }
    }

    /// The action with the same effect on the cluster's membership; `None` if there is no effect.
    pub(crate) fn equivalent(self) -> Option<Action> {
        match self {
            Self::Basic(action) => Some(action),
            Self::PrimaryZone(ZoneFault::Lose) => Some(Action::LoseZone),
            Self::IsolateZone | Self::PrimaryZone(_) => Some(Action::CutZone),
            Self::AwaitFailover => None,
        }
    }
}

impl From<Action> for Operation {
    fn from(action: Action) -> Self {
        Self::Basic(action)
    }
}

impl FromStr for Operation {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some((_, operation)) = NAMED.iter().find(|(name, _)| *name == text) {
            return Ok(*operation);
        }
        let others = NAMED.map(|(name, _)| name).join(", ");
        let action = text
            .parse()
            .map_err(|expected| format!("{expected}, {others}"));
        action.map(Self::Basic)
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Self::Basic(action) = self {
            return action.fmt(f);
        }
        let found = NAMED.iter().find(|(_, operation)| operation == self);
        f.write_str(found.map_or("", |(name, _)| name))
    }
}

impl<'de> Deserialize<'de> for Operation {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_round_trips() {
        for name in NAMED
            .map(|(name, _)| name)
            .into_iter()
            .chain(["cut-zone", "nodes 4"])
        {
            assert_eq!(name.parse::<Operation>().unwrap().to_string(), name);
        }
    }
}
