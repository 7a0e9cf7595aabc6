//! Keeps the usage that frontends forward for statement groups, in memory, and exports its metrics.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use metrics::Gauge;
use parking_lot::Mutex;

use gcache_core::topology::view::View;
use gcache_runtime::clock::Clock;
use gcache_runtime::metrics::{Registry, SecondsTotal};
use gcache_sql::usage::Usage;
use gcache_sql::usage::ledger::{Ledger, Totals};
use gcache_types::ids::{GroupId, Millis};

/// The ledgers of all groups. Clones share them.
#[derive(Clone)]
pub(super) struct Ledgers {
    groups: Arc<Mutex<HashMap<GroupId, GroupLedger>>>,
    clock: Clock,
    registry: Registry,
}

struct GroupLedger {
    ledger: Ledger,
    first_report_at: Millis,
    /// In the order of [`Totals`].
    seconds: [SecondsTotal; 2],
    unmatched_rise: Gauge,
}

impl Drop for GroupLedger {
    fn drop(&mut self) {
        self.unmatched_rise.set(0.0);
    }
}

impl Ledgers {
    pub(super) fn new(clock: Clock, registry: &Registry) -> Self {
        let groups = Arc::<Mutex<HashMap<GroupId, GroupLedger>>>::default();
        let scraped = Arc::downgrade(&groups);
        registry.on_scrape(move || {
            let Some(groups) = scraped.upgrade() else {
                return false;
            };
            for group in groups.lock().values_mut() {
                group.ledger.expire(clock.now());
                let Totals { spent, tokens } = group.ledger.totals;
                for (counter, micros) in group.seconds.iter().zip([spent, tokens]) {
                    counter.absolute(Duration::from_micros(micros));
                }
                group
                    .unmatched_rise
                    .set(group.ledger.unmatched_rise(clock.now()));
            }
            true
        });
        Self {
            groups,
            clock,
            registry: registry.clone(),
        }
    }

    /// Ignores a group that `view` lacks, and forgets those that have been removed.
    pub(super) fn add(&self, view: &View, id: GroupId, usage: Usage) {
        let mut groups = self.groups.lock();
        groups.retain(|id, _| view.cache_group(*id).is_some());
        let Some(group) = view.cache_group(id) else {
            return;
        };
        let (registry, label) = (&self.registry, ("group", &*group.name));
        let register = || GroupLedger {
            ledger: Ledger::default(),
            first_report_at: self.clock.now(),
            seconds: ["spent", "tokens"].map(|kind| {
                registry.seconds_total(
                    "gcache_node_application_seconds_total",
                    &[label, ("kind", kind)],
                )
            }),
            unmatched_rise: registry.gauge("gcache_node_unmatched_rise_ratio", &[label]),
        };
        groups
            .entry(id)
            .or_insert_with(register)
            .ledger
            .add(usage, self.clock.now());
    }

    /// The time since the group's first report to this node.
    pub(super) fn age_ms(&self, id: GroupId) -> Option<u64> {
        let first_report_at = self.groups.lock().get(&id)?.first_report_at;
        Some(self.clock.now().0.saturating_sub(first_report_at.0))
    }

    pub(super) fn get(&self, id: GroupId, minutes: u64) -> Usage {
        let groups = self.groups.lock();
        groups
            .get(&id)
            .map(|it| it.ledger.usage(minutes, self.clock.now()))
            .unwrap_or_default()
    }
}
