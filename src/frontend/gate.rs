//! Load shedding: limits a frontend's in-flight lookups, and estimates `Retry-After` for rejected requests.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use metrics::Counter;
use parking_lot::Mutex;

use super::request::RouteError;
use super::response_budget::{Reservation, ResponseBudget};
use crate::ids::GroupId;
use crate::metrics::{ByGroup, Registry};
use crate::overload::shares::{self, Bounds, Full, Permits, Place};
use crate::topology::model::group::CacheGroup;

const MAX_RETRY_AFTER: Duration = Duration::from_secs(30);

/// The inverse weight of a new sample in the moving average of load latency. The average adapts within about eight
/// loads, and smooths out single outliers.
const WEIGHT: u32 = 8;

/// The concurrency and memory limits. Shared by all requests of a frontend.
pub(super) struct Gate {
    permits: shares::Gate,
    response_budget: ResponseBudget,
    /// The moving average of each group's load latency. Only groups from the topology get an entry.
    load_times: Mutex<HashMap<GroupId, Duration>>,
    /// The moving average of each group's value size in multi-gets.
    sizes: Mutex<HashMap<GroupId, u64>>,
    registry: Registry,
    refused: ByGroup<[Counter; LIMITS.len()]>,
}

/// The settings whose limits can reject a lookup.
const LIMITS: [&str; 5] = [
    "frontend.max_waiting",
    "frontend.max_waiting_per_group",
    "pipeline.max_in_flight",
    "pipeline.max_in_flight_per_group",
    "frontend.max_unread",
];

impl Gate {
    pub(super) fn new(
        limits: Bounds,
        response_budget: ResponseBudget,
        registry: &Registry,
    ) -> Self {
        Self {
            permits: shares::Gate::new(limits),
            response_budget,
            load_times: Mutex::default(),
            sizes: Mutex::default(),
            registry: registry.clone(),
            refused: ByGroup::default(),
        }
    }

    /// Acquires a permit for a lookup in `group`. Otherwise counts the refusal, and returns the limit that was reached.
    pub(super) fn acquire(&self, group: &CacheGroup) -> Result<Place, RouteError> {
        let result = self.permits.enter(group.id);
        result.map_err(|full| self.refuse_permit(group, full))
    }

    /// Acquires between one and `count` permits, or refuses one lookup as [`acquire`](Self::acquire) does.
    pub(super) fn acquire_up_to(
        &self,
        group: &CacheGroup,
        count: usize,
    ) -> Result<Permits<'_>, RouteError> {
        let result = self.permits.enter_up_to(group.id, count);
        result.map_err(|full| self.refuse_permit(group, full))
    }

    fn refuse_permit(&self, group: &CacheGroup, full: Full) -> RouteError {
        match full {
            Full::InAll => self.refuse(group, "frontend.max_waiting"),
            Full::PerGroup => self.refuse(group, "frontend.max_waiting_per_group"),
        }
    }

    /// Bytes reserved for responses that are being assembled or have not been read.
    pub(super) fn unread_bytes(&self) -> u64 {
        self.response_budget.bytes()
    }

    /// Returns an empty reservation for a response.
    pub(super) fn reserve(&self) -> Reservation {
        self.response_budget.reserve()
    }

    /// Grows a reservation, or releases it and counts the refusal.
    pub(super) fn grow(
        &self,
        group: &CacheGroup,
        reservation: &mut Reservation,
        bytes: usize,
    ) -> Result<(), RouteError> {
        if reservation.grow(bytes) {
            Ok(())
        } else {
            Err(self.refuse_unread(group))
        }
    }

    /// Charges a response body to the memory budget until its client has read it, or counts the refusal.
    pub(super) fn hold(&self, group: &CacheGroup, body: Bytes) -> Result<Bytes, RouteError> {
        let charged = self.response_budget.hold(body);
        charged.ok_or_else(|| self.refuse_unread(group))
    }

    /// Counts the refusal of a value that does not fit in `frontend.max_unread`.
    pub(super) fn refuse_unread(&self, group: &CacheGroup) -> RouteError {
        self.refuse(group, "frontend.max_unread")
    }

    /// Counts a call that a full pipeline rejected, and returns the limit that was reached.
    pub(super) fn refuse_pipeline_call(&self, group: &CacheGroup, full: Full) -> RouteError {
        match full {
            Full::InAll => self.refuse(group, "pipeline.max_in_flight"),
            Full::PerGroup => self.refuse(group, "pipeline.max_in_flight_per_group"),
        }
    }

    fn refuse(&self, group: &CacheGroup, setting: &'static str) -> RouteError {
        self.with_refusal_counters(group, |counters| {
            let index = LIMITS.iter().position(|name| *name == setting);
            if let Some(index) = index {
                counters[index].increment(1);
            }
        });
        RouteError::Overloaded(setting)
    }

    /// Returns the number of lookups in flight.
    pub(super) fn permits_in_use(&self) -> usize {
        self.permits.taken()
    }

    /// Registers a group's refusal counters, so that they are exported before the first refusal.
    pub(super) fn register_group(&self, group: &CacheGroup) {
        self.with_refusal_counters(group, |_| ());
    }

    fn with_refusal_counters(
        &self,
        group: &CacheGroup,
        action: impl FnOnce(&[Counter; LIMITS.len()]),
    ) {
        let register = |name: &str| {
            LIMITS.map(|setting| {
                let limit = setting.split('.').next_back().unwrap_or(setting);
                let labels = [("group", name), ("limit", limit)];
                let name = "gcache_frontend_refused_calls_total";
                self.registry.counter(name, &labels)
            })
        };
        self.refused.with_group(group, register, action);
    }

    /// Records the latency of a lookup that waited for a load.
    pub(super) fn record_load_time(&self, group: GroupId, elapsed: Duration) {
        let mut load_times = self.load_times.lock();
        let mean = load_times.entry(group).or_insert(elapsed);
        *mean = *mean * (WEIGHT - 1) / WEIGHT + elapsed / WEIGHT;
    }

    /// Records the mean value size of a multi-get.
    pub(super) fn record_value_size(&self, group: GroupId, bytes: u64) {
        let mut sizes = self.sizes.lock();
        let mean = sizes.entry(group).or_insert(bytes);
        *mean = u64::midpoint(*mean, bytes);
    }

    /// Returns the expected size of a value of `group`, if a multi-get has read any.
    pub(super) fn expected_size(&self, group: GroupId) -> Option<u64> {
        self.sizes.lock().get(&group).copied()
    }

    /// Returns the retry delay for a rejected request: the group's average load latency, after which the current
    /// lookups should have completed.
    pub(super) fn retry_after(&self, group: GroupId) -> Duration {
        let mean = self.load_times.lock().get(&group).copied();
        mean.unwrap_or_default().min(MAX_RETRY_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(1);

    fn gate() -> Gate {
        let limits = Bounds {
            in_all: 2,
            per_group: 2,
        };
        Gate::new(limits, ResponseBudget::new(1), &Registry::new())
    }

    #[test]
    fn a_caller_without_a_place_is_asked_to_stay_away_for_as_long_as_a_load_takes() {
        let gate = gate();
        assert_eq!(gate.retry_after(GROUP), Duration::ZERO, "nothing is known");
        gate.record_load_time(GROUP, Duration::from_secs(4));
        assert_eq!(gate.retry_after(GROUP), Duration::from_secs(4));
        for _ in 0..50 {
            gate.record_load_time(GROUP, Duration::from_millis(10));
        }
        assert!(gate.retry_after(GROUP) < Duration::from_millis(20));
        assert_eq!(gate.retry_after(GroupId(2)), Duration::ZERO);
    }

    #[test]
    fn nobody_is_asked_to_stay_away_for_minutes() {
        let gate = gate();
        gate.record_load_time(GROUP, Duration::from_secs(300));
        assert_eq!(gate.retry_after(GROUP), MAX_RETRY_AFTER);
    }
}
