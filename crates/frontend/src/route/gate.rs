//! Load shedding: limits a frontend's in-flight lookups, and estimates `Retry-After` for rejected requests.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use metrics::Counter;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

use super::RouteError;
use crate::response_budget::{Reservation, ResponseBudget};
use gcache_core::topology::model::group::CacheGroup;
use gcache_runtime::metrics::{ByGroup, Registry};
use gcache_types::ids::GroupId;
use gcache_types::overload::permits::{self, Full, Permit, PermitLimits, Permits};

const MAX_RETRY_AFTER: Duration = Duration::from_secs(30);

/// The inverse weight of a new sample in the moving average of load latency. The average adapts within about eight
/// loads, and smooths out single outliers.
const WEIGHT: u32 = 8;

/// Reads that can wait leave 1/N of each limit to those that cannot, so that a burst fails no single-key request.
const HEADROOM_DIVISOR: usize = 8;

/// How often the first waiter of a group tries again. Polling keeps notifications out of the release of a permit.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// What a lookup does if it gets no permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum WhenFull {
    /// Fail at once. For a request with one key.
    Shed,
    /// Wait until the deadline. For a read in a larger request, which would otherwise fail partway.
    Wait,
    /// As `Wait`, and the headroom may be used. For an invalidation, whose failure leaves a stale entry.
    WaitWithPriority,
}

/// A fair lock, whose holder is the first waiter.
type Queue = Arc<tokio::sync::Mutex<()>>;

/// The concurrency and memory limits. Shared by all requests of a frontend.
pub(crate) struct Gate {
    permits: permits::Gate,
    /// The limits for each [`WhenFull`], by its discriminant.
    limits: [PermitLimits; 3],
    /// The waiters of each group take turns. The connections' limits bound their number.
    queues: Mutex<HashMap<(GroupId, WhenFull), Queue>>,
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
    pub(crate) fn new(
        limits: PermitLimits,
        response_budget: ResponseBudget,
        registry: &Registry,
    ) -> Self {
        let without_headroom = PermitLimits {
            in_all: limits.in_all - limits.in_all / HEADROOM_DIVISOR,
            per_group: limits.per_group - limits.per_group / HEADROOM_DIVISOR,
        };
        Self {
            permits: permits::Gate::new(limits),
            limits: [limits, without_headroom, limits],
            queues: Mutex::default(),
            response_budget,
            load_times: Mutex::default(),
            sizes: Mutex::default(),
            registry: registry.clone(),
            refused: ByGroup::default(),
        }
    }

    /// Acquires a permit for a lookup in `group`. Otherwise counts the refusal, and returns the limit that was reached.
    pub(crate) fn acquire(&self, group: &CacheGroup) -> Result<Permit, RouteError> {
        let result = self.permits.enter(group.id);
        result.map_err(|full| self.refuse_permit(group, full))
    }

    /// Acquires between one and `count` permits without waiting. Counts no refusal.
    #[inline]
    pub(crate) fn try_acquire(
        &self,
        group: GroupId,
        count: usize,
        when_full: WhenFull,
    ) -> Result<Permits<'_>, Full> {
        self.permits
            .enter_within(self.limits[when_full as usize], group, count)
    }

    /// Waits for between one and `count` permits, until `deadline`. Cancel-safe.
    pub(crate) async fn wait_for(
        &self,
        group: GroupId,
        count: usize,
        when_full: WhenFull,
        deadline: Instant,
    ) -> Option<Permits<'_>> {
        let queue = Arc::clone(self.queues.lock().entry((group, when_full)).or_default());
        let wait = async {
            let _turn = queue.lock().await;
            while Instant::now() < deadline {
                match self.try_acquire(group, count, when_full) {
                    Ok(permits) => return Some(permits),
                    Err(_) => sleep(POLL_INTERVAL).await,
                }
            }
            None
        };
        timeout_at(deadline, wait).await.ok().flatten()
    }

    /// Continues a lookup that [`try_acquire`](Self::try_acquire) has rejected as `full`. Cancel-safe.
    pub(crate) async fn wait_or_refuse(
        &self,
        group: &CacheGroup,
        full: Full,
        when_full: WhenFull,
        deadline: Instant,
    ) -> Result<Permits<'_>, RouteError> {
        let permit = match when_full {
            WhenFull::Shed => None,
            // Boxed to keep the future of every lookup small.
            _ => Box::pin(self.wait_for(group.id, 1, when_full, deadline)).await,
        };
        permit.ok_or_else(|| self.refuse_permit(group, full))
    }

    /// Counts a lookup that got no permit, and returns the limit that was reached.
    pub(crate) fn refuse_permit(&self, group: &CacheGroup, full: Full) -> RouteError {
        match full {
            Full::InAll => self.refuse(group, "frontend.max_waiting"),
            Full::PerGroup => self.refuse(group, "frontend.max_waiting_per_group"),
        }
    }

    /// Bytes reserved for responses that are being assembled or have not been read.
    pub(crate) fn unread_bytes(&self) -> u64 {
        self.response_budget.bytes()
    }

    /// Returns an empty reservation for a response.
    pub(crate) fn reserve(&self) -> Reservation {
        self.response_budget.reserve()
    }

    /// Grows a reservation, or releases it and counts the refusal.
    pub(crate) fn grow(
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
    pub(crate) fn hold(&self, group: &CacheGroup, body: Bytes) -> Result<Bytes, RouteError> {
        let charged = self.response_budget.hold(body);
        charged.ok_or_else(|| self.refuse_unread(group))
    }

    /// Counts the refusal of a value that does not fit in `frontend.max_unread`.
    pub(crate) fn refuse_unread(&self, group: &CacheGroup) -> RouteError {
        self.refuse(group, "frontend.max_unread")
    }

    /// Counts a call that a full pipeline rejected, and returns the limit that was reached.
    pub(crate) fn refuse_pipeline_call(&self, group: &CacheGroup, full: Full) -> RouteError {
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
    pub(crate) fn permits_in_use(&self) -> usize {
        self.permits.taken()
    }

    /// Registers a group's refusal counters, so that they are exported before the first refusal.
    pub(crate) fn register_group(&self, group: &CacheGroup) {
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
    pub(crate) fn record_load_time(&self, group: GroupId, elapsed: Duration) {
        let mut load_times = self.load_times.lock();
        let mean = load_times.entry(group).or_insert(elapsed);
        *mean = *mean * (WEIGHT - 1) / WEIGHT + elapsed / WEIGHT;
    }

    /// Records the mean value size of a multi-get.
    pub(crate) fn record_value_size(&self, group: GroupId, bytes: u64) {
        let mut sizes = self.sizes.lock();
        let mean = sizes.entry(group).or_insert(bytes);
        *mean = u64::midpoint(*mean, bytes);
    }

    /// Returns the expected size of a value of `group`, if a multi-get has read any.
    pub(crate) fn expected_size(&self, group: GroupId) -> Option<u64> {
        self.sizes.lock().get(&group).copied()
    }

    /// Returns the retry delay for a rejected request: the group's average load latency, after which the current
    /// lookups should have completed.
    pub(crate) fn retry_after(&self, group: GroupId) -> Duration {
        let mean = self.load_times.lock().get(&group).copied();
        mean.unwrap_or_default().min(MAX_RETRY_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(1);

    fn gate() -> Gate {
        let limits = PermitLimits {
            in_all: 2,
            per_group: 2,
        };
        Gate::new(limits, ResponseBudget::new(1), &Registry::new())
    }

    #[test]
    fn retry_after_for_a_rejected_caller_is_the_load_duration() {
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
    fn retry_after_is_capped() {
        let gate = gate();
        gate.record_load_time(GROUP, Duration::from_secs(300));
        assert_eq!(gate.retry_after(GROUP), MAX_RETRY_AFTER);
    }
}
