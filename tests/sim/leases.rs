//! The I/O shell around the production leases, over the simulated network. Members send renewals and announcements, and
//! each has a [`Leader`], whose shell is `leading`.
//!
//! Only some runs have leases, because a leader that replaces members changes which other behavior a run can reach.

use std::collections::{BTreeMap, BTreeSet};

use gcache_core::cache::Role as CacheRole;
use gcache_core::membership::admitting::{Admission, admit};
use gcache_core::membership::announce::{AnnounceStep, Announcer};
use gcache_core::membership::obsolete_log::fate;
use gcache_core::membership::seed_status::KnownLeader;
use gcache_core::ownership::{Authority, LeaseState};
use gcache_core::topology::commands::{Command, Joiner};
use gcache_core::topology::leader::interface::{LeadershipCheck, Settled};
use gcache_core::topology::leader::{Caller, Event, Leader, Settings};
use gcache_core::topology::lease::{Grant, Lease, Renewal};
use gcache_core::topology::moves::MoveReport;
use gcache_core::topology::state::State;
use gcache_core::topology::view::Route;
use gcache_raft::envelope::Lane;
use gcache_raft::event::{RequestId, Role};
use gcache_types::ids::{Epoch, Generation, GroupId, Incarnation, Millis, NodeId};

use crate::cluster::joiner;
use crate::connections::{CLOSES, Open};
use crate::lapses::Lapse;
use crate::network::Fate;
use crate::node::CLUSTER;
use crate::queue::{MILLISECOND, Micros};
use crate::violation::Checked;
use crate::world::{Happening, World};

/// One in this many runs has leases.
pub(crate) const ONE_RUN_OF: u64 = 5;

/// The interval at which a node checks its lease and a leader checks for a step to take.
pub(crate) const LOOK_EVERY: Micros = 250 * MILLISECOND;

/// The probability, per mille, that a leader checks for a step as soon as a renewal arrives.
const LOOKS_AT_ONCE: u32 = 500;

/// Clock rates in millionths of real time, which span the allowed drift.
const RATES: [u64; 3] = [990_000, 1_010_000, 1_000_000];

/// A clock's reading at process start, in milliseconds.
const FIRST_MS: u64 = 10_000;

/// The target voter counts.
const VOTERS: [usize; 2] = [3, 5];

/// Whether the run of this seed has leases.
pub(crate) fn has_leases(seed: u64) -> bool {
    seed.is_multiple_of(ONE_RUN_OF)
}

/// Messages between nodes, other than Raft's.
#[derive(Clone, Debug)]
pub(crate) enum Said {
    Renewal(Renewal),
    Granted(Grant),
    /// Asks the leader to commit a member's announcement.
    Enter(Command),
    /// The member was removed.
    Removed,
}

/// The lease of one node, and its leader.
pub(crate) struct Leasing {
    rate: u64,
    started: Micros,
    /// Injected bug: its clock stops while its machine is suspended.
    stands_still: bool,
    /// The start and end of each such suspension.
    suspended: Vec<(Micros, Micros)>,
    pub(crate) lease: Lease,
    settings: Settings,
    pub(crate) leader: Leader,
    pub(crate) settled: Settled,
    /// The member behind each caller of the leader, and when it began to wait.
    pub(crate) callers: BTreeMap<Caller, (u64, Micros)>,
    next_caller: u64,
    pub(crate) questions: BTreeMap<RequestId, LeadershipCheck>,
    /// The terms of the steps in progress.
    pub(crate) steps: BTreeMap<RequestId, u64>,
    /// Unacknowledged resets, each with the epoch that must be settled first.
    pub(crate) resets: Vec<(Epoch, GroupId, Generation)>,
    /// The term of these resets.
    term: u64,
    announcing: Announcer,
    /// Whether its announcement is based on its member record in the state at startup.
    is_known: bool,
    /// The earliest time of the next announcement.
    announces_at: Micros,
    report: MoveReport,
    pub(crate) open: Open,
}

impl Leasing {
    /// The lease state of node `id`, with its own clock drift.
    pub(crate) fn new(seed: u64, id: u64, lapse: Option<Lapse>) -> Self {
        let voters = VOTERS[(seed / ONE_RUN_OF % 2) as usize];
        let settings = Settings {
            mistake: lapse.and_then(Lapse::of_leader),
            ..Settings::new(voters, !seed.is_multiple_of(3))
        };
        Self {
            rate: RATES[(seed.wrapping_add(id) % RATES.len() as u64) as usize],
            started: 0,
            stands_still: lapse == Some(Lapse::ClockStandsStill),
            suspended: Vec::new(),
            lease: Lease::new(NodeId(id), Incarnation(0)),
            leader: Leader::new(NodeId(id), settings.clone()),
            settings,
            settled: Settled::default(),
            callers: BTreeMap::new(),
            next_caller: 0,
            questions: BTreeMap::new(),
            steps: BTreeMap::new(),
            resets: Vec::new(),
            term: 0,
            announcing: Announcer::new(NodeId(id), joiner(id)),
            is_known: false,
            announces_at: 0,
            report: MoveReport::default(),
            open: Open::new(lapse),
        }
    }

    /// Resets the state when its node starts.
    pub(crate) fn started(&mut self, id: u64, incarnation: u64, state: &State, now: Micros) {
        self.started = now;
        self.suspended.clear();
        self.lease = Lease::new(NodeId(id), Incarnation(incarnation));
        self.describe(id, state);
        self.announces_at = now;
        self.report = MoveReport::default();
        self.disconnect();
        self.applied(id, state);
        self.leader = Leader::new(NodeId(id), self.settings.clone());
        self.settled = Settled::default();
        self.callers.clear();
        self.questions.clear();
        self.steps.clear();
        self.resets.clear();
    }

    /// Begins announcing its node's start. A node that has just joined is not in its own state yet, and its name does
    /// not follow from its ID.
    fn describe(&mut self, id: u64, state: &State) {
        let own = own(id, state, self.lease.incarnation());
        self.is_known = own.is_some();
        let own = own.unwrap_or_else(|| joiner(id));
        self.announcing = Announcer::new(NodeId(id), own);
    }

    /// Handles a state that its node has applied.
    pub(crate) fn applied(&mut self, id: u64, state: &State) {
        let since = state.table().latest_since(NodeId(id));
        self.lease.applied(state.epoch(), since);
        self.connect(id, state, false);
        // This simulation caches nothing, so incoming moves are warm at once.
        let coming = state.table().iter().filter_map(|(_, at)| at.move_to);
        let coming = coming.filter(|moving| moving.to == NodeId(id));
        if let Some(warmed) = coming.map(|moving| moving.tenure).max() {
            self.report.warmed = self.report.warmed.max(warmed);
            self.lease.reports(self.report);
        }
    }

    /// Reports that its node is about to stop, so that moves from it no longer wait.
    fn stops_soon(&mut self) {
        self.report.stops_soon = true;
        self.lease.reports(self.report);
    }

    /// The reading of its clock.
    pub(crate) fn clock(&self, now: Micros) -> Millis {
        let stood = self.suspended.iter();
        let stood = stood.map(|(from, until)| now.min(*until).saturating_sub(*from));
        let passed = (now - self.started - stood.sum::<Micros>()) * self.rate / 1_000_000;
        Millis(FIRST_MS + passed / MILLISECOND)
    }

    /// Records a suspension of its machine.
    pub(crate) fn suspend(&mut self, from: Micros, until: Micros) {
        if !self.stands_still {
            return;
        }
        match self.suspended.last_mut() {
            // Already suspended: extend the suspension if necessary.
            Some((_, last)) if *last >= from => *last = until.max(*last),
            _ => self.suspended.push((from, until)),
        }
    }

    /// Ends any suspension of its machine now.
    pub(crate) fn resume(&mut self, now: Micros) {
        if let Some((_, until)) = self.suspended.last_mut() {
            *until = now.min(*until);
        }
    }

    /// Whether its lease is valid by its own clock.
    pub(crate) fn is_valid(&self, now: Micros) -> bool {
        self.lease.is_valid(self.clock(now))
    }

    /// Its duty as the owner on this route.
    pub(crate) fn duty(&self, route: &Route, now: Micros) -> Authority {
        LeaseState::from(&self.lease).duty(CacheRole::Owner, route, self.clock(now))
    }

    /// Handles a gain or loss of leadership.
    pub(crate) fn leads(&mut self, role: Role) {
        if !role.is_leader || role.term != self.term {
            // Waiting callers retry at another leader.
            self.resets.clear();
            self.term = role.term;
        }
    }

    /// Registers member `id` as a caller that awaits a response.
    pub(crate) fn caller(&mut self, id: u64, now: Micros) -> Caller {
        let caller = Caller(self.next_caller);
        self.next_caller += 1;
        self.callers.insert(caller, (id, now));
        caller
    }
}

impl World {
    /// Runs a node's lease tick, and its leader's tick for all leases.
    pub(crate) fn look_at_lease(&mut self, id: u64, start: u64) -> Checked {
        let now = self.queue.now();
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.start == start) else {
            return Ok(());
        };
        let Some(leasing) = node.leasing.as_mut().filter(|_| node.driver.is_some()) else {
            return Ok(());
        };
        let again = Happening::Lease { node: id, start };
        if node.paused_until > now {
            self.queue.push(node.paused_until - now, again);
            return Ok(());
        }
        self.queue.push(LOOK_EVERY, again);
        let clock = leasing.clock(now);
        if let Some(state) = &node.state {
            leasing.connect(id, state, self.dice.chance(CLOSES));
        }
        let renewal = leasing.lease.renew(clock);
        if let Some(renewal) = renewal {
            self.tell_leader(id, &Said::Renewal(renewal))?;
        }
        self.announce(id)?;
        self.lead(id, Event::Look(BTreeSet::new()))
    }

    /// Announces a member's start until the state records it, and detects whether the member was superseded.
    fn announce(&mut self, id: u64) -> Checked {
        let now = self.queue.now();
        let shown = self.shown();
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.is_up()) else {
            return Ok(());
        };
        let leads = KnownLeader::from(node.role);
        let (Some(leasing), Some(state)) = (&mut node.leasing, &node.state) else {
            return Ok(());
        };
        if now < leasing.announces_at {
            return Ok(());
        }
        if !leasing.is_known {
            leasing.describe(id, state);
        }
        loop {
            match leasing.announcing.next(state, leads) {
                // Addresses never change here.
                AnnounceStep::LookForPeers => {}
                AnnounceStep::AskFate => {
                    let shown = shown.iter().map(|state| &**state);
                    let own = (NodeId(id), leasing.lease.incarnation());
                    if fate(CLUSTER, own, shown).is_some() {
                        return self.said(id, id, Said::Removed);
                    }
                }
                AnnounceStep::CommitHere | AnnounceStep::AskOthers => {
                    let command = leasing.announcing.command(state);
                    return match state.member(NodeId(id)) {
                        Some(_) => self.tell_leader(id, &Said::Enter(command)),
                        None => Ok(()),
                    };
                }
                AnnounceStep::Pause => return Ok(()),
                AnnounceStep::Wait(ms) => {
                    leasing.announces_at = now + ms * MILLISECOND;
                    return Ok(());
                }
            }
        }
    }

    /// Sends a message to the leader.
    pub(crate) fn tell_leader(&mut self, id: u64, said: &Said) -> Checked {
        for to in self.asked(id) {
            self.say(id, to, said.clone())?;
        }
        Ok(())
    }

    /// Makes a member report that it is about to stop.
    pub(crate) fn stops_soon(&mut self, id: u64) {
        if let Some(leasing) = self.leasing(id) {
            leasing.stops_soon();
        }
    }

    /// The lease and the leader of a node, in a run that has them.
    pub(crate) fn leasing(&mut self, id: u64) -> Option<&mut Leasing> {
        self.nodes.get_mut(&id)?.leasing.as_mut()
    }

    /// The leader known to node `id`, or all nodes if it knows none.
    fn asked(&self, id: u64) -> Vec<u64> {
        match self.nodes.get(&id).and_then(|node| node.role.leader) {
            Some(leader) => vec![leader.0],
            None => self.nodes.keys().copied().collect(),
        }
    }

    /// Sends a message to a node. A message to the sender itself is delivered at once.
    pub(crate) fn say(&mut self, from: u64, to: u64, said: Said) -> Checked {
        let now = self.queue.now();
        if from == to {
            return self.said(from, to, said);
        }
        let link = (from, to, Lane::Heartbeat);
        let fate = self.network.fate(&mut self.dice, &mut self.seen, link, now);
        let mut arrive = |at: Micros| {
            let said = said.clone();
            self.queue
                .push(at - now, Happening::Said { from, to, said });
        };
        match fate {
            Fate::Arrives(at) => arrive(at),
            Fate::ArrivesTwice(first, second) => {
                arrive(first);
                arrive(second);
            }
            Fate::Lost => {}
        }
        Ok(())
    }

    /// Delivers a message.
    pub(crate) fn said(&mut self, from: u64, to: u64, said: Said) -> Checked {
        let now = self.queue.now();
        let Some(node) = self.nodes.get_mut(&to).filter(|node| node.is_up()) else {
            return Ok(());
        };
        let Some(leasing) = &mut node.leasing else {
            return Ok(());
        };
        if node.paused_until > now {
            let after = node.paused_until - now;
            self.queue.push(after, Happening::Said { from, to, said });
            return Ok(());
        }
        self.trace.note(&[from, to]);
        self.trace
            .tell(now, format_args!("node {from} sent to {to}: {said:?}"));
        match said {
            Said::Granted(mut grant) => {
                let clock = leasing.clock(now);
                if self.lapse == Some(Lapse::CountedFromArrival) {
                    grant.renewal.sent_at = clock;
                }
                if self.lapse == Some(Lapse::EpochNotAwaited) {
                    grant.epoch = Epoch(0);
                }
                leasing.lease.granted(&grant, clock);
                self.check_leases()
            }
            Said::Renewal(renewal) => {
                let caller = leasing.caller(from, now);
                self.lead(to, Event::Renew(caller, renewal))?;
                // The leader may check for a step at any moment, even during a round.
                if self.dice.chance(LOOKS_AT_ONCE) {
                    return self.lead(to, Event::Look(BTreeSet::new()));
                }
                Ok(())
            }
            Said::Enter(command) => {
                let (leads, state) = (node.role.is_leader, node.state.clone());
                let admitted = state.map(|state| admit(&state, &command, leads));
                match admitted.filter(|_| leads) {
                    Some(Admission::Propose(command)) => {
                        self.propose(to, command.encode()).map(|_| ())
                    }
                    // A rejected node retries.
                    Some(Admission::Known | Admission::Refused(_)) | None => Ok(()),
                }
            }
            Said::Removed => {
                node.stop();
                node.is_gone = true;
                self.checks.requests.ended(to);
                Ok(())
            }
        }
    }

    /// Checks all lease invariants.
    pub(crate) fn check_leases(&mut self) -> Checked {
        let now = self.queue.now();
        self.checks
            .leases
            .check(&self.nodes, &self.checks.log, now)?;
        self.check_connections()
    }
}

/// A member's announcement for this incarnation, if the state has its record.
fn own(id: u64, state: &State, incarnation: Incarnation) -> Option<Joiner> {
    let record = state.member(NodeId(id))?;
    Some(Joiner {
        name: record.name.clone(),
        host: record.host.clone(),
        raft_port: record.raft_port,
        grpc_port: record.grpc_port,
        admin_port: record.admin_port,
        zone: record.zone.clone(),
        weight: record.weight,
        incarnation,
        version: record.version,
        settings: state.settings().clone(),
        nonce: record.nonce,
        leaves_on_term: record.leaves_on_term,
        cluster_name: state.cluster_name().cloned(),
        votes_last: record.votes_last,
    })
}
