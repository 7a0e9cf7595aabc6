//! The gRPC server of the Raft port, which receives message streams and snapshots.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::Stream;
use metrics::Gauge;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::interceptor::InterceptedService;
use tonic::{Code, Extensions, Request, Response, Status, Streaming};

use super::address_book::{Address, AddressEntry};
use super::connect::{
    CONNECTION_WINDOW_BYTES, KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT, MAX_HEADER_LIST_BYTES,
    STREAM_WINDOW_BYTES,
};
use super::limits::{
    MAX_NACK_BYTES, MAX_SNAPSHOT_BYTES, MAX_WIRE_BYTES, SNAPSHOT_DEADLINE, max_bytes,
};
use super::metrics::{DropReason, label};
use super::proto::raft_server::{Raft, RaftServer};
use super::state::{Nacks, Registration, TransportState};
use super::wire::{Malformed, decode};
use super::{Full, Inbox, proto};
use crate::envelope::{Envelope, Lane, Sender};
use gcache_runtime::net::{Gate, PendingHandshakes, PerConnection, incoming, secured, speaks_for};
use gcache_runtime::security::Port;
use gcache_runtime::shutdown::Shutdown;

/// Connection limit: four per member of the largest cluster. A peer needs two, and a third while it sends a snapshot or
/// reconnects. Further connections wait in the kernel's backlog.
const MAX_CONNECTIONS: usize = 1024;
/// Maximum concurrent streams per connection. A peer needs one.
const MAX_STREAMS: u32 = 4;
/// Capacity of a stream's rejection queue. Overflow is harmless, because rejections repeat.
const NACK_QUEUE_CAPACITY: usize = 4;
/// Maximum concurrent incoming snapshots. Each is buffered entirely in memory.
const MAX_INCOMING_SNAPSHOTS: usize = 2;
/// Grace period for connections to close at shutdown.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(500);

/// Serves `listener` until shutdown, then waits up to the grace period for connections to close.
pub(super) async fn serve(
    listener: TcpListener,
    gate: Gate,
    inbox: Inbox,
    shared: Arc<TransportState>,
    shutdown: Shutdown,
) {
    let service = Service {
        inbox,
        shared,
        snapshots: Arc::new(Semaphore::new(MAX_INCOMING_SNAPSHOTS)),
        shutdown: shutdown.clone(),
    };
    let security = service.shared.local.from.security.clone();
    let stopping = shutdown.clone();
    let limits = PerConnection {
        streams: MAX_STREAMS,
        header_bytes: MAX_HEADER_LIST_BYTES,
        window_bytes: (STREAM_WINDOW_BYTES, CONNECTION_WINDOW_BYTES),
        keepalive: (KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT),
    };
    let serving = limits
        .server()
        .add_service(InterceptedService::new(
            RaftServer::new(service)
                .max_decoding_message_size(MAX_WIRE_BYTES)
                .max_encoding_message_size(MAX_NACK_BYTES),
            gate,
        ))
        .serve_with_incoming_shutdown(
            secured(
                incoming(listener, MAX_CONNECTIONS, Gauge::noop()),
                (security, Port::Raft, PendingHandshakes::default()),
                MAX_CONNECTIONS,
            ),
            async move { stopping.begun().await },
        );
    let grace_period = async {
        shutdown.begun().await;
        tokio::time::sleep(SHUTDOWN_GRACE).await;
    };
    tokio::select! {
        served = serving => if let Err(error) = served {
            tracing::error!(%error, "raft server failed");
        },
        () = grace_period => tracing::debug!("raft connections still open at shutdown"),
    }
}

/// The Raft gRPC service.
#[derive(Clone)]
struct Service {
    inbox: Inbox,
    shared: Arc<TransportState>,
    snapshots: Arc<Semaphore>,
    shutdown: Shutdown,
}

type NackStream = Pin<Box<dyn Stream<Item = Result<proto::Nack, Status>> + Send>>;

#[tonic::async_trait]
impl Raft for Service {
    type HeartbeatsStream = NackStream;
    type AppendsStream = NackStream;

    async fn heartbeats(
        &self,
        request: Request<Streaming<proto::Envelope>>,
    ) -> Result<Response<NackStream>, Status> {
        Ok(self.receive(Lane::Heartbeat, request))
    }

    async fn appends(
        &self,
        request: Request<Streaming<proto::Envelope>>,
    ) -> Result<Response<NackStream>, Status> {
        Ok(self.receive(Lane::Append, request))
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<proto::SnapshotChunk>>,
    ) -> Result<Response<proto::SnapshotReply>, Status> {
        let received = tokio::select! {
            received = timeout(SNAPSHOT_DEADLINE, self.receive_snapshot(request)) => received,
            () = self.shutdown.begun() => Ok(Err(Status::unavailable("shutdown"))),
        };
        let outcome = received.unwrap_or_else(|_| {
            Err(Status::deadline_exceeded(
                "timed out receiving the snapshot",
            ))
        });
        if let Err(status) = &outcome {
            tracing::debug!(reason = %status, "failed to receive raft snapshot");
        }
        outcome.map(|()| Response::new(proto::SnapshotReply {}))
    }
}

impl Service {
    /// Reads a stream in a separate task, so that backpressure on responses cannot block it.
    fn receive(
        &self,
        lane: Lane,
        inbound: Request<Streaming<proto::Envelope>>,
    ) -> Response<NackStream> {
        let (nacks, responses) = mpsc::channel(NACK_QUEUE_CAPACITY);
        let (service, shutdown) = (self.clone(), self.shutdown.clone());
        self.shutdown.spawn(async move {
            let result = tokio::select! {
                result = service.read(lane, inbound, &nacks) => result,
                () = shutdown.begun() => Ok(()),
            };
            if let Err(status) = result {
                tracing::debug!(lane = label(lane), reason = %status, "raft stream ended");
                // The sender may already have disconnected.
                let _ = nacks.try_send(Err(status));
            }
        });
        Response::new(Box::pin(ReceiverStream::new(responses)))
    }

    /// Reads envelopes until the sender closes the stream or violates the protocol.
    async fn read(
        &self,
        lane: Lane,
        inbound: Request<Streaming<proto::Envelope>>,
        nacks: &Nacks,
    ) -> Result<(), Status> {
        let (_, connection, mut inbound) = inbound.into_parts();
        let mut registration: Option<(Envelope, Registration)> = None;
        loop {
            let message = inbound
                .message()
                .await
                .map_err(|s| self.record_read_error(lane, s))?;
            let Some(mut message) = message else {
                return Ok(());
            };
            let address = std::mem::take(&mut message.address);
            let envelope = decode(message).map_err(|error| self.malformed(lane, &error))?;
            if registration.is_none() {
                self.check_sender(lane, &envelope, &connection)?;
            }
            let (first, _) = registration.get_or_insert_with(|| {
                let sender = Sender::from(&envelope);
                self.learn(&envelope, &address);
                let head = Envelope {
                    message: bytes::Bytes::new(),
                    ..envelope.clone()
                };
                (head, self.shared.senders.register(sender, nacks.clone()))
            });
            if Sender::from(&*first) != Sender::from(&envelope) || first.to != envelope.to {
                return Err(self.malformed(lane, &Malformed::Mixed));
            }
            // A dropped message does not end the stream, because Raft retransmits.
            let _ = self.deliver(lane, envelope);
        }
    }

    /// Checks the lane's size limit, passes the envelope to Raft, and records the result in the metrics.
    fn deliver(&self, lane: Lane, envelope: Envelope) -> Result<(), DropReason> {
        let metrics = self.shared.local.metrics.lane(lane);
        let bytes = envelope.message.len();
        let outcome = if bytes > max_bytes(lane) {
            Err(DropReason::TooLarge)
        } else {
            (self.inbox)(envelope).map_err(|Full| DropReason::InboxFull)
        };
        match outcome {
            Ok(()) => {
                metrics.received.increment(1);
                metrics.received_bytes.increment(bytes as u64);
            }
            Err(reason) => metrics.lost(reason, 1),
        }
        outcome
    }

    /// Records the sender's announced address, if the envelope is for this cluster and node.
    fn learn(&self, envelope: &Envelope, address: &str) {
        let is_for_this_node =
            envelope.cluster == self.shared.cluster && envelope.to == self.shared.node;
        if !is_for_this_node || address.is_empty() {
            return;
        }
        match address.parse::<Address>() {
            Ok(address) => self.shared.learn(AddressEntry {
                node: envelope.from,
                incarnation: envelope.incarnation,
                address,
            }),
            Err(error) => {
                tracing::debug!(peer = %envelope.from, %error, "ignoring invalid raft peer address")
            }
        }
    }

    /// Reassembles a snapshot from its chunks and passes it to Raft.
    async fn receive_snapshot(
        &self,
        inbound: Request<Streaming<proto::SnapshotChunk>>,
    ) -> Result<(), Status> {
        let (_, connection, mut inbound) = inbound.into_parts();
        let lane = Lane::Snapshot;
        let metrics = self.shared.local.metrics.lane(lane);
        let Ok(_slot) = self.snapshots.try_acquire() else {
            return Err(Status::resource_exhausted("too many concurrent snapshots"));
        };
        let mut head = None;
        let mut total = 0;
        // Do not preallocate from the announced size, which is untrusted.
        let mut data = BytesMut::new();
        while let Some(chunk) = inbound
            .message()
            .await
            .map_err(|s| self.record_read_error(lane, s))?
        {
            if head.is_none() {
                let first = chunk.head.ok_or(Malformed::MissingHeader);
                let first = first.and_then(decode);
                let first = first.map_err(|error| self.malformed(lane, &error))?;
                self.check_sender(lane, &first, &connection)?;
                head = Some(first);
                total = chunk.total_bytes;
            }
            data.extend_from_slice(&chunk.data);
            if total.max(data.len() as u64) > MAX_SNAPSHOT_BYTES as u64 {
                metrics.lost(DropReason::TooLarge, 1);
                return Err(Status::out_of_range("the snapshot exceeds the size limit"));
            }
        }
        let head = head.ok_or_else(|| self.malformed(lane, &Malformed::MissingHeader))?;
        if data.len() as u64 != total {
            metrics.lost(DropReason::Interrupted, 1);
            return Err(Status::data_loss("the snapshot is incomplete"));
        }
        let snapshot = Envelope {
            message: data.freeze(),
            ..head
        };
        match self.deliver(lane, snapshot) {
            Ok(()) => Ok(()),
            Err(_) => Err(Status::resource_exhausted(
                "Raft is not accepting messages right now",
            )),
        }
    }

    /// Rejects a sender whose certificate does not match its name in the state. Unknown senders are accepted, because a
    /// lagging node's state may not list the leader yet.
    fn check_sender(
        &self,
        lane: Lane,
        envelope: &Envelope,
        connection: &Extensions,
    ) -> Result<(), Status> {
        let name = self.shared.names.read().get(&envelope.from).cloned();
        match name {
            Some(name) if !speaks_for(connection, &name) => {
                let _status = self.malformed(lane, &Malformed::IdentityMismatch);
                Err(Status::permission_denied(
                    Malformed::IdentityMismatch.to_string(),
                ))
            }
            _ => Ok(()),
        }
    }

    fn malformed(&self, lane: Lane, error: &Malformed) -> Status {
        let metrics = self.shared.local.metrics.lane(lane);
        metrics.lost(DropReason::Malformed, 1);
        Status::invalid_argument(error.to_string())
    }

    /// Counts a read error as a dropped message. A broken connection counts only for snapshots.
    fn record_read_error(&self, lane: Lane, status: Status) -> Status {
        let metrics = self.shared.local.metrics.lane(lane);
        match status.code() {
            Code::OutOfRange => metrics.lost(DropReason::TooLarge, 1),
            Code::Internal | Code::InvalidArgument => metrics.lost(DropReason::Malformed, 1),
            _ if lane == Lane::Snapshot => metrics.lost(DropReason::Interrupted, 1),
            _ => {}
        }
        status
    }
}
