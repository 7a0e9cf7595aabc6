//! Per-peer send queues and the tasks that drain them.

use std::sync::Arc;

use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::sleep;

use super::address_book::Address;
use super::lane::LaneSender;
use super::limits::{APPEND_QUEUE, HEARTBEAT_QUEUE, REPORT_INTERVAL, max_bytes};
use super::metrics::DropReason;
use super::queue::{Queue, QueueLimits};
use super::snapshot::{self, SnapshotGuard};
use super::{LocalNode, Report};
use crate::envelope::{Envelope, Lane};
use gcache_runtime::shutdown::Shutdown;
use gcache_types::ids::NodeId;

/// The sending side for one peer. Dropping it stops its tasks and discards queued messages.
pub(super) struct Peer {
    node: NodeId,
    local: Arc<LocalNode>,
    heartbeats: Arc<Queue>,
    appends: Arc<Queue>,
    snapshots: mpsc::Sender<(SnapshotGuard, Envelope)>,
    address: watch::Sender<Address>,
    loss: Arc<Notify>,
    shutdown: Shutdown,
}

impl Peer {
    /// Starts the peer's tasks. `shutdown` must be exclusive to this peer. Requires a Tokio runtime context.
    pub(super) fn start(
        node: NodeId,
        address: Address,
        local: Arc<LocalNode>,
        shutdown: Shutdown,
    ) -> Self {
        let queue = |limits: QueueLimits| Arc::new(Queue::new(limits));
        // One snapshot in flight and one queued.
        let (snapshots, snapshot_rx) = mpsc::channel(1);
        let peer = Self {
            node,
            local: Arc::clone(&local),
            heartbeats: queue(HEARTBEAT_QUEUE),
            appends: queue(APPEND_QUEUE),
            snapshots,
            address: watch::Sender::new(address),
            loss: Arc::default(),
            shutdown,
        };
        for (lane, queue) in [
            (Lane::Heartbeat, &peer.heartbeats),
            (Lane::Append, &peer.appends),
        ] {
            let lane_sender = LaneSender {
                lane,
                peer: node,
                local: Arc::clone(&local),
                queue: Arc::clone(queue),
                address: peer.address.subscribe(),
                loss: Arc::clone(&peer.loss),
            };
            let lane_task = lane_sender.run(peer.shutdown.clone());
            peer.shutdown
                .spawn_critical("Raft peer connection", lane_task);
        }
        let (address, shutdown) = (peer.address.subscribe(), peer.shutdown.clone());
        let snapshot_task = snapshot::run(Arc::clone(&local), snapshot_rx, address, shutdown);
        peer.shutdown
            .spawn_critical("Raft snapshot sender", snapshot_task);
        let (loss, shutdown) = (Arc::clone(&peer.loss), peer.shutdown.clone());
        let report_task = report_losses(node, local, loss, shutdown);
        peer.shutdown
            .spawn_critical("Raft message loss reporter", report_task);
        peer
    }

    /// Reconnects if the peer's address has changed.
    pub(super) fn move_to(&self, address: &Address) {
        self.address.send_if_modified(|old| {
            let is_new = old != address;
            if is_new {
                tracing::info!(peer = %self.node, %address, "raft peer has a new address");
                old.clone_from(address);
            }
            is_new
        });
    }

    /// Queues an envelope, or reports that it is lost. Never blocks.
    pub(super) fn send(&self, lane: Lane, envelope: Envelope) {
        let is_too_large = envelope.message.len() > max_bytes(lane);
        if lane == Lane::Snapshot {
            let report_guard = SnapshotGuard::new(Arc::clone(&self.local), self.node);
            if is_too_large {
                return report_guard.lost(DropReason::TooLarge);
            }
            match self.snapshots.try_send((report_guard, envelope)) {
                Err(TrySendError::Full((report_guard, _))) => {
                    report_guard.lost(DropReason::QueueFull)
                }
                // If the sender task has stopped, dropping the guard reports the failure.
                Ok(()) | Err(TrySendError::Closed(_)) => {}
            }
            return;
        }
        let queue = match lane {
            Lane::Heartbeat => &self.heartbeats,
            Lane::Append | Lane::Snapshot => &self.appends,
        };
        let reason = if is_too_large {
            let bytes = envelope.message.len();
            tracing::error!(peer = %self.node, bytes, "raft message too large to send");
            DropReason::TooLarge
        } else if queue.push(envelope) {
            return;
        } else {
            DropReason::QueueFull
        };
        self.local.metrics.lane(lane).lost(reason, 1);
        self.loss.notify_one();
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.shutdown.begin();
    }
}

/// Reports the first loss immediately, and coalesces later ones into one report per interval.
async fn report_losses(node: NodeId, local: Arc<LocalNode>, loss: Arc<Notify>, shutdown: Shutdown) {
    let reports = async {
        loop {
            loss.notified().await;
            (local.report)(Report::Unreachable(node));
            sleep(REPORT_INTERVAL).await;
        }
    };
    tokio::select! {
        () = reports => {}
        () = shutdown.begun() => {}
    }
}
