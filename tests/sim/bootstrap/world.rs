//! One history: nodes that run the production decisions, and the checks after each event.
//!
//! Each durable write and each message is an event of its own, so a crash can fall between any two.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use gcache_core::membership::bootstrap::{
    Action, Bootstrap, Failure, Peer, Phase, Response, SeedList, SeedPoll, Stored,
};
use gcache_types::ids::ClusterId;

use super::bugs::Bug;
use super::faults::{Fault, Scenario};
use crate::dice::Dice;

/// Faults end at this time.
pub(super) const REPAIR_AT: u64 = 1_500;

/// All nodes must be members by this time.
const DEADLINE: u64 = REPAIR_AT + 3_000;

/// How often each notable thing happened.
pub(super) type Counts = BTreeMap<&'static str, u64>;

#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    pub(super) vote: Option<String>,
    /// The `CLUSTER` file.
    pub(super) latch: Option<ClusterId>,
    pub(super) log: Option<ClusterId>,
}

impl Disk {
    pub(super) fn cluster(&self) -> Option<ClusterId> {
        self.log.or(self.latch)
    }
}

/// A node. The seed with its index is its name in DNS.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) name: String,
    /// None for a node without `bootstrap_expect`, which never creates a cluster here.
    pub(super) seeds: Option<Vec<usize>>,
    /// The nodes that each seed resolves to on this node.
    pub(super) dns: Vec<Vec<usize>>,
    pub(super) disk: Disk,
    pub(super) process: Option<Process>,
    pub(super) is_retired: bool,
}

#[derive(Debug)]
pub(super) struct Process {
    id: u64,
    bootstrap: Option<Bootstrap>,
    member_of: Option<ClusterId>,
    polls: Vec<SeedPoll>,
    pending: usize,
    last_action: Option<Action>,
}

#[derive(Debug)]
pub(super) enum Event {
    Fault(Fault),
    /// Dropped if `process` has ended.
    Step {
        node: usize,
        process: u64,
        step: Step,
    },
}

#[derive(Debug)]
pub(super) enum Step {
    Open,
    Round,
    Request {
        poll: usize,
        to: usize,
    },
    Response {
        poll: usize,
        from: usize,
        peer: Option<Peer>,
    },
    Decide,
    StoreVote(String),
    Create,
    Join(ClusterId),
    Latch(ClusterId),
    Log(ClusterId),
}

pub(super) struct World {
    pub(super) dice: Dice,
    pub(super) bug: Option<Bug>,
    pub(super) scenario: Scenario,
    /// The nodes below this index are the initial members.
    pub(super) expect: usize,
    pub(super) nodes: Vec<Node>,
    /// Links that deliver nothing from the first node to the second.
    pub(super) cut: BTreeSet<(usize, usize)>,
    /// The nodes that have run as members of each cluster.
    pub(super) joined: BTreeMap<ClusterId, BTreeSet<usize>>,
    pub(super) now: u64,
    queue: BTreeMap<(u64, u64), Event>,
    /// Numbers events, processes and clusters.
    sequence: u64,
    counts: Counts,
}

impl World {
    pub(super) fn new(seed: u64, bug: Option<Bug>) -> Self {
        let mut world = Self {
            dice: Dice::new(seed),
            bug,
            scenario: Scenario::DiskLoss,
            expect: 0,
            nodes: Vec::new(),
            cut: BTreeSet::new(),
            joined: BTreeMap::new(),
            now: 0,
            queue: BTreeMap::new(),
            sequence: 0,
            counts: Counts::new(),
        };
        world.deploy();
        world
    }

    /// Runs until nothing is left to do. Returns what happened, or the first violation.
    pub(super) fn run(mut self) -> Result<Counts, String> {
        while let Some(((at, _), event)) = self.queue.pop_first()
            && at < DEADLINE
        {
            self.now = at;
            match event {
                Event::Fault(fault) => self.inject(fault),
                Event::Step {
                    node,
                    process,
                    step,
                } => {
                    let running = self.nodes[node].process.as_ref();
                    if running.is_some_and(|it| it.id == process) {
                        self.step(node, step);
                    }
                }
            }
            if let Some(violation) = self.violation() {
                return Err(self.describe(violation));
            }
        }
        let mut nodes = self.nodes.iter().filter(|node| !node.is_retired);
        if nodes.all(|node| node.member_of().is_some()) {
            return Ok(self.counts);
        }
        // A cluster whose seeds have all lost their Raft logs is recovered by an operator.
        let has_state = self.nodes.iter().any(|it| it.disk.cluster().is_some());
        let has_log = |node: &Node| node.disk.log.is_some();
        if self.scenario == Scenario::DiskLoss
            && has_state
            && !self.nodes[..self.expect].iter().any(has_log)
        {
            self.count("needs recovery");
            return Ok(self.counts);
        }
        Err(self.describe("no progress after the faults ended"))
    }

    fn violation(&self) -> Option<&'static str> {
        let disks = self.nodes.iter().map(|node| &node.disk);
        let mut clusters = disks.flat_map(|disk| [disk.latch, disk.log]).flatten();
        let first = clusters.next()?;
        if clusters.any(|other| other != first) {
            Some("two clusters have state")
        } else if self.scenario == Scenario::Misconfigured && self.now < REPAIR_AT {
            Some("a cluster was created while the initial members disagree")
        } else {
            None
        }
    }

    fn describe(&self, violation: &str) -> String {
        let describe = |node: &Node| {
            let action = node.process.as_ref().map(|process| &process.last_action);
            format!("{}: {:?}, {action:?}", node.name, node.disk)
        };
        let nodes: Vec<_> = self.nodes.iter().map(describe).collect();
        let (now, scenario, expect) = (self.now, self.scenario, self.expect);
        format!(
            "{violation} at {now}, {scenario:?}, N = {expect}\n{}",
            nodes.join("\n")
        )
    }

    pub(super) fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }

    pub(super) fn schedule(&mut self, delay: u64, event: Event) {
        self.sequence += 1;
        self.queue.insert((self.now + delay, self.sequence), event);
    }

    /// Schedules the next step of a running node. Some steps take longer than another node needs to restart.
    fn then(&mut self, node: usize, step: Step) {
        let is_slow = self.now < REPAIR_AT && self.dice.chance(step.slow_per_mille());
        let delay = self.dice.within(if is_slow { 50..500 } else { 1..10 });
        let process = self.process(node).id;
        let event = Event::Step {
            node,
            process,
            step,
        };
        self.schedule(delay, event);
    }

    fn process(&mut self, node: usize) -> &mut Process {
        self.nodes[node].process.as_mut().expect("the node runs")
    }

    /// Starts a node, after killing its process if it has one.
    pub(super) fn start(&mut self, index: usize) {
        self.sequence += 1;
        let (id, node) = (self.sequence, &mut self.nodes[index]);
        if node.is_retired {
            return;
        }
        if self.bug == Some(Bug::VolatileVote) {
            node.disk.vote = None;
        }
        let bootstrap = node.seeds.as_ref().map(|seeds| {
            let seeds: Vec<_> = seeds.iter().map(ToString::to_string).collect();
            Bootstrap::new(node.name.clone(), id, SeedList::of(&seeds))
        });
        node.process = Some(Process {
            id,
            bootstrap,
            member_of: None,
            polls: Vec::new(),
            pending: 0,
            last_action: None,
        });
        self.then(index, Step::Open);
    }

    fn step(&mut self, node: usize, step: Step) {
        match step {
            Step::Open => self.open(node),
            Step::Round => self.begin_round(node),
            Step::Request { poll, to } => {
                let peer = self.status(node, to);
                let from = to;
                self.then(node, Step::Response { poll, from, peer });
            }
            Step::Response { poll, from, peer } => self.receive(node, poll, from, peer),
            Step::Decide => self.decide(node),
            Step::StoreVote(founder) => {
                let has_voted = self.nodes[node].disk.vote.is_some();
                if has_voted {
                    self.count("vote moved");
                }
                if !has_voted || self.bug != Some(Bug::FixedVote) {
                    self.nodes[node].disk.vote = Some(founder);
                }
                self.then(node, Step::Round);
            }
            Step::Create => {
                self.count("created");
                if !self.joined.is_empty() {
                    self.count("created again after a disk loss");
                }
                self.sequence += 1;
                self.nodes[node].disk.log = Some(ClusterId(self.sequence.into()));
                self.then(node, Step::Open);
                self.disturb_founder(node);
            }
            Step::Join(cluster) if self.is_admitted(node, cluster) => {
                self.then(node, Step::Latch(cluster));
            }
            Step::Join(_) => self.then(node, Step::Round),
            Step::Latch(cluster) => {
                self.nodes[node].disk.latch.get_or_insert(cluster);
                self.then(node, Step::Log(cluster));
            }
            Step::Log(cluster) => {
                if node >= self.expect {
                    self.count("other node joined");
                }
                if self.joined[&cluster].contains(&node) {
                    self.count("wiped node rejoined");
                }
                self.nodes[node].disk.log = Some(cluster);
                self.then(node, Step::Open);
            }
        }
    }

    fn open(&mut self, node: usize) {
        if let Some(cluster) = self.nodes[node].disk.log {
            self.nodes[node].disk.latch.get_or_insert(cluster);
            self.process(node).member_of = Some(cluster);
            self.joined.entry(cluster).or_default().insert(node);
        } else if self.nodes[node].seeds.is_some() {
            self.then(node, Step::Round);
        }
    }

    fn begin_round(&mut self, node: usize) {
        let Node {
            disk, seeds, dns, ..
        } = &self.nodes[node];
        let stored = Stored {
            cluster: disk.latch.filter(|_| self.bug != Some(Bug::IgnoredLatch)),
            vote: disk.vote.clone(),
        };
        let (mut polls, mut requests) = (Vec::new(), Vec::new());
        for (poll, &seed) in seeds.iter().flatten().enumerate() {
            polls.push(SeedPoll {
                seed: seed.to_string(),
                responses: Vec::new(),
            });
            requests.extend(dns[seed].iter().map(|&to| Step::Request { poll, to }));
        }
        let process = self.process(node);
        process.bootstrap().begin_round(stored);
        (process.polls, process.pending) = (polls, requests.len());
        if requests.is_empty() {
            requests.push(Step::Decide);
        }
        for request in requests {
            self.then(node, request);
        }
    }

    /// Returns the response of node `to` to a poll by node `from`.
    fn status(&self, from: usize, to: usize) -> Option<Peer> {
        let node = &self.nodes[to];
        let process = node.process.as_ref();
        let process = process.filter(|_| !self.cut.contains(&(from, to)))?;
        let mut report = process.bootstrap.as_ref().map(Bootstrap::report);
        if let Some(report) = &mut report {
            let asker = &self.nodes[from];
            match (self.bug, report.phase) {
                (Some(Bug::JoiningIsEmpty), Phase::Joining) => report.phase = Phase::Empty,
                (Some(Bug::StartingIsEmpty), Phase::Starting) => {
                    report.phase = Phase::Empty;
                    report.vote.clone_from(&node.disk.vote);
                }
                (Some(Bug::IgnoredVotes), _) => report.vote = Some(asker.name.clone()),
                (Some(Bug::IgnoredSettings), _) => {
                    report.seeds = asker.process.as_ref()?.bootstrap.as_ref()?.report().seeds;
                }
                _ => {}
            }
        }
        let joined = match process.member_of {
            Some(_) if self.bug == Some(Bug::EarlyJoin) => self.expect,
            Some(cluster) => self.joined[&cluster].len(),
            None => 0,
        };
        Some(Peer {
            name: node.name.clone(),
            cluster: process.member_of,
            joined,
            report,
        })
    }

    fn receive(&mut self, node: usize, poll: usize, from: usize, mut peer: Option<Peer>) {
        if peer.is_none() && self.bug == Some(Bug::SilenceIsConsent) {
            let mut report = self.process(node).bootstrap().report();
            report.process = u64::MAX - from as u64;
            peer = Some(Peer {
                name: self.nodes[from].name.clone(),
                cluster: None,
                joined: 0,
                report: Some(report),
            });
        }
        let process = self.process(node);
        process.polls[poll].responses.push(Response {
            address: Ipv4Addr::LOCALHOST.into(),
            result: peer.ok_or_else(|| Failure {
                error: String::new(),
                is_other_name: false,
            }),
        });
        process.pending -= 1;
        if process.pending == 0 {
            self.decide(node);
        }
    }

    fn decide(&mut self, node: usize) {
        let process = self.process(node);
        let polls = std::mem::take(&mut process.polls);
        let action = process.bootstrap().decide(&polls);
        process.last_action = Some(action.clone());
        let step = match action {
            Action::Join(cluster) => Step::Join(cluster),
            Action::Vote(founder) => Step::StoreVote(founder),
            Action::Create => Step::Create,
            Action::Wait(obstacle) => {
                if obstacle.why.contains("other nodes join once") {
                    self.count("other node waited for a majority");
                }
                Step::Round
            }
        };
        self.then(node, step);
    }

    /// Whether `node` reaches a member of `cluster` among its seeds.
    fn is_admitted(&self, node: usize, cluster: ClusterId) -> bool {
        let Node { seeds, dns, .. } = &self.nodes[node];
        let mut targets = seeds.iter().flatten().flat_map(|&seed| &dns[seed]);
        targets.any(|&to| {
            self.nodes[to].member_of() == Some(cluster) && !self.cut.contains(&(node, to))
        })
    }
}

impl Node {
    fn member_of(&self) -> Option<ClusterId> {
        self.process.as_ref()?.member_of
    }
}

impl Process {
    fn bootstrap(&mut self) -> &mut Bootstrap {
        self.bootstrap
            .as_mut()
            .expect("a node without seeds runs no rounds")
    }
}

impl Step {
    fn slow_per_mille(&self) -> u32 {
        match self {
            Self::Open | Self::Latch(_) | Self::Log(_) => 200,
            _ => 10,
        }
    }
}
