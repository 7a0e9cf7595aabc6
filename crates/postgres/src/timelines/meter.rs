//! Counts an origin's own queries for `gcache group report`, and times its loads.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use gcache_runtime::clock::Clock;
use gcache_sql::usage::Tally;
use gcache_sql::usage::costs::{CostEstimator, Load};
use gcache_types::ids::GroupId;

/// A [`CostEstimator`] with a clock. Clones share it.
#[derive(Clone, Debug)]
pub struct Meter {
    estimator: Arc<Mutex<CostEstimator>>,
    clock: Clock,
}

fn as_micros(elapsed: Duration) -> u64 {
    u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX)
}

impl Meter {
    pub(crate) fn new() -> Self {
        Self {
            estimator: Arc::default(),
            clock: Clock::start(),
        }
    }

    pub(crate) fn add_own(&self, hash: u64, count: u64, elapsed: Duration) {
        let (micros, now) = (as_micros(elapsed), self.clock.now());
        self.estimator
            .lock()
            .add_own(hash, Tally { count, micros }, now);
    }

    pub(crate) fn add_load(&self, load: &Load<'_>, elapsed: Duration) {
        let (micros, now) = (as_micros(elapsed), self.clock.now());
        self.estimator.lock().add_load(load, micros, now);
    }

    pub fn add_check(&self) {
        self.estimator.lock().add_check(self.clock.now());
    }

    /// Zero until it has been measured.
    pub fn round_trip(&self) -> Duration {
        Duration::from_micros(self.estimator.lock().round_trip().unwrap_or_default())
    }

    pub fn statement_cost(&self, group: GroupId, name: &str) -> Option<u64> {
        self.estimator.lock().statement_cost(group, name)
    }

    pub fn own_queries(&self, minutes: u64) -> u64 {
        self.estimator.lock().own_queries(minutes, self.clock.now())
    }
}
