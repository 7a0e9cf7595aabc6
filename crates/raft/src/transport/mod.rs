//! The Raft transport: delivers envelopes between nodes over gRPC, and reports losses.
//!
//! The driver's thread calls [`Transport::send`], which never blocks. Incoming envelopes go to the [`Inbox`], and each
//! delivery [`Report`] goes to the [`Reporter`]. Envelopes are opaque to the transport. The driver validates them, and
//! notifies a rejected sender with [`Transport::refuse`].
//!
//! **Lanes.** Each lane has its own connection to each peer, which avoids head-of-line blocking even in TCP.
//!
//! | Lane | Content | Transfer | Queue (overflow is dropped) |
//! |---|---|---|---|
//! | heartbeat | heartbeats, votes and responses | one long-lived stream | `HEARTBEAT_QUEUE` |
//! | append | entries and responses | one long-lived stream | `APPEND_QUEUE` |
//! | snapshot | state for a joining or lagging peer | chunked, one connection each | one snapshot |
//!
//! **Losses.** Any message may be lost, because Raft retransmits. Detected losses are reported as
//! [`Report::Unreachable`], immediately and then at most once per `REPORT_INTERVAL`. Every snapshot gets exactly one
//! [`Report::SnapshotSent`], even if it is dropped locally or its peer is removed. When a connection attempt fails,
//! queued messages are discarded as stale.
//!
//! **Connections** are opened on demand within `OPEN_TIMEOUT`, and retried with a backoff from `RECONNECT_MIN` to
//! `RECONNECT_MAX`. Keepalive pings detect an unresponsive peer within three seconds.
//!
//! **Limits.** Both sides enforce `max_bytes` and `SNAPSHOT_DEADLINE`. `server` limits incoming connections, streams
//! per connection, concurrent snapshots and buffered bytes. Messages that do not fit in the inbox are dropped and
//! counted.

pub mod address_book;
mod connect;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod lane;
mod limits;
mod metrics;
mod peer;
#[expect(
    unreachable_pub,
    clippy::allow_attributes,
    clippy::allow_attributes_without_reason,
    clippy::too_many_lines,
    reason = "generated; the .proto file documents it"
)]
mod proto;
mod queue;
mod server;
mod snapshot;
mod state;
mod wire;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use tokio::net::TcpListener;
use tokio::runtime::Handle;

use self::address_book::{Address, AddressEntry};
use self::metrics::Metrics;
use self::state::TransportState;
use crate::envelope::{Envelope, Lane, Sender};
use gcache_runtime::metrics::Registry;
use gcache_runtime::net::{Caller, Gate};
use gcache_runtime::shutdown::Shutdown;
use gcache_types::ids::{ClusterId, NodeId};

pub use self::wire::Refusal;

/// Parameters for starting a transport.
pub struct Parts {
    /// The Raft port, bound by the caller.
    pub listener: TcpListener,
    /// The cluster this node belongs to.
    pub cluster: ClusterId,
    /// This node.
    pub node: NodeId,
    /// Source address and credentials for outgoing connections.
    pub from: Caller,
    /// Rejects callers with a different cluster name.
    pub gate: Gate,
    /// The address announced to peers, so that they can reach this node before the state records it.
    pub address: Option<Address>,
    /// Receives incoming envelopes.
    pub inbox: Inbox,
    /// Receives delivery reports.
    pub report: Reporter,
    /// Tracks and stops all tasks of the transport.
    pub shutdown: Shutdown,
}

/// Exchanges Raft messages with peers. Clones share the same transport.
#[derive(Clone)]
pub struct Transport {
    shared: Arc<TransportState>,
}

impl Transport {
    /// Starts the transport and its server. Must be called within a Tokio runtime.
    #[must_use]
    pub fn start(parts: Parts, registry: &Registry) -> Self {
        let local = LocalNode {
            report: parts.report,
            metrics: Metrics::register(registry),
            from: parts.from,
            address: parts.address,
        };
        let shutdown = parts.shutdown;
        let shared = Arc::new(TransportState {
            cluster: parts.cluster,
            node: parts.node,
            local: Arc::new(local),
            senders: Arc::default(),
            book: Mutex::default(),
            names: RwLock::default(),
            peers: RwLock::default(),
            shutdown: shutdown.clone(),
            runtime: Handle::current(),
        });
        let server_task = server::serve(
            parts.listener,
            parts.gate,
            parts.inbox,
            Arc::clone(&shared),
            shutdown.clone(),
        );
        shutdown.spawn_critical("Raft port", server_task);
        let state = Arc::clone(&shared);
        shutdown.spawn_critical("Raft transport shutdown", async move {
            state.shutdown.begun().await;
            let _book = state.book.lock();
            state.peers.write().clear();
        });
        Self { shared }
    }

    /// Sends an envelope to its recipient, or reports it as lost. Never blocks, and can be called from any thread.
    ///
    /// Envelopes on one lane to one peer arrive in order within a connection, but may be reordered across a reconnect.
    pub fn send(&self, lane: Lane, envelope: Envelope) {
        let peer = self.shared.peers.read().get(&envelope.to).cloned();
        let Some(peer) = peer else {
            self.shared.report_no_address(lane, envelope.to);
            return;
        };
        peer.send(lane, envelope);
    }

    /// Sets the node addresses from the replicated state. Drops unlisted peers, and reconnects to those whose address
    /// changed. Can be called from any thread.
    pub fn set_addresses(&self, listings: impl IntoIterator<Item = AddressEntry>) {
        let mut book = self.shared.book.lock();
        book.replace(listings);
        self.shared.reconcile_peers(&book);
    }

    /// Sets the node names from the replicated state. A sender whose certificate has a different name is rejected. Can
    /// be called from any thread.
    pub fn set_names(&self, names: impl IntoIterator<Item = (NodeId, Arc<str>)>) {
        *self.shared.names.write() = names.into_iter().collect();
    }

    /// Records an address from outside the state, such as discovery. If its incarnation is newer than the state's, it
    /// is used until the state catches up. Can be called from any thread.
    pub fn learn_address(&self, listing: AddressEntry) {
        self.shared.learn(listing);
    }

    /// The address at which this node connects to `node`.
    pub fn address_of(&self, node: NodeId) -> Option<Address> {
        self.shared.book.lock().addresses().remove(&node)
    }

    /// Sends a rejection to `sender`. Returns false if it has no open stream. Can be called from any thread.
    pub fn refuse(&self, sender: Sender, refusal: Refusal) -> bool {
        let is_sent = self.shared.senders.refuse(sender, refusal);
        if is_sent {
            self.shared.local.metrics.sent_refusal(refusal);
        }
        is_sent
    }
}

/// Context shared by the sender tasks of all peers.
struct LocalNode {
    report: Reporter,
    metrics: Metrics,
    /// Source address and credentials for outgoing connections.
    from: Caller,
    /// The Raft address announced to peers.
    address: Option<Address>,
}

/// A delivery report for the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Report {
    /// One or more messages to this node were lost.
    Unreachable(NodeId),
    /// The outcome of a snapshot: exactly one for each that was sent.
    SnapshotSent {
        /// The recipient.
        to: NodeId,
        /// Whether the recipient confirmed delivery. If false, the snapshot may still have arrived.
        is_delivered: bool,
    },
    /// The recipient rejects this node's messages. Repeated as long as messages are sent to it.
    Refused {
        /// The recipient.
        by: NodeId,
        /// The reason.
        refusal: Refusal,
    },
}

/// Receives reports, on any thread including the sending one. Must not block or call the transport.
pub type Reporter = Arc<dyn Fn(Report) + Send + Sync>;

/// The Raft inbox is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Full;

/// Receives incoming envelopes in stream order. Must not block; an envelope that does not fit is dropped.
pub type Inbox = Arc<dyn Fn(Envelope) -> Result<(), Full> + Send + Sync>;
