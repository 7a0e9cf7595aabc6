//! Per-term leader state and step scheduling. The state is dropped when the term ends. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::TICK_MS;
use super::autopilot::{Decision, REBALANCE_DELAY_MS, Step, decide};
use super::injected_bug::InjectedBug;
use super::inputs::{AutopilotInputs, LastRenewals, MemberTimes, TermObservations};
use super::interface::{
    Caller, Effect, EventContext, Outcome, RenewalResponse, Report, Settings, Settled,
};
use super::pending_removals::{RemovalStep, Removals};
use super::reader;
use super::slow_member::SlowMembers;
use super::successor::heir;
use super::voters::STABLE_MS;
use crate::topology::commands::{AbortRun, Command, FailOver, SetStatus};
use crate::topology::connections;
use crate::topology::lease::{LeaseTable, Renewal, Round};
use crate::topology::model::member::MemberStatus;
use crate::topology::moves::{MOVE_MAX_MS, MoveTracker};
use crate::topology::state::State;
use gcache_types::ids::{Epoch, Millis, NodeId};

/// The maximum number of pending renewals per member.
const MAX_PENDING_RENEWALS: usize = 4;

/// How long a new leader waits for the first renewals before it gives partitions to a member that has none.
const FIRST_RENEWALS_MS: u64 = 2_000;

/// Returns the failover that `step` proposes, if any. Both failure detection and removal propose failovers.
fn proposed_failover(step: &Step) -> Option<&FailOver> {
    match step {
        Step::Propose(Command::FailOver(fail_over)) => Some(fail_over),
        Step::Propose(_) | Step::ChangeQuorum(_) | Step::HandOver(_) => None,
    }
}

/// The leader's state for one term.
#[derive(Debug, Default)]
pub(super) struct Term {
    pub(super) number: u64,
    since: Millis,
    leases: LeaseTable,
    moves: MoveTracker,
    pending_renewals: BTreeMap<NodeId, Vec<(Caller, Renewal)>>,
    last_renewals: LastRenewals,
    pub(super) removals: Removals,
    pub(super) slow_members: SlowMembers,
    /// The step in flight, and its removal request, if any.
    step: Option<(Step, Option<RemovalStep>)>,
    /// The time of the last aborted move, or failover of a member that may restart.
    failed_over: Option<Millis>,
    /// The time of the last failover of a `leaves_on_term` member, until it is replaced.
    unreplaced_since: Option<Millis>,
    /// The time at which a member last entered the ring. A replacement can do so before the failover.
    entered_at: Option<Millis>,
    /// The last epoch in which the partitions were found to be balanced.
    balanced_epoch: Option<Epoch>,
    /// The time since which each caught-up member has been continuously caught up.
    caught_up: MemberTimes,
    /// Members that are down and that discovery no longer lists.
    unlisted: BTreeSet<NodeId>,
    /// The result of `PartitionTable::latest_sinces`, cached for one epoch.
    ownership_epochs: (Epoch, BTreeMap<NodeId, Epoch>),
}

impl Term {
    /// Creates empty state for term `number`, in which this node became the leader at `since`.
    pub(super) fn new(number: u64, since: Millis) -> Self {
        Self {
            number,
            since,
            ..Self::default()
        }
    }

    /// Ends the term, failing all pending requests.
    pub(super) fn end(self, effects: &mut Vec<Effect>) {
        let pending_renewals = self.pending_renewals.into_values().flatten();
        effects.extend(
            pending_renewals.map(|(caller, _)| Effect::Answer(caller, RenewalResponse::NotLeader)),
        );
        effects.extend(self.removals.on_leadership_lost());
    }

    /// Queues a renewal for the next round.
    pub(super) fn arrived(
        &mut self,
        (caller, renewal): (Caller, Renewal),
        state: &State,
        effects: &mut Vec<Effect>,
    ) {
        self.moves.reported(renewal.member, renewal.moves);
        if let Err(refusal) = self.leases.arrived(renewal, state) {
            let response = if state.is_tombstone(renewal.member) {
                RenewalResponse::Removed
            } else {
                RenewalResponse::Refused(refusal)
            };
            return effects.push(Effect::Answer(caller, response));
        }
        let pending_renewals = self.pending_renewals.entry(renewal.member).or_default();
        if pending_renewals.len() >= MAX_PENDING_RENEWALS {
            let (displaced, _) = pending_renewals.remove(0);
            effects.push(Effect::Answer(displaced, RenewalResponse::NotLeader));
        }
        pending_renewals.push((caller, renewal));
    }

    /// Starts a round for the queued renewals, unless there are none or a round is in progress.
    pub(super) fn begin_round(&mut self) -> Option<Round> {
        self.leases.begin()
    }

    /// Responds to the renewals of a completed round.
    pub(super) fn on_round_completed(
        &mut self,
        (round, is_confirmed): (Round, bool),
        (now, state): (Millis, &State),
        settings: &Settings,
        effects: &mut Vec<Effect>,
    ) {
        if !is_confirmed {
            for renewal in self.leases.failed(round) {
                self.respond(&renewal, &RenewalResponse::NotLeader, effects);
            }
            return;
        }
        // Raft confirms a read only after the leader has committed an entry in its own term.
        let first_commit = if settings.is_injected(InjectedBug::NoWaitOfNewLeader) {
            Millis(now.0.saturating_sub(state.timing().down_ms))
        } else {
            now
        };
        self.leases.first_committed(first_commit, state);
        for (renewal, response) in self.leases.confirmed(round, now, state) {
            self.last_renewals.insert(renewal.member, (renewal, now));
            let response = match response {
                Ok(grant) => RenewalResponse::Granted(grant),
                Err(refusal) => RenewalResponse::Refused(refusal),
            };
            self.respond(&renewal, &response, effects);
        }
    }

    /// Responds to `renewal` and to the member's earlier renewals, which it supersedes.
    fn respond(
        &mut self,
        renewal: &Renewal,
        response: &RenewalResponse,
        effects: &mut Vec<Effect>,
    ) {
        let Some(pending_renewals) = self.pending_renewals.get_mut(&renewal.member) else {
            return;
        };
        let order = |renewal: &Renewal| (renewal.incarnation, renewal.sent_at);
        let (completed, remaining): (Vec<_>, Vec<_>) = std::mem::take(pending_renewals)
            .into_iter()
            .partition(|(_, request)| order(request) <= order(renewal));
        *pending_renewals = remaining;
        for (caller, request) in completed {
            let response = if request == *renewal {
                response.clone()
            } else {
                RenewalResponse::NotLeader
            };
            effects.push(Effect::Answer(caller, response));
        }
    }

    /// Computes the settled epoch and related status.
    pub(super) fn settled(&mut self, now: Millis, state: &State, settings: &Settings) -> Settled {
        if self.ownership_epochs.0 != state.epoch() {
            self.ownership_epochs = (state.epoch(), state.table().latest_sinces());
        }
        if settings.is_injected(InjectedBug::SettledAtOnce) {
            return Settled {
                epoch: Some(state.epoch()),
                all_act: true,
                ..Settled::default()
            };
        }
        Settled {
            epoch: Some(self.leases.settled(now, state)),
            behind: self.leases.behind(now, state).collect(),
            all_act: self.leases.all_act(now, state, &self.ownership_epochs.1),
        }
    }

    /// Ends timed-out removals. A removal with a step in flight waits for its outcome.
    pub(super) fn end_overdue_removals(&mut self, now: Millis, effects: &mut Vec<Effect>) {
        let in_flight = self
            .step
            .as_ref()
            .and_then(|(_, removal_step)| removal_step.as_ref());
        self.removals.end_overdue(now, in_flight, effects);
    }

    /// Records the down members that discovery no longer lists.
    pub(super) fn set_unlisted(&mut self, unlisted: BTreeSet<NodeId>) {
        self.unlisted = unlisted;
    }

    /// Returns the next step, if one is needed and none is in flight.
    pub(super) fn next(
        &mut self,
        me: NodeId,
        context: &EventContext<'_>,
        settings: &Settings,
        effects: &mut Vec<Effect>,
    ) -> Option<Step> {
        let EventContext {
            now,
            state,
            standing,
        } = *context;
        // The leader's state may be stale until it has applied an entry from its own term.
        if self.step.is_some()
            || standing.leads != Some(self.number)
            || standing.applied < standing.commit
        {
            return None;
        }
        if self.slow_members.update(now, state) {
            self.balanced_epoch = None;
        }
        let placement = self.slow_members.for_placement(state);
        let context = &EventContext {
            state: &placement,
            ..*context
        };
        // A failover may need the drained member.
        let command = self.fail_over(now, state, settings);
        let command = command.or_else(|| reader::assign(state, me, self.slow_members.drained()));
        let command = command.or_else(|| self.end_moves(now, &placement, settings, effects));
        let command = command.or_else(|| self.lower_down(now, state, settings));
        let command = command.or_else(|| self.share_connections(state, settings));
        let step = command
            .map(Step::Propose)
            .or_else(|| self.hand_over_if_drained(me, context));
        let step = match step {
            Some(step) => (step, None),
            None => self.plan(me, context, settings, effects)?,
        };
        if let Some(fail_over) = proposed_failover(&step.0)
            && !settings.is_injected(InjectedBug::GrantWhileFailing)
        {
            self.leases.failing(fail_over.id, fail_over.expected);
        }
        self.step = Some(step.clone());
        Some(step.0)
    }

    /// Plans the transfer of leadership from a drained leader, and keeps the autopilot from transferring it to a drained
    /// member.
    fn hand_over_if_drained(&mut self, me: NodeId, context: &EventContext<'_>) -> Option<Step> {
        let (state, drained) = (context.state, self.slow_members.drained()?);
        if drained != me {
            if state.member(me)?.votes_last {
                self.caught_up.remove(&drained);
            }
            return None;
        }
        let successor = heir(me, state, context.standing).filter(|id| state.is_up(*id))?;
        let is_stable = context.now.since(*self.caught_up.get(&successor)?) >= STABLE_MS;
        (is_stable && !state.table().is_moving() && !state.quorum().is_joint())
            .then_some(Step::HandOver(successor))
    }

    /// Plans the next removal step or, if there is none, the next autopilot step.
    fn plan(
        &mut self,
        me: NodeId,
        context: &EventContext<'_>,
        settings: &Settings,
        effects: &mut Vec<Effect>,
    ) -> Option<(Step, Option<RemovalStep>)> {
        let EventContext {
            now,
            state,
            standing,
        } = *context;
        let inputs = AutopilotInputs {
            me,
            state,
            last_index: standing.commit,
            progress: &standing.progress,
            led_ticks: now.since(self.since) / TICK_MS,
            noted: TermObservations {
                voters: settings.voters,
                is_warm: settings.is_warm,
                caught_up: &self.caught_up,
                unlisted: &self.unlisted,
                heard: &self.last_renewals,
                settled: self.leases.settled(now, state),
                now,
                failed_over: self.failed_over.max(self.unreplaced_since),
                is_shared_out: self.balanced_epoch == Some(state.epoch()),
            },
        };
        let is_replaced = (self.entered_at).is_some_and(|at| now.since(at) < REBALANCE_DELAY_MS);
        self.unreplaced_since
            .take_if(|_| is_replaced && inputs.are_up_members_responsive());
        let members = state.members().map(|member| member.id);
        let caught_up: BTreeSet<_> = members.filter(|id| inputs.has_caught_up(*id)).collect();
        // A member that may hold a lease may still act as an owner, so even a removal must not fail it over.
        let has_lease = |step: &Step| {
            let fail_over = proposed_failover(step);
            fail_over.is_some_and(|fail_over| self.leases.may_hold(fail_over.id, now, state))
        };
        let mut removal = self.removals.next(&inputs, effects);
        if let Some((_, removal_step)) = removal.take_if(|(step, _)| has_lease(step)) {
            let down_ms = state.timing().down_ms;
            let reason = format!("the member's lease may last up to {down_ms} ms after it stops");
            self.removals.defer(&removal_step, reason);
        }
        let decision = removal.is_none().then(|| decide(&inputs));
        let decision = decision.filter(|decision| match decision {
            Decision::Step(step) => !has_lease(step) && !self.is_premature(step, now, state),
            Decision::SharedOut | Decision::Wait => true,
        });
        self.caught_up.retain(|id, _| caught_up.contains(id));
        for id in caught_up {
            self.caught_up.entry(id).or_insert(now);
        }
        if let Some((step, removal_step)) = removal {
            return Some((step, Some(removal_step)));
        }
        match decision? {
            Decision::Step(step) => Some((step, None)),
            Decision::SharedOut => {
                self.balanced_epoch = Some(state.epoch());
                None
            }
            Decision::Wait => None,
        }
    }

    /// Whether `step` could undo a drain by the previous leader, because too little is known about the members' load.
    fn is_premature(&self, step: &Step, now: Millis, state: &State) -> bool {
        let up = || {
            state
                .members()
                .map(|member| member.id)
                .filter(|id| state.is_up(*id))
        };
        let lacks_reports = || {
            now.since(self.since) < FIRST_RENEWALS_MS
                && up().any(|id| state.table().owned_by(id) == 0)
                && up().any(|id| !self.last_renewals.contains_key(&id))
        };
        matches!(step, Step::Propose(Command::PrepareMoves(_)))
            && (lacks_reports() || self.slow_members.is_undecided(now, state))
    }

    /// Plans the failover of a member that has exceeded the down timeout.
    fn fail_over(&mut self, now: Millis, state: &State, settings: &Settings) -> Option<Command> {
        let effective_now = if settings.is_injected(InjectedBug::DownAfterOneSecond) {
            now.plus(state.timing().down_ms - 1_000)
        } else {
            now
        };
        let down = self.leases.down(effective_now, state)?;
        state.plan_fail_over(down)
    }

    /// Plans the activation or abort of moves that are complete or stalled.
    fn end_moves(
        &mut self,
        now: Millis,
        state: &State,
        settings: &Settings,
        effects: &mut Vec<Effect>,
    ) -> Option<Command> {
        let settled = self.leases.settled(now, state);
        let (effective_now, settled) = if settings.is_injected(InjectedBug::ActivatedUnsettled) {
            // Activate immediately, as if the move had timed out.
            let _command = self.moves.next(now, state, Epoch(u64::MAX));
            (now.plus(MOVE_MAX_MS), Epoch(u64::MAX))
        } else {
            (now, settled)
        };
        let command = self.moves.next(effective_now, state, settled)?;
        if let Command::AbortMoves(runs) = &command {
            let move_target =
                |run: &AbortRun| state.table()[run.first].move_to.map(|moving| moving.to);
            let is_unreachable = runs
                .iter()
                .filter_map(move_target)
                .any(|id| state.is_up(id));
            if is_unreachable {
                // Back off before retrying, because the target may still be unreachable. If the targets are leaving
                // instead, replan immediately, because leaving members have a deadline.
                self.failed_over = Some(now);
            }
            effects.push(Effect::Report(Report::MovesGivenUp { is_unreachable }));
        }
        Some(command)
    }

    /// Plans the switch to a shorter down timeout, once all leases under the previous timing have expired.
    fn lower_down(&mut self, now: Millis, state: &State, settings: &Settings) -> Option<Command> {
        let timing = state.timing();
        timing.lowers_to?;
        let have_expired = self.leases.are_older_over(now, state)
            || settings.is_injected(InjectedBug::LoweredAtOnce);
        have_expired.then_some(Command::LowerDown(timing.since))
    }

    /// Plans a redistribution of the origin connection budget.
    fn share_connections(&self, state: &State, settings: &Settings) -> Option<Command> {
        let is_current = |renewal: &Renewal| {
            let record = state.member(renewal.member);
            record.is_some_and(|record| record.incarnation == renewal.incarnation)
        };
        let latest = self.last_renewals.values().map(|(renewal, _)| renewal);
        let reports = latest.filter(|renewal| is_current(renewal)).map(|renewal| {
            let mut report = renewal.connections;
            if settings.is_injected(InjectedBug::SharedTwice) {
                report.keeps_to = Epoch(u64::MAX);
            }
            (renewal.member, report)
        });
        connections::plan(state, &reports.collect())
    }

    /// Records the outcome of the step in flight.
    pub(super) fn on_step_completed(
        &mut self,
        outcome: Outcome,
        (now, state): (Millis, &State),
        effects: &mut Vec<Effect>,
    ) {
        let Some((step, removal_step)) = self.step.take() else {
            return;
        };
        let fail_over = proposed_failover(&step);
        // If the outcome is unknown, keep refusing leases until a later epoch resolves it.
        match (fail_over, &outcome) {
            (Some(fail_over), Outcome::Unknown) => self.leases.unresolved(fail_over.id),
            (Some(fail_over), _) => self.leases.resolved(fail_over.id),
            (None, _) => {}
        }
        if let Some(removal_step) = removal_step {
            effects.extend(
                self.removals
                    .on_step_completed(removal_step, &outcome, state.epoch()),
            );
        } else if let Some(fail_over) = fail_over {
            if outcome == Outcome::Applied {
                match state.member(fail_over.id) {
                    Some(member) if member.leaves_on_term => self.unreplaced_since = Some(now),
                    _ => self.failed_over = Some(now),
                }
                effects.push(Effect::Report(Report::Down(fail_over.id)));
            }
        } else if let Step::HandOver(successor) = &step {
            // The transfer failed. Restart the target's stabilization period before retrying.
            self.caught_up.remove(successor);
        } else if let Step::Propose(Command::SetStatus(SetStatus { status, .. })) = &step
            && *status == MemberStatus::Up
            && outcome == Outcome::Applied
        {
            self.entered_at = Some(now);
        }
        effects.push(Effect::Report(Report::Ended(step, outcome)));
    }
}
