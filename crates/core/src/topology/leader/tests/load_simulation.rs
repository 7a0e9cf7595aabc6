//! Simulates load reports from a seed, through the real leader of whichever member leads.
//!
//! Each member has a share of a CPU and a load in proportion to its partitions. Its reports are noisy, a starved member
//! with load misses renewals, and leaders change by transfer and by election.

use std::ops::Range;

use fastrand::Rng;

use super::*;
use crate::topology::fixtures::following;

const SEEDS: u64 = 12;
const STEP_MS: u64 = 500;
const STEPS_PER_SECOND: u64 = 1_000 / STEP_MS;

/// The share of a CPU that a starved member gets.
const STARVED: Range<f64> = 0.01..0.1;

struct World {
    harness: Harness,
    rng: Rng,
    seed: u64,
    leader: u64,
    /// Each member's share of a CPU.
    shares: Vec<f64>,
    /// The utilization of a member with an equal part of the partitions.
    busy_percent: f64,
    /// The remaining steps for which each member is unreachable.
    outages: Vec<u64>,
    /// The times at which a member lost its last partition or got its first.
    changes: Vec<Millis>,
    has_drained: bool,
}

impl World {
    fn new(seed: u64) -> Self {
        let members = 3 + seed % 2 * 2;
        let mut harness = Harness::new(members);
        let quorum = harness.state.quorum().clone();
        harness.state = following(members);
        harness.state.set_quorum(quorum);
        let mut world = Self {
            harness,
            rng: Rng::with_seed(seed),
            seed,
            leader: 1,
            shares: vec![1.0; members as usize],
            busy_percent: 30.0,
            outages: vec![0; members as usize],
            changes: Vec::new(),
            has_drained: false,
        };
        world.run(15);
        world
    }

    fn members(&self) -> Range<u64> {
        1..self.shares.len() as u64 + 1
    }

    fn within(&mut self, range: Range<f64>) -> f64 {
        range.start + self.rng.f64() * (range.end - range.start)
    }

    fn elect(&mut self, leader: u64) {
        self.leader = leader;
        self.harness.leader = Leader::new(NodeId(leader), Settings::new(self.shares.len(), true));
        let peers = self.members().filter(|id| *id != leader);
        for (progress, id) in self.harness.standing.progress.iter_mut().zip(peers) {
            progress.node = NodeId(id);
        }
    }

    /// A delay that varies by a factor of six, with an occasional pause of the whole process.
    fn noisy(&mut self, delay_ms: f64) -> u32 {
        let pause_ms = if self.rng.u32(..25) == 0 { 300.0 } else { 0.0 };
        ((delay_ms + 0.5) * self.within(0.3..1.8) + pause_ms) as u32
    }

    fn report(&mut self, member: u64) -> LoadReport {
        let state = &self.harness.state;
        let is_testing = self
            .members()
            .any(|id| state.is_up(NodeId(id)) && self.harness.owned(id) == 0);
        let part = (self.harness.owned(member) * self.shares.len()) as f64 / 4096.0;
        let work_delay_ms = (10.0 / self.shares[member as usize - 1] - 10.0).min(190.0);
        LoadReport {
            // An idle thread wakes on time.
            stall_ms: self.noisy(work_delay_ms * part),
            busy_percent: (self.busy_percent * part).min(100.0) as u32,
            work_delay_ms: is_testing.then(|| self.noisy(work_delay_ms)),
        }
    }

    fn renews(&mut self, member: u64) -> bool {
        let index = member as usize - 1;
        let is_overloaded = self.shares[index] < 0.03 && self.harness.owned(member) > 0;
        if is_overloaded && member != self.leader && self.rng.u32(..8) == 0 {
            self.outages[index] = self.rng.u64(2..12);
        }
        self.outages[index] = self.outages[index].saturating_sub(1);
        self.outages[index] == 0
    }

    fn step(&mut self) {
        let is_empty = |world: &Self| -> Vec<bool> {
            world
                .members()
                .map(|id| world.harness.owned(id) == 0)
                .collect()
        };
        let before = is_empty(self);
        self.harness.now = self.harness.now.plus(STEP_MS);
        let mut members: Vec<u64> = self.members().filter(|id| self.renews(*id)).collect();
        self.rng.shuffle(&mut members);
        self.harness.renew(&members);
        for member in members {
            let (renewal, report) = (self.harness.renewal(member), self.report(member));
            self.harness
                .leader
                .record_load(&renewal, report, self.harness.now);
        }
        let mut steps = self.harness.tick();
        for count in 0.. {
            let Some(step) = steps.pop() else { break };
            assert!(
                count < 50,
                "seed {}: endless steps, such as {step:?}",
                self.seed
            );
            self.has_drained |= self.harness.leader.drained_member().is_some();
            match step {
                Effect::Take(_, Step::HandOver(successor)) => self.elect(successor.0),
                step => steps.extend(self.harness.commit(&step)),
            }
        }
        self.has_drained |= self.harness.leader.drained_member().is_some();
        if is_empty(self) != before {
            self.changes.push(self.harness.now);
        }
    }

    fn run(&mut self, seconds: u64) {
        (0..seconds * STEPS_PER_SECOND).for_each(|_| self.step());
    }

    fn roles(&self) -> [u64; 3] {
        let changes = self.harness.state.changes();
        let [reader, spare] = [changes.reader, changes.spare].map(|it| it.unwrap().node.0);
        [self.leader, reader, spare]
    }

    /// Starves the leader, the reader or the spare.
    fn starve(&mut self) -> u64 {
        let member = self.roles()[(self.seed / 2 % 3) as usize];
        self.shares[member as usize - 1] = self.within(STARVED);
        member
    }

    fn assert_balanced(&self) {
        let least = self.members().map(|id| self.harness.owned(id)).min();
        assert_eq!(least, Some(4096 / self.shares.len()), "seed {}", self.seed);
    }
}

#[test]
fn equally_busy_members_are_never_drained() {
    for seed in 0..SEEDS {
        let mut world = World::new(seed);
        for _ in 0..6 {
            let share = world.within(0.02..1.0).powi(2);
            world.shares.fill(share.max(0.03));
            world.busy_percent = world.within(0.0..100.0);
            let leader = world.rng.u64(world.members());
            world.elect(leader);
            world.run(20);
        }
        assert!(
            !world.has_drained && world.changes.is_empty(),
            "seed {seed}"
        );
    }
}

#[test]
fn a_starved_member_gives_up_every_role_once_until_it_recovers() {
    for seed in 0..SEEDS {
        let mut world = World::new(seed);
        let starved = world.starve();
        world.run(60);
        world.changes.clear();
        for _ in 0..3 {
            assert_eq!(world.harness.owned(starved), 0, "seed {seed}");
            assert!(
                !world.roles().contains(&starved),
                "seed {seed}: {:?}",
                world.roles()
            );
            let leader = world.rng.u64(world.members());
            world.elect(leader);
            world.run(20);
        }
        assert_eq!(world.changes, [], "seed {seed}");
        world.shares.fill(1.0);
        world.run(80);
        world.assert_balanced();
        assert_eq!(world.changes.len(), 1, "seed {seed}");
    }
}

#[test]
fn a_member_returns_once_its_peers_are_as_slow() {
    for seed in 0..SEEDS {
        let mut world = World::new(seed);
        let starved = world.starve();
        world.run(40);
        assert_eq!(world.harness.owned(starved), 0, "seed {seed}");
        world.shares.fill(0.2);
        world.run(90);
        world.assert_balanced();
    }
}

#[test]
fn a_drain_that_saturates_the_peers_is_repeated_with_backoff() {
    for seed in 0..SEEDS / 2 {
        let mut world = World::new(seed);
        let starved = world.roles()[1];
        world.shares[starved as usize - 1] = 0.05;
        // Their own reports promise capacity, but the peers saturate whenever they have the whole load.
        for _ in 0..480 * STEPS_PER_SECOND {
            world.busy_percent = if world.harness.owned(starved) == 0 {
                100.0
            } else {
                30.0
            };
            world.step();
        }
        let drains: Vec<Millis> = world.changes.iter().copied().step_by(2).collect();
        let gaps: Vec<u64> = drains
            .windows(2)
            .map(|it| it[1].since(it[0]) / 1_000)
            .collect();
        assert!((2..=4).contains(&gaps.len()), "seed {seed}: {gaps:?}");
        for (gap, pause) in gaps.iter().zip([30, 60, 120, 240]) {
            assert!(*gap >= pause, "seed {seed}: {gaps:?}");
        }
    }
}
