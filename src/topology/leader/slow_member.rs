//! Drains a member that is starved of CPU while its peers are not. Pure.
//!
//! Such a member renews its lease and responds to pings, so nothing else takes its partitions. The leader plans as if
//! the member had no weight, which moves its partitions and standbys like those of a leaving member. The Raft log has
//! no record of this: a new leader finds a slow member without partitions, and leaves it so.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::ids::{Incarnation, Millis, NodeId};
use crate::topology::model::member::{MemberRecord, MemberStatus};
use crate::topology::state::State;

/// The stall from which a member is slow, and the stall up to which it can take more partitions.
const SLOW_STALL_MS: u32 = 40;
const HEALTHY_STALL_MS: u32 = 10;

/// The highest utilization that a peer may be expected to reach with its part of the slow member's partitions.
const MAX_BUSY_PERCENT: u64 = 70;

/// How long a report is current. A starved member renews late.
const REPORT_TTL_MS: u64 = 3_000;

/// How long a member must be slow before it is drained, and not slow before it is restored.
const DRAIN_AFTER_MS: u64 = 2_000;
const RESTORE_AFTER_MS: u64 = 10_000;

/// The minimum duration of a drain. It doubles with each drain that begins within the maximum after the previous one,
/// whichever member it affects, because a hot key makes one owner after another slow.
const HOLD_MIN_MS: u64 = 30_000;
const HOLD_MAX_MS: u64 = 32 * HOLD_MIN_MS;

/// A member's recent load, which it sends with each lease renewal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LoadReport {
    /// How long a worker typically waits for a CPU. The worker's own work does not count.
    pub(crate) stall_ms: u32,
    /// The mean utilization of all workers.
    pub(crate) busy_percent: u32,
}

impl LoadReport {
    pub(crate) fn is_slow(self) -> bool {
        self.stall_ms >= SLOW_STALL_MS
    }
}

/// A member's latest report.
#[derive(Clone, Copy, Debug)]
struct Observation {
    report: LoadReport,
    incarnation: Incarnation,
    at: Millis,
    /// Since when the member has been slow, or not slow, without interruption.
    since: Millis,
    /// Whether the member is slow, or was suspect at its previous report.
    has_been_slow: bool,
}

impl Observation {
    /// Whether the member has been slow, and has not shown since that this is over. Silence is no such evidence.
    fn is_suspect(self) -> bool {
        self.has_been_slow
            && (self.report.is_slow() || self.at.since(self.since) < RESTORE_AFTER_MS)
    }
}

#[derive(Clone, Copy, Debug)]
struct Drain {
    member: NodeId,
    incarnation: Incarnation,
    /// `None` if the member had no partitions to move.
    held_until: Option<Millis>,
}

/// The leader's per-term record of load reports, and of the one member that may be drained.
#[derive(Debug, Default)]
pub(super) struct SlowMembers {
    observations: BTreeMap<NodeId, Observation>,
    drain: Option<Drain>,
    /// The minimum duration of the latest drain, and when it ended.
    hold_ms: u64,
    restored_at: Option<Millis>,
}

impl SlowMembers {
    pub(super) fn record(
        &mut self,
        member: NodeId,
        incarnation: Incarnation,
        report: LoadReport,
        now: Millis,
    ) {
        let previous = self
            .observations
            .get(&member)
            .filter(|previous| previous.incarnation == incarnation);
        let unchanged = previous.filter(|previous| {
            previous.report.is_slow() == report.is_slow() && now.since(previous.at) <= REPORT_TTL_MS
        });
        let observation = Observation {
            report,
            incarnation,
            at: now,
            since: unchanged.map_or(now, |previous| previous.since),
            has_been_slow: report.is_slow()
                || previous.is_some_and(|previous| previous.is_suspect()),
        };
        self.observations.insert(member, observation);
    }

    /// The member that is drained, if any.
    pub(super) fn drained(&self) -> Option<NodeId> {
        self.drain.map(|drain| drain.member)
    }

    /// Starts or ends a drain if that is due. Returns whether it did.
    pub(super) fn update(&mut self, now: Millis, state: &State) -> bool {
        self.observations
            .retain(|id, _| state.member(*id).is_some());
        match self.drain {
            Some(drain) if self.continues(drain, now, state) => false,
            Some(drain) => {
                self.drain = None;
                self.restored_at = drain.held_until.map(|_| now).or(self.restored_at);
                true
            }
            None => {
                self.drain = self
                    .keep_empty(now, state)
                    .or_else(|| self.begin(now, state));
                self.drain.is_some()
            }
        }
    }

    /// The state for which partitions are placed.
    pub(super) fn for_placement<'a>(&self, state: &'a State) -> Cow<'a, State> {
        let mut state = Cow::Borrowed(state);
        if let Some(drain) = self.drain {
            state.to_mut().record_mut(drain.member).weight = 0;
        }
        state
    }

    fn latest(&self, member: &MemberRecord) -> Option<Observation> {
        let latest = self.observations.get(&member.id).copied();
        latest.filter(|latest| latest.incarnation == member.incarnation)
    }

    fn current(&self, member: &MemberRecord, now: Millis) -> Option<Observation> {
        self.latest(member)
            .filter(|latest| now.since(latest.at) <= REPORT_TTL_MS)
    }

    /// Keeps partitions from a suspect member that has none, as after a failover or a change of the leader. Its peers
    /// already carry its load.
    fn keep_empty(&self, now: Millis, state: &State) -> Option<Drain> {
        let is_healthy = |peer| {
            self.current(peer, now)
                .is_some_and(|it| it.report.stall_ms <= HEALTHY_STALL_MS)
        };
        let member = up(state).find(|member| {
            self.latest(member).is_some_and(Observation::is_suspect)
                && state.table().owned_by(member.id) == 0
                && peers(state, member.id).any(is_healthy)
        })?;
        Some(Drain {
            member: member.id,
            incarnation: member.incarnation,
            held_until: None,
        })
    }

    fn begin(&mut self, now: Millis, state: &State) -> Option<Drain> {
        let is_slow = |latest: Observation| {
            latest.report.is_slow() && latest.at.since(latest.since) >= DRAIN_AFTER_MS
        };
        let member = up(state).find(|member| self.current(member, now).is_some_and(is_slow))?;
        if state.is_paused()
            || state.table().is_moving()
            || !self.peers_have_capacity(member, now, state)
        {
            return None;
        }
        let is_repeated = self
            .restored_at
            .is_some_and(|at| now.since(at) < HOLD_MAX_MS);
        let doubled_ms = if is_repeated { 2 * self.hold_ms } else { 0 };
        self.hold_ms = doubled_ms.clamp(HOLD_MIN_MS, HOLD_MAX_MS);
        Some(Drain {
            member: member.id,
            incarnation: member.incarnation,
            held_until: Some(now.plus(self.hold_ms)),
        })
    }

    /// Whether there are other members, and each can take its share of the partitions. A member of an older release
    /// sends no report, so its capacity is unknown.
    fn peers_have_capacity(&self, slow: &MemberRecord, now: Millis, state: &State) -> bool {
        let remaining: u64 = peers(state, slow.id)
            .map(|peer| u64::from(peer.weight))
            .sum();
        let total = remaining + u64::from(slow.weight);
        let has_capacity = |Observation { report, .. }| {
            report.stall_ms <= HEALTHY_STALL_MS
                && u64::from(report.busy_percent) * total <= MAX_BUSY_PERCENT * remaining
        };
        remaining > 0
            && peers(state, slow.id).all(|peer| self.current(peer, now).is_some_and(has_capacity))
    }

    fn continues(&self, drain: Drain, now: Millis, state: &State) -> bool {
        let member = state.member(drain.member).filter(|member| {
            member.incarnation == drain.incarnation && member.status != MemberStatus::Leaving
        });
        let Some(member) = member.filter(|member| peers(state, member.id).next().is_some()) else {
            return false;
        };
        let is_suspect = member.status == MemberStatus::Up
            && self.latest(member).is_some_and(Observation::is_suspect);
        let is_slow = |peer| {
            self.current(peer, now)
                .is_some_and(|latest| latest.report.is_slow())
        };
        // The hold outlasts a failover, which is common for a starved member.
        Some(now) < drain.held_until || is_suspect && !peers(state, member.id).all(is_slow)
    }
}

fn up(state: &State) -> impl Iterator<Item = &MemberRecord> {
    state
        .members()
        .filter(|member| member.status == MemberStatus::Up)
}

/// The other members that are up.
fn peers(state: &State, of: NodeId) -> impl Iterator<Item = &MemberRecord> {
    up(state).filter(move |member| member.id != of)
}
