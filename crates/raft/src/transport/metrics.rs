//! Metrics of the Raft transport, by lane.

use metrics::{Counter, Gauge};

use super::wire::Refusal;
use crate::envelope::Lane;
use gcache_runtime::metrics::Registry;

/// The reason why a message was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DropReason {
    /// The peer's send queue was full.
    QueueFull,
    /// No connection to the peer could be made.
    Unreachable,
    /// The peer's address is not known.
    NoAddress,
    /// An outgoing or incoming message exceeded its lane's size limit.
    TooLarge,
    /// The Raft inbox was full, locally or, for a snapshot, at the peer.
    InboxFull,
    /// The envelope was invalid, or did not belong to its stream.
    Malformed,
    /// A snapshot transfer did not finish.
    Interrupted,
}

impl DropReason {
    const ALL: [(Self, &'static str); 7] = [
        (Self::QueueFull, "queue-full"),
        (Self::Unreachable, "unreachable"),
        (Self::NoAddress, "no-address"),
        (Self::TooLarge, "too-large"),
        (Self::InboxFull, "inbox-full"),
        (Self::Malformed, "malformed"),
        (Self::Interrupted, "interrupted"),
    ];

    /// The name used in logs and metric labels.
    pub(super) fn label(self) -> &'static str {
        Self::ALL[self as usize].1
    }
}

/// The lane's name in logs and metric labels.
pub(super) fn label(lane: Lane) -> &'static str {
    match lane {
        Lane::Heartbeat => "heartbeat",
        Lane::Append => "append",
        Lane::Snapshot => "snapshot",
    }
}

/// Metrics of one lane.
pub(super) struct LaneMetrics {
    pub(super) sent: Counter,
    pub(super) sent_bytes: Counter,
    pub(super) received: Counter,
    pub(super) received_bytes: Counter,
    connects: Counter,
    open: Gauge,
    lost: [Counter; DropReason::ALL.len()],
}

impl LaneMetrics {
    fn register(registry: &Registry, lane: Lane) -> Self {
        let lane = [("lane", label(lane))];
        let counter = |name| registry.counter(name, &lane);
        Self {
            sent: counter("gcache_raft_sent_messages_total"),
            sent_bytes: counter("gcache_raft_sent_bytes_total"),
            received: counter("gcache_raft_received_messages_total"),
            received_bytes: counter("gcache_raft_received_bytes_total"),
            connects: counter("gcache_raft_connects_total"),
            open: registry.gauge("gcache_raft_connected_peers", &lane),
            lost: DropReason::ALL.map(|(_, reason)| {
                registry.counter(
                    "gcache_raft_dropped_messages_total",
                    &[lane[0], ("reason", reason)],
                )
            }),
        }
    }

    /// Counts a stream as open until the returned guard is dropped.
    pub(super) fn opened(&self) -> OpenStreamGuard<'_> {
        self.connects.increment(1);
        self.open.increment(1.0);
        OpenStreamGuard(&self.open)
    }

    /// Counts `count` messages lost for `reason`.
    pub(super) fn lost(&self, reason: DropReason, count: usize) {
        self.lost[reason as usize].increment(count as u64);
    }
}

/// Decrements the gauge of open streams on drop.
pub(super) struct OpenStreamGuard<'a>(&'a Gauge);

impl Drop for OpenStreamGuard<'_> {
    fn drop(&mut self) {
        self.0.decrement(1.0);
    }
}

pub(super) struct Metrics {
    heartbeat: LaneMetrics,
    append: LaneMetrics,
    snapshot: LaneMetrics,
    sent: [Counter; Refusal::ALL.len()],
    received: [Counter; Refusal::ALL.len()],
}

impl Metrics {
    pub(super) fn register(registry: &Registry) -> Self {
        let refusals = |side: &'static str| {
            Refusal::ALL.map(|(_, reason)| {
                registry.counter(
                    "gcache_raft_refusals_total",
                    &[("side", side), ("reason", reason)],
                )
            })
        };
        Self {
            heartbeat: LaneMetrics::register(registry, Lane::Heartbeat),
            append: LaneMetrics::register(registry, Lane::Append),
            snapshot: LaneMetrics::register(registry, Lane::Snapshot),
            sent: refusals("told"),
            received: refusals("heard"),
        }
    }

    pub(super) fn lane(&self, lane: Lane) -> &LaneMetrics {
        match lane {
            Lane::Heartbeat => &self.heartbeat,
            Lane::Append => &self.append,
            Lane::Snapshot => &self.snapshot,
        }
    }

    /// Counts a rejection sent to a peer.
    pub(super) fn sent_refusal(&self, refusal: Refusal) {
        self.sent[refusal as usize].increment(1);
    }

    /// Counts a rejection received from a peer.
    pub(super) fn received_refusal(&self, refusal: Refusal) {
        self.received[refusal as usize].increment(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reason_has_its_own_label() {
        for (index, (reason, label)) in DropReason::ALL.iter().enumerate() {
            assert_eq!((*reason as usize, reason.label()), (index, *label));
        }
        for (index, (refusal, _)) in Refusal::ALL.iter().enumerate() {
            assert_eq!(*refusal as usize, index);
        }
    }
}
