//! The leader task: connects the state machine in [`gcache_core::topology::leader`] to the clock, the network and Raft.

pub(super) mod step_down;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior};

use self::step_down::transfer_leadership;
use gcache_core::topology::leader::autopilot::Step;
use gcache_core::topology::leader::interface::{
    LeadershipCheck, Outcome, Removal, RenewalResponse, Report, Settled,
};
use gcache_core::topology::leader::{
    Caller, Effect, Event, EventContext, Leader as Core, LoadReport, RaftStatus, Settings,
};
use gcache_core::topology::lease::Renewal;
use gcache_core::topology::model::member::{MAX_MEMBERS, MemberRecord, MemberStatus};
use gcache_core::topology::state::State;
use gcache_raft::thread::Handle;
use gcache_runtime::clock::Clock;
use gcache_runtime::discovery::{Discovery, ListingStatus};
use gcache_runtime::shutdown::Shutdown;
use gcache_types::ids::NodeId;

/// Interval at which the leader checks for pending work.
const TICK_INTERVAL: Duration = Duration::from_millis(100);

/// Timeout for a quorum to confirm this node's leadership.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(2);

/// How long one step may take to be committed before its outcome is unknown.
const STEP_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum queued requests.
const MAX_QUEUED_REQUESTS: usize = 4 * MAX_MEMBERS;

/// A leadership check or a step in progress, which resolves to an event.
type Operation = Pin<Box<dyn Future<Output = Event> + Send>>;

/// The leader task of one node, active only while the node is the Raft leader.
pub(crate) struct Leader {
    core: Core,
    raft: Handle,
    clock: Clock,
    requests: mpsc::Receiver<LeaderRequest>,
    settled: watch::Sender<Settled>,
    discovery: Discovery,
    /// The current term, if this node is the leader.
    leader_term: Option<u64>,
    /// The next request ID.
    next_id: u64,
    pending_renewals: BTreeMap<Caller, oneshot::Sender<RenewalResponse>>,
    pending_removals: BTreeMap<Caller, oneshot::Sender<Removal>>,
    /// At most one renewal round, one step, and one leadership check per removal.
    in_flight: FuturesUnordered<Operation>,
}

impl Leader {
    /// Creates the leader task of member `me` and its handle.
    pub(crate) fn new(
        me: NodeId,
        raft: Handle,
        clock: Clock,
        settings: Settings,
        discovery: Discovery,
    ) -> (Self, LeaderHandle) {
        let (handle, requests, settled) = LeaderHandle::new();
        let leader = Self {
            core: Core::new(me, settings),
            raft,
            clock,
            requests,
            settled,
            discovery,
            leader_term: None,
            next_id: 0,
            pending_renewals: BTreeMap::new(),
            pending_removals: BTreeMap::new(),
            in_flight: FuturesUnordered::new(),
        };
        (leader, handle)
    }

    /// Runs until shutdown, and stops processing events if the Raft thread exits.
    pub(crate) async fn run(mut self, shutdown: Shutdown) {
        let mut ticks = tokio::time::interval(TICK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut statuses = self.raft.standing();
        let mut looked_at = Instant::now();
        loop {
            // A follower has nothing to plan. A single member has no peer to time, and plans on Raft's ticks.
            let is_alone = self.raft.state().borrow().members().count() == 1;
            let needs_timer = self.leader_term.is_some() && !is_alone;
            let event = tokio::select! {
                _ = ticks.tick(), if needs_timer => Event::Look(self.unlisted()),
                Some(request) = self.requests.recv() => self.register(request),
                Some(event) = self.in_flight.next() => event,
                changed = statuses.changed() => match changed {
                    Ok(()) => Event::Changed,
                    // The Raft thread has exited, so this node is no longer the leader.
                    Err(_) => return shutdown.begun().await,
                },
                () = shutdown.begun() => return,
            };
            let status = statuses.borrow_and_update().leading();
            if status.leads != self.leader_term {
                // Operations from a previous term are obsolete.
                self.in_flight.clear();
                self.leader_term = status.leads;
            }
            for event in self.cancelled_removals().into_iter().chain([event]) {
                self.handle_event(event, &status);
            }
            if is_alone && looked_at.elapsed() >= TICK_INTERVAL / 2 {
                looked_at = Instant::now();
                self.handle_event(Event::Look(self.unlisted()), &status);
            }
        }
    }

    fn handle_event(&mut self, event: Event, status: &RaftStatus) {
        let state = self.raft.state().borrow().clone();
        let context = EventContext {
            now: self.clock.now(),
            state: &state,
            standing: status,
        };
        let drained = self.core.drained_member();
        for effect in self.core.turn(&context, event) {
            self.execute(effect, &state);
        }
        let name = |id| state.member(id).map(|member| &*member.name);
        match (drained, self.core.drained_member()) {
            (None, Some(member)) => {
                tracing::warn!(%member, name = name(member), "member is starved of CPU, moving its partitions to its peers");
            }
            (Some(member), None) if status.leads.is_some() => {
                tracing::info!(%member, name = name(member), "member is no longer drained");
            }
            _ => {}
        }
    }

    /// Returns an event for each removal request that its caller has cancelled.
    fn cancelled_removals(&mut self) -> Vec<Event> {
        let closed = self
            .pending_removals
            .extract_if(.., |_, channel| channel.is_closed());
        closed.map(|(caller, _)| Event::Left(caller)).collect()
    }

    /// Assigns an ID to a request and stores its response channel.
    fn register(&mut self, request: LeaderRequest) -> Event {
        let caller = Caller(self.next_id);
        self.next_id += 1;
        match request {
            LeaderRequest::Renew(renewal, load, response) => {
                if let Some(report) = load {
                    self.core.record_load(&renewal, report, self.clock.now());
                }
                self.pending_renewals.insert(caller, response);
                Event::Renew(caller, renewal)
            }
            LeaderRequest::Remove(member, response) => {
                self.pending_removals.insert(caller, response);
                Event::Remove(caller, member)
            }
        }
    }

    fn execute(&mut self, effect: Effect, state: &State) {
        match effect {
            Effect::Answer(caller, response) => {
                if let Some(channel) = self.pending_renewals.remove(&caller) {
                    // The caller may have cancelled.
                    let _cancelled = channel.send(response);
                }
            }
            Effect::Removal(caller, removal) => {
                if let Some(channel) = self.pending_removals.remove(&caller) {
                    let _cancelled = channel.send(removal);
                }
            }
            Effect::Ask(check) => self
                .in_flight
                .push(confirm_leadership(self.raft.clone(), check)),
            Effect::Take(term, step) => {
                self.in_flight.push(run_step(self.raft.clone(), term, step))
            }
            Effect::Publish(settled) => {
                self.settled.send_if_modified(|current| {
                    let is_new = *current != settled;
                    *current = settled;
                    is_new
                });
            }
            Effect::Report(report) => log(&report, state),
        }
    }

    /// The members that are down and no longer listed by discovery.
    fn unlisted(&self) -> BTreeSet<NodeId> {
        if !self.raft.standing().borrow().role.is_leader {
            return BTreeSet::new();
        }
        let is_unlisted = |member: &&MemberRecord| {
            member.status == MemberStatus::Down
                && self.discovery.lists(&member.host, member.grpc_port) == ListingStatus::No
        };
        let state = self.raft.state().borrow().clone();
        let unlisted = state.members().filter(is_unlisted);
        unlisted.map(|member| member.id).collect()
    }
}

/// Confirms this node's leadership with a quorum (Raft read index).
fn confirm_leadership(raft: Handle, check: LeadershipCheck) -> Operation {
    Box::pin(async move {
        let outcome = raft.read(READ_INDEX_TIMEOUT).await.of_question();
        Event::Answered {
            question: check,
            outcome,
        }
    })
}

/// Executes a step through Raft.
fn run_step(raft: Handle, term: u64, step: Step) -> Operation {
    Box::pin(async move {
        let outcome = match step {
            Step::Propose(command) => raft.propose(&command, STEP_TIMEOUT).await.into(),
            Step::ChangeQuorum(change) => raft.change_quorum(change, STEP_TIMEOUT).await.into(),
            Step::HandOver(successor) => {
                // A successful transfer ends the term, which cancels this step.
                transfer_leadership(&raft, successor).await;
                Outcome::Unknown
            }
        };
        Event::Ended { term, outcome }
    })
}

/// Logs a report of the state machine.
fn log(report: &Report, state: &State) {
    match report {
        Report::Down(member) => {
            tracing::warn!(%member, "member is down, its partitions failed over");
        }
        Report::MovesGivenUp {
            is_unreachable: true,
        } => tracing::warn!(
            "partition moves aborted: the source and target members cannot reach each other"
        ),
        Report::MovesGivenUp {
            is_unreachable: false,
        } => tracing::info!("partition moves aborted: the target members are leaving"),
        Report::Ended(step, Outcome::Applied) => {
            tracing::debug!(?step, epoch = %state.epoch(), "membership change applied");
        }
        Report::Ended(step, outcome) => {
            tracing::debug!(?step, ?outcome, "membership change not applied")
        }
    }
}

/// A request with its response channel.
enum LeaderRequest {
    Renew(
        Renewal,
        Option<LoadReport>,
        oneshot::Sender<RenewalResponse>,
    ),
    Remove(NodeId, oneshot::Sender<Removal>),
}

/// A handle to this node's leader task. Cheap to clone.
#[derive(Clone)]
pub(crate) struct LeaderHandle {
    requests: mpsc::Sender<LeaderRequest>,
    settled: watch::Receiver<Settled>,
}

impl LeaderHandle {
    /// Creates a handle, and the task's request receiver and settled-epoch sender.
    fn new() -> (Self, mpsc::Receiver<LeaderRequest>, watch::Sender<Settled>) {
        let (sender, requests) = mpsc::channel(MAX_QUEUED_REQUESTS);
        let (settled, receiver) = watch::channel(Settled::default());
        let handle = Self {
            requests: sender,
            settled: receiver,
        };
        (handle, requests, settled)
    }

    /// Requests a lease renewal. Cancel-safe: the response is discarded.
    pub(crate) async fn renew(
        &self,
        renewal: Renewal,
        load: Option<LoadReport>,
    ) -> RenewalResponse {
        let (response, receiver) = oneshot::channel();
        if self
            .requests
            .try_send(LeaderRequest::Renew(renewal, load, response))
            .is_err()
        {
            return RenewalResponse::NotLeader;
        }
        receiver.await.unwrap_or(RenewalResponse::NotLeader)
    }

    /// Requests the permanent removal of a member. Cancellation stops the removal after the current step and undoes
    /// nothing; a second request resumes it.
    pub(crate) async fn remove(&self, member: NodeId) -> Removal {
        let (response, receiver) = oneshot::channel();
        if self
            .requests
            .try_send(LeaderRequest::Remove(member, response))
            .is_err()
        {
            return Removal::Unfinished(
                "this node is shutting down, or too many requests are queued".into(),
            );
        }
        let shutting_down = || {
            Removal::Unfinished(
                "this node is shutting down; run the command again to resume".into(),
            )
        };
        receiver.await.unwrap_or_else(|_| shutting_down())
    }

    /// Subscribes to the settled epoch.
    pub(crate) fn settled(&self) -> watch::Receiver<Settled> {
        self.settled.clone()
    }
}
