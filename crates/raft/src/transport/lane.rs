//! The sender task for one lane to one peer: a connection with one long-lived stream, reopened when it ends.
//!
//! Connections are opened on demand, so there are none between idle followers.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::Stream;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tonic::Streaming;

use super::address_book::Address;
use super::connect::connect;
use super::limits::{OPEN_TIMEOUT, RECONNECT_MAX, RECONNECT_MIN, REPORT_INTERVAL};
use super::metrics::{DropReason, label};
use super::queue::{Queue, Reader};
use super::wire::{Refusal, encode};
use super::{LocalNode, Report, proto};
use crate::envelope::Lane;
use gcache_runtime::net::{Expiry, jittered};
use gcache_runtime::shutdown::Shutdown;
use gcache_types::ids::NodeId;

/// Maintains the stream of a heartbeat or append lane. Snapshots are sent separately.
pub(super) struct LaneSender {
    pub(super) lane: Lane,
    pub(super) peer: NodeId,
    pub(super) local: Arc<LocalNode>,
    pub(super) queue: Arc<Queue>,
    pub(super) address: watch::Receiver<Address>,
    /// Notified of every loss.
    pub(super) loss: Arc<Notify>,
}

/// How a stream ended.
enum StreamEnd {
    /// The stream could not be opened. Queued messages would become stale.
    Unopened(String),
    /// The stream broke after this duration. Messages in flight may be lost.
    Broken(String, Duration),
    /// The peer has a new address, or the connection must be replaced before a certificate expires.
    Moved,
}

impl LaneSender {
    /// Streams queued messages until shutdown, reconnecting with backoff.
    pub(super) async fn run(self, shutdown: Shutdown) {
        let mut backoff = RECONNECT_MIN;
        let mut is_reachable = true;
        loop {
            let ended = tokio::select! {
                // Check shutdown first, so that a peer stopping at the same time is not logged as unreachable.
                biased;
                () = shutdown.begun() => break,
                ended = self.run_stream(&mut is_reachable) => ended,
            };
            // The HTTP/2 library retains an abandoned request stream, so end it explicitly.
            self.queue.end_reading();
            match ended {
                StreamEnd::Moved => {
                    backoff = RECONNECT_MIN;
                    // Messages in flight on the old connection may be lost.
                    self.loss.notify_one();
                    continue;
                }
                StreamEnd::Unopened(reason) => {
                    self.discard_queued();
                    self.log_unreachable(&mut is_reachable, &reason);
                }
                StreamEnd::Broken(reason, lifetime) => {
                    self.loss.notify_one();
                    self.log_unreachable(&mut is_reachable, &reason);
                    // Reset the backoff after a long-lived stream.
                    if lifetime > RECONNECT_MAX {
                        backoff = RECONNECT_MIN;
                    }
                }
            }
            tokio::select! {
                () = sleep(jittered(backoff)) => {}
                () = shutdown.begun() => break,
            }
            backoff = (backoff * 2).min(RECONNECT_MAX);
        }
        self.queue.end_reading();
    }

    /// Waits for a queued message, then opens a stream and runs it until it ends.
    async fn run_stream(&self, is_reachable: &mut bool) -> StreamEnd {
        self.queue.filled().await;
        let mut address = self.address.clone();
        let to = address.borrow_and_update().clone();
        let opened = tokio::select! {
            opened = timeout(OPEN_TIMEOUT, self.open(&to)) => opened,
            _ = address.changed() => return StreamEnd::Moved,
        };
        let (inbound, expiry) = match opened {
            Ok(Ok(opened)) => opened,
            Ok(Err(reason)) => return StreamEnd::Unopened(reason),
            Err(_) => {
                return StreamEnd::Unopened(format!(
                    "timed out opening a stream after {OPEN_TIMEOUT:?}"
                ));
            }
        };
        if !std::mem::replace(is_reachable, true) {
            tracing::info!(peer = %self.peer, lane = label(self.lane), "raft peer reachable");
        }
        // Release messages only now. A frozen peer would otherwise receive a stale backlog when it resumes.
        self.queue.open();
        let _open = self.local.metrics.lane(self.lane).opened();
        let started_at = Instant::now();
        let reason = tokio::select! {
            reason = receive_refusals(&self.local, self.peer, inbound) => reason,
            _ = address.changed() => return StreamEnd::Moved,
            // Reconnect with renewed certificates.
            () = expiry.due() => return StreamEnd::Moved,
        };
        StreamEnd::Broken(reason, started_at.elapsed())
    }

    /// Connects, opens the stream and waits for the response headers. They prove that the peer is running, whereas the
    /// kernel accepts connections even for a frozen process.
    async fn open(&self, address: &Address) -> Result<(Streaming<proto::Nack>, Expiry), String> {
        let (mut client, expiry) = connect(address, &self.local.from).await?;
        let requests = RequestStream {
            reader: self.queue.read(),
            lane: self.lane,
            local: Arc::clone(&self.local),
            has_sent_address: false,
        };
        let opened = match self.lane {
            Lane::Heartbeat => client.heartbeats(requests).await,
            Lane::Append | Lane::Snapshot => client.appends(requests).await,
        };
        match opened {
            Ok(response) => Ok((response.into_inner(), expiry)),
            Err(status) => Err(status.to_string()),
        }
    }

    /// Discards the queue after a failed connection attempt. Raft will send newer messages.
    fn discard_queued(&self) {
        let lost = self.queue.drain();
        let metrics = self.local.metrics.lane(self.lane);
        metrics.lost(DropReason::Unreachable, lost);
        self.loss.notify_one();
    }

    fn log_unreachable(&self, is_reachable: &mut bool, reason: &str) {
        let (peer, lane) = (self.peer, label(self.lane));
        let address = self.address.borrow().clone();
        if std::mem::replace(is_reachable, false) {
            tracing::warn!(%peer, %address, lane, reason, "raft peer unreachable");
        } else {
            tracing::debug!(%peer, %address, lane, reason, "raft peer still unreachable");
        }
    }
}

/// Receives rejections until the stream ends, and returns the reason why it ended.
async fn receive_refusals(
    local: &LocalNode,
    peer: NodeId,
    mut inbound: Streaming<proto::Nack>,
) -> String {
    let mut last: Option<Instant> = None;
    loop {
        let refusal = match inbound.message().await {
            Ok(Some(nack)) => Refusal::from(nack),
            Ok(None) => return "the peer closed the stream".into(),
            Err(status) => return format!("{:?}: {}", status.code(), status.message()),
        };
        local.metrics.received_refusal(refusal);
        // The peer rejects every message, so rate-limit the reports.
        if last.is_none_or(|last| last.elapsed() >= REPORT_INTERVAL) {
            last = Some(Instant::now());
            (local.report)(Report::Refused { by: peer, refusal });
        }
    }
}

/// Adapts the queue to a gRPC request stream.
struct RequestStream {
    reader: Reader,
    lane: Lane,
    local: Arc<LocalNode>,
    /// Whether the first envelope, which carries this node's address, has been sent.
    has_sent_address: bool,
}

impl Stream for RequestStream {
    type Item = proto::Envelope;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<proto::Envelope>> {
        let next = self.reader.poll_next(cx);
        next.map(|envelope| {
            let envelope = envelope?;
            let metrics = self.local.metrics.lane(self.lane);
            metrics.sent.increment(1);
            metrics.sent_bytes.increment(envelope.message.len() as u64);
            let is_first = !std::mem::replace(&mut self.has_sent_address, true);
            let address = self.local.address.as_ref().filter(|_| is_first);
            Some(encode(envelope, address))
        })
    }
}
