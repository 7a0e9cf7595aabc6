//! The sections of a scenario file that the public and the internal types share. Pure.

use serde::{Deserialize, Serialize};

use super::action::Action;
use crate::config::Prices;

/// A size of the cluster.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Stage {
    /// In words, for people.
    pub what: String,
    /// What makes the cluster so.
    #[serde(default, rename = "do")]
    pub actions: Vec<Action>,
    /// Its processors, in some unit that all stages share.
    #[serde(default = "one")]
    pub power: f64,
    /// Whether `--quick` leaves it out.
    #[serde(default)]
    pub is_long: bool,
}

fn one() -> f64 {
    1.0
}

/// What clients ask for, again and again.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Workload {
    /// In words, for people.
    pub what: String,
    /// The group, of those of the scenario.
    pub group: String,
    /// Requests per second.
    pub rate: f64,
    /// How many keys there are to ask for.
    pub keys: u64,
    /// How much more often the first ones are asked for: the exponent of Zipf's law.
    pub skew: f64,
    /// So long they are asked for before it counts, and then again so long.
    #[serde(deserialize_with = "super::durations::seconds")]
    pub seconds: u64,
}

/// For whom costs are told.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Price {
    /// Requests per second.
    pub rate: f64,
    /// Cores of a node.
    pub cores: f64,
    /// Its memory, in GiB.
    pub gib: f64,
}

impl Default for Price {
    fn default() -> Self {
        Self {
            rate: 10_000.0,
            cores: 1.0,
            gib: 2.0,
        }
    }
}

impl Price {
    /// US dollars an hour for so many nodes, and for the database, which is asked for so many keys a request.
    #[must_use]
    pub fn hourly(&self, nodes: usize, loads: f64) -> f64 {
        let prices = Prices::ours();
        prices.nodes(nodes, self.cores, self.gib) + prices.loads(loads * self.rate)
    }
}

/// So many callers ask at once, in turn for one of so many keys.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Wave {
    /// In words, for people.
    pub what: String,
    /// How many.
    pub callers: usize,
    /// For how many keys.
    pub keys: u64,
    /// What the cache has of these keys.
    #[serde(default)]
    pub state: Keys,
    /// The group, of those of the scenario; else the first.
    pub group: Option<String>,
    /// What is done to the cluster while they wait, this many milliseconds after they have asked.
    #[serde(rename = "do")]
    pub action: Option<Action>,
    /// See `do`.
    #[serde(default, deserialize_with = "super::durations::millis")]
    pub after_ms: u64,
    /// Whether no value can come.
    #[serde(default)]
    pub fails: bool,
    /// So many times, each time for other keys.
    #[serde(default = "once")]
    pub times: u64,
    /// So many times with `--quick`, which may be 0.
    pub quick_times: Option<u64>,
}

fn once() -> u64 {
    1
}

/// What the cache has of the keys that are asked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Keys {
    /// Nothing: nobody has asked for them yet.
    #[default]
    Cold,
    /// Nothing any more: they have just been deleted.
    Deleted,
    /// A value that is due for a refresh.
    Expired,
}

/// Whose claim it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Whose {
    /// As it was claimed first.
    Literal,
    /// Ours, which is stricter.
    Stricter,
}
