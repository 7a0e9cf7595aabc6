//! Queries the status of the seeds, and exchanges addresses with them as [`gcache_core::membership::contacts`] describes.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::{ActiveMember, MemberContext};
use gcache_core::membership::contacts::{Contact, Reporter};
use gcache_core::membership::founding::Candidate;
use gcache_core::membership::obstacle::Obstacle;
use gcache_core::membership::seed_status::{KnownLeader, SeedStatus};
use gcache_raft::latch::Root;
use gcache_raft::transport::Transport;
use gcache_raft::transport::address_book::{Address, AddressEntry};
use gcache_rpc::control::contacts::{Exchange, exchange};
use gcache_rpc::control::from_wire;
use gcache_rpc::control_proto::Member;
use gcache_runtime::net::jittered;
use gcache_runtime::task::join_all;
use gcache_types::ids::{ClusterId, Incarnation, NodeId};

/// Maximum interval between two rounds of reports; jitter shortens it by up to half.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout for one seed. It is short because most seeds are down while a cluster starts.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Queries all other seeds, omitting those that do not respond. Also returns an obstacle if a seed rejects this node's
/// cluster name. A member passes its `own` contact, and records those that the seeds know. Cancel-safe.
pub(super) async fn query_seeds(
    shared: &MemberContext,
    own: Option<&Contact>,
) -> (Vec<SeedStatus>, Option<Obstacle>) {
    let queries = shared.other_seeds().into_iter().map(|target| async move {
        let Exchange {
            status,
            host,
            contacts,
        } = match exchange(&target, own, STATUS_TIMEOUT).await {
            Ok(response) => response,
            Err(error) => {
                tracing::debug!(%error, "failed to query seed");
                return Err(error.is_other_name.then(|| Obstacle::of_other_name(error)));
            }
        };
        let cluster = from_wire(&status.cluster).map(ClusterId);
        // The seed's state may be newer than this member's.
        let members = status.members.iter().filter(|_| own.is_some());
        let members = members.filter_map(|member| to_contact(cluster?, member));
        for contact in members.chain(contacts) {
            shared.contacts.lock().record(contact, None);
        }
        Ok(SeedStatus {
            name: status.name,
            root: from_wire(&status.root),
            cluster,
            node: NodeId(status.node),
            incarnation: Incarnation(status.incarnation),
            host,
            raft_port: u16::try_from(status.raft_port).unwrap_or_default(),
        })
    });
    let results = join_all(queries).await;
    let (mut seeds, mut name_mismatch) = (Vec::new(), None);
    for result in results {
        match result {
            Ok(seed) => seeds.push(seed),
            Err(obstacle) => name_mismatch = name_mismatch.or(obstacle),
        }
    }
    (seeds, name_mismatch)
}

fn to_contact(cluster: ClusterId, member: &Member) -> Option<Contact> {
    Some(Contact {
        cluster,
        node: NodeId(member.id),
        incarnation: Incarnation(member.incarnation),
        name: member.name.clone(),
        host: member.host.clone(),
        grpc_port: member.grpc_port.try_into().ok()?,
        raft_port: member.raft_port.try_into().ok()?,
    })
}

impl MemberContext {
    /// Records a member's report, and returns the contacts to pass on to it.
    pub(crate) fn record_contact(&self, contact: Contact) -> Vec<Contact> {
        let state = self
            .active_member()
            .map(|it| Arc::clone(&it.raft.state().borrow()));
        let (cluster, mut contacts) = (contact.cluster, self.contacts.lock());
        contacts.record(contact, Some(self.clock.now()));
        contacts.newer_than(cluster, state.as_deref())
    }

    /// A member of a running cluster that has this node as a seed.
    pub(super) fn running_member(&self) -> Option<Contact> {
        self.contacts
            .lock()
            .running_member(self.clock.now())
            .cloned()
    }
}

/// Describes this node as a bootstrap candidate, based on the current discovery results.
pub(super) fn candidate<'a>(shared: &'a MemberContext, root: &Root) -> Candidate<'a> {
    let discovery = &shared.discovery;
    let (endpoints, unresolved) = (discovery.places(), discovery.unresolved());
    Candidate {
        name: &shared.joiner.name,
        root: root.id(),
        is_founder: shared.is_founder,
        is_seed: endpoints
            .iter()
            .any(|endpoint| shared.is_local_address(endpoint)),
        places: endpoints.len(),
        unresolved: unresolved.iter().map(ToString::to_string).collect(),
        is_fixed: discovery.is_fixed(),
    }
}

/// Exchanges addresses with the seeds whenever that is due. Never returns.
pub(super) async fn report_to_seeds(
    shared: &MemberContext,
    active_member: &ActiveMember,
    transport: &Transport,
) {
    for round in 0..=u64::MAX {
        sleep(jittered(REPORT_INTERVAL)).await;
        let seeds = shared.discovery.places();
        let reporter = Reporter {
            node: active_member.ident.node,
            has_leader: active_member.leadership() != KnownLeader::Nobody,
            is_seed: seeds.iter().any(|seed| shared.is_local_address(seed)),
            seeds: seeds.len(),
        };
        let state = Arc::clone(&active_member.raft.state().borrow());
        if reporter.is_due(&state, round) {
            discover_peers(shared, active_member, transport).await;
        }
    }
}

/// Exchanges addresses with the seeds, and passes those of peers to the transport. Cancel-safe.
pub(super) async fn discover_peers(
    shared: &MemberContext,
    active_member: &ActiveMember,
    transport: &Transport,
) {
    let (ident, joiner) = (&active_member.ident, &shared.joiner);
    let own = Contact {
        cluster: ident.cluster,
        node: ident.node,
        incarnation: ident.incarnation,
        name: joiner.name.to_string(),
        host: joiner.host.to_string(),
        grpc_port: joiner.grpc_port,
        raft_port: joiner.raft_port,
    };
    let (seeds, _) = query_seeds(shared, Some(&own)).await;
    let seeds = seeds
        .into_iter()
        .filter(|seed| seed.is_peer_of(ident.cluster, ident.node));
    let seeds = seeds.map(|it| (it.node, it.incarnation, it.host, it.raft_port));
    let state = Arc::clone(&active_member.raft.state().borrow());
    let moved = shared
        .contacts
        .lock()
        .newer_than(ident.cluster, Some(&state));
    // A member without a state can store few addresses, and needs only the one that the leader announces.
    let moved = moved
        .into_iter()
        .filter(|it| state.member(it.node).is_some());
    let moved = moved.map(|it| (it.node, it.incarnation, it.host, it.raft_port));
    for (node, incarnation, host, port) in seeds.chain(moved) {
        transport.learn_address(AddressEntry {
            node,
            incarnation,
            address: Address { host, port },
        });
    }
}
