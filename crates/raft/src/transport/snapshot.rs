//! Sends snapshots in chunks, each over its own connection.
//!
//! Raft pauses replication to a peer until the snapshot's outcome is reported. Dropping a [`SnapshotGuard`] sends that
//! report, so it cannot be missed.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::address_book::Address;
use super::connect::connect;
use super::limits::{OPEN_TIMEOUT, SNAPSHOT_DEADLINE};
use super::metrics::DropReason;
use super::wire::chunks;
use super::{LocalNode, Report};
use crate::envelope::{Envelope, Lane};
use gcache_runtime::shutdown::Shutdown;
use gcache_types::ids::NodeId;

/// Reports the outcome of a snapshot transfer on drop.
pub(super) struct SnapshotGuard {
    local: Arc<LocalNode>,
    to: NodeId,
    outcome: Result<usize, DropReason>,
}

impl SnapshotGuard {
    /// Creates a guard whose default outcome is failure.
    pub(super) fn new(local: Arc<LocalNode>, to: NodeId) -> Self {
        Self {
            local,
            to,
            outcome: Err(DropReason::Interrupted),
        }
    }

    /// Reports a successful delivery.
    fn delivered(mut self, bytes: usize) {
        self.outcome = Ok(bytes);
    }

    /// Reports a failed transfer.
    pub(super) fn lost(mut self, reason: DropReason) {
        self.outcome = Err(reason);
    }
}

impl Drop for SnapshotGuard {
    fn drop(&mut self) {
        let metrics = self.local.metrics.lane(Lane::Snapshot);
        match self.outcome {
            Ok(bytes) => {
                metrics.sent.increment(1);
                metrics.sent_bytes.increment(bytes as u64);
                tracing::info!(peer = %self.to, bytes, "raft snapshot delivered");
            }
            Err(reason) => {
                metrics.lost(reason, 1);
                tracing::warn!(peer = %self.to, reason = reason.label(), "failed to deliver raft snapshot");
            }
        }
        (self.local.report)(Report::SnapshotSent {
            to: self.to,
            is_delivered: self.outcome.is_ok(),
        });
    }
}

/// Sends one peer's snapshots, one after the other, until shutdown.
pub(super) async fn run(
    local: Arc<LocalNode>,
    mut snapshot_rx: mpsc::Receiver<(SnapshotGuard, Envelope)>,
    address: watch::Receiver<Address>,
    shutdown: Shutdown,
) {
    loop {
        let (report_guard, envelope) = tokio::select! {
            next = snapshot_rx.recv() => match next {
                Some(next) => next,
                None => return,
            },
            () = shutdown.begun() => return,
        };
        let (peer, bytes) = (envelope.to, envelope.message.len());
        let to = address.borrow().clone();
        let sent = tokio::select! {
            sent = timeout(SNAPSHOT_DEADLINE, send(&local, &to, envelope)) => sent,
            () = shutdown.begun() => return,
        };
        match sent {
            Ok(Ok(())) => report_guard.delivered(bytes),
            Ok(Err((reason, text))) => {
                tracing::debug!(%peer, reason = text, "raft snapshot request failed");
                report_guard.lost(reason);
            }
            Err(_) => report_guard.lost(DropReason::Interrupted),
        }
    }
}

/// Sends one snapshot over a new connection, and waits for the acknowledgment.
async fn send(
    local: &LocalNode,
    to: &Address,
    envelope: Envelope,
) -> Result<(), (DropReason, String)> {
    let timed_out = |_| (DropReason::Unreachable, timeout_message(OPEN_TIMEOUT));
    let (mut client, _) = timeout(OPEN_TIMEOUT, connect(to, &local.from))
        .await
        .map_err(timed_out)?
        .map_err(|reason| (DropReason::Unreachable, reason))?;
    let _open = local.metrics.lane(Lane::Snapshot).opened();
    // The HTTP/2 library would keep sending the body after this future is dropped.
    let cancel = CancellationToken::new();
    let _guard = cancel.clone().drop_guard();
    let body = stream::iter(chunks(envelope)).take_until(cancel.cancelled_owned());
    match client.snapshot(body).await {
        Ok(_) => Ok(()),
        Err(status) => Err((reason(status.code()), status.to_string())),
    }
}

fn timeout_message(limit: Duration) -> String {
    format!("connection timed out after {limit:?}")
}

fn reason(code: tonic::Code) -> DropReason {
    match code {
        tonic::Code::ResourceExhausted => DropReason::InboxFull,
        tonic::Code::OutOfRange => DropReason::TooLarge,
        tonic::Code::InvalidArgument => DropReason::Malformed,
        _ => DropReason::Interrupted,
    }
}
