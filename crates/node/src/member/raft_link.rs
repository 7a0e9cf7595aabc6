//! Connects the Raft thread to its transport: passes outgoing messages, delivery reports and peer addresses.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::MemberContext;
use gcache_core::membership::readiness::is_up;
use gcache_core::topology::model::member::MemberRecord;
use gcache_core::topology::state::State;
use gcache_core::topology::state::versions::MIN_CLUSTER_VERSION;
use gcache_raft::envelope::{Envelope, Lane, Sender};
use gcache_raft::filter::MessageRefusal;
use gcache_raft::log::Ident;
use gcache_raft::thread::{Handle, Inbox, MessageSink};
use gcache_raft::transport::address_book::{Address, AddressEntry};
use gcache_raft::transport::{self, Refusal, Report, Transport};
use gcache_runtime::shutdown::Shutdown;
use gcache_types::ids::{Epoch, NodeId};

/// Retry interval for reporting a finished snapshot transfer when the inbox is full.
const REPORT_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Passes the driver's messages to the transport, once it has started.
pub(super) struct RaftLink {
    transport: Arc<OnceLock<Transport>>,
}

impl RaftLink {
    pub(super) fn new(transport: Arc<OnceLock<Transport>>) -> Self {
        Self { transport }
    }
}

impl MessageSink for RaftLink {
    fn send(&mut self, lane: Lane, envelope: Envelope) {
        // The transport starts before the first tick, so there is nothing to send until then.
        if let Some(transport) = self.transport.get() {
            transport.send(lane, envelope);
        }
    }

    fn refuse(&mut self, sender: Sender, refusal: MessageRefusal) {
        let refusal = match refusal {
            MessageRefusal::Cluster => Refusal::WrongCluster,
            MessageRefusal::Addressee => Refusal::NotAddressee,
            MessageRefusal::Tombstoned => Refusal::Removed,
            MessageRefusal::Incarnation => Refusal::StaleIncarnation,
            MessageRefusal::Size | MessageRefusal::Malformed | MessageRefusal::Kind => {
                Refusal::Unacceptable
            }
        };
        if let Some(transport) = self.transport.get() {
            transport.refuse(sender, refusal);
        }
    }
}

/// Passes the transport's reports to the driver.
pub(super) fn reporter(inbox: Inbox) -> transport::Reporter {
    let runtime = tokio::runtime::Handle::current();
    Arc::new(move |report| match report {
        Report::Unreachable(peer) => inbox.unreachable(peer),
        Report::SnapshotSent { to, is_delivered } => {
            if inbox.snapshot_sent(to, is_delivered) {
                return;
            }
            // Raft sends that peer nothing until it gets this report, so it must arrive.
            let inbox = inbox.clone();
            runtime.spawn(async move {
                while !inbox.snapshot_sent(to, is_delivered) {
                    tokio::time::sleep(REPORT_RETRY_INTERVAL).await;
                }
            });
        }
        // Expected until the leader removes a member whose node has rejoined with an empty disk.
        Report::Refused {
            by,
            refusal: Refusal::NotAddressee,
        } => tracing::debug!(peer = %by, "another member now has the peer's address"),
        Report::Refused { by, refusal } => {
            tracing::warn!(peer = %by, refusal = refusal.name(), "peer rejects this node's raft messages");
        }
    })
}

/// Publishes a view for each new epoch and records when the node becomes `up`, until shutdown.
pub(super) async fn publish_views(
    raft: Handle,
    ident: Ident,
    shared: Arc<MemberContext>,
    shutdown: Shutdown,
) {
    let mut states = raft.state();
    drop(raft);
    let mut published = Epoch(0);
    loop {
        let state = states.borrow_and_update().clone();
        // While earlier near-cache leases run, this node cannot get a lease. It stays unready, so frontends use the
        // standbys.
        let is_delayed = !shared.renewer.earlier_leases_remaining().is_zero();
        shared.paused.set(f64::from(u8::from(state.is_paused())));
        if let Some(timelines) = &shared.timelines {
            // Update the timelines before the view, so that no load of a reset group uses a connection to the previous
            // database.
            timelines.learn(&state);
            // A state that includes this incarnation includes everything committed before the restart.
            let member = state.member(ident.node);
            let is_current = member.is_some_and(|member| member.incarnation >= ident.incarnation);
            if !is_delayed && is_current && !timelines.is_released() {
                timelines.expect_lease();
                timelines.release();
            }
        }
        // The data plane has no code for older versions. Finalizing need not increment the epoch.
        let can_serve = state.version() >= MIN_CLUSTER_VERSION;
        if can_serve
            && !is_delayed
            && is_up(&state, ident.node, ident.incarnation)
            && !shared.has_been_up.send_replace(true)
        {
            if !shared.is_gated() {
                shared.obstacles.clear();
            }
            tracing::info!("this node is up in the cluster");
        }
        if !can_serve && !is_delayed {
            // There is no view to apply. Without a lease, the member would stay down, and could not replace a lost voter.
            let since = state.table().latest_since(ident.node);
            shared.renewer.record_applied(state.epoch(), since);
        }
        if can_serve && state.epoch() > published {
            match state.view() {
                Ok(view) => {
                    published = state.epoch();
                    shared.views.send_replace(Arc::new(view));
                }
                Err(error) => tracing::error!(%error, "failed to build a view of the topology"),
            }
        }
        tokio::select! {
            changed = states.changed() => if changed.is_err() {
                // The Raft thread has exited, so there are no further updates.
                return shutdown.begun().await;
            },
            () = shared.renewer.wait_for_earlier_leases(), if is_delayed => {}
            () = shutdown.begun() => return,
        }
    }
}

/// Updates the transport's peer addresses from the replicated state, until shutdown.
pub(super) async fn watch_addresses(raft: Handle, transport: Transport, shutdown: Shutdown) {
    let mut states = raft.state();
    drop(raft);
    loop {
        let state = states.borrow_and_update().clone();
        transport.set_addresses(listings(&state));
        transport.set_names(names(&state));
        tokio::select! {
            changed = states.changed() => if changed.is_err() {
                // The Raft thread has exited, so there are no further updates.
                return shutdown.begun().await;
            },
            () = shutdown.begun() => return,
        }
    }
}

pub(super) fn names(state: &State) -> impl Iterator<Item = (NodeId, Arc<str>)> {
    let members = state.members();
    members.map(|member| (member.id, Arc::from(&*member.name)))
}

pub(super) fn listings(state: &State) -> Vec<AddressEntry> {
    let listing = |member: &MemberRecord| AddressEntry {
        node: member.id,
        incarnation: member.incarnation,
        address: Address {
            host: member.host.to_string(),
            port: member.raft_port,
        },
    };
    state.members().map(listing).collect()
}
