//! Leases: by its lease a member knows whether it may have been replaced, and the leader knows whether it may
//! replace the member. Pure: a [`Lease`] is the member's side, a [`LeaseBook`] the leader's.
//!
//! Why no two members act for one partition. A lease ends so long after its renewal was *sent*, by the member's
//! clock, as its grant says: that is the *lease time* of the state that it was given from. The leader takes a
//! member for down one *down time* of its state after it last *answered* a renewal, by the leader's clock. The
//! answer is later than the sending. Clocks whose rate is within 1 % of the right one measure a lease of 2 s as
//! at most 2.03 s, and a down time of 3 s as at least 2.97 s. [`mistakes`](crate::topology::model::timing::mistakes)
//! refuses times of which that is not so: so the lease is over first. This also holds for the grants of another
//! leader: it answered after a quorum had confirmed it, so before this leader was elected, and this leader waits
//! one down time from the first commit of its term.
//!
//! Why that stays so while operators change the times ([`Timing`](crate::topology::model::timing::Timing)). At any
//! moment the down time in force is long enough for *every* lease that runs, however old its grant is:
//!
//! - A longer lease comes with its longer down time, in one entry of the log. Whoever grants by that entry has
//!   applied it, so it is committed, and every later leader has it before it takes anybody for down. A leader
//!   of an earlier term that lacks the entry can commit nothing any more; what it committed before the entry
//!   concerns leases that it had waited for. What it proposed for an earlier epoch is void after the entry,
//!   because the entry makes an epoch.
//! - A shorter down time comes in two entries. The first lowers the lease and keeps the down time. The second
//!   lowers the down time. A leader proposes the second only when every lease from before the first is over:
//!   those of other leaders are one down time after the first commit of its term, and its own are one down time
//!   after a round at the epoch of the first entry or a later one ([`LeaseBook::are_older_over`]). All leases that
//!   run then have the lower lease time. The second entry names the epoch of the first, and is void if the times
//!   were set again in between.
//!
//! So all that the book forgets or concludes after one down time, it may: it goes by the down time in force now,
//! and never by that of the grant. A down time that was raised only makes it wait longer.
//!
//! A member with a lease may still have an old state: it was down, is up again and has not applied its own
//! fail-over. So a grant names the epoch of the state that it was given from, and counts only once the member
//! has applied that epoch. An epoch is *settled* when no member with a lease has an older one. That is so
//! when each member that may hold a lease has reported the epoch, and at the latest one down time after the
//! leader knew it, because every grant since then names it. A node waits for the epoch to be settled before
//! it acknowledges something that all members must know, such as a reset, and before it acts for a partition
//! that another member owned.

mod book;

use std::collections::VecDeque;

use thiserror::Error;

pub use self::book::{Answers, FROZEN_MS, LeaseBook, Round};
use crate::ids::{Epoch, Incarnation, Millis, NodeId};
use crate::topology::connections::Connections;
pub use crate::topology::model::timing::{DOWN_MS, LEASE_MS};
use crate::topology::moves::MoveReport;

/// How often a member renews, unless its lease is so short that it renews [`RENEWALS`] times in it.
pub const RENEW_EVERY_MS: u64 = 500;

/// How often a member renews at least while a lease runs: it outlives three renewals that are lost in a row.
pub const RENEWALS: u64 = 4;

/// How often a member renews while it has something to report or to learn: it has applied another epoch, or
/// it owns a partition that another member may believe to own.
pub const URGENT_EVERY_MS: u64 = 50;

/// How long the answer to a renewal may take, however long a lease is: renewals under way are few, and one that
/// hangs must not keep others from being sent.
const PATIENCE_MS: u64 = 2_000;

/// The most epochs for which grants wait until they are applied. Of more, those of the oldest are forgotten: a
/// member that is so far behind holds no lease for a moment.
const PENDING_MAX: usize = 40;

/// The request of a member to renew its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Renewal {
    /// The member.
    pub member: NodeId,
    /// The start of the member that asks.
    pub incarnation: Incarnation,
    /// When it was sent, by the clock of that start. It has no meaning for other processes.
    pub sent_at: Millis,
    /// The epoch that the member has applied.
    pub epoch: Epoch,
    /// Its report on the moves that it takes part in.
    pub moves: MoveReport,
    /// Its report on its connections to the origin.
    pub connections: Connections,
}

/// The grant of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The renewal that is granted.
    pub renewal: Renewal,
    /// The grant counts once the member has applied this epoch.
    pub epoch: Epoch,
    /// Every member that holds a lease has applied at least this epoch.
    pub settled: Epoch,
    /// How long the lease runs, from the sending of the renewal.
    pub lease_ms: u64,
}

/// The reason why a lease is not renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum LeaseRefusal {
    /// There is no such member, or no more.
    #[error("the node is not a member")]
    NoMember,
    /// The member is down: it has to come up again first.
    #[error("the member is down")]
    Down,
    /// The log has another start of the member: this start has to resume first, or is over.
    #[error("the Raft log records incarnation {0} for the member")]
    OtherIncarnation(Incarnation),
    /// The leader has proposed to fail the member over, and does not know the outcome yet.
    #[error("the member is being failed over")]
    Failing,
    /// The member has not applied what was committed one down time ago. A lease would not count, and a member
    /// that renewed without ever holding a lease would never be replaced.
    #[error("the member is lagging: it has not applied epoch {0}")]
    Behind(Epoch),
}

/// The lease of one start of a member, by its own clock.
#[derive(Clone, Debug)]
pub struct Lease {
    member: NodeId,
    incarnation: Incarnation,
    /// When the member last sent a renewal; none if it never has.
    asked: Option<Millis>,
    until: Millis,
    /// How long a lease runs, by the last grant.
    length_ms: u64,
    applied: Epoch,
    settled: Epoch,
    /// Since when the member owns the partition that it got last, in the epoch that it has applied.
    since: Epoch,
    /// The member has applied an epoch or has a report that no renewal has carried yet.
    has_news: bool,
    moves: MoveReport,
    connections: Connections,
    /// Grants whose epoch is not applied yet: each epoch once, with the latest end of a lease.
    pending: VecDeque<(Epoch, Millis)>,
}

impl Lease {
    /// The lease of a member that has just started: it does not run yet.
    #[must_use]
    pub fn new(member: NodeId, incarnation: Incarnation) -> Self {
        Self {
            member,
            incarnation,
            asked: None,
            until: Millis(0),
            length_ms: LEASE_MS,
            applied: Epoch(0),
            settled: Epoch(0),
            since: Epoch(0),
            has_news: false,
            moves: MoveReport::default(),
            connections: Connections::default(),
            pending: VecDeque::with_capacity(PENDING_MAX),
        }
    }

    /// The renewal to send now, if one is due.
    pub fn renew(&mut self, now: Millis) -> Option<Renewal> {
        if now < self.due() {
            return None;
        }
        self.asked = Some(now);
        self.has_news = false;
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
        let is_urgent = self.has_news || self.settled < self.since;
        let every = match is_urgent {
            true => URGENT_EVERY_MS,
            false => RENEW_EVERY_MS.min(self.length_ms / RENEWALS),
        };
        self.asked.map_or(Millis(0), |asked| asked.plus(every))
    }

    /// How long the answer to a renewal may take. One that is older than a lease is worth nothing.
    #[must_use]
    pub fn patience_ms(&self) -> u64 {
        self.length_ms.min(PATIENCE_MS)
    }

    /// Makes the next renewal urgent: there may be another leader now, which knows nothing of this member.
    pub fn hurry(&mut self) {
        self.has_news = true;
    }

    /// Notes that a leader has granted a renewal.
    ///
    /// A grant may come late, repeatedly, and from any leader: it counts from the moment when its renewal was
    /// sent, and never shortens an earlier grant. A grant for another start of this member, or for a renewal
    /// that is still to be sent, is ignored: its time is that of another clock.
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
        self.length_ms = grant.lease_ms;
        let ends = sent_at.plus(grant.lease_ms);
        match self.pending.iter_mut().find(|(of, _)| *of == grant.epoch) {
            Some((_, known)) => *known = ends.max(*known),
            None => {
                if self.pending.len() >= PENDING_MAX {
                    self.pending.pop_front();
                }
                self.pending.push_back((grant.epoch, ends));
            }
        }
        self.count();
    }

    /// The start of the member that the lease is for.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Notes that the member has applied `epoch`, and since when it owns the partition that it got last.
    pub fn applied(&mut self, epoch: Epoch, since: Epoch) {
        if epoch > self.applied {
            self.applied = epoch;
            self.since = since;
            self.has_news = true;
        }
        self.count();
    }

    /// Sets the member's report on the moves that it takes part in.
    pub fn reports(&mut self, moves: MoveReport) {
        self.has_news |= self.moves != moves;
        self.moves = moves;
    }

    /// Sets the member's report on its connections to the origin.
    pub fn connects(&mut self, connections: Connections) {
        self.has_news |= self.connections != connections;
        self.connections = connections;
    }

    /// The end of the lease, by the clock of this start; 0 if there never was a lease.
    #[must_use]
    pub fn until(&self) -> Millis {
        self.until
    }

    /// Counts the grants whose epoch is applied.
    fn count(&mut self) {
        let (applied, until) = (self.applied, &mut self.until);
        self.pending.retain(|(epoch, ends)| {
            let is_counted = *epoch <= applied;
            if is_counted {
                *until = (*until).max(*ends);
            }
            !is_counted
        });
    }

    /// Whether the lease runs. A member without one is isolated.
    #[must_use]
    pub fn is_valid(&self, now: Millis) -> bool {
        now < self.until
    }

    /// The epoch that every member with a lease has applied, as far as this member knows. For a partition
    /// that is owned since a later epoch, another member may still believe to be the owner.
    #[must_use]
    pub fn settled(&self) -> Epoch {
        self.settled
    }
}

#[cfg(test)]
mod tests;
