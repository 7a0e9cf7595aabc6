//! Transport state used for both sending and receiving: the address book, the peers and the inbound streams.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tonic::Status;

use super::address_book::{AddressBook, AddressEntry};
use super::metrics::DropReason;
use super::peer::Peer;
use super::snapshot::SnapshotGuard;
use super::wire::Refusal;
use super::{LocalNode, Report, proto};
use crate::envelope::{Lane, Sender};
use gcache_runtime::shutdown::Shutdown;
use gcache_types::ids::{ClusterId, NodeId};

/// State shared by the transport's handle and its server.
pub(super) struct TransportState {
    pub(super) cluster: ClusterId,
    pub(super) node: NodeId,
    pub(super) local: Arc<LocalNode>,
    pub(super) senders: Arc<Senders>,
    /// Stays locked while `peers` is reconciled with the address book.
    pub(super) book: Mutex<AddressBook>,
    /// Node names from the state, which certificates must match.
    pub(super) names: RwLock<BTreeMap<NodeId, Arc<str>>>,
    pub(super) peers: RwLock<BTreeMap<NodeId, Arc<Peer>>>,
    pub(super) shutdown: Shutdown,
    /// Peers' tasks are spawned from the driver's thread too.
    pub(super) runtime: Handle,
}

impl TransportState {
    /// Records an announced address, unless it is stale.
    pub(super) fn learn(&self, listing: AddressEntry) {
        let mut book = self.book.lock();
        let (peer, address) = (listing.node, listing.address.to_string());
        if peer != self.node && book.learn(listing) {
            tracing::info!(%peer, address, "raft peer announced its address");
            self.reconcile_peers(&book);
        }
    }

    /// Starts, updates and drops peers to match the address book.
    pub(super) fn reconcile_peers(&self, book: &AddressBook) {
        let _context = self.runtime.enter();
        let mut addresses = book.addresses();
        addresses.remove(&self.node);
        let mut peers = self.peers.write();
        // The shutdown task has cleared the peers, or will once it gets the book's lock.
        if self.shutdown.has_begun() {
            return;
        }
        peers.retain(|node, _| addresses.contains_key(node));
        for (node, address) in addresses {
            if let Some(peer) = peers.get(&node) {
                peer.move_to(&address);
                continue;
            }
            let local = Arc::clone(&self.local);
            let peer = Peer::start(node, address, local, self.shutdown.branch());
            peers.insert(node, Arc::new(peer));
        }
    }

    /// Reports the loss of a message to a node whose address is unknown.
    pub(super) fn report_no_address(&self, lane: Lane, to: NodeId) {
        if lane == Lane::Snapshot {
            SnapshotGuard::new(Arc::clone(&self.local), to).lost(DropReason::NoAddress);
        } else {
            self.local.metrics.lane(lane).lost(DropReason::NoAddress, 1);
            (self.local.report)(Report::Unreachable(to));
        }
    }
}

/// The response channel of one stream.
pub(super) type Nacks = mpsc::Sender<Result<proto::Nack, Status>>;

/// The open inbound streams and their senders.
#[derive(Debug, Default)]
pub(super) struct Senders(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    next: u64,
    open: BTreeMap<u64, (Sender, Nacks)>,
}

impl Senders {
    /// Reports the refusal to `sender` on each of its streams; false if it has none.
    pub(super) fn refuse(&self, sender: Sender, refusal: Refusal) -> bool {
        let table = self.0.lock();
        let streams = table
            .open
            .values()
            .filter(|(stream_sender, _)| *stream_sender == sender);
        // If the channel is full, rejections are already pending.
        streams.fold(false, |_, (_, nacks)| {
            let _ = nacks.try_send(Ok(refusal.into()));
            true
        })
    }

    /// Registers a stream of `sender` until the returned guard is dropped.
    pub(super) fn register(self: &Arc<Self>, sender: Sender, nacks: Nacks) -> Registration {
        let mut table = self.0.lock();
        table.next += 1;
        let number = table.next;
        table.open.insert(number, (sender, nacks));
        Registration {
            senders: Arc::clone(self),
            number,
        }
    }
}

/// Unregisters a stream on drop.
pub(super) struct Registration {
    senders: Arc<Senders>,
    number: u64,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.senders.0.lock().open.remove(&self.number);
    }
}
