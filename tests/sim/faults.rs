//! The kinds of faults, and which of them a run has seen.
//!
//! A run draws a subset of the kinds, so that one kind does not mask another's effects. Plain faults must cause no
//! violation; some wild faults do (see `expected`).

use crate::dice::Dice;

/// A kind of fault. The order is that of [`Fault::all`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// A message is lost.
    Loss,
    /// A message arrives twice.
    Duplicate,
    /// A message overtakes another.
    Reorder,
    /// A message is delayed by up to several seconds.
    Late,
    /// A network partition splits the nodes into two halves.
    Partition,
    /// An asymmetric partition: one node can send but not receive, or the reverse.
    OneWay,
    /// Two partitioned halves, with one node that reaches both.
    Bridge,
    /// One node, usually the leader, is isolated.
    Isolate,
    /// A node loses power between two turns.
    Crash,
    /// A node loses power between two writes or sends of a turn.
    CrashInTurn,
    /// A crash lost unsynced writes.
    LostWrites,
    /// A node pauses, then processes its backlog.
    Pause,
    /// An fsync fails: the node is down until it restarts.
    SyncFails,
    /// The disk is full: the node is down until it restarts.
    Full,
    /// The disk is slow.
    SlowDisk,
    /// A clock runs far too fast or too slowly.
    Clock,
    /// A node's disk is wiped, and the node never returns.
    Wipe,
    /// A node joins.
    Join,
    /// One voter replaces another in a single joint change.
    Swap,
    /// A node is removed from the quorum, then from the members.
    Remove,
    /// A leader transfers leadership.
    Transfer,
    /// Messages arrive that are from another cluster, for another node, or malformed.
    Stray,
    /// A message is replayed up to 30 seconds later.
    Replay,
    /// A write takes seconds.
    Hang,
    /// A write exceeds the watchdog's timeout.
    Stall,
    /// A synced write is torn: RocksDB reports it when the directory is opened.
    Torn,
    /// A bit of a row is flipped.
    Flip,
    /// A directory is restored from an old copy.
    StaleCopy,
    /// The bootstrap node's directory is restored from when it was the only member.
    FounderCopy,
    /// A second process waits for a directory's lock, and acquires it as soon as the first exits.
    SecondProcess,
    /// A second process runs on a directory, because its lock was lost.
    LostLock,
    /// Members run an older executable, and are upgraded.
    OldVersion,
    /// A member is started with an older executable than before.
    Rollback,
    /// A node is lost permanently.
    NeverBack,
    /// A majority of voters is lost permanently.
    MajorityLost,
    /// Any number of nodes are stopped, in any order and at any interval.
    Stop,
    /// Processes are suspended, and so are their clocks.
    Freeze,
    /// A node's state diverges from the others'.
    Diverge,
}

impl Fault {
    /// The kinds that every run draws from.
    pub(crate) const PLAIN: [Self; 21] = [
        Self::Loss,
        Self::Duplicate,
        Self::Reorder,
        Self::Late,
        Self::Partition,
        Self::OneWay,
        Self::Bridge,
        Self::Isolate,
        Self::Crash,
        Self::CrashInTurn,
        Self::LostWrites,
        Self::Pause,
        Self::SyncFails,
        Self::Full,
        Self::SlowDisk,
        Self::Clock,
        Self::Wipe,
        Self::Join,
        Self::Swap,
        Self::Remove,
        Self::Transfer,
    ];

    /// The additional kinds of wild runs. Each wild run has at least one.
    pub(crate) const WILD: [Self; 17] = [
        Self::Stray,
        Self::Replay,
        Self::Hang,
        Self::Stall,
        Self::Torn,
        Self::Flip,
        Self::StaleCopy,
        Self::FounderCopy,
        Self::SecondProcess,
        Self::LostLock,
        Self::OldVersion,
        Self::Rollback,
        Self::NeverBack,
        Self::MajorityLost,
        Self::Stop,
        Self::Freeze,
        Self::Diverge,
    ];

    /// Every kind.
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        Self::PLAIN.into_iter().chain(Self::WILD)
    }

    /// The plain kinds of this run: about half of them.
    pub(crate) fn draw(dice: &mut Dice) -> Vec<Self> {
        let share = dice.within(250..800) as u32;
        let all = Self::PLAIN.into_iter();
        all.filter(|_| dice.chance(share)).collect()
    }
}

/// How often each kind of fault happened.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Seen([u64; Fault::PLAIN.len() + Fault::WILD.len()]);

impl Default for Seen {
    fn default() -> Self {
        Self([0; Fault::PLAIN.len() + Fault::WILD.len()])
    }
}

impl std::fmt::Debug for Seen {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let seen = Fault::all().zip(self.0).filter(|(_, times)| *times > 0);
        f.debug_map().entries(seen).finish()
    }
}

impl Seen {
    /// Records one occurrence.
    pub(crate) fn add(&mut self, fault: Fault) {
        self.0[fault as usize] += 1;
    }

    /// Adds the counts of another run.
    pub(crate) fn merge(&mut self, other: &Self) {
        for (own, more) in self.0.iter_mut().zip(other.0) {
            *own += more;
        }
    }

    /// Whether the fault ever occurred.
    pub(crate) fn has(&self, fault: Fault) -> bool {
        self.0[fault as usize] > 0
    }

    /// Those of `kinds` that never happened.
    pub(crate) fn missing(&self, kinds: &[Fault]) -> Vec<Fault> {
        let kinds = kinds.iter().copied();
        kinds.filter(|fault| !self.has(*fault)).collect()
    }
}

#[test]
fn each_fault_is_listed_at_its_discriminant() {
    for (at, fault) in Fault::all().enumerate() {
        assert_eq!(fault as usize, at);
    }
}
