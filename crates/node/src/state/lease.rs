//! Lock-free access to this node's lease, which the read path checks on every call.
//!
//! The control plane renews the lease ([`gcache_core::topology::lease`]) and stores it here. [`gcache_core::ownership`] defines the
//! operations that it permits.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use gcache_core::cache::Role;
use gcache_core::ownership::{Authority, LeaseState};
use gcache_core::topology::view::Route;
use gcache_runtime::clock::Clock;
use gcache_types::ids::{Epoch, Millis};

/// This node's current lease. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedLease(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// Expiry time on the process clock.
    until: AtomicU64,
    /// The epoch that all members with a lease have applied.
    settled: AtomicU64,
    changed: Notify,
}

impl SharedLease {
    /// Returns a lease that never expires, for a node with a fixed view.
    #[must_use]
    pub(crate) fn unlimited() -> Self {
        let node_lease = Self::default();
        node_lease.set(Millis(u64::MAX), Epoch(u64::MAX));
        node_lease
    }

    /// Sets the expiry time and the settled epoch.
    pub(crate) fn set(&self, until: Millis, settled: Epoch) {
        self.0.until.store(until.0, Ordering::Release);
        self.0.settled.store(settled.0, Ordering::Release);
        self.0.changed.notify_waiters();
    }

    /// Returns a snapshot of the lease.
    #[must_use]
    #[inline]
    pub(crate) fn state(&self) -> LeaseState {
        LeaseState {
            until: Millis(self.0.until.load(Ordering::Acquire)),
            settled: Epoch(self.0.settled.load(Ordering::Acquire)),
        }
    }

    /// Whether the lease is unexpired. A node without a valid lease is isolated.
    #[must_use]
    pub(crate) fn is_valid(&self, now: Millis) -> bool {
        self.state().is_valid(now)
    }

    /// Whether a lease has been granted, even if it has since expired.
    pub(crate) fn was_granted(&self) -> bool {
        self.state().until > Millis(0)
    }

    /// Waits for the first lease. Cancel-safe.
    pub(crate) async fn wait_for_first(&self) {
        loop {
            let changed = self.0.changed.notified();
            if self.was_granted() {
                return;
            }
            changed.await;
        }
    }

    /// Waits until this node is the active owner of `route`, or until the deadline. Returns its [`Authority`] at that
    /// time. Cancel-safe.
    pub(crate) async fn wait_until_active(
        &self,
        route: &Route,
        clock: Clock,
        deadline: Instant,
    ) -> Authority {
        let authority = || self.state().duty(Role::Owner, route, clock.now());
        loop {
            // Created before the check, so that no change between the two is missed.
            let changed = self.0.changed.notified();
            if authority() == Authority::Acts {
                return Authority::Acts;
            }
            if timeout_at(deadline, changed).await.is_err() {
                return authority();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use gcache_types::ids::{Partition, Tenure};

    fn route(tenure: u64, since: u64) -> Route {
        Route {
            partition: Partition(0),
            owner: None,
            standby: None,
            tenure: Tenure(tenure),
            inherits: None,
            since: Epoch(since),
        }
    }

    #[test]
    fn a_node_that_needs_no_lease_always_acts() {
        let authority = |node_lease: &SharedLease, now| {
            let last = route(u64::MAX, u64::MAX);
            node_lease.state().duty(Role::Owner, &last, Millis(now))
        };
        assert_eq!(authority(&SharedLease::default(), 0), Authority::Isolated);
        assert_eq!(
            authority(&SharedLease::unlimited(), 1 << 40),
            Authority::Acts
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_to_act_ends_with_the_settlement_or_at_its_deadline() {
        let (node_lease, clock) = (SharedLease::default(), Clock::pausable());
        let deadline_in = |ms| Instant::now() + Duration::from_millis(ms);
        let third = route(3, 3);
        assert_eq!(
            node_lease
                .wait_until_active(&third, clock, deadline_in(500))
                .await,
            Authority::Isolated
        );
        node_lease.set(Millis(9_000), Epoch(2));
        assert_eq!(
            node_lease
                .wait_until_active(&third, clock, deadline_in(500))
                .await,
            Authority::Arrives
        );
        let wait = node_lease.wait_until_active(&third, clock, deadline_in(5_000));
        let settle = async {
            tokio::time::sleep(Duration::from_millis(100)).await;
            node_lease.set(Millis(9_000), Epoch(3));
        };
        let (authority, ()) = tokio::join!(wait, settle);
        assert!(authority == Authority::Acts && clock.now() < Millis(1_500));
    }
}
