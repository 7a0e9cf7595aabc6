//! The Raft driver: runs Raft for one node, as a function from events to effects.
//!
//! [`Driver::turn`] uses no clock, thread or socket, so the simulator runs the production code. The driver does write
//! to its disk, because sends must be ordered relative to writes (see `ready`).
//!
//! It is called by `raft::thread` and `tests/sim`. The README.md in this directory has an overview, and lists the
//! invariants D1 to D21 with their tests.

mod apply;
mod heartbeats;
pub mod injected_bug;
mod open;
pub(crate) mod orphan;
mod peer_activity;
mod purge;
mod quorum;
mod ready;
mod requests;
mod settings;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use raft::eraftpb::{Message, MessageType};
use raft::{Raft, RawNode, SnapshotStatus, StateRole, Storage};

use self::injected_bug::InjectedBug;
use self::peer_activity::PeerActivity;
use self::requests::Requests;
use crate::disk::{Disk, DiskError};
use crate::envelope::{Envelope, Lane, Sender};
use crate::event::{DriverStatus, Effect, Event, Outcome, RequestId, Role};
use crate::filter::{self, FilterContext, MessageRefusal};
use crate::log::{Ident, Log};
use gcache_core::topology::state::State;
use gcache_runtime::metrics::Registry;
use gcache_types::ids::{Incarnation, NodeId};

pub(crate) use gcache_core::topology::model::quorum::Progress;

pub(super) use self::open::decode_state;
pub(crate) use self::settings::CHECKPOINT_EVERY;
pub use self::settings::{ELECTION_TICKS, QUIET_TICKS, Settings};

/// An error that stops the driver permanently. The node must send no further Raft messages.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fatal {
    /// The disk failed, and its content is unknown.
    #[error("disk failure: {0}")]
    Disk(#[from] DiskError),
    /// A committed entry cannot be decoded. Skipping it would make this node's state diverge.
    #[error("failed to apply Raft entry {index}: {error}")]
    Entry {
        /// The entry's index.
        index: u64,
        /// The decoding error.
        error: String,
    },
    /// Raft itself failed.
    #[error("raft failed: {0}")]
    Raft(String),
}

/// The Raft instance of one node.
pub struct Driver<D: Disk> {
    raw: RawNode<Log<D>>,
    settings: Settings,
    ident: Ident,
    state: Arc<State>,
    applied: u64,
    applied_term: u64,
    snapshot_index: u64,
    election: Election,
    requests: Requests,
    role: Role,
    ticks: u64,
    /// The last contact, votes and acknowledgments of each peer.
    activity: BTreeMap<NodeId, PeerActivity>,
    /// Recent state hashes, by index.
    checkpoints: BTreeMap<u64, u64>,
    /// Compaction requests received in this turn.
    compactions: Vec<RequestId>,
    /// Set while the disk has a private literal: the index after which the state may be free of it.
    purge_after: Option<u64>,
    /// Set when a message reveals that the local log has lost entries.
    log_loss: Option<Fatal>,
    /// The error that stopped the driver.
    fatal_error: Option<Fatal>,
}

/// Receives a turn's effects in order.
pub type Sink<'a> = &'a mut dyn FnMut(Effect);

impl<D: Disk> Driver<D> {
    /// Processes `events` and all resulting Raft work.
    ///
    /// Effects are emitted during the turn, and a message that depends on a write is emitted after that write. On
    /// return, all events have been handled and all messages emitted.
    ///
    /// # Errors
    /// The driver has stopped permanently. Effects already emitted remain valid, and unresolved requests have an
    /// unknown outcome.
    pub fn turn(
        &mut self,
        events: &mut dyn Iterator<Item = Event>,
        effects: Sink<'_>,
    ) -> Result<(), Fatal> {
        if let Some(fatal_error) = &self.fatal_error {
            return Err(fatal_error.clone());
        }
        let result = self.try_turn(events, effects);
        self.fatal_error = result.as_ref().err().cloned();
        result
    }

    fn try_turn(
        &mut self,
        events: &mut dyn Iterator<Item = Event>,
        effects: Sink<'_>,
    ) -> Result<(), Fatal> {
        for event in events {
            self.handle(event, effects);
            if let Some(log_loss) = self.log_loss.take() {
                return Err(log_loss);
            }
            self.election.pin(&mut self.raw.raft);
        }
        self.request_read_index(effects);
        self.drain_ready(effects)?;
        self.leave_joint();
        self.drain_ready(effects)?;
        self.purge_if_due()?;
        self.compact_if_due(effects)
    }

    fn handle(&mut self, event: Event, effects: Sink<'_>) {
        match event {
            Event::Tick => self.tick(effects),
            Event::Receive(envelope) => self.receive(&envelope, effects),
            Event::Propose(request, command) => self.propose(request, command, effects),
            Event::ChangeQuorum(request, change) => self.change_quorum(request, &change, effects),
            Event::Read(request) => self.read(request, effects),
            Event::Transfer(request, to) => self.transfer(request, to, effects),
            Event::Compact(request) => self.compactions.push(request),
            Event::Unreachable(peer) => self.raw.report_unreachable(peer.0),
            Event::SnapshotSent(peer, is_sent) => self.snapshot_sent(peer, is_sent),
        }
    }

    fn tick(&mut self, effects: Sink<'_>) {
        self.ticks += 1;
        self.raw.tick();
        self.election.ticked(&self.raw.raft);
        if self.state.quorum().is_alone(self.ident.node) && !self.is_leader() {
            // A sole voter need not wait for the election timeout. The campaign has no effect until committed
            // configuration changes are applied.
            let _result = self.raw.campaign();
        }
        // A leader timeout produces no `Ready` on a learner, so report it here. A new term is reported only after it is
        // persisted.
        if self.term() == self.role.term && !self.is_leader() {
            self.report_role(effects);
        }
        for request in self.requests.expired_reads(self.ticks) {
            let outcome = Outcome::Refused("no quorum responded in time");
            effects(Effect::Resolved(request, outcome));
        }
    }

    fn receive(&mut self, envelope: &Envelope, effects: Sink<'_>) {
        let from = envelope.from;
        let context = FilterContext {
            cluster: self.ident.cluster,
            node: self.ident.node,
            state: &self.state,
            last_incarnation: self
                .activity
                .get(&from)
                .map(|activity| activity.promised.incarnation),
        };
        let message = match filter::validate(envelope, &context) {
            Ok(message) => message,
            Err(refusal) => match self.bypass_filter(envelope, refusal) {
                Some(message) => message,
                None => return effects(Effect::Refused(Sender::from(envelope), refusal)),
            },
        };
        if self.state.member(from).is_some() {
            let activity = self.activity.entry(from).or_default();
            activity.record(self.ticks, envelope.incarnation, &message);
        }
        if self.detects_log_loss(&message) {
            let reason = format!(
                "member {from} reports that this node acknowledged entry {}, but the local Raft log ends at {}",
                message.commit,
                self.last_index()
            );
            self.log_loss = Some(Fatal::Raft(reason));
            return;
        }
        if let Some((index, hash)) = envelope.checkpoint
            && !self.has_bug(InjectedBug::StatesNotCompared)
            && self
                .checkpoints
                .get(&index)
                .is_some_and(|local_hash| *local_hash != hash)
        {
            effects(Effect::Diverged(from, index));
        }
        // An error here only means that the message is stale.
        let _result = self.raw.step(message);
    }

    /// Whether a heartbeat commits entries that this node lacks. The leader caps the commit index at the entries that
    /// this node has acknowledged, so the log has lost data and the node must not vote.
    fn detects_log_loss(&self, message: &Message) -> bool {
        message.get_msg_type() == MessageType::MsgHeartbeat
            && message.term >= self.term()
            && message.commit > self.last_index()
    }

    fn transfer(&mut self, request: RequestId, to: NodeId, effects: Sink<'_>) {
        let outcome = if self.is_leader() {
            if to == self.ident.node {
                Outcome::Done
            } else if !self.state.quorum().voters.contains(&to) {
                Outcome::Refused("leadership can only be transferred to a voter")
            } else {
                self.raw.transfer_leader(to.0);
                Outcome::Done
            }
        } else {
            Outcome::NotLeader(self.leader())
        };
        effects(Effect::Resolved(request, outcome));
    }

    fn snapshot_sent(&mut self, peer: NodeId, is_sent: bool) {
        if self.has_bug(InjectedBug::LostSnapshotReport) {
            return;
        }
        let status = if is_sent {
            SnapshotStatus::Finish
        } else {
            SnapshotStatus::Failure
        };
        self.raw.report_snapshot(peer.0, status);
    }

    /// Wraps each message in an envelope and emits it on the lane for its type.
    fn send(&mut self, messages: Vec<Message>, effects: Sink<'_>) {
        let checkpoint = self.checkpoints.last_key_value();
        let checkpoint = checkpoint.map(|(index, hash)| (*index, *hash));
        for message in messages {
            let lane = match message.get_msg_type() {
                MessageType::MsgHeartbeat if !self.admit_heartbeat(&message) => continue,
                MessageType::MsgSnapshot => Lane::Snapshot,
                MessageType::MsgAppend | MessageType::MsgAppendResponse => Lane::Append,
                _ => Lane::Heartbeat,
            };
            let to = NodeId(message.to);
            let envelope = Envelope {
                cluster: self.ident.cluster,
                from: self.ident.node,
                incarnation: self.ident.incarnation,
                to,
                checkpoint,
                message: prost_for_raft::Message::encode_to_vec(&message).into(),
            };
            effects(Effect::Send(lane, envelope));
        }
    }

    /// Reports which node leads, and in which term, if that has changed.
    fn report_role(&mut self, effects: Sink<'_>) {
        let role = Role {
            term: self.raw.raft.term,
            leader: self.leader(),
            is_leader: self.is_leader(),
        };
        if role == self.role {
            return;
        }
        if self.role.is_leader && (!role.is_leader || role.term != self.role.term) {
            for request in self.requests.abort_reads() {
                let outcome = Outcome::NotLeader(role.leader);
                effects(Effect::Resolved(request, outcome));
            }
        }
        self.role = role;
        effects(Effect::Role(role));
    }

    fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// The current leader, if it was in contact recently. The check is needed on a learner, which never campaigns, so
    /// raft-rs retains its leader indefinitely.
    fn leader(&self) -> Option<NodeId> {
        let raft = &self.raw.raft;
        let has_timed_out =
            !self.is_leader() && raft.election_elapsed >= 2 * self.settings.election_ticks;
        let leader = raft.leader_id;
        (leader != raft::INVALID_ID && !has_timed_out).then_some(NodeId(leader))
    }

    /// Decodes a rejected message if an injected bug disables the check that rejected it.
    fn bypass_filter(&self, envelope: &Envelope, refusal: MessageRefusal) -> Option<Message> {
        let bug = match refusal {
            MessageRefusal::Cluster => InjectedBug::OtherClusterHeard,
            MessageRefusal::Addressee => InjectedBug::OtherAddresseeHeard,
            MessageRefusal::Tombstoned => InjectedBug::RemovedHeard,
            MessageRefusal::Incarnation => InjectedBug::OldStartHeard,
            MessageRefusal::Size | MessageRefusal::Malformed | MessageRefusal::Kind => {
                InjectedBug::MalformedHeard
            }
        };
        let message = self.has_bug(bug).then_some(&envelope.message[..])?;
        prost_for_raft::Message::decode(message).ok()
    }

    /// Whether the simulator has injected this bug.
    fn has_bug(&self, bug: InjectedBug) -> bool {
        self.settings.has_bug(bug)
    }

    /// Returns the applied state.
    #[must_use]
    pub fn state(&self) -> &Arc<State> {
        &self.state
    }

    /// The index of the last entry that was applied.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// The index of the last entry that is known to be committed.
    #[must_use]
    pub fn commit(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    /// The index of the first entry that has not been compacted.
    #[must_use]
    pub(crate) fn first_index(&self) -> u64 {
        self.raw.raft.raft_log.first_index()
    }

    /// The index of the last entry.
    #[must_use]
    pub(crate) fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    /// The current term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.raw.raft.term
    }

    /// The role of this node, as of the last turn.
    #[must_use]
    pub fn role(&self) -> Role {
        self.role
    }

    /// This node's cluster, ID and incarnation.
    #[must_use]
    pub fn ident(&self) -> &Ident {
        &self.ident
    }

    /// This node's incarnation, which increases with every start.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.ident.incarnation
    }

    /// Registers the disk's metrics.
    pub fn register(&mut self, registry: &Registry) {
        self.raw.mut_store().register(registry);
    }

    /// Returns the number of batches written, and the number of those that were synced.
    #[must_use]
    pub fn writes(&self) -> (u64, u64) {
        (self.raw.store().writes(), self.raw.store().syncs())
    }

    /// Returns the index, term and encoding of the retained committed entries, starting at `from`.
    #[must_use]
    pub fn entries(&self, from: u64) -> Vec<(u64, u64, Bytes)> {
        let low = from.max(self.first_index());
        let high = self.commit() + 1;
        if low >= high {
            return Vec::new();
        }
        let context = raft::GetEntriesContext::empty(false);
        let found = self.raw.raft.raft_log.slice(low, high, None, context);
        let entries = found.unwrap_or_default().into_iter();
        entries
            .map(|entry| {
                let encoded = prost_for_raft::Message::encode_to_vec(&entry);
                (entry.index, entry.term, encoded.into())
            })
            .collect()
    }

    /// Returns the driver's current status.
    #[must_use]
    pub fn standing(&self) -> DriverStatus {
        DriverStatus {
            role: self.role,
            applied: self.applied,
            commit: self.commit(),
            progress: self.progress(),
            promised: self.heard_promises(),
        }
    }

    /// Returns each peer's replication progress. Empty unless this node is the leader.
    #[must_use]
    pub fn progress(&self) -> Vec<Progress> {
        if !self.is_leader() {
            return Vec::new();
        }
        let mut peers: Vec<_> = self
            .raw
            .raft
            .prs()
            .iter()
            .map(|(id, progress)| Progress {
                node: NodeId(*id),
                matched: progress.matched,
                is_replicating: progress.state == raft::ProgressState::Replicate,
                silent_ticks: self
                    .activity
                    .get(&NodeId(*id))
                    .map(|activity| self.ticks - activity.tick),
            })
            .collect();
        peers.sort_unstable_by_key(|peer| peer.node);
        peers
    }
}

/// A node's seeded election timeout. raft-rs uses the thread-local RNG, which would make runs irreproducible.
struct Election {
    rng: fastrand::Rng,
    /// The minimum timeout.
    min_ticks: usize,
    ticks: usize,
    /// Term, role and leader when the timeout was drawn. It is redrawn when any of them changes.
    drawn_for: Option<(u64, StateRole, u64)>,
}

impl Election {
    /// Creates a generator of timeouts of at least `min_ticks` ticks.
    fn new(seed: u64, min_ticks: usize) -> Self {
        Self {
            rng: fastrand::Rng::with_seed(seed),
            min_ticks,
            ticks: min_ticks,
            drawn_for: None,
        }
    }

    /// Overrides any timeout that raft-rs has drawn. Must be called after every step.
    fn pin<S: Storage>(&mut self, raft: &mut Raft<S>) {
        let current = (raft.term, raft.state, raft.leader_id);
        if self.drawn_for != Some(current) {
            self.drawn_for = Some(current);
            self.draw();
        }
        raft.set_randomized_election_timeout(self.ticks);
    }

    /// Must be called after every tick. Redraws after a failed campaign, because two nodes with equal timeouts could
    /// otherwise split the vote indefinitely.
    fn ticked<S: Storage>(&mut self, raft: &Raft<S>) {
        if raft.election_elapsed == 0 && raft.state != StateRole::Leader {
            self.draw();
        }
    }

    fn draw(&mut self) {
        self.ticks = self.rng.usize(self.min_ticks..2 * self.min_ticks);
    }
}

#[cfg(test)]
mod tests;
