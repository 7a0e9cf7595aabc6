//! Drains a member that is starved of CPU while its peers are not. Pure.
//!
//! Such a member renews its lease and responds to pings, so nothing else takes its partitions. The leader plans as if
//! the member had no weight, which moves its partitions and standbys like those of a leaving member. The Raft log has
//! no record of this: a new leader finds a slow member without partitions, and leaves it so.
//!
//! A member is only ever compared with its peers by a measurement that all of them have reported.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::topology::model::member::{MemberRecord, MemberStatus};
use crate::topology::state::State;
use gcache_types::ids::{Incarnation, Millis, NodeId};

/// A member is slow if a delay is at least this long, and [`SLOW_FACTOR`] times that of each peer.
const SLOW_DELAY_MS: u32 = 40;
const SLOW_FACTOR: u32 = 4;

/// The stall up to which a peer can take more partitions.
const HEALTHY_STALL_MS: u32 = 10;

/// The highest utilization that a peer may be expected to reach with its part of the slow member's partitions.
const MAX_BUSY_PERCENT: u64 = 70;

/// The utilization from which a peer is saturated.
const SATURATED_PERCENT: u32 = 90;

/// How long a report is current. A starved member renews late.
const REPORT_TTL_MS: u64 = 3_000;

/// How long a member must be slow before it is drained, and not slow before it is restored.
const DRAIN_AFTER_MS: u64 = 2_000;
const RESTORE_AFTER_MS: u64 = 10_000;

/// The longest that a new leader withholds partitions from a member whose reports disagree.
const UNDECIDED_MAX_MS: u64 = 10_000;

/// How long a peer must be saturated to end a drain. The misses of its new partitions alone do not last so long.
const SATURATED_AFTER_MS: u64 = 10_000;

/// The minimum duration of a drain. It doubles with each drain that begins within the maximum after the previous one,
/// whichever member it affects, because a hot key makes one owner after another slow.
const HOLD_MIN_MS: u64 = 30_000;
const HOLD_MAX_MS: u64 = 32 * HOLD_MIN_MS;

/// A member's recent load, which it sends with each lease renewal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LoadReport {
    /// How long a worker typically waits for a CPU. The worker's own work does not count.
    pub stall_ms: u32,
    /// The mean utilization of all workers.
    pub busy_percent: u32,
    /// How much longer than its CPU time a fixed amount of work takes. Unlike the stall, this shows that an idle member
    /// would be starved. All members measure it while one of them has no partitions.
    pub work_delay_ms: Option<u32>,
}

impl LoadReport {
    fn is_slower_than(self, peers: &[Self]) -> bool {
        let delays: [fn(&Self) -> Option<u32>; 2] = [|it| Some(it.stall_ms), |it| it.work_delay_ms];
        let is_slower = |delay: &fn(&Self) -> Option<u32>| {
            let own = delay(&self).unwrap_or(0);
            own >= SLOW_DELAY_MS
                && peers
                    .iter()
                    .all(|peer| delay(peer).is_some_and(|it| it <= own / SLOW_FACTOR))
        };
        !peers.is_empty() && delays.iter().any(is_slower)
    }

    fn is_saturated(self) -> bool {
        self.busy_percent >= SATURATED_PERCENT || self.stall_ms >= SLOW_DELAY_MS
    }
}

/// A condition of a member, and for how long its reports have agreed on it. Silence is no evidence.
#[derive(Clone, Copy, Debug)]
struct Streak {
    value: bool,
    length_ms: u64,
}

impl Streak {
    /// Extends `previous` by `elapsed_ms` if it has the same value.
    fn extend(previous: Option<Self>, value: bool, elapsed_ms: u64) -> Self {
        let unchanged = previous.filter(|it| it.value == value && elapsed_ms <= REPORT_TTL_MS);
        let length_ms = unchanged.map_or(0, |it| it.length_ms + elapsed_ms);
        Self { value, length_ms }
    }

    fn has_been(self, value: bool, duration_ms: u64) -> bool {
        self.value == value && self.length_ms >= duration_ms
    }
}

/// A member's latest report.
#[derive(Clone, Copy, Debug)]
struct Observation {
    report: LoadReport,
    incarnation: Incarnation,
    first_at: Millis,
    at: Millis,
    slow: Streak,
    saturated: Streak,
    is_empty: bool,
    /// Whether this leader has seen the member with partitions.
    has_owned: bool,
    /// Whether the member has been found starved, and has not shown since that this is over.
    is_suspect: bool,
}

#[derive(Clone, Copy, Debug)]
struct Drain {
    member: NodeId,
    incarnation: Incarnation,
    /// `None` if this leader had no partitions to move.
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
    /// No drain begins before this time, because the latest one saturated a peer.
    blocked_until: Millis,
}

impl SlowMembers {
    pub(super) fn record(
        &mut self,
        member: NodeId,
        incarnation: Incarnation,
        report: LoadReport,
        now: Millis,
    ) {
        let peers = self.peer_reports(member, now);
        let previous = self
            .observations
            .get(&member)
            .filter(|it| it.incarnation == incarnation);
        let elapsed_ms = previous.map_or(0, |it| now.since(it.at));
        // An owner's own load also delays its work test.
        let is_empty = previous.is_some_and(|it| it.is_empty);
        let compared = LoadReport {
            work_delay_ms: report.work_delay_ms.filter(|_| is_empty),
            ..report
        };
        let slow = Streak::extend(
            previous.map(|it| it.slow),
            compared.is_slower_than(&peers),
            elapsed_ms,
        );
        let was_suspect = previous.is_some_and(|it| it.is_suspect);
        let observation = Observation {
            report,
            incarnation,
            first_at: previous.map_or(now, |it| it.first_at),
            at: now,
            is_empty,
            slow,
            saturated: Streak::extend(
                previous.map(|it| it.saturated),
                report.is_saturated(),
                elapsed_ms,
            ),
            has_owned: previous.is_some_and(|it| it.has_owned),
            is_suspect: slow.has_been(true, DRAIN_AFTER_MS)
                || was_suspect && !slow.has_been(false, RESTORE_AFTER_MS),
        };
        self.observations.insert(member, observation);
    }

    /// The member that is drained, if any.
    pub(super) fn drained(&self) -> Option<NodeId> {
        self.drain.map(|drain| drain.member)
    }

    /// Whether this leader has too few reports to tell if its predecessor has drained a member. The work test shows that
    /// the member has had no partitions for a while, unlike one that has just joined.
    pub(super) fn is_undecided(&self, now: Millis, state: &State) -> bool {
        let mut observations = up(state).filter_map(|member| self.current(member, now));
        observations.any(|it| {
            it.is_empty
                && it.report.work_delay_ms.is_some()
                && !it.slow.has_been(false, DRAIN_AFTER_MS)
                && now.since(it.first_at) < UNDECIDED_MAX_MS
        }) && self.drain.is_none()
    }

    /// Starts or ends a drain if that is due. Returns whether it did.
    pub(super) fn update(&mut self, now: Millis, state: &State) -> bool {
        self.observations
            .retain(|id, _| state.member(*id).is_some());
        for (id, latest) in &mut self.observations {
            let is_current = state
                .member(*id)
                .is_some_and(|it| it.incarnation == latest.incarnation);
            // A starved member often loses its lease before it has sent a second report.
            latest.is_suspect |= latest.has_owned && latest.slow.value && !state.is_up(*id);
            latest.is_empty = state.table().owned_by(*id) == 0;
            latest.has_owned |= is_current && !latest.is_empty;
        }
        let Some(drain) = self.drain else {
            self.drain = self.begin(now, state);
            return self.drain.is_some();
        };
        if self.has_saturated_peer(drain.member, now, state) {
            self.blocked_until = now.plus(self.hold_ms.max(HOLD_MIN_MS));
        } else if self.continues(drain, now, state) {
            return false;
        }
        self.drain = None;
        self.restored_at = drain
            .held_until
            .map(|_| now.max(self.blocked_until))
            .or(self.restored_at);
        true
    }

    /// The state for which partitions are placed.
    pub(super) fn for_placement<'a>(&self, state: &'a State) -> Cow<'a, State> {
        let mut state = Cow::Borrowed(state);
        if let Some(drain) = self.drain {
            state.to_mut().record_mut(drain.member).weight = 0;
        }
        state
    }

    fn peer_reports(&self, of: NodeId, now: Millis) -> Vec<LoadReport> {
        let current = self
            .observations
            .iter()
            .filter(|(id, it)| **id != of && now.since(it.at) <= REPORT_TTL_MS);
        current.map(|(_, it)| it.report).collect()
    }

    fn latest(&self, member: &MemberRecord) -> Option<Observation> {
        let latest = self.observations.get(&member.id).copied();
        latest.filter(|latest| latest.incarnation == member.incarnation)
    }

    fn current(&self, member: &MemberRecord, now: Millis) -> Option<Observation> {
        self.latest(member)
            .filter(|latest| now.since(latest.at) <= REPORT_TTL_MS)
    }

    fn begin(&mut self, now: Millis, state: &State) -> Option<Drain> {
        if now < self.blocked_until || state.is_paused() {
            return None;
        }
        let member = up(state).find(|member| self.should_drain(member, now, state))?;
        let is_repeated = self
            .restored_at
            .is_some_and(|at| now.since(at) < HOLD_MAX_MS);
        let has_owned = self.latest(member)?.has_owned;
        if has_owned {
            let doubled_ms = if is_repeated { 2 * self.hold_ms } else { 0 };
            self.hold_ms = doubled_ms.clamp(HOLD_MIN_MS, HOLD_MAX_MS);
        }
        Some(Drain {
            member: member.id,
            incarnation: member.incarnation,
            held_until: has_owned.then(|| now.plus(self.hold_ms)),
        })
    }

    /// A member that sends no reports, because it is older or has the drain disabled, prevents every drain.
    fn should_drain(&self, member: &MemberRecord, now: Millis, state: &State) -> bool {
        let Some(latest) = self.latest(member).filter(|it| it.is_suspect) else {
            return false;
        };
        let remaining: u64 = peers(state, member.id)
            .map(|peer| u64::from(peer.weight))
            .sum();
        let all_peers = |holds: &dyn Fn(Observation) -> bool| {
            remaining > 0
                && peers(state, member.id).all(|peer| self.current(peer, now).is_some_and(holds))
        };
        // After a failover or a change of the leader, the peers already carry its load.
        if state.table().owned_by(member.id) == 0 {
            // A node that was slow only while it started is not starved.
            let is_starved =
                latest.has_owned || latest.slow.value && latest.report.work_delay_ms.is_some();
            return is_starved
                && all_peers(&|peer| !peer.saturated.has_been(true, SATURATED_AFTER_MS));
        }
        let total = remaining + u64::from(member.weight);
        let has_capacity = |Observation { report, .. }| {
            report.stall_ms <= HEALTHY_STALL_MS
                && u64::from(report.busy_percent) * total <= MAX_BUSY_PERCENT * remaining
        };
        latest.slow.has_been(true, DRAIN_AFTER_MS)
            && now.since(latest.at) <= REPORT_TTL_MS
            && !state.table().is_moving()
            && all_peers(&has_capacity)
    }

    fn has_saturated_peer(&self, of: NodeId, now: Millis, state: &State) -> bool {
        let mut reports = peers(state, of).filter_map(|peer| self.current(peer, now));
        reports.any(|peer| peer.saturated.has_been(true, SATURATED_AFTER_MS))
    }

    fn continues(&self, drain: Drain, now: Millis, state: &State) -> bool {
        let member = state.member(drain.member).filter(|member| {
            member.incarnation == drain.incarnation && member.status != MemberStatus::Leaving
        });
        let Some(member) = member.filter(|member| peers(state, member.id).next().is_some()) else {
            return false;
        };
        let is_suspect = member.status == MemberStatus::Up
            && self.latest(member).is_some_and(|it| it.is_suspect);
        // The hold outlasts a failover, which is common for a starved member.
        Some(now) < drain.held_until || is_suspect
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
