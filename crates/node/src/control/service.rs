//! The `Control` gRPC service, used by other nodes, frontends and operators.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tonic::{Extensions, Request, Response, Status, Streaming};

use super::audit::actor_name;
use super::watchers::{self, Topologies, Watchers};
use super::{grant, operator};
use crate::ControlState;
use crate::diagnostics::inspect::Inspector;
use crate::member::proposals::{REQUEST_TIMEOUT, members, redirect};
use crate::member::superseded::encode_promises;
use crate::member::{ActiveMember, LeaveHandle, MemberContext, Proposer};
use gcache_core::membership::admitting::{is_meant, member_of};
use gcache_core::membership::bootstrap::is_past_bootstrap;
use gcache_core::membership::obstacle::{Kind, Obstacle};
use gcache_core::membership::origin_gate;
use gcache_core::membership::readiness::{Membership, Verdict, checks};
use gcache_core::topology::commands::Command;
use gcache_core::topology::model::member::MemberStatus;
use gcache_rpc::control::bootstrap::{write_admin_port, write_report};
use gcache_rpc::control::departures::{FollowerList, StopNotice};
use gcache_rpc::control::probe::Probe;
use gcache_rpc::control::{contacts, from_wire, list_followers, load, process, to_wire};
use gcache_rpc::control_proto::commit_reply::Outcome as CommitOutcome;
use gcache_rpc::control_proto::control_server::Control;
use gcache_rpc::control_proto::enter_reply::Outcome as Reply;
use gcache_rpc::control_proto::remove_reply::Outcome as Removal;
use gcache_rpc::control_proto::{
    CheckGroupsReply, CheckGroupsRequest, CommitReply, CommitRequest, EnterReply, EnterRequest,
    FollowersReply, FollowersRequest, Process, ReachReply, ReachRequest, RemoveReply,
    RemoveRequest, RenewReply, RenewRequest, SettleReply, SettleRequest, StatusReply,
    StatusRequest, TransferReply, TransferRequest, WatchRequest,
};
use gcache_rpc::server::connection_limit::{Purpose, Ticket};
use gcache_runtime::admin::Readiness;
use gcache_runtime::config::is_loopback_host;
use gcache_runtime::net::{AllowedRoles, speaks_for};
use gcache_runtime::security::Peer;
use gcache_runtime::task::join_all;
use gcache_types::ids::{ClusterId, Epoch, NodeId};

/// Maximum members queried for their topology watchers.
const MAX_QUERIED_MEMBERS: usize = 64;

/// Timeout for querying one member's watchers.
const LIST_WATCHERS_TIMEOUT: Duration = Duration::from_secs(1);

/// The gRPC service of one node's control plane. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Service {
    shared: Arc<MemberContext>,
    inspector: Inspector,
    /// The topology watchers connected to this node.
    watchers: Arc<Watchers>,
}

impl Service {
    pub(super) fn new(shared: Arc<MemberContext>, inspector: Inspector) -> Self {
        Self {
            shared,
            inspector,
            watchers: Arc::default(),
        }
    }

    /// Returns the state that the data plane needs: this node's ID, its applied topology and its lease.
    pub(crate) fn control_state(&self) -> ControlState {
        ControlState {
            me: self.shared.me.clone(),
            view: self.shared.views.subscribe(),
            node_lease: self.shared.renewer.node_lease(),
            renewer: Some(Arc::clone(&self.shared.renewer)),
            from: self.shared.from.clone(),
            gate: self.shared.gate.clone(),
        }
    }

    /// The handle through which the node's tasks commit commands.
    pub(crate) fn proposer(&self) -> Proposer {
        Proposer::new(Arc::clone(&self.shared))
    }

    /// The handle that triggers a graceful leave.
    pub(crate) fn leaver(&self) -> LeaveHandle {
        LeaveHandle::new(Some(Arc::clone(&self.shared)))
    }

    /// Subscribes to whether the node's use of the origin allows it to own partitions.
    pub(crate) fn origin_gate(&self) -> watch::Receiver<origin_gate::Verdict> {
        self.shared.origin_gate.subscribe()
    }

    /// Subscribes to whether the node has reached the `up` status.
    pub(crate) fn has_been_up(&self) -> watch::Receiver<bool> {
        self.shared.has_been_up.subscribe()
    }

    /// Lists the members, then their watchers, then recently lost watchers. A process may appear more than once.
    /// Watchers of a member that does not respond in time are omitted. Empty without cluster state. Cancel-safe.
    pub(crate) async fn processes(&self) -> Vec<Process> {
        let Some(active_member) = self.shared.active_member() else {
            return Vec::new();
        };
        let state = active_member.raft.state().borrow().clone();
        let queries = state
            .members()
            .filter(|member| member.status != MemberStatus::Down);
        let queries = queries.take(MAX_QUERIED_MEMBERS).map(async |member| {
            if member.id == active_member.ident.node {
                return self.watchers.list();
            }
            let target = self.shared.target_for(member);
            let followers = list_followers(&target, LIST_WATCHERS_TIMEOUT).await;
            followers.unwrap_or_default()
        });
        let all = FollowerList::merge(join_all(queries).await);
        let members = state.members().map(process);
        members.chain(all.followers).chain(all.lost).collect()
    }

    /// The host to list for a watcher that advertises none and connects from `source`.
    fn watcher_host(&self, source: IpAddr) -> String {
        // A dual-stack listener reports IPv4 peers as IPv4-mapped addresses.
        let source = source.to_canonical();
        let local_host = &*self.shared.joiner.host;
        // The watcher runs on this node's machine, and other machines cannot use its loopback address.
        if source.is_loopback() && !is_loopback_host(local_host) {
            local_host.to_owned()
        } else {
            source.to_string()
        }
    }

    fn status(&self) -> StatusReply {
        let shared = &self.shared;
        let mut reply = StatusReply {
            name: shared.joiner.name.to_string(),
            raft_port: shared.joiner.raft_port.into(),
            ended: shared.ended.lock().clone().unwrap_or_default(),
            tls: shared.from.security.mode().into(),
            command_version: shared.joiner.version,
            ..StatusReply::default()
        };
        if let Some(root) = shared.root.get() {
            reply.root = to_wire(root.id());
        }
        if let Some(active_member) = shared.active_member() {
            let status = active_member.raft.standing().borrow().clone();
            let state = active_member.raft.state().borrow().clone();
            reply.cluster = to_wire(active_member.ident.cluster.0);
            reply.node = active_member.ident.node.0;
            reply.incarnation = active_member.ident.incarnation.0;
            reply.term = status.role.term;
            reply.leader = status.role.leader.unwrap_or_default().0;
            reply.commit = status.commit;
            reply.applied = status.applied;
            reply.epoch = state.epoch().0;
            reply.members = members(&state);
            reply.promised = encode_promises(&status);
        }
        reply
    }

    fn active_member(&self) -> Result<Arc<ActiveMember>, Status> {
        let active_member = self.shared.active_member();
        active_member.ok_or_else(|| Status::unavailable("this node has not joined a cluster yet"))
    }

    async fn enter(
        &self,
        request: EnterRequest,
        connection: &Extensions,
    ) -> Result<Result<Reply, Obstacle>, Status> {
        let Some(active_member) = self.shared.active_member() else {
            return Ok(Ok(Reply::Redirect(redirect(None))));
        };
        let expected = from_wire(&request.cluster).map(ClusterId);
        if expected.is_none() && !request.cluster.is_empty() {
            return Err(Status::invalid_argument("a cluster id must be 16 bytes"));
        }
        if let Err(reason) = is_meant(active_member.ident.cluster, expected) {
            return Ok(Err(Obstacle::new(Kind::OtherCluster, reason)));
        }
        let mut command = Command::decode(&request.command)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let sender = match &command {
            Command::Identity(command) => command.sender(),
            Command::UpdateFingerprint(update) => Some(update.header.node),
            Command::LearnStatements(command) => Some(command.header.node),
            Command::ReviseStatements(command) => Some(command.header.node),
            Command::StartStatements(command) => command.start.proposer(),
            _ => None,
        };
        if let Some(sender) = sender {
            active_member.check_name(sender, connection)?;
            return Ok(active_member.commit_report(&command, sender).await);
        }
        if let Some(node) = command.joiner_mut() {
            let name = request.cluster_name;
            node.cluster_name = (!name.is_empty()).then(|| name.into());
            node.votes_last = request.votes_last;
        }
        let Some(member_id) = member_of(&command) else {
            return Err(Status::invalid_argument(
                "the command must be a join, resume or leave",
            ));
        };
        if let Some(joiner) = command.joiner_mut() {
            check_name(Some(&*joiner.name), connection)?;
            let state = Arc::clone(&active_member.raft.state().borrow());
            if let Err(obstacle) = self.shared.check_peer_version(&state, joiner) {
                return Ok(Err(obstacle));
            }
        } else {
            active_member.check_name(member_id, connection)?;
        }
        Ok(active_member.admit(&command, member_id).await)
    }

    /// Adds the checks of the node's membership to its readiness.
    pub(crate) fn report(&self, readiness: &mut Readiness) {
        let stage = *self.shared.stage.borrow();
        let is_isolated = self.shared.renewer.is_isolated();
        // A discovery failure does not prevent serving, so it is only a warning.
        match self.shared.discovery.heard() {
            None => {}
            Some(Ok(summary)) => readiness.check("seeds", Ok(Some(summary))),
            Some(Err(reason)) => readiness.warn("seeds", reason),
        }
        if let Some(problem) = self.shared.own_address.problem() {
            readiness.warn("address", problem);
        }
        if let Some(split) = self.shared.split() {
            readiness.warn("split", split.to_string());
        }
        if let Some(risk) = self.shared.bootstrap_risk() {
            readiness.warn("bootstrap", risk);
        }
        let is_member = self.shared.active_member().is_some();
        match &*self.shared.origin_gate.borrow() {
            origin_gate::Verdict::Closed(reason) => {
                readiness.check("database", Err(reason.clone()))
            }
            origin_gate::Verdict::Pending if is_member => {
                readiness.check("database", Err("waiting for the first login".into()));
            }
            origin_gate::Verdict::Pending | origin_gate::Verdict::Open => {}
        }
        for (name, verdict) in checks(self.membership(), stage, is_isolated) {
            match verdict {
                Verdict::Well(note) => readiness.check(name, Ok(note)),
                Verdict::Wrong(reason) => readiness.warn(name, reason),
                Verdict::Unready(reason) => readiness.check(name, Err(reason)),
            }
        }
    }

    fn membership(&self) -> Membership {
        let has_been_up = *self.shared.has_been_up.borrow();
        let ended = self.shared.ended.lock().clone();
        if let Some(reason) = ended {
            return Membership::Ended {
                why: reason,
                has_been_up,
            };
        }
        let obstacle = self.shared.obstacles.latest();
        let Some(active_member) = self.shared.active_member() else {
            return Membership::None(obstacle);
        };
        let role = active_member.raft.standing().borrow().role;
        Membership::Member {
            node: active_member.ident.node,
            cluster: active_member.ident.cluster,
            term: role.term,
            leader: role.leader,
            has_been_up,
            obstacle,
        }
    }
}

/// Rejects a caller that claims to be member `name` but is authenticated as another process.
fn check_name(name: Option<&str>, connection: &Extensions) -> Result<(), Status> {
    match name {
        Some(name) if !speaks_for(connection, name) => Err(Status::permission_denied(format!(
            "the caller claims to be {name}, but its certificate belongs to another process"
        ))),
        _ => Ok(()),
    }
}

impl ActiveMember {
    fn check_name(&self, member: NodeId, connection: &Extensions) -> Result<(), Status> {
        let state = self.raft.state().borrow().clone();
        check_name(state.member(member).map(|member| &*member.name), connection)
    }
}

/// Each method accepts only callers from this node's cluster. `status` and `enter` also accept callers that send no
/// cluster name, so that the leader can reject an older release with a specific error.
#[tonic::async_trait]
impl Control for Service {
    type WatchStream = Topologies;

    async fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Result<Response<Topologies>, Status> {
        self.shared.gate.admit(&request, AllowedRoles::All)?;
        let from = request.extensions().get::<Peer>();
        let from = from.and_then(|peer| peer.address);
        let ticket = Ticket::from_request(&request);
        let notice = StopNotice::read(request.metadata());
        let probe = Probe::read(request.metadata());
        if probe == Some(Probe::Login) {
            AllowedRoles::Operators.check(request.extensions())?;
        }
        let mut requests = request.into_inner();
        let first = tokio::time::timeout(REQUEST_TIMEOUT, requests.message()).await;
        let first = first
            .map_err(|_| Status::deadline_exceeded("timed out waiting for the watch request"))??;
        let mut first = first
            .ok_or_else(|| Status::invalid_argument("the stream ended without a watch request"))?;
        if first.follower.is_some() {
            ticket.admit(Purpose::Watch)?;
        }
        if let (Some(process), Some(from)) = (&mut first.follower, from)
            && process.host.is_empty()
        {
            process.host = self.watcher_host(from.ip());
        }
        if let Some(probe) = probe {
            return Ok(Response::new(
                watchers::probe_response(&self.shared, probe).await,
            ));
        }
        if notice == Some(StopNotice::Stopping) {
            if let Some(process) = first.follower {
                self.watchers.record_stop(process);
            }
            let empty: Topologies = Box::pin(futures_util::stream::empty());
            return Ok(Response::new(empty));
        }
        let active_member = self.active_member()?;
        if first.linearizable
            && let Some(redirect) = active_member.confirm().await?
        {
            return Ok(Response::new(watchers::redirect_response(redirect)));
        }
        Ok(Response::new(watchers::topologies(
            &self.watchers,
            &self.shared,
            &active_member,
            first,
            requests,
            notice == Some(StopNotice::Promised),
        )))
    }

    async fn reach(&self, request: Request<ReachRequest>) -> Result<Response<ReachReply>, Status> {
        self.shared.gate.admit(&request, AllowedRoles::All)?;
        let epoch = Epoch(request.into_inner().epoch);
        Ok(Response::new(self.watchers.reach(epoch).await))
    }

    async fn followers(
        &self,
        request: Request<FollowersRequest>,
    ) -> Result<Response<FollowersReply>, Status> {
        self.shared.gate.admit(&request, AllowedRoles::All)?;
        Ok(self.watchers.list().into_response(request.metadata()))
    }

    async fn renew(&self, request: Request<RenewRequest>) -> Result<Response<RenewReply>, Status> {
        self.shared.gate.admit(&request, AllowedRoles::Nodes)?;
        let (headers, connection, request) = request.into_parts();
        let active_member = self.active_member()?;
        active_member.check_name(NodeId(request.node), &connection)?;
        if from_wire(&request.cluster) != Some(active_member.ident.cluster.0) {
            let cluster = active_member.ident.cluster;
            return Err(Status::failed_precondition(format!(
                "this node belongs to cluster {cluster}"
            )));
        }
        Ok(Response::new(
            grant::renew(&active_member, request, load::read(&headers)).await,
        ))
    }

    async fn settle(
        &self,
        request: Request<SettleRequest>,
    ) -> Result<Response<SettleReply>, Status> {
        self.shared.gate.admit(&request, AllowedRoles::All)?;
        let epoch = Epoch(request.into_inner().epoch);
        Ok(Response::new(
            grant::settle(&*self.active_member()?, epoch).await,
        ))
    }

    async fn transfer(
        &self,
        request: Request<TransferRequest>,
    ) -> Result<Response<TransferReply>, Status> {
        self.shared.gate.admit(&request, AllowedRoles::Operators)?;
        let to = NodeId(request.into_inner().node);
        let reply = match self.shared.active_member() {
            Some(active_member) => operator::transfer(&active_member, to).await,
            None => TransferReply {
                redirect: Some(redirect(None)),
                ..TransferReply::default()
            },
        };
        Ok(Response::new(reply))
    }

    async fn commit(
        &self,
        request: Request<CommitRequest>,
    ) -> Result<Response<CommitReply>, Status> {
        self.shared.gate.admit(&request, AllowedRoles::Operators)?;
        let actor = actor_name(request.extensions());
        let command = Command::decode(&request.into_inner().command)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        if !operator::is_for_operators(&command) {
            return Err(Status::invalid_argument("not an operator command"));
        }
        // Redirect instead of failing: after an error, the client could not know whether the command was proposed.
        let outcome = match self.shared.active_member() {
            Some(active_member) => operator::commit(&active_member, &command, &actor).await,
            None => CommitOutcome::Redirect(redirect(None)),
        };
        Ok(Response::new(CommitReply {
            outcome: Some(outcome),
        }))
    }

    async fn status(
        &self,
        request: Request<StatusRequest>,
    ) -> Result<Response<StatusReply>, Status> {
        self.shared.gate.check_if_named(request.metadata())?;
        let mut response = Response::new(self.status());
        contacts::advertise(response.metadata_mut(), &self.shared.joiner.host);
        write_admin_port(self.shared.joiner.admin_port, response.metadata_mut());
        if let Some(contact) = contacts::read(request.metadata()).pop() {
            self.shared.gate.admit(&request, AllowedRoles::Nodes)?;
            check_name(Some(&contact.name), request.extensions())?;
            contacts::write(
                &self.shared.record_contact(contact),
                response.metadata_mut(),
            );
        }
        let is_bootstrapped = |active_member: Arc<ActiveMember>| {
            is_past_bootstrap(&active_member.raft.state().borrow())
        };
        // The bootstrap report may be omitted only if the response has a cluster ID.
        if let Some(bootstrap) = &self.shared.bootstrap
            && (response.get_ref().cluster.is_empty()
                || !self.shared.active_member().is_some_and(is_bootstrapped))
        {
            write_report(&bootstrap.report(), response.metadata_mut());
        }
        Ok(response)
    }

    async fn enter(&self, request: Request<EnterRequest>) -> Result<Response<EnterReply>, Status> {
        self.shared.gate.check_if_named(request.metadata())?;
        AllowedRoles::Nodes.check(request.extensions())?;
        let (_, connection, request) = request.into_parts();
        Ok(Response::new(
            match self.enter(request, &connection).await? {
                Ok(outcome) => EnterReply {
                    outcome: Some(outcome),
                    kind: String::new(),
                },
                Err(obstacle) => EnterReply {
                    outcome: Some(Reply::Refused(obstacle.why)),
                    kind: obstacle.kind.label().to_owned(),
                },
            },
        ))
    }

    async fn check_groups(
        &self,
        request: Request<CheckGroupsRequest>,
    ) -> Result<Response<CheckGroupsReply>, Status> {
        self.shared.gate.admit(&request, AllowedRoles::Operators)?;
        let reply = self.inspector.check(&request.get_ref().command).await?;
        Ok(Response::new(reply))
    }

    async fn remove(
        &self,
        request: Request<RemoveRequest>,
    ) -> Result<Response<RemoveReply>, Status> {
        self.shared.gate.admit(&request, AllowedRoles::Operators)?;
        let actor = actor_name(request.extensions());
        let id = NodeId(request.into_inner().node);
        let outcome = match self.shared.active_member() {
            Some(active_member) => operator::remove(&active_member, id, &actor).await,
            None => Removal::Redirect(redirect(None)),
        };
        Ok(Response::new(RemoveReply {
            outcome: Some(outcome),
        }))
    }
}
