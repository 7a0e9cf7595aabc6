//! Lease renewal on the member's side.
//!
//! This module connects the rules in [`gcache_core::topology::lease`] to the clock and the network. A node also detects its
//! own removal from the leader's response.

use std::sync::Arc;
use std::time::Duration;

use metrics::Counter;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::{ActiveMember, MemberContext};
use crate::leader::LeaderHandle;
use crate::state::lease::SharedLease;
use gcache_core::near_cache::{MAX_TERM_MS, term_end};
use gcache_core::topology::connections::Connections;
use gcache_core::topology::leader::LoadReport;
use gcache_core::topology::leader::interface::RenewalResponse;
use gcache_core::topology::lease::{Grant, Lease, Renewal};
use gcache_core::topology::model::timing::LEASE_MS;
use gcache_core::topology::moves::MoveReport;
use gcache_rpc::control::leader::named_leader;
use gcache_rpc::control::{CachedClient, to_wire};
use gcache_rpc::control_proto::renew_reply::Outcome;
use gcache_rpc::control_proto::{RenewRequest, Unheard};
use gcache_rpc::pipeline::Target;
use gcache_runtime::clock::Clock;
use gcache_runtime::metrics::Registry;
use gcache_types::ids::{Epoch, Incarnation, Millis, NodeId};

/// Maximum sleep of the renewal loop.
const MAX_SLEEP: Duration = Duration::from_secs(2);

/// Maximum concurrent renewals. A hung request must not block a renewal with a new leader.
const MAX_IN_FLIGHT: usize = 4;

/// Minimum sleep of the renewal loop.
const MIN_SLEEP: Duration = Duration::from_millis(5);

/// Holds and renews this node's lease, once it is a member.
pub(crate) struct Renewer {
    clock: Clock,
    node_lease: SharedLease,
    inner: Mutex<RenewalState>,
    /// `None` until it has been measured.
    load: Mutex<Option<LoadReport>>,
    wakeup: Notify,
    metrics: Metrics,
}

/// Lease renewal metrics.
struct Metrics {
    granted: Counter,
    refused: Counter,
    failed: Counter,
}

#[derive(Default)]
struct RenewalState {
    lease: Option<Lease>,
    /// The epoch that the data plane has applied, and the epoch in which the node last acquired a partition.
    applied: (Epoch, Epoch),
    /// This node's report on the moves that it takes part in.
    moves: MoveReport,
    /// This node's report on its origin connections.
    connections: Connections,
    /// When the previous incarnation's last near-cache lease expires.
    earlier_leases_end: Millis,
}

impl Metrics {
    fn register(registry: &Registry) -> Self {
        let renewals =
            |outcome| registry.counter("gcache_node_lease_renewals_total", &[("outcome", outcome)]);
        Self {
            granted: renewals("granted"),
            refused: renewals("refused"),
            failed: renewals("unanswered"),
        }
    }
}

impl Renewer {
    pub(crate) fn new(clock: Clock, registry: &Registry) -> Self {
        Self {
            clock,
            node_lease: SharedLease::default(),
            inner: Mutex::default(),
            load: Mutex::default(),
            wakeup: Notify::new(),
            metrics: Metrics::register(registry),
        }
    }

    /// The lock-free lease handle for the read path.
    pub(crate) fn node_lease(&self) -> SharedLease {
        self.node_lease.clone()
    }

    /// Whether the node holds no lease now.
    pub(crate) fn is_isolated(&self) -> bool {
        !self.node_lease.is_valid(self.clock.now())
    }

    /// Whether the node has held a lease since it became a member.
    pub(super) fn has_had_lease(&self) -> bool {
        self.node_lease.was_granted()
    }

    /// Waits for the first lease. Cancel-safe.
    pub(super) async fn first_lease(&self) {
        self.node_lease.wait_for_first().await;
    }

    /// The latest known epoch that all members with a lease have applied.
    pub(super) fn settled(&self) -> Epoch {
        let inner = self.inner.lock();
        inner.lease.as_ref().map_or(Epoch(0), Lease::settled)
    }

    /// Waits until all members with a lease have applied `epoch`. Cancel-safe.
    pub(super) async fn until_settled(&self, epoch: Epoch) {
        while self.settled() < epoch {
            // Only a grant reports it.
            self.renew_now();
            tokio::time::sleep(MIN_SLEEP).await;
        }
    }

    /// The node's incarnation; 0 before it is a member.
    pub(crate) fn incarnation(&self) -> Incarnation {
        let inner = self.inner.lock();
        let lease = inner.lease.as_ref();
        lease.map_or(Incarnation(0), Lease::incarnation)
    }

    /// Time remaining on the previous incarnation's near-cache leases. This incarnation cannot recall their entries, so
    /// it must not report a view as applied until they expire.
    pub(super) fn earlier_leases_remaining(&self) -> Duration {
        let end = self.inner.lock().earlier_leases_end;
        Duration::from_millis(end.since(self.clock.now()))
    }

    /// Waits until the previous incarnation's near-cache leases have expired. Cancel-safe.
    pub(crate) async fn wait_for_earlier_leases(&self) {
        let remaining = self.earlier_leases_remaining();
        if !remaining.is_zero() {
            tokio::time::sleep(remaining).await;
        }
    }

    /// Initializes the lease state for a new membership. The caller holds the lock on the member's Raft log, so the
    /// previous incarnation has stopped granting near-cache leases. Its settings and last view are unknown, so the
    /// maximum term is assumed.
    pub(crate) fn begin(&self, member: NodeId, incarnation: Incarnation) {
        let mut inner = self.inner.lock();
        if incarnation > Incarnation(1) {
            inner.earlier_leases_end = term_end(self.clock.now(), MAX_TERM_MS);
        }
        let mut lease = Lease::new(member, incarnation);
        let (epoch, since) = inner.applied;
        lease.applied(epoch, since);
        lease.reports(inner.moves);
        lease.connects(inner.connections);
        inner.lease = Some(lease);
    }

    /// Ends the lease when this node is no longer a member.
    pub(super) fn end(&self) {
        *self.inner.lock() = RenewalState::default();
        self.node_lease.set(Millis(0), Epoch(0));
    }

    /// Records that the data plane has applied `epoch`. `since` is the epoch in which the node last acquired a
    /// partition.
    pub(crate) fn record_applied(&self, epoch: Epoch, since: Epoch) {
        let mut inner = self.inner.lock();
        inner.applied = (epoch, since);
        self.update_lease(&mut inner, |lease| lease.applied(epoch, since));
        drop(inner);
        self.wakeup.notify_one();
    }

    /// Sets the report on this node's partition moves, preserving its `stops_soon` flag.
    pub(crate) fn report_moves(&self, mut moves: MoveReport) {
        self.report(|inner| {
            moves.stops_soon = inner.stops_soon;
            *inner = moves;
        });
    }

    /// Reports that this node is about to stop, so the leader should not wait for its transfers.
    pub(super) fn report_stopping(&self) {
        self.report(|inner| inner.stops_soon = true);
    }

    fn report(&self, change: impl FnOnce(&mut MoveReport)) {
        let mut inner = self.inner.lock();
        change(&mut inner.moves);
        let moves = inner.moves;
        self.update_lease(&mut inner, |lease| lease.reports(moves));
        drop(inner);
        self.wakeup.notify_one();
    }

    /// Sets the report on this node's connections to the origin.
    pub(crate) fn report_connections(&self, connections: Connections) {
        let mut inner = self.inner.lock();
        inner.connections = connections;
        self.update_lease(&mut inner, |lease| lease.connects(connections));
        drop(inner);
        self.wakeup.notify_one();
    }

    /// Sets the report on this node's load, which the next regular renewal carries.
    pub(crate) fn report_load(&self, load: LoadReport) {
        *self.load.lock() = Some(load);
    }

    fn load(&self) -> Option<LoadReport> {
        *self.load.lock()
    }

    fn record_grant(&self, grant: &Grant) {
        let now = self.clock.now();
        self.update_lease(&mut self.inner.lock(), |lease| lease.granted(grant, now));
    }

    /// Triggers an immediate renewal, since a new leader has no reports from this node yet.
    fn renew_now(&self) {
        self.update_lease(&mut self.inner.lock(), Lease::hurry);
        self.wakeup.notify_one();
    }

    fn update_lease(&self, inner: &mut RenewalState, change: impl FnOnce(&mut Lease)) {
        if let Some(lease) = &mut inner.lease {
            change(lease);
            self.node_lease.set(lease.until(), lease.settled());
        }
    }

    /// Timeout for one renewal.
    fn timeout(&self) -> Duration {
        let inner = self.inner.lock();
        let timeout_ms = inner.lease.as_ref().map_or(LEASE_MS, Lease::patience_ms);
        Duration::from_millis(timeout_ms)
    }

    /// The renewal to send now, if one is due, and the time until the next.
    fn renew(&self) -> (Option<Renewal>, Duration) {
        let mut inner = self.inner.lock();
        let now = self.clock.now();
        let Some(lease) = &mut inner.lease else {
            return (None, MAX_SLEEP);
        };
        let renewal = lease.renew(now);
        let pause = Duration::from_millis(lease.due().since(now));
        (renewal, pause.max(MIN_SLEEP))
    }
}

/// Renews the lease until the node is removed or its Raft thread exits. Returns true if it was removed. Dropping the
/// future aborts the renewals in flight, and the lease then expires.
pub(super) async fn renew(shared: Arc<MemberContext>, active_member: Arc<ActiveMember>) -> bool {
    let renewer = &shared.renewer;
    let client = Arc::new(RenewalClient {
        client: CachedClient::default(),
        hint: Mutex::default(),
        removed: Notify::new(),
        shared: Arc::clone(&shared),
        active_member,
    });
    let mut in_flight = JoinSet::new();
    let mut status = client.active_member.raft.standing();
    let mut leader = status.borrow().role.leader;
    let mut origin_gate = shared.origin_gate.subscribe();
    loop {
        // Creating a renewal marks it as sent, so create one only if it can be sent.
        let has_capacity = in_flight.len() < MAX_IN_FLIGHT;
        // A process that has never had a lease assumes that there is no quorum, and accepts a copy of the database.
        let is_suspended = shared.is_gated() && renewer.has_had_lease();
        let (renewal, pause) = if has_capacity && !is_suspended {
            renewer.renew()
        } else {
            (None, MAX_SLEEP)
        };
        if let Some(renewal) = renewal {
            in_flight.spawn(Arc::clone(&client).send(renewal));
        }
        tokio::select! {
            Some(_) = in_flight.join_next() => {}
            () = tokio::time::sleep(pause) => {}
            () = renewer.wakeup.notified() => {}
            _ = origin_gate.changed() => {}
            () = client.removed.notified() => return true,
            changed = status.changed() => {
                if changed.is_err() {
                    return false;
                }
                let new_leader = status.borrow_and_update().role.leader;
                if new_leader != leader && new_leader.is_some() {
                    // The previous leader will not respond.
                    in_flight.abort_all();
                    *client.hint.lock() = None;
                    renewer.renew_now();
                }
                leader = new_leader;
            }
        }
    }
}

/// State shared by in-flight renewals.
struct RenewalClient {
    shared: Arc<MemberContext>,
    active_member: Arc<ActiveMember>,
    client: CachedClient,
    /// The presumed leader: the source of the last grant, or the target of a redirect.
    hint: Mutex<Option<Target>>,
    removed: Notify,
}

impl RenewalClient {
    async fn send(self: Arc<Self>, renewal: Renewal) {
        let timeout = self.shared.renewer.timeout();
        let attempt = async {
            if self.active_member.raft.standing().borrow().role.is_leader {
                self.renew_locally(renewal).await
            } else {
                self.renew_remotely(renewal, timeout).await
            }
        };
        // The timeout covers everything that the renewal waits for.
        let metrics = &self.shared.renewer.metrics;
        match tokio::time::timeout(timeout, attempt).await {
            Ok(Some(true)) => metrics.granted.increment(1),
            Ok(Some(false)) => metrics.refused.increment(1),
            Ok(None) => metrics.failed.increment(1),
            Err(_) => {
                metrics.failed.increment(1);
                *self.hint.lock() = None;
            }
        }
    }

    /// Extends the lease. After a lapse, the node serves its partitions again at once, so it must not still be backing
    /// off from a database that only it could not reach.
    fn record_grant(&self, grant: &Grant) {
        let renewer = &self.shared.renewer;
        let had_lapsed = renewer.has_had_lease() && renewer.is_isolated();
        if had_lapsed && let Some(origin) = &self.shared.origin {
            origin.network_restored();
        }
        if let Some(timelines) = &self.shared.timelines {
            timelines.record_lease(Duration::from_millis(grant.lease_ms));
        }
        renewer.record_grant(grant);
    }

    /// Renews with the local leader task. Returns whether the lease was granted; `None` without a decision.
    async fn renew_locally(&self, renewal: Renewal) -> Option<bool> {
        let leader: &LeaderHandle = &self.active_member.leader;
        match leader.renew(renewal, self.shared.renewer.load()).await {
            RenewalResponse::Granted(grant) => {
                self.record_grant(&grant);
                return Some(true);
            }
            RenewalResponse::Refused(refusal) => tracing::debug!(%refusal, "failed to renew lease"),
            RenewalResponse::Removed => self.removed.notify_one(),
            RenewalResponse::NotLeader => {
                self.shared.renewer.renew_now();
                return None;
            }
        }
        Some(false)
    }

    /// Renews with a remote leader. Returns whether the lease was granted; `None` without a decision.
    async fn renew_remotely(&self, renewal: Renewal, timeout: Duration) -> Option<bool> {
        let target = self.target()?;
        let request = RenewRequest {
            cluster: to_wire(self.active_member.ident.cluster.0),
            node: renewal.member.0,
            incarnation: renewal.incarnation.0,
            sent_at_ms: renewal.sent_at.0,
            warmed: renewal.moves.warmed.0,
            broken: renewal.moves.broken.0,
            stops_soon: renewal.moves.stops_soon,
            unheard: encode_unresponsive(&renewal.moves),
            epoch: renewal.epoch.0,
            keeps_to: renewal.connections.keeps_to.0,
            wanted_connections: renewal.connections.wanted,
        };
        let load = self.shared.renewer.load();
        let reply = match self.client.renew(&target, request, load, timeout).await {
            Ok(reply) => reply,
            Err(error) => {
                tracing::debug!(%error, "failed to renew lease");
                *self.hint.lock() = None;
                return None;
            }
        };
        match reply.outcome {
            Some(Outcome::Granted(granted)) => {
                *self.hint.lock() = Some(target);
                self.record_grant(&Grant {
                    renewal,
                    epoch: Epoch(granted.epoch),
                    settled: Epoch(granted.settled),
                    lease_ms: granted.lease_ms,
                });
                return Some(true);
            }
            Some(Outcome::Redirect(redirect)) => {
                let leader = named_leader(&redirect, &self.shared.from);
                let is_known = leader.is_some();
                *self.hint.lock() = leader.filter(|leader| *leader != target);
                if is_known {
                    self.shared.renewer.renew_now();
                }
                return None;
            }
            Some(Outcome::Removed(reason)) => {
                tracing::warn!(why = reason, "this node was removed from the cluster");
                self.removed.notify_one();
            }
            Some(Outcome::Refused(reason)) => {
                tracing::debug!(why = reason, "failed to renew lease")
            }
            None => tracing::debug!(%target, "unrecognized response to lease renewal"),
        }
        Some(false)
    }

    /// The node to contact: the hint, else the known leader, else a random seed or member.
    fn target(&self) -> Option<Target> {
        if let Some(hint) = self.hint.lock().clone() {
            return Some(hint);
        }
        let leader = self.active_member.raft.standing().borrow().role.leader;
        let state = self.active_member.raft.state().borrow().clone();
        if let Some(leader) = leader.and_then(|leader| state.member(leader)) {
            return Some(self.shared.target_for(leader));
        }
        fastrand::choice(self.shared.seeds_and_members(&state))
    }
}

/// Encodes the unresponsive standbys of a report.
fn encode_unresponsive(moves: &MoveReport) -> Vec<Unheard> {
    let standbys = moves.unheard.iter().flatten();
    let standbys = standbys.map(|report| Unheard {
        standby: report.standby.0,
        since: report.since.0,
    });
    standbys.collect()
}
