//! The sections of a scenario file that the public and the internal types share. Pure.

use serde::{Deserialize, Serialize};

use super::action::Action;
use gcache_runtime::config::Prices;

/// A cluster size to measure.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Stage {
    /// The description in reports.
    pub what: String,
    /// The actions that bring the cluster to this size.
    #[serde(default, rename = "do")]
    pub actions: Vec<Action>,
    /// The cluster's CPU capacity, in a unit common to all stages.
    #[serde(default = "one")]
    pub power: f64,
    /// Whether `--quick` omits the stage.
    #[serde(default)]
    pub is_long: bool,
}

fn one() -> f64 {
    1.0
}

/// A request pattern that is measured in each stage.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Workload {
    /// The description in reports.
    pub what: String,
    /// One of the scenario's groups.
    pub group: String,
    /// Requests per second.
    pub rate: f64,
    /// The size of the key space.
    pub keys: u64,
    /// The Zipf exponent of key popularity.
    pub skew: f64,
    /// The duration of the warm-up, and also of the measurement that follows it.
    #[serde(deserialize_with = "super::durations::seconds")]
    pub seconds: u64,
}

/// The deployment that cost estimates assume.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Price {
    /// Requests per second.
    pub rate: f64,
    /// Cores per node.
    pub cores: f64,
    /// Memory per node, in GiB.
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
    /// The hourly cost in US dollars of `nodes` nodes and the database, at `loads` origin loads per request.
    #[must_use]
    pub(crate) fn hourly(&self, nodes: usize, loads: f64) -> f64 {
        let prices = Prices::ours();
        prices.nodes(nodes, self.cores, self.gib) + prices.loads(loads * self.rate)
    }
}

/// A burst of concurrent requests, distributed round-robin over a set of keys.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Wave {
    /// The description in reports.
    pub what: String,
    /// The number of concurrent callers.
    pub callers: usize,
    /// The number of distinct keys.
    pub keys: u64,
    /// The cache state of the keys before the wave.
    #[serde(default)]
    pub state: Keys,
    /// One of the scenario's groups. Defaults to the first.
    pub group: Option<String>,
    /// A fault to inject while the callers wait.
    #[serde(rename = "do")]
    pub action: Option<Action>,
    /// The delay from the start of the wave to the fault.
    #[serde(default, deserialize_with = "super::durations::millis")]
    pub after_ms: u64,
    /// Whether the origin query is expected to fail.
    #[serde(default)]
    pub fails: bool,
    /// The number of rounds, each with new keys.
    #[serde(default = "once")]
    pub times: u64,
    /// The number of rounds with `--quick`; 0 omits the wave.
    pub quick_times: Option<u64>,
}

fn once() -> u64 {
    1
}

/// The cache state of a wave's keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Keys {
    /// Never requested before.
    #[default]
    Cold,
    /// Cached, and then deleted.
    Deleted,
    /// Cached, but due for a refresh.
    Expired,
}

/// Whether a hypothesis is a requirement or a stretch target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HypothesisKind {
    /// A requirement, as originally stated.
    Literal,
    /// A stricter stretch target.
    Stricter,
}
