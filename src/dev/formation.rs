//! Cluster formation: the conditions that `gcache dev` waits for before it reports ready.
//!
//! It polls the nodes and commits groups through the same gRPC calls as operator commands. The caller must apply a
//! deadline to every wait.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use tokio::time::sleep;

use gcache_core::topology::commands::{Command, SetGroups};
use gcache_core::topology::model::group::GroupDefinition;
use gcache_core::topology::model::member::MemberStatus;
use gcache_core::topology::state::State;
use gcache_rpc::control::{commit, reach, settle, status, watch};
use gcache_rpc::control_proto::WatchRequest;
use gcache_rpc::control_proto::commit_reply::Outcome;
use gcache_rpc::pipeline::Target;
use gcache_runtime::admin::Probe;
use gcache_runtime::task::join_all;
use gcache_types::ids::Epoch;

/// The timeout of a request to a node in this process.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The polling interval.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The required number of voters, if there are enough members.
const VOTERS: usize = 3;

/// The note recorded with the group revision.
const NOTE: &str = "gcache dev";

/// The nodes of this process while they form a cluster.
pub(super) struct Formation<'a> {
    /// The gRPC addresses, ordered by node number.
    pub(super) nodes: Vec<Target>,
    pub(super) data_dir: &'a Path,
}

/// One node's local state.
struct LocalState {
    state: State,
    is_isolated: bool,
}

impl Formation<'_> {
    /// Waits until the first node has bootstrapped the cluster and is its leader.
    pub(super) async fn wait_for_bootstrap(&self) -> anyhow::Result<()> {
        loop {
            if let Some(first) = self.nodes.first()
                && let Ok(status) = status(first, TIMEOUT).await
            {
                if !status.ended.is_empty() {
                    bail!("node-1: {}", status.ended);
                }
                if status.leader != 0 {
                    return Ok(());
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until all nodes are up at their current addresses, hold a lease and own their share of the partitions.
    pub(super) async fn wait_until_formed(&self) -> anyhow::Result<()> {
        while let Err(not_ready) = self.check_formed().await {
            if let NotReady::Fatal(reason) = not_ready {
                bail!(reason);
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Describes why the cluster is not ready.
    pub(super) async fn not_ready_reason(&self) -> String {
        match self.check_formed().await {
            Ok(_) => "the frontend is not serving yet".to_owned(),
            Err(NotReady::Transient(reason) | NotReady::Fatal(reason)) => reason,
        }
    }

    /// Returns the state if all nodes agree on it and the cluster has formed.
    async fn check_formed(&self) -> Result<State, NotReady> {
        let requests = self.nodes.iter().map(local_state);
        let local = join_all(requests).await;
        let mut states = Vec::new();
        for (number, local) in (1..).zip(local) {
            match local {
                Ok(local) => states.push(local),
                Err(reason) => return Err(self.diagnose(number, &reason).await),
            }
        }
        let newest = states.iter().map(|local| &local.state);
        let newest = newest.max_by_key(|state| state.epoch());
        let newest = newest.ok_or_else(|| NotReady::Transient("there are no nodes".into()))?;
        self.check_members(newest)?;
        for (number, local) in (1..).zip(&states) {
            local
                .state
                .check_minimum_version()
                .map_err(NotReady::Transient)?;
            if local.is_isolated || local.state.epoch() != newest.epoch() {
                return Err(NotReady::Transient(format!(
                    "{} has no lease or has not applied the latest epoch",
                    name(number)
                )));
            }
        }
        check_voters_and_balance(newest, self.nodes.len())?;
        Ok(newest.clone())
    }

    /// Diagnoses a node that returned no state.
    async fn diagnose(&self, number: u16, reason: &str) -> NotReady {
        let node = &self.nodes[usize::from(number - 1)];
        match status(node, TIMEOUT).await {
            Ok(status) if !status.ended.is_empty() => {
                NotReady::Fatal(format!("{}: {}", name(number), status.ended))
            }
            _ => NotReady::Transient(format!(
                "{}: {reason}; {} may be in use by another process",
                name(number),
                self.data_dir.display()
            )),
        }
    }

    /// Checks that every node is up at its current address, and that the cluster has no more nodes than this process.
    fn check_members(&self, state: &State) -> Result<(), NotReady> {
        for (number, node) in (1..).zip(&self.nodes) {
            let name = name(number);
            let member = state.members().find(|member| *member.name == *name);
            let is_current_port = |port| port == node.port;
            match member {
                Some(member) if !is_current_port(member.grpc_port) => {
                    return Err(NotReady::Transient(format!(
                        "{name} has not registered its current address"
                    )));
                }
                Some(member) if member.status == MemberStatus::Up => {}
                Some(member) => {
                    return Err(NotReady::Transient(format!("{name} is {}", member.status)));
                }
                None => return Err(NotReady::Transient(format!("{name} has not joined yet"))),
            }
        }
        let numbers = state
            .members()
            .filter_map(|member| member.name.strip_prefix("node-")?.parse::<usize>().ok());
        match numbers.max() {
            Some(highest) if highest > self.nodes.len() => Err(NotReady::Fatal(format!(
                "the cluster in {} has {highest} nodes: pass --nodes {highest}",
                self.data_dir.display()
            ))),
            _ => Ok(()),
        }
    }

    /// Creates or updates the `desired` groups in one revision. Other groups are kept.
    pub(super) async fn apply(
        &self,
        desired: &[(String, GroupDefinition)],
        at_unix_ms: u64,
    ) -> anyhow::Result<()> {
        loop {
            let Ok(state) = self.check_formed().await else {
                sleep(POLL_INTERVAL).await;
                continue;
            };
            let upserts = missing(&state, desired);
            if upserts.is_empty() {
                return Ok(());
            }
            let command = Command::SetGroups(SetGroups {
                expected: state.revision(),
                upserts,
                removed: Vec::new(),
                at_unix_ms,
                note: NOTE.to_owned(),
            });
            let command = command.encode();
            for node in &self.nodes {
                let Ok(reply) = commit(node, command.clone(), TIMEOUT).await else {
                    continue;
                };
                match reply.outcome {
                    Some(Outcome::Committed(_)) => break,
                    Some(Outcome::Refused(reason)) => {
                        // An earlier attempt may have been committed although its response was lost.
                        let current = self.check_formed().await.ok();
                        if current.is_some_and(|current| current.revision() == state.revision()) {
                            bail!("failed to apply the groups: {reason}");
                        }
                        break;
                    }
                    // Not the leader, or an unknown outcome that the next poll resolves.
                    Some(Outcome::Redirect(_) | Outcome::Unknown(_)) | None => {}
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the latest epoch is settled, and the frontend has applied it and is ready.
    pub(super) async fn wait_until_serving(&self, ready: &Probe) -> anyhow::Result<()> {
        loop {
            if let Ok(state) = self.check_formed().await
                && self.is_settled(state.epoch()).await
                && self.frontend_has_epoch(state.epoch()).await
                && ready().is_ready()
            {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn is_settled(&self, epoch: Epoch) -> bool {
        for node in &self.nodes {
            let reply = settle(node, epoch, TIMEOUT).await;
            if reply.is_ok_and(|reply| reply.redirect.is_none() && reply.is_settled) {
                return true;
            }
        }
        false
    }

    async fn frontend_has_epoch(&self, epoch: Epoch) -> bool {
        let requests = self.nodes.iter().map(|node| reach(node, epoch, TIMEOUT));
        let responses = join_all(requests).await;
        let mut responses = responses.iter().flatten();
        responses.any(|response| response.reached > 0)
    }
}

/// The name of the node with this number.
pub(super) fn name(number: u16) -> String {
    format!("node-{number}")
}

/// The reason that the cluster is not ready.
enum NotReady {
    /// Waiting may resolve the problem.
    Transient(String),
    /// Startup must fail.
    Fatal(String),
}

/// Returns the `desired` groups that are missing from `state` or differ from it.
fn missing(
    state: &State,
    desired: &[(String, GroupDefinition)],
) -> Vec<(Arc<str>, GroupDefinition)> {
    let is_current = |name: &str, definition: &GroupDefinition| {
        let mut groups = state.cache_groups();
        groups.any(|group| *group.name == *name && group.definition == *definition)
    };
    let missing = desired
        .iter()
        .filter(|(name, definition)| !is_current(name, definition));
    missing
        .map(|(name, definition)| (name.as_str().into(), definition.clone()))
        .collect()
}

/// Checks that there are enough voters and that the partitions are balanced.
fn check_voters_and_balance(state: &State, nodes: usize) -> Result<(), NotReady> {
    let quorum = state.quorum();
    let voters = if nodes < VOTERS { 1 } else { VOTERS };
    if quorum.is_joint() || quorum.voters.len() < voters {
        let current = quorum.voters.len();
        return Err(NotReady::Transient(format!(
            "{current} of {voters} voters are ready"
        )));
    }
    match state.plan_assign() {
        Some(_) => Err(NotReady::Transient(
            "the partitions are not balanced yet".into(),
        )),
        None => Ok(()),
    }
}

/// Fetches a node's local state.
async fn local_state(node: &Target) -> Result<LocalState, String> {
    let request = WatchRequest::default();
    let stream = watch(node, request, TIMEOUT).await;
    let mut topologies = stream.map_err(|error| error.to_string())?;
    let first = tokio::time::timeout(TIMEOUT, topologies.message()).await;
    let first = first.map_err(|_| "timed out waiting for the topology".to_owned())?;
    let first = first.map_err(|status| status.message().to_owned())?;
    let first = first.ok_or("the topology stream ended without a response")?;
    Ok(LocalState {
        state: State::decode(&first.state).map_err(|error| error.to_string())?,
        is_isolated: first.is_isolated,
    })
}
