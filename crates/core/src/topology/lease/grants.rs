//! The leader's side of leases: grants, failure detection and the settled epoch. Pure.

use std::collections::{BTreeMap, VecDeque};

use super::{Grant, LeaseRefusal, Renewal};
use crate::topology::model::member::MemberStatus;
use crate::topology::state::State;
use gcache_types::ids::{Epoch, Millis, NodeId};

/// How long failovers are suspended while most members are unresponsive. If a quorum still confirms the leader after
/// this time, the leader is not the partitioned node.
pub(crate) const FROZEN_MS: u64 = 30_000;

/// The maximum age of a confirmed round that counts as evidence that the leader is not partitioned. Spans several of
/// the leader's own renewals.
const CONFIRMED_MS: u64 = 3_000;

/// The maximum number of timestamped epochs tracked within one down timeout. Further epochs are merged under the latest
/// timestamp, which delays settlement but is safe.
const MAX_EPOCHS: usize = 64;

/// One leadership check, shared by all renewals that arrived before it started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Round(u64);

/// The renewals of a round, each with its result.
pub(crate) type RenewalResults = Vec<(Renewal, Result<Grant, LeaseRefusal>)>;

/// The leases that a leader has granted in one term. Dropped when the node loses leadership.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaseTable {
    first_commit: Option<Millis>,
    members: BTreeMap<NodeId, MemberLease>,
    /// Members with a proposed but unresolved failover.
    failing: BTreeMap<NodeId, PendingFailover>,
    /// Renewals queued for the next round, at most one per member.
    waiting: BTreeMap<NodeId, Renewal>,
    /// The round in progress.
    round: Option<(Round, BTreeMap<NodeId, Renewal>)>,
    rounds: u64,
    /// When the latest round was confirmed.
    last_confirmed: Option<Millis>,
    /// The epochs of the rounds confirmed within the last down timeout, each with the time of its first round.
    confirmed: VecDeque<(Millis, Epoch)>,
    /// The latest epoch that has aged out of `confirmed`.
    aged_epoch: Epoch,
    /// Whether all leases from previous leaders have expired. Stays true even if the down timeout increases.
    prior_leases_expired: bool,
    /// When most members became unresponsive.
    frozen_since: Option<Millis>,
    /// Whether no other node was ever a member, in which case no other leader can have granted a lease.
    is_first_leader: bool,
}

/// The lease state of one member.
#[derive(Clone, Debug, Default)]
struct MemberLease {
    /// The time of the last grant or, if there was none, when the member was first seen.
    last_granted: Millis,
    /// Whether the member has been granted a lease.
    is_granted: bool,
    /// The highest applied epoch that the member has reported.
    epoch: Epoch,
    /// The highest settled epoch sent to the member in a grant.
    settled_sent: Epoch,
    /// The epochs of the member's grants, each with the time of its latest grant.
    grants: VecDeque<(Millis, Epoch)>,
}

/// A proposed but unresolved failover.
#[derive(Clone, Copy, Debug)]
struct PendingFailover {
    /// The epoch of the plan. The failover has no effect in a later epoch.
    expected: Epoch,
    /// Whether a proposal for this epoch had an unknown outcome, and may still be applied.
    is_unknown: bool,
}

impl MemberLease {
    /// Whether the member may still hold a lease.
    fn may_hold(&self, now: Millis, down_ms: u64) -> bool {
        self.is_granted && now.since(self.last_granted) < down_ms
    }

    /// A lower bound on the member's applied epoch while it holds a lease: the higher of its reported epoch and the
    /// oldest unexpired grant's epoch. A grant takes effect only once its epoch is applied.
    fn applied(&self, now: Millis, down_ms: u64) -> Epoch {
        let mut unexpired = self
            .grants
            .iter()
            .filter(|(granted_at, _)| now.since(*granted_at) < down_ms);
        let granted = unexpired.next().map_or(Epoch(0), |(_, epoch)| *epoch);
        self.epoch.max(granted)
    }

    /// Records a grant at `epoch`.
    fn grant(&mut self, now: Millis, down_ms: u64, epoch: Epoch) {
        self.last_granted = now;
        self.is_granted = true;
        self.grants
            .retain(|(granted_at, _)| now.since(*granted_at) < down_ms);
        let is_full = self.grants.len() >= MAX_EPOCHS;
        match self.grants.back_mut() {
            Some((granted_at, last)) if *last == epoch || is_full => *granted_at = now,
            _ => self.grants.push_back((now, epoch)),
        }
    }
}

impl LeaseTable {
    /// Records the first commit of the term, before which no member is marked down. Leases from previous leaders expire
    /// within one down timeout of it. Later calls have no effect.
    pub(crate) fn first_committed(&mut self, now: Millis, state: &State) {
        if self.first_commit.is_none() {
            self.first_commit = Some(now);
            // The bootstrap node need not wait for leases to expire, because there was no previous leader.
            self.is_first_leader = state.members().len() == 1 && state.tombstones().is_empty();
            self.sync_members(now, state);
        }
    }

    /// Queues a renewal for the next round.
    ///
    /// # Errors
    /// Fails, and drops the renewal, if the member does not exist.
    pub(crate) fn arrived(&mut self, renewal: Renewal, state: &State) -> Result<(), LeaseRefusal> {
        if state.member(renewal.member).is_none() {
            return Err(LeaseRefusal::NoMember);
        }
        let latest = self.waiting.entry(renewal.member).or_insert(renewal);
        // Keep only the newest renewal.
        if (latest.incarnation, latest.sent_at) < (renewal.incarnation, renewal.sent_at) {
            *latest = renewal;
        }
        Ok(())
    }

    /// Starts a round for the queued renewals, unless there are none or a round is in progress. The caller must start
    /// its linearizable read after this call.
    pub(crate) fn begin(&mut self) -> Option<Round> {
        if self.round.is_some() || self.waiting.is_empty() {
            return None;
        }
        self.rounds += 1;
        let round = Round(self.rounds);
        self.round = Some((round, std::mem::take(&mut self.waiting)));
        Some(round)
    }

    /// Ends a round whose read failed. Returns its unprocessed renewals, which the members will retry.
    pub(crate) fn failed(&mut self, round: Round) -> Vec<Renewal> {
        let failed = self.round.take_if(|(current, _)| *current == round);
        failed.map_or_else(Vec::new, |(_, renewals)| renewals.into_values().collect())
    }

    /// Ends a round whose read succeeded, which proves that this node was the leader after all its renewals arrived.
    /// `state` must be the result of that read. Returns the responses, or none if `round` is not the current round.
    pub(crate) fn confirmed(&mut self, round: Round, now: Millis, state: &State) -> RenewalResults {
        let Some((_, renewals)) = self.round.take_if(|(current, _)| *current == round) else {
            return Vec::new();
        };
        self.sync_members(now, state);
        let timing = state.timing();
        self.age_out_rounds(now, timing.down_ms);
        for renewal in renewals.values() {
            if let Some(lease) = self.members.get_mut(&renewal.member) {
                lease.epoch = lease.epoch.max(renewal.epoch);
            }
        }
        let settled = self.settled(now, state);
        let mut responses = Vec::with_capacity(renewals.len());
        for renewal in renewals.into_values() {
            let response = self.decide(&renewal, state).map(|()| Grant {
                renewal,
                epoch: state.epoch(),
                settled,
                lease_ms: timing.lease_ms,
            });
            if let (Ok(grant), Some(lease)) = (&response, self.members.get_mut(&renewal.member)) {
                lease.grant(now, timing.down_ms, grant.epoch);
                lease.settled_sent = lease.settled_sent.max(grant.settled);
            }
            responses.push((renewal, response));
        }
        self.last_confirmed = Some(now);
        let is_new = self
            .confirmed
            .back()
            .is_none_or(|(_, last)| *last < state.epoch());
        if is_new {
            if self.confirmed.len() >= MAX_EPOCHS {
                self.confirmed.pop_back();
            }
            self.confirmed.push_back((now, state.epoch()));
        }
        responses
    }

    fn decide(&self, renewal: &Renewal, state: &State) -> Result<(), LeaseRefusal> {
        let record = state.member(renewal.member).ok_or(LeaseRefusal::NoMember)?;
        if record.incarnation != renewal.incarnation {
            return Err(LeaseRefusal::OtherIncarnation(record.incarnation));
        }
        if self.failing.contains_key(&renewal.member) {
            return Err(LeaseRefusal::Failing);
        }
        // A joining member owns no partitions, so it may lag indefinitely.
        let is_behind = renewal.epoch < self.aged_epoch && record.status != MemberStatus::Joining;
        match record.status {
            MemberStatus::Down => Err(LeaseRefusal::Down),
            _ if is_behind => Err(LeaseRefusal::Behind(self.aged_epoch)),
            MemberStatus::Up | MemberStatus::Joining | MemberStatus::Leaving => Ok(()),
        }
    }

    /// Returns a member that has exceeded the down timeout. The caller must call [`failing`](Self::failing) before
    /// proposing the failover, so that no grant races with it.
    ///
    /// Returns `None` for up to [`FROZEN_MS`] while most members are unresponsive, because this node may be the
    /// partitioned one. A member whose failover had an unknown outcome is returned again, because the proposal may be
    /// lost; at most one proposal takes effect. The caller therefore must not call this while a failover is in flight.
    pub(crate) fn down(&mut self, now: Millis, state: &State) -> Option<NodeId> {
        self.first_commit?;
        self.sync_members(now, state);
        if !self.prior_leases_expired {
            return None;
        }
        let down_ms = state.timing().down_ms;
        let is_active = |id: &NodeId| {
            let record = state.member(*id);
            record.is_some_and(|record| record.status != MemberStatus::Down)
        };
        let members: Vec<_> = self
            .members
            .iter()
            .filter(|(id, _)| is_active(id))
            .collect();
        let has_timed_out = |lease: &MemberLease| now.since(lease.last_granted) >= down_ms;
        // Leaving members are expected to stop responding, and are not counted.
        let is_leaving = |id: NodeId| {
            let record = state.member(id);
            record.is_some_and(|record| record.status == MemberStatus::Leaving)
        };
        let responsive = members
            .iter()
            .filter(|(_, lease)| !has_timed_out(lease))
            .count();
        let is_unresponsive =
            |(id, lease): &&(&NodeId, &MemberLease)| has_timed_out(lease) && !is_leaving(**id);
        if members.iter().filter(is_unresponsive).count() > responsive {
            let since = *self.frozen_since.get_or_insert(now);
            let is_recent = |confirmed_at| now.since(confirmed_at) < CONFIRMED_MS;
            if now.since(since) < FROZEN_MS || !self.last_confirmed.is_some_and(is_recent) {
                return None;
            }
        } else {
            self.frozen_since = None;
        }
        let mut down = members
            .into_iter()
            .filter(|(_, lease)| has_timed_out(lease));
        down.next().map(|(id, _)| *id)
    }

    /// Whether `member` may hold a lease from this leader or a previous one. Always false for a down member.
    #[must_use]
    pub(crate) fn may_hold(&self, member: NodeId, now: Millis, state: &State) -> bool {
        let down_ms = state.timing().down_ms;
        let record = state.member(member);
        if record.is_none_or(|record| record.status == MemberStatus::Down) {
            return false;
        }
        let may_hold_prior_lease =
            !self.is_first_leader && !self.prior_leases_expired_at(now, down_ms);
        let lease = self.members.get(&member);
        may_hold_prior_lease || lease.is_some_and(|lease| lease.may_hold(now, down_ms))
    }

    /// Records that a failover of `member`, planned for epoch `expected`, is about to be proposed. Blocks further
    /// grants to the member.
    pub(crate) fn failing(&mut self, member: NodeId, expected: Epoch) {
        let before = self.failing.get(&member);
        let is_unknown =
            before.is_some_and(|previous| previous.is_unknown && previous.expected == expected);
        let failing = PendingFailover {
            expected,
            is_unknown,
        };
        self.failing.insert(member, failing);
    }

    /// Records that the latest failover proposal for `member` was applied or never will be. If an earlier proposal for
    /// the same epoch had an unknown outcome, grants stay blocked until a later epoch.
    pub(crate) fn resolved(&mut self, member: NodeId) {
        self.failing
            .retain(|id, failing| *id != member || failing.is_unknown);
    }

    /// Records that the failover of `member` had an unknown outcome. A later epoch resolves it.
    pub(crate) fn unresolved(&mut self, member: NodeId) {
        if let Some(failing) = self.failing.get_mut(&member) {
            failing.is_unknown = true;
        }
    }

    /// Returns the settled epoch, which every current or future lease holder has applied.
    #[must_use]
    pub(crate) fn settled(&self, now: Millis, state: &State) -> Epoch {
        let down_ms = state.timing().down_ms;
        let is_first_leader = self.is_first_leader && self.first_commit.is_some();
        if !is_first_leader && !self.prior_leases_expired_at(now, down_ms) {
            // The previous leader's leases may still be valid.
            return Epoch(0);
        }
        let leases = self.members.values();
        let holders = leases.filter(|lease| lease.may_hold(now, down_ms));
        let reported = holders.map(|lease| lease.applied(now, down_ms)).min();
        let reported = reported.unwrap_or(state.epoch()).min(state.epoch());
        reported.max(self.aged_epoch)
    }

    /// Whether every possible lease holder has been notified that its tenures are settled, and can act as an owner.
    /// `ownership_epochs` maps each member to the epoch in which it acquired its newest partition.
    #[must_use]
    pub(crate) fn all_act(
        &self,
        now: Millis,
        state: &State,
        ownership_epochs: &BTreeMap<NodeId, Epoch>,
    ) -> bool {
        let down_ms = state.timing().down_ms;
        let can_act = |(id, lease): (&NodeId, &MemberLease)| {
            let since = ownership_epochs.get(id).copied().unwrap_or_default();
            !lease.may_hold(now, down_ms) || lease.settled_sent >= since
        };
        self.members.iter().all(can_act)
    }

    /// Members that may hold a lease and have not reported the epoch of `state`.
    pub(crate) fn behind(&self, now: Millis, state: &State) -> impl Iterator<Item = NodeId> {
        let (epoch, down_ms) = (state.epoch(), state.timing().down_ms);
        let is_behind = move |lease: &MemberLease| {
            lease.may_hold(now, down_ms) && lease.applied(now, down_ms) < epoch
        };
        let leases = self.members.iter();
        leases
            .filter(move |(_, lease)| is_behind(lease))
            .map(|(id, _)| *id)
    }

    /// Whether all leases that any leader granted before the last timing change have expired.
    pub(crate) fn are_older_over(&mut self, now: Millis, state: &State) -> bool {
        if self.first_commit.is_none() {
            return false;
        }
        self.sync_members(now, state);
        let timing = state.timing();
        self.age_out_rounds(now, timing.down_ms);
        self.prior_leases_expired && self.aged_epoch >= timing.since
    }

    /// Whether all leases from previous leaders have expired, given this down timeout.
    fn prior_leases_expired_at(&self, now: Millis, down_ms: u64) -> bool {
        let has_expired = |first_commit| now.since(first_commit) >= down_ms;
        self.prior_leases_expired || self.first_commit.is_some_and(has_expired)
    }

    /// Synchronizes the tracked members with `state`. A removed member is tracked while it may hold a lease.
    fn sync_members(&mut self, now: Millis, state: &State) {
        let down_ms = state.timing().down_ms;
        self.prior_leases_expired = self.prior_leases_expired_at(now, down_ms);
        // A later epoch resolves the failover either way. If it was applied, the member's renewals are refused because
        // it is down.
        self.failing
            .retain(|_, failing| state.epoch() <= failing.expected);
        self.members.retain(|id, lease| match state.member(*id) {
            Some(record) if record.status != MemberStatus::Down => true,
            Some(_) | None => lease.may_hold(now, down_ms),
        });
        let present = state
            .members()
            .filter(|record| record.status != MemberStatus::Down);
        for record in present {
            self.members.entry(record.id).or_insert(MemberLease {
                last_granted: now,
                ..MemberLease::default()
            });
        }
    }

    /// Moves rounds older than one down timeout to `aged_epoch`. All grants from before those rounds have expired.
    fn age_out_rounds(&mut self, now: Millis, down_ms: u64) {
        while let Some((confirmed_at, epoch)) = self.confirmed.front()
            && now.since(*confirmed_at) >= down_ms
        {
            self.aged_epoch = self.aged_epoch.max(*epoch);
            self.confirmed.pop_front();
        }
    }
}
