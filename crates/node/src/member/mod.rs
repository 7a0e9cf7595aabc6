//! A node's cluster membership, from opening its data directory to leaving the ring.
//!
//! This module performs the I/O for the pure decisions in [`gcache_core::membership`]. The data plane keeps running
//! regardless of failures here.
//!
//! - `lifecycle` runs successive memberships, each with its own Raft instance.
//! - `open_log` opens the Raft log, and bootstraps or joins a cluster with `seeds`, `bootstrap` and `enter`.
//! - `superseded` detects an obsolete Raft log.
//! - `upgrade` keeps the node out of an older release's cluster, and finalizes older stored state.
//! - `proposals` commits members' commands on the leader; `proposer` submits those of background tasks.
//! - `raft_link` connects the Raft thread to the transport and publishes views.
//! - `renew` renews the lease, and `share` enforces this node's share of the origin connections.
//! - `timelines` reports database timelines, and `identity` the database that this node reaches.
//! - `origin_gate` keeps the node out of the ring if only it cannot use the database.
//! - `raft_metrics` exports Raft metrics, and `obstacles` reports why the node is not `up`.
//! - `collect` deletes the directories of removed members.
//! - `leave` moves partitions away before shutdown, and `degraded` keeps serving after a Raft log failure.

mod bootstrap;
mod collect;
mod degraded;
mod enter;
mod identity;
mod leave;
mod lifecycle;
mod obstacles;
mod open_log;
mod origin_gate;
mod own_address;
pub(super) mod proposals;
mod proposer;
mod protect;
mod raft_link;
mod raft_metrics;
mod renew;
mod seeds;
mod share;
mod standalone;
pub(super) mod superseded;
mod timelines;
mod upgrade;

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use metrics::{Counter, Gauge};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use super::leader::LeaderHandle;
use crate::state::LocalId;
use gcache_core::membership::Reason;
use gcache_core::membership::contacts::Contacts;
use gcache_core::membership::leave::Stage;
use gcache_core::membership::origin_gate::Verdict;
use gcache_core::membership::seed_status::KnownLeader;
use gcache_core::topology::commands::Joiner;
use gcache_core::topology::model::member::MemberRecord;
use gcache_core::topology::state::State;
use gcache_core::topology::view::View;
use gcache_postgres::{Administration, Timelines};
use gcache_raft::latch::Root;
use gcache_raft::log::Ident;
use gcache_raft::thread::Handle;
use gcache_rpc::control::seed_monitor::SeedMonitor;
use gcache_rpc::pipeline::Target;
use gcache_runtime::clock::Clock;
use gcache_runtime::config::NodeAddress;
use gcache_runtime::discovery::Discovery;
use gcache_runtime::net::{Caller, Gate, jittered};
use gcache_runtime::shutdown::Shutdown;
use gcache_types::ids::{ClusterId, NodeId};

pub(super) use self::bootstrap::Bootstrapper;
pub(crate) use self::leave::LeaveHandle;
pub(super) use self::lifecycle::Lifecycle;
pub(super) use self::obstacles::Obstacles;
pub(super) use self::own_address::OwnAddress;
pub(super) use self::proposer::Proposer;
pub(super) use self::renew::Renewer;

/// The state that the control plane's tasks and its service share.
pub(crate) struct MemberContext {
    /// This node's member properties, including its advertised host and ports.
    pub(crate) joiner: Joiner,
    pub(crate) own_address: OwnAddress,
    /// Node discovery. The leader uses `lists` to decide whether an unresponsive member may return.
    pub(crate) discovery: Discovery,
    /// The cluster of each seed.
    pub(crate) seed_monitor: SeedMonitor,
    pub(crate) is_founder: bool,
    /// None without `cluster.bootstrap_expect`.
    pub(crate) bootstrap: Option<Bootstrapper>,
    /// This process's identity for outgoing connections.
    pub(crate) from: Caller,
    /// Rejects callers with a different cluster name.
    pub(crate) gate: Gate,
    /// The origin, unless it is shared with other nodes in this process.
    pub(crate) origin: Option<Arc<dyn Administration>>,
    /// The timelines of the origin, if it has any.
    pub(crate) timelines: Option<Timelines>,
    /// Whether this node's use of the origin allows it to own partitions.
    pub(crate) origin_gate: watch::Sender<Verdict>,
    /// The addresses that members have reported outside the Raft log.
    pub(crate) contacts: Mutex<Contacts>,
    pub(crate) clock: Clock,
    /// This node's member ID, once assigned.
    pub(crate) me: LocalId,
    /// The latest view that this node has applied.
    pub(crate) views: watch::Sender<Arc<View>>,
    pub(crate) root: OnceLock<Root>,
    /// The current membership, if any.
    pub(crate) active_member: RwLock<Option<Arc<ActiveMember>>>,
    /// Renews the node's lease.
    pub(crate) renewer: Arc<Renewer>,
    /// The gauge that shows whether an operator has paused the ring.
    pub(crate) paused: Gauge,
    /// Counts the directories of removed members that this node has deleted.
    pub(crate) collected: Counter,
    /// Progress of a graceful leave.
    pub(crate) stage: watch::Sender<Stage>,
    pub(crate) shutdown: Shutdown,
    /// Whether this node has reached `up` during its current membership.
    pub(crate) has_been_up: watch::Sender<bool>,
    /// Reasons why this node is not `up`.
    pub(crate) obstacles: Obstacles,
    /// The reason why this node's control plane has ended.
    pub(crate) ended: Mutex<Option<Reason>>,
}

/// A node that has bootstrapped or joined a cluster.
pub(crate) struct ActiveMember {
    pub(crate) ident: Ident,
    pub(crate) raft: Handle,
    /// Handle to this node's leader task.
    pub(crate) leader: LeaderHandle,
    /// Recently rejected node names and reasons, oldest first. Limited to `proposals::MAX_LOGGED_REFUSALS`.
    pub(crate) logged_refusals: Mutex<VecDeque<(String, String)>>,
}

impl ActiveMember {
    /// Whether this member, another member or no member is the known leader.
    fn leadership(&self) -> KnownLeader {
        self.raft.standing().borrow().role.into()
    }
}

impl MemberContext {
    /// The current membership, if any.
    pub(crate) fn active_member(&self) -> Option<Arc<ActiveMember>> {
        self.active_member.read().clone()
    }

    /// Whether the origin is unreachable.
    pub(crate) fn lacks_origin(&self) -> bool {
        let origin = self.origin.as_ref();
        origin.is_some_and(|origin| origin.is_unavailable())
    }

    /// Whether this node must stay out of the ring, because only it cannot use the origin.
    pub(crate) fn is_gated(&self) -> bool {
        matches!(*self.origin_gate.borrow(), Verdict::Closed(_))
    }

    /// Clears this node's membership: its ID, lease and topology.
    pub(crate) fn clear_membership(&self) {
        *self.active_member.write() = None;
        self.renewer.end();
        if let Some(origin) = &self.origin {
            origin.limit_connections(Some(0), 0);
        }
        self.has_been_up.send_replace(false);
        self.me.set(NodeId(0));
        self.views.send_replace(Arc::new(empty_view()));
    }

    /// The known addresses of the seeds, excluding this node.
    pub(crate) fn other_seeds(&self) -> Vec<Target> {
        let endpoints = self.discovery.places().into_iter();
        let others = endpoints.filter(|endpoint| !self.is_local_address(endpoint));
        others
            .map(|endpoint| Target::at(endpoint, &self.from))
            .collect()
    }

    /// Whether `endpoint` is this node's advertised address, as written or as resolved.
    pub(crate) fn is_local_address(&self, endpoint: &NodeAddress) -> bool {
        self.own_address.matches(endpoint)
    }

    /// The addresses of the seeds and of the members in `state`, including newer ones, but not this node's.
    pub(crate) fn seeds_and_members(&self, state: &State) -> Vec<Target> {
        let mut targets = self.other_seeds();
        let members = state
            .members()
            .filter(|member| member.name != self.joiner.name);
        let moved = self
            .contacts
            .lock()
            .newer_than(state.cluster(), Some(state));
        let moved = moved.iter().filter(|contact| contact.node != self.me.get());
        let moved =
            moved.map(|contact| Target::new(&*contact.host, contact.grpc_port, self.from.clone()));
        for target in members.map(|member| self.target_for(member)).chain(moved) {
            if !targets.contains(&target) {
                targets.push(target);
            }
        }
        targets
    }

    /// The gRPC target for a member's recorded address.
    pub(crate) fn target_for(&self, member: &MemberRecord) -> Target {
        Target::of(&member.member(), &self.from)
    }
}

/// The empty view of a node that has not joined a cluster yet.
pub(crate) fn empty_view() -> View {
    let empty = State::unknown(ClusterId::default()).view();
    empty.expect("a topology without members is a view")
}

/// Maximum interval between retries; jitter shortens it by up to half.
const RETRY_INTERVAL: Duration = Duration::from_millis(400);

/// Sleeps for a jittered retry interval.
async fn pause() {
    tokio::time::sleep(jittered(RETRY_INTERVAL)).await;
}

/// Converts an error to a displayable reason.
fn to_reason(error: impl std::fmt::Display) -> Reason {
    error.to_string()
}
