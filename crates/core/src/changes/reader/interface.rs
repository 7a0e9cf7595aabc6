//! The inputs and actions exchanged between the reader's state machine and its driver. Pure.

use bytes::Bytes;

use crate::changes::{Barrier, GroupStart, Lsn, Snapshot};
use crate::topology::model::follow::ResetReason;
use crate::topology::view::View;
use gcache_types::ids::{Epoch, GroupId, Millis, NodeId};

/// Settings that are fixed for the lifetime of a [`Reader`](super::Reader).
#[derive(Clone, Copy, Debug)]
pub struct ReaderSettings {
    /// The reader's term. Each term has one state machine and one replication slot.
    pub term: u64,
    /// The timeline of the server that the reader streams from.
    pub timeline: u32,
    /// The memory limit for unfinished work, in bytes.
    pub max_pending: usize,
}

/// The parts of a view that the reader uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReaderView {
    /// The view's epoch.
    pub epoch: Epoch,
    /// The owner of each partition, in the order of the partitions.
    pub owners: Vec<Option<NodeId>>,
    /// The groups that are started on the reader's stream.
    pub started: Vec<GroupStart>,
}

impl ReaderView {
    /// Extracts the parts of `view` that a reader of `stream` needs.
    #[must_use]
    pub fn of(view: &View, stream: u64) -> Self {
        let owners = view.routes().map(|route| Some(view.at(route.owner?).id));
        let started = view.changes().groups.iter().filter_map(|(id, progress)| {
            let started = progress
                .started
                .filter(|started| started.stream == stream)?;
            Some(GroupStart {
                group: *id,
                start: started.id,
            })
        });
        Self {
            epoch: view.epoch(),
            owners: owners.collect(),
            started: started.collect(),
        }
    }
}

/// The result of [`Action::Probe`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeResult {
    /// A new snapshot.
    pub snapshot: Snapshot,
    /// The insert position: the end of the last WAL record.
    pub insert: Lsn,
    /// The flush position. The server streams nothing beyond it.
    pub flush: Lsn,
}

/// Why [`Action::Map`] failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MappingFailure {
    /// A lock or a lost connection. The query runs again after a pause.
    Transient,
    /// Too many keys, or a timeout. The query runs again with fewer inputs.
    TooLarge,
    /// An error in the query.
    Permanent,
}

/// An action for the driver. A query must run on the stream's server, and start after its action was returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Read a snapshot and the WAL positions, then call [`probed`](super::Reader::probed).
    Probe,
    /// Compare the groups' fingerprints, then call [`fingerprints_checked`](super::Reader::fingerprints_checked).
    CheckFingerprints,
    /// Make the server flush its WAL, then call [`flushed`](super::Reader::flushed).
    Flush,
    /// Run a mapping query, then call [`mapped`](super::Reader::mapped).
    Map {
        /// The query's group.
        group: GroupId,
        /// Its index among the group's mappings.
        mapping: u16,
        /// Its distinct inputs.
        inputs: Vec<Bytes>,
    },
    /// Commit a reset, then call [`reset_finished`](super::Reader::reset_finished).
    Reset {
        /// The group.
        group: GroupId,
        /// The cause.
        reason: ResetReason,
    },
    /// Send keys to their owner, which [acknowledges](super::Reader::acknowledged) them. The message may be lost.
    Invalidate {
        /// The owner.
        node: NodeId,
        /// The ID of the batch, unique across terms.
        batch: u64,
        /// The keys and their groups.
        keys: Vec<(GroupId, Bytes)>,
    },
    /// Send a barrier. The message may be lost.
    Barrier {
        /// The node that requested it.
        node: NodeId,
        /// The barrier.
        barrier: Barrier,
    },
}

/// The result of one poll.
#[derive(Debug, Default)]
pub(super) struct Output {
    pub(super) actions: Vec<Action>,
    pub(super) deadline: Option<Millis>,
}

impl Output {
    /// Requests another poll at `time`, at the latest.
    pub(super) fn wake_at(&mut self, time: Millis) {
        self.deadline = Some(self.deadline.map_or(time, |deadline| deadline.min(time)));
    }

    /// Whether `time` has been reached. If not, schedules a poll for that time.
    pub(super) fn is_due(&mut self, time: Millis, now: Millis) -> bool {
        if now < time {
            self.wake_at(time);
        }
        now >= time
    }
}
