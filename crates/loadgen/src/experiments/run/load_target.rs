//! An experiment's target frontends and credentials, and the load plans built from them.

use std::time::Duration;

use crate::plan::{Arrivals, Distribution, MAX_KEYS, Options, Plan};
use gcache_runtime::security::ClientCredentials;

/// The request timeout, which exceeds any load, failover and frontend deadline.
pub(super) const TIMEOUT: Duration = Duration::from_secs(12);

/// The default Zipf exponent, which is typical of cache workloads.
pub(super) const SKEW: f64 = 0.99;

/// The duration of an open-ended load, which exceeds that of any experiment.
const MAX_DURATION: Duration = Duration::from_hours(12);

/// The target of an experiment's requests.
#[derive(Clone, Debug)]
pub struct LoadTarget {
    /// Base URLs of frontends.
    pub urls: Vec<String>,
    /// The client's token and TLS configuration.
    pub visitor: ClientCredentials,
    /// An existing group to use if the scenario's groups could not be created.
    pub group: Option<String>,
    /// The key template, in which `{}` stands for the index.
    pub key_format: String,
}

/// The parameters of a constant-rate load.
pub(super) struct Steady {
    pub(super) rate: f64,
    pub(super) keys: u64,
    /// The exponent of Zipf's law.
    pub(super) skew: f64,
    /// The duration; `None` runs until stopped.
    pub(super) seconds: Option<u64>,
    /// The unmeasured time before `seconds`.
    pub(super) warmup: Duration,
}

impl LoadTarget {
    /// A plan that supplies the routes and key format for waves of callers.
    pub(super) fn plan(&self, group: &str) -> anyhow::Result<Plan> {
        Ok(Plan::new(self.options(group, MAX_KEYS))?)
    }

    /// An open-loop plan with Poisson arrivals.
    pub(super) fn steady(&self, group: &str, load: &Steady) -> anyhow::Result<Plan> {
        Ok(Plan::new(Options {
            rate_per_second: Some(load.rate),
            arrivals: Some(Arrivals::Poisson),
            distribution: Distribution::Zipf(load.skew),
            duration: load.seconds.map_or(MAX_DURATION, Duration::from_secs),
            warmup: load.warmup,
            ..self.options(group, load.keys)
        })?)
    }

    /// An open-ended plan in which each connection sends its next request when it has a response.
    pub(super) fn closed_loop(
        &self,
        group: &str,
        keys: u64,
        connections: usize,
    ) -> anyhow::Result<Plan> {
        Ok(Plan::new(Options {
            connections: Some(connections),
            ..self.options(group, keys)
        })?)
    }

    /// A copy that uses uncached keys; `None` for an existing group, whose keys are fixed.
    pub(super) fn with_cold_keys(&self) -> Option<Self> {
        self.group.is_none().then(|| Self {
            // A timestamp prefix makes the keys longer than all others, and unique to this second.
            key_format: format!("{}{{}}", gcache_runtime::clock::unix_ms() / 1_000),
            ..self.clone()
        })
    }

    fn options(&self, group: &str, keys: u64) -> Options {
        Options {
            urls: self.urls.clone(),
            group: self.group.clone().unwrap_or_else(|| group.to_owned()),
            keys,
            key_format: self.key_format.clone(),
            distribution: Distribution::Zipf(SKEW),
            rate_per_second: None,
            arrivals: None,
            max_connections: None,
            connections: None,
            duration: MAX_DURATION,
            warmup: Duration::ZERO,
            timeout: TIMEOUT,
            seed: 1,
            verifies: false,
        }
    }
}
