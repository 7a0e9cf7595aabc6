//! Reports why this node is not `up`, through the process log (once per reason), a metric and `/readyz`.
//!
//! The kinds are defined in [`gcache_core::membership::obstacle`].

use std::collections::VecDeque;

use metrics::Gauge;
use parking_lot::Mutex;

use gcache_core::membership::Reason;
use gcache_core::membership::obstacle::{Kind, Obstacle};
use gcache_runtime::metrics::Registry;

/// Maximum reasons stored for deduplication, so that alternating reasons are each logged once.
const MAX_LOGGED: usize = 32;

/// The problems that have prevented this node from joining.
#[derive(Debug)]
pub(crate) struct Obstacles {
    history: Mutex<History>,
    gauges: Vec<(Kind, Gauge)>,
}

#[derive(Debug, Default)]
struct History {
    latest: Option<Reason>,
    /// Oldest first.
    logged: VecDeque<Reason>,
}

impl Obstacles {
    pub(crate) fn register(registry: &Registry) -> Self {
        let gauge = |(kind, label)| {
            let gauge = registry.gauge("gcache_node_obstacle_info", &[("reason", label)]);
            gauge.set(0.0);
            (kind, gauge)
        };
        Self {
            history: Mutex::default(),
            gauges: Kind::ALL.into_iter().map(gauge).collect(),
        }
    }

    /// Records a problem, and logs it if it is new.
    pub(crate) fn record(&self, Obstacle { kind, why: reason }: Obstacle) {
        for (other, gauge) in &self.gauges {
            gauge.set(f64::from(u8::from(*other == kind)));
        }
        let mut history = self.history.lock();
        if !history.logged.contains(&reason) {
            tracing::warn!(
                reason = kind.label(),
                why = reason,
                "not admitted to the cluster"
            );
            if history.logged.len() == MAX_LOGGED {
                history.logged.pop_front();
            }
            history.logged.push_back(reason.clone());
        }
        history.latest = Some(reason);
    }

    /// Clears all recorded problems.
    pub(crate) fn clear(&self) {
        for (_, gauge) in &self.gauges {
            gauge.set(0.0);
        }
        *self.history.lock() = History::default();
    }

    /// The most recent problem, if any.
    pub(crate) fn latest(&self) -> Option<Reason> {
        self.history.lock().latest.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_obstacle_is_shown_until_it_is_resolved() {
        let registry = Registry::new();
        let obstacles = Obstacles::register(&registry);
        let assert_gauge = |label: &str, value: u8| {
            let line = format!("gcache_node_obstacle_info{{reason=\"{label}\"}} {value}\n");
            assert!(registry.render().contains(&line), "{line}");
        };
        assert_gauge("full", 0);
        obstacles.record(Obstacle::new(Kind::Full, "full"));
        obstacles.record(Obstacle::new(Kind::TooOld, "old"));
        assert_eq!(obstacles.latest().as_deref(), Some("old"));
        assert_gauge("full", 0);
        assert_gauge("too_old", 1);
        obstacles.clear();
        assert_eq!(obstacles.latest(), None);
        assert_gauge("too_old", 0);
    }
}
