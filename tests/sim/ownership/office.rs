//! The I/O shell around the production leader: elections, quorum contact, and the outcomes of its questions and steps.
//! The log is idealized: a step is committed at once or rejected.

use std::collections::{BTreeMap, BTreeSet};

use gcache_core::topology::commands::{Command, GroupRef, MoveRun, PrepareMoves, Resume};
use gcache_core::topology::leader::autopilot::Step;
use gcache_core::topology::leader::injected_bug::InjectedBug;
use gcache_core::topology::leader::interface::{LeadershipCheck, Outcome, RenewalResponse};
use gcache_core::topology::leader::{
    Caller, Effect, Event, EventContext, Leader, RaftStatus, Settings, TICK_MS,
};
use gcache_core::topology::lease::{Grant, Renewal};
use gcache_core::topology::model::member::MemberStatus;
use gcache_core::topology::model::quorum::Progress;
use gcache_types::ids::{Epoch, Incarnation, NodeId};

use super::carry::Carried;
use super::slips::Slip;
use super::world::{GROUP, Happening, KEYS, World, node};
use crate::cluster;
use crate::queue::{MILLISECOND, Micros};

/// The tick interval of a member's lease and of the leader.
const LOOK_EVERY: Micros = 50 * MILLISECOND;

/// How long a leader may be without a quorum before the others elect a new one.
const ELECTION: Micros = 1_200 * MILLISECOND;

/// The interval between random moves, which no plan requires.
const MOVES_EVERY: Micros = 60 * MILLISECOND;

/// The leading member and its leader state.
pub(super) struct Office {
    pub(super) on: u64,
    term: u64,
    leader: Leader,
    /// The time of the last contact with each member.
    heard: BTreeMap<u64, Micros>,
    /// When it last had a quorum.
    had_quorum: Micros,
    /// Resets in progress: the epoch that must be settled, and the minimum row versions from then on.
    resets: Vec<(Epoch, [u64; KEYS])>,
    last_move: Micros,
    /// The number of the next caller. Responses do not need it, because a grant names its member.
    callers: u64,
}

impl Office {
    /// The leadership of member `on` in `term`, with `voters` voters.
    pub(super) fn new(
        on: u64,
        term: u64,
        (voters, is_warm): (usize, bool),
        slip: Option<Slip>,
    ) -> Self {
        let settings = Settings {
            mistake: slip.and_then(Slip::of_leader),
            ..Settings::new(voters, is_warm)
        };
        Self {
            on,
            term,
            leader: Leader::new(NodeId(on), settings),
            heard: BTreeMap::new(),
            had_quorum: 0,
            resets: Vec::new(),
            last_move: 0,
            callers: 0,
        }
    }
}

impl Slip {
    /// The corresponding bug in the production leader, if this is a leader bug.
    fn of_leader(self) -> Option<InjectedBug> {
        match self {
            Self::DownAfterOneSecond => Some(InjectedBug::DownAfterOneSecond),
            Self::ActivatedUnsettled => Some(InjectedBug::ActivatedUnsettled),
            Self::LoweredAtOnce => Some(InjectedBug::LoweredAtOnce),
            _ => None,
        }
    }
}

impl World {
    /// Renews a member's lease and announces its start, if due.
    pub(super) fn renew(&mut self, id: u64, start: u64) {
        let now = self.now();
        let member = self.members.get_mut(&id).expect("a known member");
        if member.start != start {
            return;
        }
        let again = Happening::Lease { member: id, start };
        if member.paused_until > now {
            let after = member.paused_until - now;
            return self.queue.push(after, again);
        }
        self.queue.push(LOOK_EVERY, again);
        let (clock, report) = (member.clock(now), member.report);
        member.lease.reports(report);
        let renewal = member.lease.renew(clock);
        let (state, _) = &self.log[member.index];
        let known = state.member(node(id)).map(|known| known.incarnation);
        let is_news = known < Some(Incarnation(start));
        let renewal = renewal.map(Carried::Renewal);
        let started = is_news.then_some(Carried::Started(id, start));
        for said in renewal.into_iter().chain(started) {
            if self.carries(id, self.office.on) || id == self.office.on {
                let after = self.delay();
                self.queue.push(after, Happening::Carried(said));
            }
        }
    }

    pub(super) fn renewal_arrived(&mut self, renewal: Renewal) {
        if !self.is_paused(self.office.on) {
            self.office.callers += 1;
            let caller = Caller(self.office.callers);
            self.lead(Event::Renew(caller, renewal));
        }
    }

    /// Commits the new incarnation of a restarted member.
    pub(super) fn started(&mut self, id: u64, start: u64) {
        if !self.has_quorum(self.office.on) {
            return;
        }
        let mut joiner = cluster::joiner(id);
        joiner.incarnation = Incarnation(start);
        let _done = self.commit(&Command::Resume(Resume {
            id: node(id),
            node: joiner,
        }));
    }

    /// Runs one turn of the leader and executes its effects.
    fn lead(&mut self, event: Event) {
        let (now, on) = (self.now(), self.office.on);
        let mut events = vec![event];
        while let Some(event) = events.pop() {
            let state = self.seen_by_leader();
            let standing = self.standing();
            let around = EventContext {
                now: self.members[&on].clock(now),
                state: &state,
                standing: &standing,
            };
            for effect in self.office.leader.turn(&around, event) {
                events.extend(self.do_for_leader(effect));
            }
        }
    }

    /// The leader's view of Raft, in which every committed entry is applied.
    fn standing(&self) -> RaftStatus {
        let last = self.log.len() as u64;
        let others = self.members.iter().filter(|(id, _)| **id != self.office.on);
        let progress = others.map(|(id, member)| {
            let heard = self.office.heard.get(id);
            let silence = |heard: &Micros| (self.now() - heard) / MILLISECOND / TICK_MS;
            Progress {
                node: node(*id),
                matched: member.index as u64 + 1,
                is_replicating: true,
                silent_ticks: heard.map(silence),
            }
        });
        RaftStatus {
            leads: Some(self.office.term),
            commit: last,
            applied: last,
            progress: progress.collect(),
        }
    }

    /// Executes an effect of the leader. Returns the immediate response, if any.
    fn do_for_leader(&mut self, effect: Effect) -> Option<Event> {
        match effect {
            Effect::Ask(question) => {
                let after = self.delay();
                self.queue.push(after, Happening::Round(question));
                None
            }
            Effect::Take(term, step) => {
                let outcome = match step {
                    Step::Propose(command) => self.take(&command),
                    Step::ChangeQuorum(_) | Step::HandOver(_) => {
                        Outcome::Refused("the voters stay the same here")
                    }
                };
                Some(Event::Ended { term, outcome })
            }
            Effect::Answer(_, RenewalResponse::Granted(grant)) => {
                self.send_grant(grant);
                None
            }
            Effect::Publish(settled) => {
                self.acknowledge_resets(&|epoch| settled.covers(epoch));
                None
            }
            // A rejected member retries.
            Effect::Answer(..) | Effect::Removal(..) | Effect::Report(_) => None,
        }
    }

    /// Commits a step of the leader.
    fn take(&mut self, command: &Command) -> Outcome {
        self.count(command);
        match self.commit(command) {
            Ok(()) => Outcome::Applied,
            Err(refusal) => Outcome::Void(refusal),
        }
    }

    fn send_grant(&mut self, grant: Grant) {
        let (leader, to) = (self.office.on, grant.renewal.member.0);
        if to != leader && !self.carries(leader, to) {
            return;
        }
        let late = if self.dice.chance(40) {
            self.dice.within(0..2_000) * MILLISECOND
        } else {
            0
        };
        let after = self.delay() + late;
        let grant = Happening::Carried(Carried::Grant(grant));
        self.queue.push(after, grant);
    }

    /// Whether this voter has two-way contact with a quorum.
    fn has_quorum(&self, leader: u64) -> bool {
        let quorum = self.latest().quorum();
        let is_with = |id| {
            let hears = self.carries(leader, id) && self.carries(id, leader);
            id == leader || hears
        };
        let may_lead = quorum.is_voter(node(leader)) && !self.is_paused(leader);
        may_lead && quorum.is_quorum(|id| is_with(id.0))
    }

    pub(super) fn round_ended(&mut self, question: LeadershipCheck) {
        if question.term == self.office.term {
            let outcome = if self.has_quorum(self.office.on) {
                Outcome::Applied
            } else {
                Outcome::Unknown
            };
            self.lead(Event::Answered { question, outcome });
        }
    }

    pub(super) fn granted(&mut self, grant: Grant) {
        let now = self.now();
        let id = grant.renewal.member.0;
        let member = self.members.get_mut(&id).expect("a known member");
        if member.paused_until > now {
            let after = member.paused_until - now;
            return self
                .queue
                .push(after, Happening::Carried(Carried::Grant(grant)));
        }
        let clock = member.clock(now);
        member.lease.granted(&grant, clock);
    }

    /// Runs the leader's tick. Without a quorum, the others elect a new leader after a timeout.
    pub(super) fn preside(&mut self) {
        let now = self.now();
        self.queue.push(LOOK_EVERY, Happening::Office);
        let leader = self.office.on;
        if !self.has_quorum(leader) {
            if now - self.office.had_quorum > ELECTION {
                self.elect();
            }
            return;
        }
        self.office.had_quorum = now;
        let ids: Vec<u64> = self.members.keys().copied().collect();
        for id in ids {
            if self.carries(id, leader) && !self.is_paused(id) {
                self.office.heard.insert(id, now);
            }
        }
        self.lead(Event::Look(BTreeSet::new()));
        if let Some(command) = self.next().filter(|_| self.has_begun()) {
            self.count(&command);
            let _done = self.commit(&command);
        }
    }

    fn elect(&mut self) {
        let ids: Vec<u64> = self.members.keys().copied().collect();
        let able: Vec<u64> = ids.into_iter().filter(|id| self.has_quorum(*id)).collect();
        if let Some(next) = self.dice.pick(&able) {
            self.seen.elected += 1;
            let voters = self.latest().quorum().voters.len();
            self.office = Office {
                had_quorum: self.now(),
                ..Office::new(
                    next,
                    self.office.term + 1,
                    (voters, self.is_warm),
                    self.slip,
                )
            };
            self.tell(|| format!("{next} leads"));
        }
    }

    fn acknowledge_resets(&mut self, is_known: &dyn Fn(Epoch) -> bool) {
        let now = self.now();
        let done = self.office.resets.clone();
        self.office.resets.retain(|(epoch, _)| !is_known(*epoch));
        for (_, versions) in done.into_iter().filter(|(epoch, _)| is_known(*epoch)) {
            self.seen.resets += 1;
            for (key, version) in versions.into_iter().enumerate() {
                self.oracle.acknowledged(key, version, now);
            }
        }
    }

    /// The next operator command or random move, if any.
    fn next(&mut self) -> Option<Command> {
        if self.near.is_calm && self.dice.chance(950) {
            return None;
        }
        let (now, state) = (self.now(), self.latest().clone());
        if self.dice.chance(40) {
            return Some(self.reset());
        }
        if state.has_copies() && self.dice.chance(10) {
            return Some(Self::other_copies(&state));
        }
        let is_time = now - self.office.last_move > MOVES_EVERY;
        if is_time && !state.table().is_moving() && self.dice.chance(600) {
            self.office.last_move = now;
            return self.prepare();
        }
        None
    }

    fn reset(&mut self) -> Command {
        let versions = self.versions;
        // The reset's own epoch must be settled, or the previous one if it is rejected.
        let epoch = Epoch(self.latest().epoch().0 + 1);
        self.office.resets.push((epoch, versions));
        Command::ResetGroup(GroupRef::Name(GROUP.into()))
    }

    /// Starts moving the partition of one key to another member.
    fn prepare(&mut self) -> Option<Command> {
        let state = self.latest().clone();
        let key = self.dice.within(0..KEYS as u64) as usize;
        let first = self.partition(key);
        let owner = state.table()[first].owner;
        let up = state
            .members()
            .filter(|member| member.status == MemberStatus::Up && Some(member.id) != owner);
        let up: Vec<NodeId> = up.map(|member| member.id).collect();
        let to = self.dice.pick(&up)?;
        Some(Command::PrepareMoves(PrepareMoves {
            expected: state.epoch(),
            runs: vec![MoveRun {
                first,
                count: 1,
                to,
            }],
        }))
    }

    fn count(&mut self, command: &Command) {
        match command {
            Command::PrepareMoves(_) => self.seen.prepared += 1,
            Command::ActivateMoves(_) => self.seen.activated += 1,
            Command::AbortMoves(_) => self.seen.aborted += 1,
            Command::SetCopies(_) => self.seen.dropped += 1,
            Command::LowerDown(_) => self.seen.lowered += 1,
            Command::FailOver(fail_over) => {
                self.seen.failed_over += 1;
                let inherits = fail_over.runs.iter().any(|run| run.is_inheriting);
                self.seen.inherited += u64::from(inherits);
            }
            _ => {}
        }
    }
}
