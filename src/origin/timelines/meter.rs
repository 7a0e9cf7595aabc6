//! Counts an origin's own queries for `gcache group report`, and times its loads.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::clock::Clock;
use crate::ids::GroupId;
use crate::statements::usage::Tally;
use crate::statements::usage::costs::{CostEstimator, Load};

/// A [`CostEstimator`] with a clock. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Meter {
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

    pub(crate) fn add_check(&self) {
        self.estimator.lock().add_check(self.clock.now());
    }

    /// Zero until it has been measured.
    pub(crate) fn round_trip(&self) -> Duration {
        Duration::from_micros(self.estimator.lock().round_trip().unwrap_or_default())
    }

    pub(crate) fn statement_cost(&self, group: GroupId, name: &str) -> Option<u64> {
        self.estimator.lock().statement_cost(group, name)
    }

    pub(crate) fn own_queries(&self, minutes: u64) -> u64 {
        self.estimator.lock().own_queries(minutes, self.clock.now())
    }
}
