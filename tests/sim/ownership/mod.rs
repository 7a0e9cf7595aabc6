//! Simulates the ownership protocol alone: which member may serve reads and acknowledge deletes while partitions move,
//! members die and freeze, and links fail in one direction.
//!
//! The ownership rules, caches, feeds, leases and bookkeeping are the production code. The log is a list, because Raft
//! has its own simulator. Messages, clocks and the origin are simulated. `world` is one history; `member`, `call`,
//! `reads` and `deletes` are a node; `stream`, `carry` and `peek` are the traffic between nodes; `copies` is
//! replication to standbys; `near_cache` is the frontends' stream leases; `replicas` is the database, `office` the
//! leader, `times` the operators that set the lease timing, and `oracle` the guarantees. `slips` shows that the oracle
//! detects each bug that the protocol is there to prevent.
//!
//! `GCACHE_SIM_SEEDS` and `GCACHE_SIM_SEED` are as for the other simulations.

mod call;
mod carry;
mod copies;
mod deletes;
mod faults;
mod member;
mod near_cache;
mod office;
mod oracle;
mod peek;
mod reads;
mod replicas;
mod slips;
mod stream;
mod times;
mod wire;
mod world;

use self::slips::Slip;
use self::times::LONGER;
use self::world::{WARM_UP, World};
use crate::queue::{Micros, SECOND};

/// The default number of histories in a batch.
const HISTORIES: u64 = 300;

/// The length of a history after the warm-up.
const LENGTH: Micros = 6 * SECOND;

/// Event counts, so that a batch in which nothing happens does not pass.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Seen {
    pub(super) reads: u64,
    pub(super) hits: u64,
    pub(super) acknowledged: u64,
    pub(super) refused: u64,
    pub(super) resets: u64,
    pub(super) prepared: u64,
    pub(super) activated: u64,
    pub(super) aborted: u64,
    pub(super) failed_over: u64,
    pub(super) inherited: u64,
    pub(super) imported: u64,
    pub(super) forwarded: u64,
    pub(super) peeked: u64,
    pub(super) standby: u64,
    pub(super) last_resort: u64,
    pub(super) isolated: u64,
    pub(super) took_over: u64,
    pub(super) broken: u64,
    pub(super) elected: u64,
    pub(super) restarted: u64,
    pub(super) copied: u64,
    pub(super) copies: u64,
    pub(super) missing: u64,
    pub(super) dropped: u64,
    pub(super) raised: u64,
    pub(super) pending: u64,
    pub(super) lowered: u64,
    pub(super) replicas: u64,
    pub(super) promoted: u64,
    pub(super) near_hits: u64,
    pub(super) renewed_hits: u64,
    pub(super) cancelled_fills: u64,
    pub(super) untracked: u64,
    pub(super) closed_streams: u64,
}

impl Seen {
    fn add(&mut self, other: &Self) {
        let pairs = self.all_mut().into_iter().zip(other.all());
        pairs.for_each(|(sum, (_, more))| *sum += more);
    }

    fn all_mut(&mut self) -> [&mut u64; 34] {
        [
            &mut self.reads,
            &mut self.hits,
            &mut self.acknowledged,
            &mut self.refused,
            &mut self.resets,
            &mut self.prepared,
            &mut self.activated,
            &mut self.aborted,
            &mut self.failed_over,
            &mut self.inherited,
            &mut self.imported,
            &mut self.forwarded,
            &mut self.peeked,
            &mut self.standby,
            &mut self.last_resort,
            &mut self.isolated,
            &mut self.took_over,
            &mut self.broken,
            &mut self.elected,
            &mut self.restarted,
            &mut self.copied,
            &mut self.copies,
            &mut self.missing,
            &mut self.dropped,
            &mut self.raised,
            &mut self.pending,
            &mut self.lowered,
            &mut self.replicas,
            &mut self.promoted,
            &mut self.near_hits,
            &mut self.renewed_hits,
            &mut self.cancelled_fills,
            &mut self.untracked,
            &mut self.closed_streams,
        ]
    }

    fn all(&self) -> [(&'static str, u64); 34] {
        [
            ("reads", self.reads),
            ("hits", self.hits),
            ("acknowledged", self.acknowledged),
            ("refused", self.refused),
            ("resets", self.resets),
            ("prepared", self.prepared),
            ("activated", self.activated),
            ("aborted", self.aborted),
            ("failed_over", self.failed_over),
            ("inherited", self.inherited),
            ("imported", self.imported),
            ("forwarded", self.forwarded),
            ("peeked", self.peeked),
            ("standby", self.standby),
            ("last_resort", self.last_resort),
            ("isolated", self.isolated),
            ("took_over", self.took_over),
            ("broken", self.broken),
            ("elected", self.elected),
            ("restarted", self.restarted),
            ("copied", self.copied),
            ("copies", self.copies),
            ("missing", self.missing),
            ("dropped", self.dropped),
            ("raised", self.raised),
            ("pending", self.pending),
            ("lowered", self.lowered),
            ("replicas", self.replicas),
            ("promoted", self.promoted),
            ("near_hits", self.near_hits),
            ("renewed_hits", self.renewed_hits),
            ("cancelled_fills", self.cancelled_fills),
            ("untracked", self.untracked),
            ("closed_streams", self.closed_streams),
        ]
    }
}

/// Runs one history. Returns its event counts, or the violation and its trace.
fn run(seed: u64, slip: Option<Slip>, is_told: bool) -> Result<Seen, String> {
    let mut world = World::new(seed, slip, is_told);
    let longer = if world.are_times_set { LONGER } else { 0 };
    while world.now() < WARM_UP + LENGTH + longer {
        world.step();
        if let Some(broken) = world.broken() {
            return Err(format!("seed {seed}: {broken}"));
        }
    }
    Ok(world.seen)
}

#[test]
fn no_history_violates_a_guarantee() {
    let first = crate::number("GCACHE_SIM_SEED", 0);
    let count = crate::number("GCACHE_SIM_SEEDS", HISTORIES);
    let mut seen = Seen::default();
    for seed in first..first + count {
        match run(seed, None, false) {
            Ok(more) => seen.add(&more),
            // Replay it with a trace.
            Err(_) => panic!("{}", run(seed, None, true).unwrap_err()),
        }
    }
    println!("{count} histories, {seen:?}");
    if count >= HISTORIES {
        for (what, times) in seen.all() {
            assert!(times > 20, "{what} {times} times in {count} histories");
        }
    }
}

/// Without the echo of a delete, a partition that moved back brought a deleted value with it here.
#[test]
fn a_partition_that_moves_back_restores_no_deleted_value() {
    assert_eq!(run(1_378, None, true).err(), None);
}

#[test]
fn a_seed_determines_its_history() {
    for seed in 0..3 {
        let (one, other) = (run(seed, None, false), run(seed, None, false));
        assert_eq!(format!("{one:?}"), format!("{other:?}"));
    }
}
