//! Conformance suite for the Raft log on any disk. It compares seeded random operations against the `MemStorage` of
//! raft-rs, with restarts and power losses in between.
//!
//! The tests of the log, RocksDB and the simulated disk run it. It panics on any difference.

use fastrand::Rng;
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::storage::MemStorage;
use raft::{Error, GetEntriesContext, Storage, StorageError};

use crate::disk::Disk;
use gcache_types::ids::{ClusterId, Incarnation, NodeId};

use super::{Ident, Log, Position};

/// A machine with one disk, empty at first.
pub trait Machine {
    /// The disk under test.
    type Disk: Disk;

    /// Opens the disk. The previously returned handle has been dropped.
    fn start(&mut self) -> Self::Disk;

    /// Simulates a power loss after the disk has been dropped. A random prefix of the unsynced batches survives.
    /// Returns the number of lost batches.
    fn cut_power(&mut self, rng: &mut Rng) -> usize;
}

/// A log operation, which writes at most one batch.
#[derive(Clone, Debug)]
enum Operation {
    Persist {
        snapshot: Option<Snapshot>,
        entries: Vec<Entry>,
        hard: Option<HardState>,
    },
    Commit(u64),
    Compact {
        snapshot: Snapshot,
        keep: u64,
    },
}

impl Operation {
    /// Whether the operation must be durable, given whether the caller requested a sync.
    fn is_durable(&self, is_sync_requested: bool) -> bool {
        match self {
            Self::Persist { .. } => is_sync_requested,
            Self::Commit(_) => false,
            Self::Compact { .. } => true,
        }
    }
}

/// Runs `operations` random operations on a new log, comparing it with the reference after each.
///
/// # Panics
/// The log differs from the reference, fails to open, or loses a synced write.
pub fn check(machine: &mut impl Machine, seed: u64, operations: usize) {
    let mut rng = Rng::with_seed(seed);
    let mut history = initialize(machine, &mut rng);
    // The number of operations in `history` that must survive a power loss.
    let mut durable = history.len();
    let mut starts = 1;
    let mut log = Log::open(machine.start()).expect("a new log opens");
    for number in 0..operations {
        let context = format!("seed {seed}, operation {number}");
        let operation = random_operation(&mut rng, &Reference::after(&history));
        let is_synced = rng.u8(..4) > 0;
        let (writes, syncs) = (log.writes(), log.syncs());
        let applied = apply(&mut log, &operation, is_synced);
        assert_eq!(applied, Ok(()), "{context}: {operation:?}");
        assert!(log.writes() <= writes + 1, "{context}: more than one batch");
        if log.writes() > writes {
            let is_durable = operation.is_durable(is_synced);
            history.push(operation);
            if is_durable {
                assert_eq!(log.syncs(), syncs + 1, "{context}: not synced");
                durable = history.len();
            }
        }
        compare(&log, &Reference::after(&history), &mut rng, &context);
        let restart_kind = rng.u8(..6);
        if restart_kind > 1 && number + 1 < operations {
            continue;
        }
        drop(log);
        if restart_kind == 1 {
            let lost = machine.cut_power(&mut rng);
            assert!(lost <= history.len() - durable, "{context}: {lost} lost");
            history.truncate(history.len() - lost);
        }
        starts += 1;
        log = Log::open(machine.start()).unwrap_or_else(|error| panic!("{context}: {error}"));
        durable = history.len();
        assert_eq!(log.ident(), &ident(starts), "{context}");
        compare(&log, &Reference::after(&history), &mut rng, &context);
    }
}

/// Initializes the log by a bootstrap or a join, and returns the equivalent operations.
fn initialize(machine: &mut impl Machine, rng: &mut Rng) -> Vec<Operation> {
    let mut disk = machine.start();
    if rng.bool() {
        Log::join(&mut disk, &ident(0)).expect("join succeeds on an empty disk");
        return Vec::new();
    }
    let position = Position {
        index: rng.u64(1..10),
        term: rng.u64(1..3),
    };
    let snapshot = snapshot(rng, position);
    Log::found(&mut disk, &ident(0), &snapshot).expect("bootstrap succeeds on an empty disk");
    vec![Operation::Persist {
        snapshot: Some(snapshot),
        entries: Vec::new(),
        hard: None,
    }]
}

fn ident(starts: u64) -> Ident {
    Ident {
        cluster: ClusterId(7 << 70),
        node: NodeId(3),
        incarnation: Incarnation(starts),
    }
}

fn apply<D: Disk>(
    log: &mut Log<D>,
    operation: &Operation,
    is_synced: bool,
) -> Result<(), crate::disk::DiskError> {
    match operation {
        Operation::Persist {
            snapshot,
            entries,
            hard,
        } => log.persist(snapshot.as_ref(), entries, hard.as_ref(), is_synced),
        Operation::Commit(commit) => log.persist_commit(*commit),
        Operation::Compact { snapshot, keep } => log.compact(snapshot.clone(), *keep),
    }
}

/// The reference model: `MemStorage`, plus the data that it does not retain.
struct Reference {
    storage: MemStorage,
    truncated: Position,
    snapshot: Snapshot,
}

impl Reference {
    fn after(operations: &[Operation]) -> Self {
        let mut reference = Self {
            storage: MemStorage::new(),
            truncated: Position::default(),
            snapshot: Snapshot::default(),
        };
        for operation in operations {
            reference.apply(operation);
        }
        reference
    }

    fn apply(&mut self, operation: &Operation) {
        match operation {
            Operation::Persist {
                snapshot,
                entries,
                hard,
            } => {
                if let Some(snapshot) = snapshot {
                    self.receive(snapshot);
                }
                let mut core = self.storage.wl();
                core.append(entries).expect("generated entries are valid");
                if let Some(hard) = hard {
                    core.set_hardstate(hard.clone());
                }
            }
            Operation::Commit(commit) => {
                let mut core = self.storage.wl();
                let hard = core.mut_hard_state();
                hard.commit = hard.commit.max(*commit);
            }
            Operation::Compact { snapshot, keep } => self.compact(snapshot, *keep),
        }
    }

    fn receive(&mut self, snapshot: &Snapshot) {
        let mut core = self.storage.wl();
        let term = core.hard_state().term;
        core.apply_snapshot(snapshot.clone())
            .expect("generated snapshots are valid");
        let hard = core.mut_hard_state();
        if hard.term > term {
            hard.vote = 0;
        }
        self.truncated = Position::of(snapshot);
        self.snapshot = snapshot.clone();
    }

    fn compact(&mut self, snapshot: &Snapshot, keep: u64) {
        let position = Position::of(snapshot);
        let truncate_index = position
            .index
            .saturating_sub(keep)
            .max(self.truncated.index);
        self.truncated = self.at(truncate_index);
        let is_fully_compacted = truncate_index == self.last().index;
        let mut core = self.storage.wl();
        let commit = core.hard_state().commit.max(position.index);
        if is_fully_compacted
            && truncate_index >= core.hard_state().commit
            && truncate_index == position.index
        {
            // An empty `MemStorage` loses its position unless it was emptied by applying a snapshot.
            let received = core.apply_snapshot(snapshot.clone());
            assert!(received.is_ok() || self.snapshot == *snapshot);
        } else {
            core.compact(truncate_index + 1)
                .expect("the index is in the log");
        }
        core.mut_hard_state().commit = commit;
        core.set_conf_state(snapshot.get_metadata().get_conf_state().clone());
        self.snapshot = snapshot.clone();
    }

    fn last(&self) -> Position {
        let last = self
            .storage
            .last_index()
            .expect("in-memory reads cannot fail");
        self.at(last)
    }

    fn at(&self, index: u64) -> Position {
        if index == self.truncated.index {
            return self.truncated;
        }
        let term = self.storage.term(index).expect("the index is in the log");
        Position { index, term }
    }

    fn hard(&self) -> HardState {
        self.storage.rl().hard_state().clone()
    }
}

/// Generates a random operation that a correct driver could perform next.
fn random_operation(rng: &mut Rng, reference: &Reference) -> Operation {
    let (hard, last, snapshot_index) = (
        reference.hard(),
        reference.last(),
        Position::of(&reference.snapshot).index,
    );
    match rng.u8(..10) {
        0..4 => {
            let first = rng.u64(hard.commit + 1..=last.index + 1);
            ready(rng, &hard, None, reference.at(first - 1))
        }
        4 => ready(rng, &hard, None, last),
        5..7 => Operation::Commit(rng.u64(hard.commit..=last.index)),
        7..9 if last.index > snapshot_index => {
            let index = rng.u64(snapshot_index + 1..=last.index);
            Operation::Compact {
                snapshot: snapshot(rng, reference.at(index)),
                keep: rng.u64(..last.index + 1),
            }
        }
        _ => {
            let position = Position {
                index: hard.commit + rng.u64(1..10),
                term: hard.term.max(1) + rng.u64(..2),
            };
            let snapshot = snapshot(rng, position);
            ready(rng, &hard, Some(snapshot), position)
        }
    }
}

/// Generates the contents of a `Ready`: entries after `before`, or only a hard state.
fn ready(
    rng: &mut Rng,
    hard: &HardState,
    snapshot: Option<Snapshot>,
    before: Position,
) -> Operation {
    // A snapshot from a later term advances the current term.
    let old_term = hard.term.max(before.term);
    let term = old_term + u64::from(rng.u8(..3) == 0);
    let mut entries = Vec::new();
    let mut last = before;
    for _ in 0..rng.usize(..6) {
        last = Position {
            index: last.index + 1,
            term: rng.u64(last.term..=term),
        };
        entries.push(Entry {
            index: last.index,
            term: last.term,
            data: vec![rng.u8(..); rng.usize(..40)],
            ..Entry::default()
        });
    }
    let floor = snapshot.as_ref().map_or(hard.commit, |snapshot| {
        hard.commit.max(snapshot.get_metadata().index)
    });
    let vote = if term == hard.term && hard.vote != 0 {
        hard.vote
    } else {
        rng.u64(..4)
    };
    let is_hard_state_only = entries.is_empty() && snapshot.is_none();
    let has_hard = is_hard_state_only || term > old_term || rng.bool();
    Operation::Persist {
        snapshot,
        entries,
        hard: has_hard.then(|| HardState {
            term,
            vote,
            commit: rng.u64(floor..=last.index.max(floor)),
        }),
    }
}

/// Generates a snapshot with a random configuration and data.
fn snapshot(rng: &mut Rng, position: Position) -> Snapshot {
    let mut snapshot = Snapshot {
        data: vec![rng.u8(..); rng.usize(..100)],
        ..Snapshot::default()
    };
    let metadata = snapshot.mut_metadata();
    metadata.index = position.index;
    metadata.term = position.term;
    metadata.set_conf_state(ConfState {
        voters: (1..=rng.u64(1..6)).collect(),
        learners: (10..10 + rng.u64(..3)).collect(),
        ..ConfState::default()
    });
    snapshot
}

fn compare<D: Disk>(log: &Log<D>, reference: &Reference, rng: &mut Rng, context: &str) {
    let (first, last) = (reference.truncated.index + 1, reference.last().index);
    assert_eq!(log.first_index(), Ok(first), "{context}");
    assert_eq!(log.last_index(), Ok(last), "{context}");
    assert_eq!(log.hard_state(), &reference.hard(), "{context}");
    assert_eq!(
        log.snapshot_meta(),
        reference.snapshot.get_metadata(),
        "{context}"
    );
    assert_eq!(log.snapshot_data(), reference.snapshot.data, "{context}");

    let state = log.initial_state().expect("in-memory reads cannot fail");
    assert_eq!(state.hard_state, reference.hard(), "{context}");
    let conf_state = reference.snapshot.get_metadata().get_conf_state();
    assert_eq!(&state.conf_state, conf_state, "{context}");

    for index in first - 1..=last {
        assert_eq!(log.term(index), Ok(reference.at(index).term), "{context}");
    }
    let unavailable = Error::Store(StorageError::Unavailable);
    assert_eq!(log.term(last + 1), Err(unavailable), "{context}");
    let compacted = || Error::Store(StorageError::Compacted);
    if first > 1 {
        assert_eq!(log.term(first - 2), Err(compacted()), "{context}");
    }
    let fetch_context = || GetEntriesContext::empty(false);
    let below = log.entries(first - 1, last + 1, None, fetch_context());
    assert_eq!(below, Err(compacted()), "{context}");
    if first <= last {
        let low = rng.u64(first..=last);
        let high = rng.u64(low..=last) + 1;
        for (low, high, max_bytes) in [
            (first, last + 1, None),
            (low, high, Some(rng.u64(..200))),
            (low, low, Some(0)),
        ] {
            let expected = reference
                .storage
                .entries(low, high, max_bytes, fetch_context());
            assert_eq!(
                log.entries(low, high, max_bytes, fetch_context()),
                expected,
                "{context}"
            );
        }
    }
}
