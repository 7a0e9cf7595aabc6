//! Queries the nodes' control service directly, which avoids starting a process for each poll. Each function makes one
//! attempt; callers that wait repeat it.

use std::net::Ipv4Addr;
use std::time::Duration;

use futures_util::future::select_ok;
use gcache_core::topology::model::member::MemberStatus;
use gcache_core::topology::state::State;
use gcache_rpc::control;
use gcache_rpc::control_proto::{StatusReply, WatchRequest};
use gcache_rpc::pipeline::Target;
use gcache_runtime::config::{Layers, load_layers};
use gcache_runtime::net::Caller;
use gcache_runtime::security::{Identity, Role, Security};
use gcache_types::ids::NodeId;

use super::address::GRPC;
use super::cluster::RPC_TIMEOUT;
use super::processes::Processes;

impl Processes {
    /// The gRPC service of a node.
    pub(crate) fn target(&self, node: usize) -> Target {
        Target {
            host: self.hosts[node].to_string(),
            port: GRPC,
            from: self.caller(),
        }
    }

    fn caller(&self) -> Caller {
        let mut caller = Caller::from(Ipv4Addr::UNSPECIFIED);
        if let Some(bundle) = self.bundle {
            let bundle = self.folder().join(bundle);
            let layers = Layers {
                sets: vec![format!("tls.bundle={}", bundle.display())],
                ..Layers::default()
            };
            let tls = load_layers(&layers)
                .expect("the setting is valid")
                .config
                .tls;
            let identity = Identity::new(caller.cluster.as_str(), Role::Operator, "test");
            let security = Security::from_config(&tls, identity, caller.address);
            caller.security = security.expect("the operator's bundle is valid");
        }
        caller
    }

    /// A node's own status.
    pub(crate) async fn status(&self, node: usize) -> Result<StatusReply, String> {
        let answer = control::status(&self.target(node), RPC_TIMEOUT).await;
        answer.map_err(|error| error.to_string())
    }

    /// The state that a node has applied locally. It may be stale, and needs no leader.
    pub(crate) async fn applied(&self, node: usize, patience: Duration) -> Result<State, String> {
        let shown = control::shown(&self.target(node), patience).await;
        shown.map_err(|error| error.to_string())
    }

    /// The leader's state, confirmed by a quorum, so it includes every acknowledged change. Unresponsive nodes add no
    /// delay if the leader responds.
    pub(crate) async fn agreed(&self, patience: Duration) -> Result<State, String> {
        let running = self.running();
        if running.is_empty() {
            return Err("no node is running".into());
        }
        let targets = running.into_iter().map(|node| self.target(node));
        let asked = targets.map(|target| Box::pin(agreed(target, patience)));
        select_ok(asked).await.map(|(state, _)| state)
    }
}

/// The state of the node at `target`, if it is the leader.
async fn agreed(target: Target, patience: Duration) -> Result<State, String> {
    let request = WatchRequest {
        epoch: 0,
        linearizable: true,
        ..WatchRequest::default()
    };
    let opened = control::watch(&target, request, patience).await;
    let mut topologies = opened.map_err(|error| error.to_string())?;
    let first = tokio::time::timeout(patience, topologies.message()).await;
    let first = first.map_err(|error| error.to_string())?;
    let first = first.map_err(|status| status.message().to_owned())?;
    let first = first.ok_or("the server closed the stream")?;
    if first.redirect.is_some() {
        return Err(format!("{target} is not the leader"));
    }
    State::decode(&first.state).map_err(|error| error.to_string())
}

/// Checks that exactly these nodes own the partitions, in equal shares, and that no partition is moving.
pub(crate) fn is_shared_out(state: &State, names: &[String]) -> Result<(), String> {
    let is_up = |id: NodeId| {
        let record = state.member(id);
        record.is_some_and(|record| {
            record.status == MemberStatus::Up && names.iter().any(|name| *name == *record.name)
        })
    };
    let members = state.members().map(|record| record.id);
    let members: Vec<_> = members.filter(|id| is_up(*id)).collect();
    if members.len() != names.len() {
        return Err(format!("{} of {} nodes are up", members.len(), names.len()));
    }
    let fair = state.table().iter().len() / members.len();
    for id in &members {
        let owned = state.table().owned_by(*id);
        if owned != fair && owned != fair + 1 {
            return Err(format!(
                "node {id} owns {owned} partitions, its share is {fair}"
            ));
        }
    }
    for (partition, assignment) in state.table().iter() {
        if !assignment.owner.is_some_and(is_up) || assignment.move_to.is_some() {
            return Err(format!("partition {} has not settled", partition.0));
        }
    }
    Ok(())
}
