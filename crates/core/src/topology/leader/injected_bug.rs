//! Injectable leader bugs, used to verify that the simulators detect them. Pure.
//!
//! [`InjectedBug`] is always defined, but can be injected only with the `simulation` feature.

/// A bug to inject into the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum InjectedBug {
    /// Marks a member down after one second.
    DownAfterOneSecond,
    /// Grants a lease to a member whose failover is in progress.
    GrantWhileFailing,
    /// Marks members down without waiting for the previous leader's leases to expire.
    NoWaitOfNewLeader,
    /// Activates a move before all members have applied its preparation.
    ActivatedUnsettled,
    /// Reports an epoch as settled although a lease holder may not have applied it.
    SettledAtOnce,
    /// Lowers the down timeout without waiting for older leases to expire.
    LoweredAtOnce,
    /// Allocates origin connections that another member has not released yet.
    SharedTwice,
}
