//! Deploys the nodes, injects the faults that the protocol tolerates, and repairs them.

use super::world::{Disk, Event, Node, REPAIR_AT, World};

/// The fault that a history has in addition to crashes, partitions, delays and late or swapped DNS records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scenario {
    /// Nodes lose their disks.
    DiskLoss,
    /// The first seed resolves to different nodes on different nodes.
    AmbiguousSeed,
    /// One initial member has other seeds, or lacks `bootstrap_expect`.
    Misconfigured,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    Start(usize),
    Crash(usize),
    Wipe(usize),
    Isolate(usize),
    Random,
    Repair,
}

impl World {
    /// Chooses the scenario and the nodes, and schedules their starts and the faults.
    pub(super) fn deploy(&mut self) {
        self.scenario = match self.dice.within(0..10) {
            0..5 => Scenario::DiskLoss,
            5..9 => Scenario::AmbiguousSeed,
            _ => Scenario::Misconfigured,
        };
        // A single seed must be unambiguous, and has no peer to disagree with.
        let is_plain = self.scenario == Scenario::DiskLoss;
        let sizes = &[1, 2, 3, 3, 3, 5][usize::from(!is_plain)..];
        self.expect = self.dice.pick(sizes).expect("there are sizes");
        let total = self.expect + usize::from(!is_plain) + self.index(2);
        let mut names: Vec<_> = (0..total).map(|number| format!("n{number}")).collect();
        self.dice.shuffle(&mut names);
        for (index, name) in names.into_iter().enumerate() {
            let mut seeds: Vec<_> = (0..self.expect).collect();
            self.dice.shuffle(&mut seeds);
            self.nodes.push(Node {
                name,
                seeds: Some(seeds),
                dns: resolved(total),
                disk: Disk::default(),
                process: None,
                is_retired: false,
            });
            if self.scenario == Scenario::AmbiguousSeed || self.dice.chance(100) {
                self.disturb_dns(index);
            }
            self.fault_within(200, Fault::Start(index));
        }
        if self.scenario == Scenario::Misconfigured {
            self.misconfigure();
        }
        for _ in 0..self.dice.within(0..40) {
            self.fault_within(REPAIR_AT, Fault::Random);
        }
        self.schedule(REPAIR_AT, Event::Fault(Fault::Repair));
    }

    /// Gives the first node a list that still has another initial member: disjoint lists describe two clusters.
    fn misconfigure(&mut self) {
        let mut seeds = vec![0, 1];
        seeds.extend((2..self.nodes.len()).filter(|_| self.dice.chance(500)));
        let is_wrong = !seeds.iter().copied().eq(0..self.expect);
        self.nodes[0].seeds = is_wrong.then_some(seeds);
    }

    fn index(&mut self, len: usize) -> usize {
        usize::try_from(self.dice.within(0..len as u64)).expect("it is below a length")
    }

    fn fault_within(&mut self, max_delay: u64, fault: Fault) {
        let delay = self.dice.within(0..max_delay);
        self.schedule(delay, Event::Fault(fault));
    }

    /// Concentrates faults on the moments after a cluster is created.
    pub(super) fn disturb_founder(&mut self, founder: usize) {
        let other = self.index(self.nodes.len());
        for fault in [
            Fault::Wipe(founder),
            Fault::Crash(founder),
            Fault::Crash(other),
            Fault::Isolate(founder),
            Fault::Isolate(other),
        ] {
            if self.dice.chance(400) {
                let max_delay = self.dice.pick(&[5, 40, 150]).expect("there are delays");
                self.fault_within(max_delay, fault);
            }
        }
    }

    pub(super) fn inject(&mut self, fault: Fault) {
        match fault {
            Fault::Repair => self.repair(),
            _ if self.now >= REPAIR_AT => {}
            Fault::Start(node) => self.start(node),
            Fault::Crash(node) => self.crash(node),
            Fault::Wipe(node) if self.may_wipe(node) => {
                self.nodes[node].disk = Disk::default();
                self.crash(node);
            }
            Fault::Wipe(_) => {}
            Fault::Isolate(node) => {
                let others = (0..self.nodes.len()).filter(|&other| other != node);
                self.cut
                    .extend(others.flat_map(|other| [(node, other), (other, node)]));
            }
            Fault::Random => self.inject_random(),
        }
    }

    fn inject_random(&mut self) {
        let total = self.nodes.len();
        let (node, other) = (self.index(total), self.index(total));
        match self.dice.within(0..20) {
            0..3 => self.crash(node),
            3..5 => self.inject(Fault::Wipe(node)),
            5 => self.inject(Fault::Isolate(node)),
            6 => {
                self.cut.insert((node, other));
            }
            7..12 => self.cut.clear(),
            12..16 => self.disturb_dns(node),
            16..19 => self.nodes[node].dns = resolved(total),
            _ => {
                self.count("all restarted");
                (0..total).for_each(|node| self.crash(node));
            }
        }
    }

    fn crash(&mut self, node: usize) {
        let disk = &self.nodes[node].disk;
        if disk.log.is_some() && disk.latch.is_none() {
            self.count("crash before the cluster was published");
        }
        self.nodes[node].process = None;
        let max_delay = self.dice.pick(&[20, 20, 300]).expect("there are delays");
        self.fault_within(max_delay, Fault::Start(node));
    }

    /// The assumption about disks: once a majority has joined, at least one initial member keeps its state.
    fn may_wipe(&self, node: usize) -> bool {
        let has_majority = self.nodes[node].disk.cluster().is_some_and(|cluster| {
            let joined = self.joined.get(&cluster);
            joined.is_some_and(|joined| joined.len() > self.expect / 2)
        });
        let has_state = |other: usize| other != node && self.nodes[other].disk.cluster().is_some();
        self.scenario == Scenario::DiskLoss && (!has_majority || (0..self.expect).any(has_state))
    }

    /// Changes what one seed resolves to on `node`.
    fn disturb_dns(&mut self, node: usize) {
        let (seed, other) = (self.index(self.expect), self.index(self.expect));
        if self.scenario == Scenario::AmbiguousSeed {
            let twin = self.expect;
            let choices: [&[usize]; 5] = [&[0], &[0], &[twin], &[twin], &[0, twin]];
            let choice = self.dice.pick(&choices).expect("there are choices");
            self.nodes[node].dns[0] = choice.to_vec();
            return;
        }
        let dns = &mut self.nodes[node].dns;
        match self.dice.within(0..4) {
            // With other seeds on one node, a wrong record can make the lists disjoint.
            _ if self.scenario == Scenario::Misconfigured => dns[seed].clear(),
            0 => dns[seed].clear(),
            1 => dns.swap(seed, other),
            2 => dns[seed] = vec![other],
            _ => dns[seed] = vec![seed, other],
        }
    }

    /// Ends all faults, and starts the nodes that are down.
    fn repair(&mut self) {
        self.cut.clear();
        let mut dns = resolved(self.nodes.len());
        match self.scenario {
            Scenario::DiskLoss => {}
            Scenario::AmbiguousSeed => dns[0] = vec![self.retire_twin()],
            Scenario::Misconfigured => {
                self.nodes[0].seeds = Some((0..self.expect).collect());
                self.nodes[0].process = None;
            }
        }
        for node in 0..self.nodes.len() {
            self.nodes[node].dns.clone_from(&dns);
            if self.nodes[node].process.is_none() {
                self.start(node);
            }
        }
    }

    /// Acts as the operator: removes one of the two nodes behind the first seed, and deletes the votes for it, as the
    /// waiting nodes advise. Returns the node that remains.
    fn retire_twin(&mut self) -> usize {
        let twin = self.expect;
        let (kept, retired) = if self.nodes[twin].disk.log.is_some() {
            (twin, 0)
        } else {
            (0, twin)
        };
        self.nodes[retired].is_retired = true;
        self.nodes[retired].process = None;
        let name = Some(self.nodes[retired].name.clone());
        if self.nodes.iter().any(|it| it.disk.cluster().is_some()) {
            return kept;
        }
        for node in 0..self.nodes.len() {
            // A round in flight could still vote for the removed node.
            self.nodes[node].process = None;
            if node != retired && self.nodes[node].disk.vote == name {
                self.count("vote deleted");
                self.nodes[node].disk.vote = None;
            }
        }
        kept
    }
}

/// Every seed resolves to the node with its index.
fn resolved(total: usize) -> Vec<Vec<usize>> {
    (0..total).map(|node| vec![node]).collect()
}
