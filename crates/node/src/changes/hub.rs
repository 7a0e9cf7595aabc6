//! The reader's end of the nodes' streams.
//!
//! The reader's task polls the streams directly. Incoming messages are therefore not queued, and HTTP/2 flow control
//! applies backpressure to the nodes.

use std::collections::{HashMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, Stream};
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tokio_stream::StreamMap;

use super::learners::Learners;
use super::status::ReaderStatus;
use gcache_core::changes::Position;
use gcache_rpc::changes::{NodeMessage, ReaderMessage, Session, wire};
use gcache_types::ids::NodeId;

/// Maximum messages queued for one node.
const MAX_QUEUED_MESSAGES: usize = 1_024;

/// Maximum connections queued for the reader: one per member.
const MAX_QUEUED_CONNECTIONS: usize = 256;

/// How long a connection waits for the session of its term. The caller can apply a view before this node does.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);

/// A node that is silent for this long is frozen or unreachable: it requests a barrier at least once a second.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// Connects the gRPC service to this node's reader. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Hub(Arc<HubState>);

#[derive(Default)]
struct HubState {
    /// The latest session. Its channel is closed once it has ended.
    listener: watch::Sender<Option<Listener>>,
    status: Mutex<Option<ReaderStatus>>,
    learners: Learners,
}

#[derive(Clone)]
struct Listener {
    term: u64,
    connections: mpsc::Sender<Connection>,
}

/// A node's messages. `None` is the end of its connection.
type Messages = Pin<Box<dyn Stream<Item = Option<NodeMessage>> + Send + Sync>>;

struct Connection {
    node: NodeId,
    highest: Option<Position>,
    messages: Messages,
    outbox: mpsc::Sender<wire::ReaderMessage>,
}

/// A node's request to open a stream.
pub(super) struct Subscription {
    pub(super) node: NodeId,
    pub(super) term: u64,
    pub(super) highest: Option<Position>,
}

/// A message from a node, or a change of its connection.
#[derive(Debug)]
pub(crate) struct NodeEvent {
    pub(crate) node: NodeId,
    pub(crate) message: NodeMessage,
}

/// The node has no stream to this reader.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the node is not connected to the reader")]
pub(crate) struct NotConnected;

impl Hub {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// Accepts the nodes' streams for `term`, until the session is dropped.
    pub(crate) fn open(&self, term: u64) -> HubSession {
        let (connections, accepted) = mpsc::channel(MAX_QUEUED_CONNECTIONS);
        let listener = Listener { term, connections };
        self.0.listener.send_replace(Some(listener));
        HubSession {
            accepted,
            inboxes: StreamMap::new(),
            outboxes: HashMap::new(),
            events: VecDeque::new(),
            announced: None,
        }
    }

    /// Updates this reader's status for `gcache changes status`.
    pub(crate) fn update_status(&self, update: impl FnOnce(&mut ReaderStatus)) {
        update(self.0.status.lock().get_or_insert_default());
    }

    /// Records that this node is no longer the reader.
    pub(crate) fn clear_status(&self) {
        *self.0.status.lock() = None;
        self.0.learners.clear();
    }

    pub(super) fn learners(&self) -> &Learners {
        &self.0.learners
    }

    /// The reader's status, if this node is the reader.
    pub(crate) fn status(&self) -> Option<ReaderStatus> {
        self.0.status.lock().clone()
    }

    /// Passes a node's stream to the reader, and returns the reader's messages. Returns `None` if this node is not the
    /// reader of the subscription's term.
    pub(super) async fn accept(
        &self,
        subscription: Subscription,
        messages: impl Stream<Item = Option<NodeMessage>> + Send + Sync + Unpin + 'static,
    ) -> Option<mpsc::Receiver<wire::ReaderMessage>> {
        let Subscription {
            node,
            term,
            highest,
        } = subscription;
        let mut listeners = self.0.listener.subscribe();
        let is_open = |listener: &Option<Listener>| {
            let listener = listener.as_ref();
            listener.is_some_and(|open| open.term == term && !open.connections.is_closed())
        };
        let listener = timeout(OPEN_TIMEOUT, listeners.wait_for(is_open)).await;
        let listener = listener.ok()?.ok()?.clone()?;
        let messages = stream::unfold(messages, async |mut messages| {
            let next = timeout(SILENCE_TIMEOUT, messages.next()).await;
            Some((next.ok().flatten().flatten(), messages))
        });
        let (outbox, outgoing) = mpsc::channel(MAX_QUEUED_MESSAGES);
        let connection = Connection {
            node,
            highest,
            messages: Box::pin(messages),
            outbox,
        };
        listener.connections.try_send(connection).ok()?;
        Some(outgoing)
    }
}

/// The streams of one term's reader. Dropping it closes them.
pub(crate) struct HubSession {
    accepted: mpsc::Receiver<Connection>,
    inboxes: StreamMap<NodeId, Messages>,
    outboxes: HashMap<NodeId, mpsc::Sender<wire::ReaderMessage>>,
    /// Connect and disconnect events that the reader has not received yet.
    events: VecDeque<NodeEvent>,
    announced: Option<Session>,
}

impl HubSession {
    /// Waits for the next event. A node's events are `Connected`, its messages and `Disconnected`, in that order.
    /// Cancel-safe.
    pub(crate) async fn recv(&mut self) -> NodeEvent {
        loop {
            if let Some(event) = self.events.pop_front() {
                return event;
            }
            tokio::select! {
                Some(connection) = self.accepted.recv() => self.connect(connection),
                Some((node, message)) = self.inboxes.next() => match message {
                    Some(message) => return NodeEvent { node, message },
                    None => self.disconnect(node),
                },
                else => std::future::pending::<()>().await,
            }
        }
    }

    /// Returns the next event if one is ready.
    pub(crate) fn try_recv(&mut self) -> Option<NodeEvent> {
        self.recv().now_or_never()
    }

    /// Sends the session to every node, including those that connect later.
    pub(crate) fn announce(&mut self, session: Session) {
        let nodes: Vec<NodeId> = self.outboxes.keys().copied().collect();
        for node in nodes {
            // A disconnected node receives the session when it reconnects.
            let _sent = self.push(node, session.clone().into());
        }
        self.announced = Some(session);
    }

    /// Queues a message without blocking. A full queue closes the connection.
    ///
    /// # Errors
    /// The node is not connected, according to the events returned by [`recv`](Self::recv). If this call closed the
    /// connection, `Disconnected` follows.
    pub(crate) fn send(
        &mut self,
        node: NodeId,
        message: ReaderMessage,
    ) -> Result<(), NotConnected> {
        // Request numbers restart with each process, so a response for an old connection must not reach a new one.
        if self.events.iter().any(|event| event.node == node) {
            return Err(NotConnected);
        }
        self.push(node, message.into())
    }

    fn push(&mut self, node: NodeId, message: wire::ReaderMessage) -> Result<(), NotConnected> {
        let outbox = self.outboxes.get(&node).ok_or(NotConnected)?;
        if outbox.try_send(message).is_err() {
            self.disconnect(node);
            return Err(NotConnected);
        }
        Ok(())
    }

    fn connect(&mut self, connection: Connection) {
        let Connection {
            node,
            highest,
            messages,
            outbox,
        } = connection;
        self.disconnect(node);
        self.inboxes.insert(node, messages);
        self.outboxes.insert(node, outbox);
        let message = NodeMessage::Connected { highest };
        self.events.push_back(NodeEvent { node, message });
        if let Some(session) = self.announced.clone() {
            let _sent = self.push(node, session.into());
        }
    }

    fn disconnect(&mut self, node: NodeId) {
        self.inboxes.remove(&node);
        if self.outboxes.remove(&node).is_some() {
            let message = NodeMessage::Disconnected;
            self.events.push_back(NodeEvent { node, message });
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio_stream::wrappers::ReceiverStream;

    use super::*;

    const NODE: NodeId = NodeId(3);

    type Endpoints = (
        mpsc::Sender<Option<NodeMessage>>,
        mpsc::Receiver<wire::ReaderMessage>,
    );

    async fn subscribe(hub: &Hub, term: u64) -> Option<Endpoints> {
        let (sender, messages) = mpsc::channel(8);
        let subscription = Subscription {
            node: NODE,
            term,
            highest: None,
        };
        let outgoing = hub.accept(subscription, ReceiverStream::new(messages));
        Some((sender, outgoing.await?))
    }

    fn batch() -> ReaderMessage {
        let keys = Vec::new();
        ReaderMessage::Invalidate { batch: 1, keys }
    }

    const CONNECTED: NodeMessage = NodeMessage::Connected { highest: None };

    #[tokio::test(start_paused = true)]
    async fn only_an_open_session_of_the_same_term_accepts_a_stream() {
        let hub = Hub::new();
        assert!(subscribe(&hub, 1).await.is_none());
        let (early, session) = tokio::join!(subscribe(&hub, 1), async { hub.open(1) });
        assert!(early.is_some(), "an early connection waits for the session");
        assert!(subscribe(&hub, 2).await.is_none());
        drop(session);
        assert!(subscribe(&hub, 1).await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_connection_gets_the_session_and_nothing_meant_for_the_old_one() {
        let hub = Hub::new();
        let mut session = hub.open(1);
        let announced = Session {
            term: 1,
            stream: 1,
            slot: "slot".into(),
        };
        session.announce(announced.clone());
        let _old = subscribe(&hub, 1).await.unwrap();
        assert_eq!(session.recv().await.message, CONNECTED);
        let (_sender, mut new) = subscribe(&hub, 1).await.unwrap();
        assert_eq!(session.recv().await.message, NodeMessage::Disconnected);
        assert_eq!(session.send(NODE, batch()), Err(NotConnected));
        assert_eq!(session.recv().await.message, CONNECTED);
        assert_eq!(session.send(NODE, batch()), Ok(()));
        assert_eq!(new.recv().await, Some(announced.into()));
        assert_eq!(new.recv().await, Some(batch().into()));
        drop(session);
        assert_eq!(new.recv().await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_is_silent_or_does_not_read_is_disconnected() {
        let hub = Hub::new();
        let mut session = hub.open(1);
        let _silent = subscribe(&hub, 1).await.unwrap();
        assert_eq!(session.recv().await.message, CONNECTED);
        assert_eq!(session.recv().await.message, NodeMessage::Disconnected);

        let _unread = subscribe(&hub, 1).await.unwrap();
        assert_eq!(session.recv().await.message, CONNECTED);
        let sent = (0..=MAX_QUEUED_MESSAGES).filter(|_| session.send(NODE, batch()).is_ok());
        assert_eq!(sent.count(), MAX_QUEUED_MESSAGES);
        let event = session.try_recv().unwrap();
        assert_eq!(event.message, NodeMessage::Disconnected);
    }
}
