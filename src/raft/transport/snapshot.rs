//! Sends snapshots in chunks, each over its own connection.
//!
//! Raft pauses replication to a peer until the snapshot's outcome is reported. Dropping an [`Owed`] sends that report,
//! so it cannot be missed.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::book::Address;
use super::bounds::{OPEN_TIMEOUT, SNAPSHOT_DEADLINE};
use super::connect::connect;
use super::local::Local;
use super::metrics::Lost;
use super::report::Report;
use super::wire::chunks;
use crate::ids::NodeId;
use crate::raft::envelope::{Envelope, Lane};
use crate::shutdown::Shutdown;

/// Reports the outcome of a snapshot transfer on drop.
pub(super) struct Owed {
    local: Arc<Local>,
    to: NodeId,
    outcome: Result<usize, Lost>,
}

impl Owed {
    /// Creates a guard whose default outcome is failure.
    pub(super) fn new(local: Arc<Local>, to: NodeId) -> Self {
        Self {
            local,
            to,
            outcome: Err(Lost::Interrupted),
        }
    }

    /// Reports a successful delivery.
    fn delivered(mut self, bytes: usize) {
        self.outcome = Ok(bytes);
    }

    /// Reports a failed transfer.
    pub(super) fn lost(mut self, reason: Lost) {
        self.outcome = Err(reason);
    }
}

impl Drop for Owed {
    fn drop(&mut self) {
        let counts = self.local.metrics.lane(Lane::Snapshot);
        match self.outcome {
            Ok(bytes) => {
                counts.sent.increment(1);
                counts.sent_bytes.increment(bytes as u64);
                tracing::info!(peer = %self.to, bytes, "raft snapshot delivered");
            }
            Err(reason) => {
                counts.lost(reason, 1);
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
    local: Arc<Local>,
    mut waiting: mpsc::Receiver<(Owed, Envelope)>,
    address: watch::Receiver<Address>,
    shutdown: Shutdown,
) {
    loop {
        let (owed, envelope) = tokio::select! {
            next = waiting.recv() => match next {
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
            Ok(Ok(())) => owed.delivered(bytes),
            Ok(Err((reason, text))) => {
                tracing::debug!(%peer, reason = text, "raft snapshot request failed");
                owed.lost(reason);
            }
            Err(_) => owed.lost(Lost::Interrupted),
        }
    }
}

/// Sends one snapshot over a new connection, and waits for the acknowledgment.
async fn send(local: &Local, to: &Address, envelope: Envelope) -> Result<(), (Lost, String)> {
    let late = |_| (Lost::Unreachable, patience(OPEN_TIMEOUT));
    let (mut client, _) = timeout(OPEN_TIMEOUT, connect(to, &local.from))
        .await
        .map_err(late)?
        .map_err(|reason| (Lost::Unreachable, reason))?;
    let _open = local.metrics.lane(Lane::Snapshot).opened();
    // The HTTP/2 library would keep sending the body after this future is dropped.
    let given_up = CancellationToken::new();
    let _guard = given_up.clone().drop_guard();
    let body = stream::iter(chunks(envelope)).take_until(given_up.cancelled_owned());
    match client.snapshot(body).await {
        Ok(_) => Ok(()),
        Err(status) => Err((reason(status.code()), status.to_string())),
    }
}

fn patience(bound: Duration) -> String {
    format!("connection timed out after {bound:?}")
}

fn reason(code: tonic::Code) -> Lost {
    match code {
        tonic::Code::ResourceExhausted => Lost::InboxFull,
        tonic::Code::OutOfRange => Lost::TooLarge,
        tonic::Code::InvalidArgument => Lost::Malformed,
        _ => Lost::Interrupted,
    }
}
