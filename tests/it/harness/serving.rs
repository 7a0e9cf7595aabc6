//! Starts a cluster with its groups applied and in a steady state, and counts the calls that it serves.
//!
//! Its nodes find each other through seeds, as usual. The first one bootstraps the cluster, so that no node waits for
//! enough others to start.

use std::net::SocketAddr;

use gcache_core::topology::model::member::MemberStatus;
use gcache_core::topology::state::State;
use gcache_rpc::control;
use serde_json::Value;

use crate::testkit::builder::Builder;
use crate::testkit::cluster::{RPC_TIMEOUT, STATE_POLL, VOTERS, summary};
use crate::testkit::http::{get, try_ask};
use crate::testkit::metrics;
use crate::testkit::process::Process;
use crate::testkit::processes::Processes;
use crate::testkit::rows::group;
use crate::testkit::wait::{poll, until};

impl Builder {
    /// As [`Self::serve_groups`], with the group `scores`, whose TTL is 60 s.
    pub(crate) async fn serve(self) -> Processes {
        self.serve_groups(&group("scores", "ttl = '60s'")).await
    }

    /// Starts all processes and applies the groups. Returns once the nodes form one cluster and serve their partitions,
    /// and every frontend reaches every node and uses the latest topology.
    pub(crate) async fn serve_groups(self, groups: &str) -> Processes {
        let mut cluster = self.file("groups.toml", groups).bootstrap().spawn();
        let nodes = cluster.nodes.len();
        for node in 0..nodes {
            cluster.ready_node(node).await;
        }
        // Balance the ring first: the command then returns when every node serves its partitions.
        cluster.until_at_rest().await;
        // Unchecked: some tests want groups that the origin lacks.
        cluster
            .must(&["group", "apply", "groups.toml", "--unchecked"])
            .await;
        // Wait again, now with the groups.
        cluster.until_at_rest().await;
        for frontend in 0..cluster.frontends.len() {
            let admin = cluster.frontend_admin(frontend);
            ready(&mut cluster.frontends[frontend], admin).await;
        }
        cluster.reached(nodes).await;
        cluster
    }
}

impl Processes {
    /// Waits until every node is up and serves its share of the partitions, and every frontend knows that.
    pub(crate) async fn until_at_rest(&self) {
        let claim = "the nodes are one cluster at rest";
        poll(STATE_POLL, claim, async || {
            self.is_in_use(&self.whole().await?).await
        })
        .await;
    }

    /// The state of all nodes, if they agree on it and no change is pending.
    async fn whole(&self) -> Result<State, String> {
        let nodes = self.nodes.len();
        let mut states = Vec::new();
        for node in 0..nodes {
            states.push(self.applied(node, RPC_TIMEOUT).await?);
        }
        let state = states.pop().ok_or("there are no nodes")?;
        let is_up = state
            .members()
            .all(|member| member.status == MemberStatus::Up);
        let voters = if nodes < VOTERS { 1 } else { VOTERS };
        let quorum = state.quorum();
        let is_whole = is_up
            && state.members().len() == nodes
            && quorum.voters.len() == voters
            && !quorum.is_joint()
            && state.plan_assign().is_none()
            && states.iter().all(|other| other.epoch() == state.epoch());
        if is_whole {
            Ok(state)
        } else {
            Err(summary(&state))
        }
    }

    /// Checks that all lease holders and all frontends use this state.
    async fn is_in_use(&self, state: &State) -> Result<(), String> {
        let (mut is_settled, mut frontends) = (false, 0);
        for node in 0..self.nodes.len() {
            let target = self.target(node);
            let reply = control::settle(&target, state.epoch(), RPC_TIMEOUT).await;
            is_settled |= reply.is_ok_and(|reply| reply.redirect.is_none() && reply.is_settled);
            let reply = control::reach(&target, state.epoch(), RPC_TIMEOUT).await;
            frontends += reply.map_or(0, |reply| reply.reached);
        }
        // A test may have started more of them.
        if is_settled && frontends >= self.frontends.len() as u64 {
            Ok(())
        } else {
            Err(format!("settled: {is_settled}, frontends: {frontends}"))
        }
    }

    /// Starts a node that was killed, at its old address.
    pub(crate) async fn restart_node(&mut self, node: usize) {
        self.run(node);
        self.ready_node(node).await;
    }

    async fn ready_node(&mut self, node: usize) {
        let admin = self.node_admin(node);
        let process = self.nodes[node].as_mut().expect("it was started");
        ready(process, admin).await;
    }

    /// Waits until each frontend reports that it reaches this many nodes.
    pub(crate) async fn reached(&self, nodes: usize) {
        let line = match nodes {
            0 => "[-] nodes: 0 of ".to_owned(),
            some => format!("[+] nodes: {some} of "),
        };
        for http in self.all_http() {
            until(&format!("{http} reports {line:?}"), async || {
                let said = get(http, "/readyz?verbose").await.text();
                if said.contains(&line) {
                    Ok(())
                } else {
                    Err(said)
                }
            })
            .await;
        }
    }

    /// The number of keys that all live nodes have loaded from the origin.
    pub(crate) async fn loaded_keys(&self) -> f64 {
        self.node_sum("gcache_origin_loaded_keys_total", &[]).await
    }

    /// As [`Self::loaded_keys`], for one group.
    pub(crate) async fn loaded_in(&self, group: &str) -> f64 {
        let label = format!("group=\"{group}\"");
        self.node_sum("gcache_origin_loaded_keys_total", &[&label])
            .await
    }

    /// The number of calls for this group that all live nodes have received.
    pub(crate) async fn calls_in(&self, group: &str) -> f64 {
        let label = format!("group=\"{group}\"");
        self.node_sum("gcache_node_calls_total", &[&label]).await
    }

    /// The number of calls that one node has received, with any outcome. 0 if the node is dead.
    pub(crate) async fn calls(&self, node: usize) -> f64 {
        metrics::sum(
            &self.node_metrics(node).await,
            "gcache_node_calls_total",
            &[],
        )
    }

    /// Waits until a frontend serves Tom's score.
    pub(crate) async fn until_serving(&self, frontend: usize) {
        until("Tom is served", async || {
            let answer = self.get(frontend, "/v1/scores/Tom").await;
            (answer.status == 200).then_some(()).ok_or(answer)
        })
        .await;
    }

    /// The members with this name in the leader's state, as `cluster members` prints them.
    pub(crate) async fn members_named(&self, name: &str) -> Vec<Value> {
        let output = self.json(&["cluster", "members"]).await;
        let members = output["members"].as_array().expect("members");
        let named = members.iter().filter(|member| member["name"] == name);
        named.cloned().collect()
    }

    /// The first of them, or null.
    pub(crate) async fn member_named(&self, name: &str) -> Value {
        let named = self.members_named(name).await;
        named.into_iter().next().unwrap_or_default()
    }
}

/// Waits until the process reports readiness on its admin port.
async fn ready(process: &mut Process, admin: SocketAddr) {
    let claim = format!("{} is ready", process.name());
    until(&claim, async || {
        if let Some(status) = process.status() {
            panic!(
                "{} exited with {status}: {}",
                process.name(),
                process.stderr()
            );
        }
        match try_ask(admin, "GET", "/readyz").await {
            Ok(answer) if answer.status == 200 => Ok(()),
            Ok(answer) => Err(answer.text()),
            Err(error) => Err(error.to_string()),
        }
    })
    .await;
}
