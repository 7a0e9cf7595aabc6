//! Test cluster: drivers with in-memory disks, connected by a single message queue.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use prost_for_raft::Message as _;
use raft::eraftpb::{Message, MessageType};

use crate::disk::{Batch, Column, Disk, DiskError, Row, Write};
use crate::driver::{Driver, Fatal, Settings};
use crate::envelope::Envelope;
use crate::event::{Effect, Event, Outcome, RequestId};
use gcache_core::topology::commands::{Change, Command, GroupRef, Joiner};
use gcache_core::topology::fixtures::named;
use gcache_core::topology::model::quorum::{QuorumChange, QuorumRole};
use gcache_core::topology::state::State;
use gcache_types::ids::{ClusterId, NodeId};

pub(super) const CLUSTER: ClusterId = ClusterId(77);

/// An event in a node's ordered journal of writes, sends and election wins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum JournalEvent {
    Wrote { is_synced: bool },
    Sent(MessageType),
    BecameLeader { term: u64 },
}

pub(super) type Journal = Arc<Mutex<Vec<JournalEvent>>>;

#[derive(Default)]
struct Content {
    rows: BTreeMap<(Column, Vec<u8>), Vec<u8>>,
    error: Option<DiskError>,
}

/// An in-memory disk with failure injection.
#[derive(Clone, Default)]
pub(super) struct MemoryDisk {
    content: Arc<Mutex<Content>>,
    journal: Journal,
}

impl MemoryDisk {
    pub(super) fn fail(&self) {
        self.content.lock().error = Some(DiskError::new("no space left"));
    }
}

impl Disk for MemoryDisk {
    fn rows(&self, column: Column) -> Result<Vec<Row>, DiskError> {
        let content = self.content.lock();
        let rows = content
            .rows
            .iter()
            .filter(|((row_column, _), _)| *row_column == column);
        Ok(rows
            .map(|((_, key), value)| (key.clone(), value.clone()))
            .collect())
    }

    fn write(&mut self, batch: &Batch, is_synced: bool) -> Result<(), DiskError> {
        let mut content = self.content.lock();
        if let Some(error) = &content.error {
            return Err(error.clone());
        }
        for write in batch.writes() {
            match write {
                Write::Put { column, key, value } => {
                    content.rows.insert((*column, key.clone()), value.clone());
                }
                Write::DeleteRange { column, from, to } => content
                    .rows
                    .retain(|(row_column, key), _| row_column != column || key < from || key >= to),
            }
        }
        self.journal.lock().push(JournalEvent::Wrote { is_synced });
        Ok(())
    }
}

/// The join parameters of the node `name`.
pub(super) fn joiner(name: &str) -> Joiner {
    Joiner {
        weight: 100,
        version: 1,
        ..named(name)
    }
}

/// A command for tests that only need a log entry. The state rejects it unless its group exists.
pub(super) fn command() -> Command {
    Command::ResetGroup(GroupRef::Name("nobody".into()))
}

pub(super) fn changes(changes: &[(u64, QuorumRole)]) -> QuorumChange {
    QuorumChange {
        changes: changes
            .iter()
            .map(|(id, role)| (NodeId(*id), *role))
            .collect(),
    }
}

/// The kind of the message in an envelope.
pub(super) fn kind(envelope: &Envelope) -> MessageType {
    let message = Message::decode(&envelope.message[..]).unwrap();
    message.get_msg_type()
}

pub(super) struct Cluster {
    pub(super) drivers: BTreeMap<NodeId, Driver<MemoryDisk>>,
    pub(super) disks: BTreeMap<NodeId, MemoryDisk>,
    pub(super) outcomes: BTreeMap<RequestId, Outcome>,
    pub(super) diverged: Vec<(NodeId, u64)>,
    pub(super) queue: VecDeque<Envelope>,
    /// Partitioned nodes. Messages to and from them are dropped.
    pub(super) isolated: Vec<NodeId>,
    pub(super) settings: Settings,
    next_request: u64,
}

impl Cluster {
    /// A single-node cluster whose bootstrap node is the leader.
    pub(super) fn bootstrapped() -> Self {
        let mut cluster = Self {
            drivers: BTreeMap::new(),
            disks: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            diverged: Vec::new(),
            queue: VecDeque::new(),
            isolated: Vec::new(),
            settings: Settings::default(),
            next_request: 0,
        };
        let state = State::founded(CLUSTER, joiner("n1"));
        let mut disk = MemoryDisk::default();
        Driver::found(&mut disk, CLUSTER, NodeId(1), &state).unwrap();
        cluster.disks.insert(NodeId(1), disk);
        cluster.start(1);
        cluster.tick_until_leader(1);
        cluster
    }

    /// A cluster of three voters, led by the first.
    pub(super) fn with_three_voters() -> Self {
        let mut cluster = Self::bootstrapped();
        for name in ["n2", "n3"] {
            cluster.join(name);
        }
        let promote = changes(&[(2, QuorumRole::Voter), (3, QuorumRole::Voter)]);
        let request = cluster.request(1, |id| Event::ChangeQuorum(id, promote.clone()));
        cluster.settle();
        assert_eq!(cluster.committed(request), Change::Quorum);
        for _ in 0..3 {
            cluster.tick_all();
        }
        let quorum = cluster.drivers[&NodeId(1)].state().quorum().clone();
        assert_eq!(quorum.voters.len(), 3, "{quorum:?}");
        assert!(!quorum.is_joint(), "{quorum:?}");
        cluster
    }

    /// Adds a member as a learner.
    pub(super) fn join(&mut self, name: &str) -> NodeId {
        let command = Command::Join(joiner(name)).encode();
        let request = self.request(1, |id| Event::Propose(id, command.clone()));
        self.settle();
        let Change::Joined(node) = self.committed(request) else {
            panic!("a join must assign an ID");
        };
        let mut disk = MemoryDisk::default();
        Driver::join(&mut disk, CLUSTER, node).unwrap();
        self.disks.insert(node, disk);
        self.start(node.0);
        let learn = changes(&[(node.0, QuorumRole::Learner)]);
        let request = self.request(1, |id| Event::ChangeQuorum(id, learn.clone()));
        self.settle();
        assert_eq!(self.committed(request), Change::Quorum);
        for _ in 0..3 {
            self.tick_all();
        }
        node
    }

    /// Starts or restarts a node's driver from its disk.
    pub(super) fn start(&mut self, node: u64) {
        let node = NodeId(node);
        self.drivers.remove(&node);
        let settings = Settings {
            seed: node.0,
            ..self.settings.clone()
        };
        let driver = Driver::open(self.disks[&node].clone(), settings).unwrap();
        self.drivers.insert(node, driver);
    }

    pub(super) fn driver(&self, node: u64) -> &Driver<MemoryDisk> {
        &self.drivers[&NodeId(node)]
    }

    pub(super) fn disk(&self, node: u64) -> &MemoryDisk {
        &self.disks[&NodeId(node)]
    }

    /// Runs one turn of a node and queues its messages.
    pub(super) fn turn(&mut self, node: u64, events: Vec<Event>) -> Result<(), Fatal> {
        let id = NodeId(node);
        let driver = self.drivers.get_mut(&id).unwrap();
        let journal = self.disks[&id].journal.clone();
        let mut effects = |effect| match effect {
            Effect::Send(_, envelope) => {
                journal.lock().push(JournalEvent::Sent(kind(&envelope)));
                self.queue.push_back(envelope);
            }
            Effect::Resolved(request, outcome) => {
                assert!(self.outcomes.insert(request, outcome).is_none());
            }
            Effect::Diverged(peer, index) => self.diverged.push((peer, index)),
            Effect::Role(role) if role.is_leader => {
                journal
                    .lock()
                    .push(JournalEvent::BecameLeader { term: role.term });
            }
            Effect::Applied(_) | Effect::Role(_) | Effect::Refused(..) => {}
        };
        driver.turn(&mut events.into_iter(), &mut effects)
    }

    /// Returns and clears a node's journal.
    pub(super) fn journal(&self, node: u64) -> Vec<JournalEvent> {
        std::mem::take(&mut *self.disk(node).journal.lock())
    }

    pub(super) fn request(&mut self, node: u64, event: impl Fn(RequestId) -> Event) -> RequestId {
        let request = RequestId(self.next_request);
        self.next_request += 1;
        self.turn(node, vec![event(request)]).unwrap();
        request
    }

    pub(super) fn propose(&mut self, node: u64) -> RequestId {
        self.request(node, |id| Event::Propose(id, command().encode()))
    }

    /// Delivers one message; false if there is none.
    pub(super) fn deliver(&mut self) -> bool {
        let Some(envelope) = self.queue.pop_front() else {
            return false;
        };
        let (from, to) = (envelope.from, envelope.to);
        let is_isolated = self.isolated.contains(&from) || self.isolated.contains(&to);
        let is_snapshot = kind(&envelope) == MessageType::MsgSnapshot;
        let is_delivered = !is_isolated && self.drivers.contains_key(&to);
        if is_delivered {
            self.turn(to.0, vec![Event::Receive(envelope)]).unwrap();
        }
        if is_snapshot && self.drivers.contains_key(&from) {
            let report = Event::SnapshotSent(to, is_delivered);
            self.turn(from.0, vec![report]).unwrap();
        }
        true
    }

    /// Delivers messages until the queue is empty.
    pub(super) fn settle(&mut self) {
        for _ in 0..10_000 {
            if !self.deliver() {
                return;
            }
        }
        panic!("the message queue never drained");
    }

    pub(super) fn tick(&mut self, node: u64) {
        self.turn(node, vec![Event::Tick]).unwrap();
    }

    pub(super) fn tick_all(&mut self) {
        let nodes: Vec<_> = self.drivers.keys().copied().collect();
        for node in nodes {
            self.tick(node.0);
        }
        self.settle();
    }

    /// Ticks one node until it is the leader. The other nodes are not ticked.
    pub(super) fn tick_until_leader(&mut self, node: u64) {
        for _ in 0..200 {
            self.tick(node);
            self.settle();
            if self.driver(node).role().is_leader {
                return;
            }
        }
        panic!("node {node} was never elected");
    }

    /// Ticks all nodes until a reachable one is the leader in a term above `term`.
    pub(super) fn tick_until_other_leader(&mut self, term: u64) -> u64 {
        for _ in 0..200 {
            self.tick_all();
            let leader = self.drivers.iter().find(|(id, driver)| {
                driver.role().is_leader && driver.term() > term && !self.isolated.contains(id)
            });
            if let Some((id, _)) = leader {
                return id.0;
            }
        }
        panic!("no leader was elected");
    }

    /// Returns the change made by a request, which must have been committed and accepted.
    pub(super) fn committed(&self, request: RequestId) -> Change {
        match &self.outcomes[&request] {
            Outcome::Applied { result, .. } => result.clone().expect("the command is accepted"),
            other => panic!("not committed: {other:?}"),
        }
    }
}
