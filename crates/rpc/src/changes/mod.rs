//! The `Changes` service: the messages between the reader and the nodes, and the clients.

pub mod statements;
pub mod sync;
pub mod usage;
pub mod verify;

#[expect(
    missing_docs,
    clippy::allow_attributes,
    clippy::allow_attributes_without_reason,
    clippy::too_many_lines,
    reason = "generated; the .proto file documents it"
)]
pub mod wire {
    //! Generated from `proto/changes.proto`.
    tonic::include_proto!("gcache.changes.v1");
}

use std::time::Duration;

use bytes::{Bytes, BytesMut};

use self::wire::changes_client::ChangesClient;
use self::wire::node_message::Message as Upstream;
use self::wire::reader_message::Message as Downstream;
pub use self::wire::{Acknowledge, Session};
use super::connect::Target;
use super::control::{RequestFailure, call_node};
use gcache_core::changes::distrust::Distrust;
use gcache_core::changes::{Barrier, GroupStart, Lsn, PartitionSet, Position};
use gcache_types::ids::{Epoch, GroupId};

/// Maximum keys per batch. With keys of the maximum length, a message is still far below the limit of 4 MiB.
pub const MAX_BATCH_KEYS: usize = 1_024;

/// A key whose row has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedKey {
    /// The group that caches the row.
    pub group: GroupId,
    /// The key to invalidate in that group.
    pub key: Bytes,
}

/// A message or connection event from a node to the reader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeMessage {
    /// The node has opened a stream. `highest` is the highest barrier position that the node has recorded.
    Connected {
        /// `None` if the node has recorded no barrier.
        highest: Option<Position>,
    },
    /// The node's stream has ended, which cancels its requests and unacknowledged batches.
    Disconnected,
    /// The outcome of an `Invalidate` batch.
    Acknowledge(Acknowledge),
    /// Requests a barrier that covers all commits so far.
    BarrierRequest {
        /// Increases with each request of a process.
        request: u64,
        /// Whether the reader must compare the tables' fingerprints before it responds.
        is_periodic: bool,
        /// In an immediate request: whether the barrier must reach the WAL insert position.
        needs_position: bool,
        /// In a periodic request: the starts that have repeatedly left wrong entries on this node.
        distrusted: Vec<Distrust>,
    },
    /// The spare's report on its copy of the replication slot.
    SpareStatus(SpareStatus),
}

/// A message from the reader to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReaderMessage {
    /// At most [`MAX_BATCH_KEYS`] keys that the node owns.
    Invalidate {
        /// The ID that the acknowledgment repeats.
        batch: u64,
        /// The acknowledgment refers to these by index.
        keys: Vec<ChangedKey>,
    },
    /// The response to a `BarrierRequest`.
    Barrier(Barrier),
}

/// Whether the spare can take over without a gap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum SpareStatus {
    /// The spare has no copy of the slot yet.
    #[default]
    Waiting,
    /// The spare has a copy of this stream's replication slot. With `will_catch_up`, a leaving reader should wait for
    /// another report.
    Ready {
        /// The ID of the stream whose slot was copied.
        stream: u64,
        /// Whether another report is expected.
        will_catch_up: bool,
    },
    /// The last attempt to copy the slot failed.
    Failed {
        /// The error message of that attempt.
        reason: String,
    },
    /// The server does not allow copying a slot.
    Refused {
        /// The explanation for the operator.
        reason: String,
    },
}

/// A message that violates the protocol. Its stream is closed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed message in the change stream: {0}")]
pub struct Malformed(&'static str);

/// Requests the status of the node at `target`. Connecting and the response may each take `timeout`.
///
/// # Errors
/// The node does not respond.
pub async fn status(
    target: &Target,
    timeout: Duration,
) -> Result<wire::StatusResponse, RequestFailure> {
    call_node(target, timeout, async |connection| {
        let mut client = ChangesClient::new(connection);
        client.get_status(wire::StatusRequest {}).await
    })
    .await
}

impl NodeMessage {
    /// Decodes a message after the stream's `Hello`. Returns `None` for an unknown or unexpected message type.
    pub fn decode(message: wire::NodeMessage) -> Option<Self> {
        match message.message? {
            Upstream::Hello(_) => None,
            Upstream::Acknowledge(acknowledge) => Some(Self::Acknowledge(acknowledge)),
            Upstream::BarrierRequest(request) => Some(Self::BarrierRequest {
                request: request.request,
                is_periodic: request.is_periodic,
                needs_position: request.needs_position,
                distrusted: request.distrusted.into_iter().map(Into::into).collect(),
            }),
            Upstream::SpareStatus(status) => Some(Self::SpareStatus(status.into())),
        }
    }
}

impl From<Session> for wire::ReaderMessage {
    fn from(session: Session) -> Self {
        let message = Some(Downstream::Session(session));
        Self { message }
    }
}

impl From<ReaderMessage> for wire::ReaderMessage {
    fn from(message: ReaderMessage) -> Self {
        let message = Some(match message {
            ReaderMessage::Invalidate { batch, keys } => {
                Downstream::Invalidate(wire::Invalidate::new(batch, &keys))
            }
            ReaderMessage::Barrier(barrier) => Downstream::Barrier(barrier.into()),
        });
        Self { message }
    }
}

impl wire::Invalidate {
    fn new(batch: u64, keys: &[ChangedKey]) -> Self {
        let lengths = keys.iter().map(|changed| changed.key.len());
        let mut bytes = BytesMut::with_capacity(lengths.clone().sum());
        for changed in keys {
            bytes.extend_from_slice(&changed.key);
        }
        let length = |length| u32::try_from(length).expect("a key is far shorter than 4 GiB");
        Self {
            batch,
            groups: keys.iter().map(|changed| changed.group.0).collect(),
            key_lengths: lengths.map(length).collect(),
            keys: bytes.freeze(),
        }
    }

    /// Returns the keys as slices of the message.
    ///
    /// # Errors
    /// There are too many keys, or their lengths do not match the payload.
    pub fn into_keys(mut self) -> Result<Vec<ChangedKey>, Malformed> {
        if self.groups.len() > MAX_BATCH_KEYS {
            return Err(Malformed("too many keys"));
        }
        let total: u64 = self.key_lengths.iter().copied().map(u64::from).sum();
        if self.groups.len() != self.key_lengths.len() || total != self.keys.len() as u64 {
            return Err(Malformed("the key lengths do not match the keys"));
        }
        let keys = self.groups.iter().zip(&self.key_lengths);
        let keys = keys.map(|(group, length)| ChangedKey {
            group: GroupId(*group),
            key: self.keys.split_to(*length as usize),
        });
        Ok(keys.collect())
    }
}

impl From<Distrust> for wire::Distrust {
    fn from(distrust: Distrust) -> Self {
        Self {
            group: distrust.start.group.0,
            start: distrust.start.start,
            earlier_starts: distrust.earlier_starts,
        }
    }
}

impl From<wire::Distrust> for Distrust {
    fn from(distrust: wire::Distrust) -> Self {
        let (group, start) = (GroupId(distrust.group), distrust.start);
        Self {
            start: GroupStart { group, start },
            earlier_starts: distrust.earlier_starts,
        }
    }
}

impl From<Position> for wire::Position {
    fn from(position: Position) -> Self {
        Self {
            timeline: position.timeline,
            lsn: position.lsn.0,
        }
    }
}

impl From<wire::Position> for Position {
    fn from(position: wire::Position) -> Self {
        Self {
            timeline: position.timeline,
            lsn: Lsn(position.lsn),
        }
    }
}

impl From<Barrier> for wire::Barrier {
    fn from(barrier: Barrier) -> Self {
        let group = |group: &GroupStart| wire::GroupStart {
            group: group.group.0,
            start: group.start,
        };
        Self {
            request: barrier.request,
            is_periodic: barrier.is_periodic,
            term: barrier.term,
            epoch: barrier.epoch.0,
            position: Some(barrier.position.into()),
            groups: barrier.groups.iter().map(group).collect(),
            pending_partitions: Bytes::copy_from_slice(barrier.pending.as_bytes()),
        }
    }
}

impl wire::Barrier {
    /// Decodes the barrier.
    ///
    /// # Errors
    /// A field is missing or has the wrong length.
    pub fn into_barrier(self) -> Result<Barrier, Malformed> {
        let group = |group: &wire::GroupStart| GroupStart {
            group: GroupId(group.group),
            start: group.start,
        };
        let position = self.position.ok_or(Malformed("no position"))?;
        let pending = PartitionSet::from_bytes(&self.pending_partitions);
        Ok(Barrier {
            request: self.request,
            is_periodic: self.is_periodic,
            term: self.term,
            epoch: Epoch(self.epoch),
            position: position.into(),
            groups: self.groups.iter().map(group).collect(),
            pending: pending.ok_or(Malformed("the partition set has the wrong length"))?,
        })
    }
}

impl From<SpareStatus> for wire::SpareStatus {
    fn from(status: SpareStatus) -> Self {
        use wire::spare_status::State;
        let will_catch_up = matches!(
            status,
            SpareStatus::Ready {
                will_catch_up: true,
                ..
            }
        );
        let (state, stream, reason) = match status {
            SpareStatus::Waiting => (State::Waiting, 0, String::new()),
            SpareStatus::Ready { stream, .. } => (State::Ready, stream, String::new()),
            SpareStatus::Failed { reason } => (State::Failed, 0, reason),
            SpareStatus::Refused { reason } => (State::Refused, 0, reason),
        };
        Self {
            state: state.into(),
            stream,
            reason,
            will_catch_up,
        }
    }
}

impl From<wire::SpareStatus> for SpareStatus {
    fn from(status: wire::SpareStatus) -> Self {
        use wire::spare_status::State;
        let (state, stream, reason) = (status.state(), status.stream, status.reason);
        match state {
            State::Waiting => Self::Waiting,
            State::Ready => Self::Ready {
                stream,
                will_catch_up: status.will_catch_up,
            },
            State::Failed => Self::Failed { reason },
            State::Refused => Self::Refused { reason },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use gcache_types::ids::Partition;

    #[test]
    fn a_batch_round_trips_and_inconsistent_lengths_are_rejected() {
        let keys = [(1, "ann"), (2, ""), (1, "7")].map(|(group, key)| ChangedKey {
            group: GroupId(group),
            key: key.into(),
        });
        let batch = wire::Invalidate::new(9, &keys);
        assert_eq!(batch.clone().into_keys(), Ok(keys.to_vec()));
        for key_lengths in [vec![3, 1], vec![3, 0, 0], vec![u32::MAX, 1, 4], vec![4; 4]] {
            let batch = wire::Invalidate {
                key_lengths,
                ..batch.clone()
            };
            assert!(batch.into_keys().is_err());
        }
        let too_many = vec![keys[0].clone(); MAX_BATCH_KEYS + 1];
        assert!(wire::Invalidate::new(9, &too_many).into_keys().is_err());
    }

    #[test]
    fn a_barrier_round_trips_and_an_incomplete_one_is_rejected() {
        let (group, start) = (GroupId(5), 6);
        let barrier = Barrier {
            request: 1,
            is_periodic: true,
            term: 2,
            epoch: Epoch(3),
            position: "4:0/10".parse().unwrap(),
            groups: [GroupStart { group, start }].into(),
            pending: [Partition(4_095)].into_iter().collect(),
        };
        let encoded = wire::Barrier::from(barrier.clone());
        assert_eq!(encoded.clone().into_barrier(), Ok(barrier));
        let truncated = wire::Barrier {
            pending_partitions: encoded.pending_partitions.slice(1..),
            ..encoded.clone()
        };
        assert!(truncated.into_barrier().is_err());
        let position = None;
        let incomplete = wire::Barrier {
            position,
            ..encoded
        };
        assert!(incomplete.into_barrier().is_err());
    }
}
