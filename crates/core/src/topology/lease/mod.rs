//! Ownership leases, which determine when a member may act as an owner and when the leader may fail it over. Pure.
//!
//! [`Lease`] is the member's side, and `LeaseTable` is the leader's.
//!
//! # Mutual exclusion
//!
//! A lease expires one *lease duration* after its renewal was *sent*, on the member's clock. The grant carries the
//! duration from the state on which it was based. The leader marks a member down one *down timeout* after it last
//! *granted* a renewal, on the leader's clock, and the grant is later than the send. With clock drift of at most 1%, a
//! 2 s lease lasts at most 2.03 s, and a 3 s down timeout at least 2.97 s.
//! [`mistakes`](crate::topology::model::timing::mistakes) rejects timings without such a margin, so the lease always
//! expires first. This also holds for a previous leader's grants: a quorum confirmed them before this leader was
//! elected, and this leader waits one down timeout from the first commit of its term.
//!
//! # Timing changes
//!
//! While operators change the [`Timing`](crate::topology::model::timing::Timing), the current down timeout always
//! covers *every* unexpired lease, however old its grant:
//!
//! - A longer lease and its longer down timeout are set in one Raft entry. A leader that grants the longer lease has
//!   applied that entry, so it is committed, and every later leader has it before marking a member down. An earlier
//!   leader without the entry can no longer commit. Failovers committed before the entry waited for the leases of that
//!   time, and those proposed for an earlier epoch are refused after it, because it increments the epoch.
//! - A shorter down timeout takes two entries. The first lowers only the lease duration, and the second lowers the down
//!   timeout. The leader proposes the second only when all leases from before the first have expired. For previous
//!   leaders' leases, that is one down timeout after the first commit of its term. For its own, it is one down timeout
//!   after a round at or after the first entry's epoch (`LeaseTable::are_older_over`). All remaining leases then have
//!   the shorter duration. The second entry carries the epoch of the first, and is refused if the timing changed in
//!   between.
//!
//! The leader can therefore always use the current down timeout instead of the one at the time of the grant. Raising
//! the timeout only makes it wait longer.
//!
//! # Settled epochs
//!
//! A member that is granted a lease may have stale state: for example, it is up again but has not applied its own
//! failover. A grant therefore carries the leader's epoch, and takes effect only once the member has applied it. An
//! epoch is *settled* when no lease holder has an older one. This is the case once every possible lease holder has
//! reported the epoch, and at the latest one down timeout after the leader applied it, because all later grants carry
//! it. A node waits for an epoch to settle before it acknowledges a cluster-wide change, such as a reset, and before it
//! acts as the owner of a partition that another member owned.

mod grants;

use std::collections::VecDeque;

use thiserror::Error;

pub(crate) use self::grants::LeaseTable;
pub(crate) use self::grants::Round;
use crate::topology::connections::Connections;
pub(crate) use crate::topology::model::timing::LEASE_MS;
use crate::topology::moves::MoveReport;
use gcache_types::ids::{Epoch, Incarnation, Millis, NodeId};

/// The renewal interval. Reduced for short leases, so that each spans [`RENEWALS`] renewals.
pub(crate) const RENEW_EVERY_MS: u64 = 500;

/// The minimum number of renewals per lease duration. A lease survives three consecutive lost renewals.
pub(crate) const RENEWALS: u64 = 4;

/// The renewal interval while the member has an update to report, such as a new epoch, or is waiting for its ownership
/// of a partition to settle.
pub(crate) const URGENT_EVERY_MS: u64 = 50;

/// The maximum renewal timeout, regardless of the lease duration. Few renewals can be in flight, so a hung request must
/// not block later ones.
const MAX_RENEWAL_TIMEOUT_MS: u64 = 2_000;

/// The maximum number of unapplied epochs with pending grants. The oldest are dropped, so a member that lags further
/// briefly has no lease.
const MAX_PENDING_EPOCHS: usize = 40;

/// A lease renewal request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Renewal {
    /// The member.
    pub member: NodeId,
    /// The sender's incarnation.
    pub incarnation: Incarnation,
    /// The send time on the sender's clock. Meaningless to other processes.
    pub sent_at: Millis,
    /// The epoch that the member has applied.
    pub epoch: Epoch,
    /// The status of the member's partition moves.
    pub moves: MoveReport,
    /// The status of the member's origin connections.
    pub connections: Connections,
}

/// The grant of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The renewal that is granted.
    pub renewal: Renewal,
    /// The grant takes effect once the member has applied this epoch.
    pub epoch: Epoch,
    /// Every member that holds a lease has applied at least this epoch.
    pub settled: Epoch,
    /// The lease duration, measured from the renewal's send time.
    pub lease_ms: u64,
}

/// The reason why a lease is not renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum LeaseRefusal {
    /// The member does not exist or was removed.
    #[error("the node is not a member")]
    NoMember,
    /// The member is down, and must be marked up first.
    #[error("the member is down")]
    Down,
    /// The Raft log records a different incarnation. The sender has not resumed yet, or has been superseded.
    #[error("the Raft log records incarnation {0} for the member")]
    OtherIncarnation(Incarnation),
    /// A failover of the member is pending.
    #[error("the member is being failed over")]
    Failing,
    /// The member lags by at least one down timeout. A grant would not take effect, and would prevent the failover of a
    /// member that never holds a valid lease.
    #[error("the member is lagging: it has not applied epoch {0}")]
    Behind(Epoch),
}

/// The lease of one incarnation of a member, measured on its own clock.
#[derive(Clone, Debug)]
pub struct Lease {
    member: NodeId,
    incarnation: Incarnation,
    /// The send time of the last renewal, if any.
    last_sent: Option<Millis>,
    until: Millis,
    /// The lease duration from the last grant.
    duration_ms: u64,
    applied: Epoch,
    settled: Epoch,
    /// The epoch in which the member acquired its newest partition, as of `applied`.
    since: Epoch,
    /// Whether the applied epoch or a report has changed since the last renewal.
    has_update: bool,
    moves: MoveReport,
    connections: Connections,
    /// Grants whose epoch is not applied yet, as the latest expiry time per epoch.
    pending: VecDeque<(Epoch, Millis)>,
}

impl Lease {
    /// Creates the state of a newly started member, which holds no lease.
    #[must_use]
    pub fn new(member: NodeId, incarnation: Incarnation) -> Self {
        Self {
            member,
            incarnation,
            last_sent: None,
            until: Millis(0),
            duration_ms: LEASE_MS,
            applied: Epoch(0),
            settled: Epoch(0),
            since: Epoch(0),
            has_update: false,
            moves: MoveReport::default(),
            connections: Connections::default(),
            pending: VecDeque::with_capacity(MAX_PENDING_EPOCHS),
        }
    }

    /// The renewal to send now, if one is due.
    pub fn renew(&mut self, now: Millis) -> Option<Renewal> {
        if now < self.due() {
            return None;
        }
        self.last_sent = Some(now);
        self.has_update = false;
        Some(Renewal {
            member: self.member,
            incarnation: self.incarnation,
            sent_at: now,
            epoch: self.applied,
            moves: self.moves,
            connections: self.connections,
        })
    }

    /// When the next renewal is due.
    #[must_use]
    pub fn due(&self) -> Millis {
        let is_urgent = self.has_update || self.settled < self.since;
        let interval_ms = if is_urgent {
            URGENT_EVERY_MS
        } else {
            RENEW_EVERY_MS.min(self.duration_ms / RENEWALS)
        };
        self.last_sent
            .map_or(Millis(0), |last_sent| last_sent.plus(interval_ms))
    }

    /// The renewal timeout. At most the lease duration, because a later grant would already have expired.
    #[must_use]
    pub fn patience_ms(&self) -> u64 {
        self.duration_ms.min(MAX_RENEWAL_TIMEOUT_MS)
    }

    /// Expedites the next renewal, because a new leader may have no record of this member.
    pub fn hurry(&mut self) {
        self.has_update = true;
    }

    /// Records a grant.
    ///
    /// Grants may be delayed, duplicated, or from any leader. Each is measured from its renewal's send time, and never
    /// shortens the lease. A grant for another incarnation or with a future send time is ignored, because its timestamp
    /// is from a different clock.
    pub fn granted(&mut self, grant: &Grant, now: Millis) {
        let Renewal {
            member,
            incarnation,
            sent_at,
            ..
        } = grant.renewal;
        if (member, incarnation) != (self.member, self.incarnation) || sent_at > now {
            return;
        }
        self.settled = self.settled.max(grant.settled);
        self.duration_ms = grant.lease_ms;
        let expires_at = sent_at.plus(grant.lease_ms);
        match self
            .pending
            .iter_mut()
            .find(|(epoch, _)| *epoch == grant.epoch)
        {
            Some((_, latest)) => *latest = expires_at.max(*latest),
            None => {
                if self.pending.len() >= MAX_PENDING_EPOCHS {
                    self.pending.pop_front();
                }
                self.pending.push_back((grant.epoch, expires_at));
            }
        }
        self.activate_pending();
    }

    /// The incarnation that the lease belongs to.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Records that the member has applied `epoch`. `since` is the epoch in which it acquired its newest partition.
    pub fn applied(&mut self, epoch: Epoch, since: Epoch) {
        if epoch > self.applied {
            self.applied = epoch;
            self.since = since;
            self.has_update = true;
        }
        self.activate_pending();
    }

    /// Sets the move status to send with renewals.
    pub fn reports(&mut self, moves: MoveReport) {
        self.has_update |= self.moves != moves;
        self.moves = moves;
    }

    /// Sets the origin connection status to send with renewals.
    pub fn connects(&mut self, connections: Connections) {
        self.has_update |= self.connections != connections;
        self.connections = connections;
    }

    /// The expiry time on this process's clock; 0 before the first lease.
    #[must_use]
    pub fn until(&self) -> Millis {
        self.until
    }

    /// Extends the lease by the pending grants whose epoch is applied.
    fn activate_pending(&mut self) {
        let (applied, until) = (self.applied, &mut self.until);
        self.pending.retain(|(epoch, expires_at)| {
            let is_active = *epoch <= applied;
            if is_active {
                *until = (*until).max(*expires_at);
            }
            !is_active
        });
    }

    /// Whether the lease is unexpired. A member without a valid lease is isolated.
    #[must_use]
    pub fn is_valid(&self, now: Millis) -> bool {
        now < self.until
    }

    /// The highest settled epoch received. For a partition acquired in a later epoch, the previous owner may still act
    /// as the owner.
    #[must_use]
    pub fn settled(&self) -> Epoch {
        self.settled
    }
}

#[cfg(test)]
mod tests;
