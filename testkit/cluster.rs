//! Operates a running cluster, and waits for its states. A failed command or an expired wait panics.

use std::ops::RangeInclusive;
use std::time::Duration;

use gcache_core::topology::model::member::MemberStatus;
use gcache_core::topology::state::State;
use gcache_types::hash::PARTITIONS;
use serde_json::Value;

use super::asked::is_shared_out;
use super::http::{Answer, get, try_ask};
use super::metrics;
use super::processes::{Processes, index_of, name};
use super::wait::{poll, until};

/// The timeout of one request to a node's control service.
pub(crate) const RPC_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause between two reads of the replicated state, each of which costs a node milliseconds.
pub(crate) const STATE_POLL: RangeInclusive<Duration> =
    Duration::from_millis(30)..=Duration::from_millis(100);

/// The number of voters in a cluster with enough nodes.
pub(crate) const VOTERS: usize = 3;

impl Processes {
    /// Waits until a node's readiness response contains `words`.
    pub(crate) async fn tells(&self, node: usize, words: &str) {
        until(&format!("node {node} reports {words:?}"), async || {
            let answer = try_ask(self.node_admin(node), "GET", "/readyz?verbose").await;
            let text = answer.map_err(|error| error.to_string())?.text();
            if text.contains(words) {
                Ok(())
            } else {
                Err(text)
            }
        })
        .await;
    }

    /// Requests a key from a frontend.
    pub(crate) async fn get(&self, frontend: usize, path: &str) -> Answer {
        get(self.http(frontend), path).await
    }

    /// A frontend's readiness response.
    pub(crate) async fn readiness(&self, frontend: usize) -> Result<Answer, String> {
        let answer = try_ask(self.frontend_admin(frontend), "GET", "/readyz?verbose").await;
        answer.map_err(|error| error.to_string())
    }

    pub(crate) async fn ready(&self, frontend: usize) {
        until(&format!("frontend {frontend} is ready"), async || {
            let answer = self.readiness(frontend).await?;
            if answer.status == 200 {
                Ok(())
            } else {
                Err(answer.text())
            }
        })
        .await;
    }

    /// Waits until a node has locally applied a state in which this group has this generation.
    pub(crate) async fn applies(&self, node: usize, group: &str, generation: u32) {
        until(
            &format!("node {node} has {group} at {generation}"),
            async || {
                let state = self.applied(node, RPC_TIMEOUT).await?;
                let mut groups = state.cache_groups().filter(|known| *known.name == *group);
                let known = groups.next().map(|group| group.generation.0);
                if known == Some(generation) {
                    Ok(())
                } else {
                    Err(format!("{known:?} at epoch {}", state.epoch()))
                }
            },
        )
        .await;
    }

    /// Runs an operator's command that must succeed, and returns its JSON output.
    pub(crate) async fn json(&self, args: &[&str]) -> Value {
        let output = self.must(&[args, &["--json"]].concat()).await;
        serde_json::from_str(&output).expect("the output is JSON")
    }

    /// Waits until `nodes` members are up and own all partitions, each partition has a standby, and enough
    /// of them vote.
    pub(crate) async fn complete(&self, nodes: usize) {
        let claim = format!("{nodes} members are complete");
        self.until_state(&claim, |state| {
            is_complete(state, nodes)
                .then_some(())
                .ok_or_else(|| summary(state))
        })
        .await;
    }

    /// As [`Self::complete`], and returns the cluster status.
    pub(crate) async fn completed(&self, nodes: usize) -> Value {
        self.complete(nodes).await;
        self.json(&["cluster", "status"]).await
    }

    /// The index of the leader.
    pub(crate) async fn leader(&self) -> usize {
        let status = self.json(&["cluster", "status"]).await;
        status["leader"]
            .as_str()
            .and_then(index_of)
            .expect("there is a leader")
    }

    /// Waits until every frontend is ready.
    pub(crate) async fn frontends_ready(&self) {
        for frontend in 0..self.frontends.len() {
            self.ready(frontend).await;
        }
    }

    /// Runs an operator's command that must succeed, and returns its output.
    pub(crate) async fn must(&self, args: &[&str]) -> String {
        let ended = self.operate(args).await;
        assert_eq!(ended.code, Some(0), "{args:?}: {ended:?}");
        ended.stdout
    }

    /// Writes `groups.toml` and applies it.
    pub(crate) async fn apply(&self, groups: &str) {
        self.write("groups.toml", groups);
        self.json(&["group", "apply", "groups.toml"]).await;
    }

    /// The committed state, once a leader responds.
    pub(crate) async fn state(&self) -> State {
        self.until_state("the leader responds", |_| Ok(())).await
    }

    /// Waits until the committed state satisfies `condition`, and returns it.
    pub(crate) async fn until_state(
        &self,
        claim: &str,
        condition: impl Fn(&State) -> Result<(), String>,
    ) -> State {
        poll(STATE_POLL, claim, async || {
            let state = self.agreed(RPC_TIMEOUT).await?;
            condition(&state).map(|()| state)
        })
        .await
    }

    /// Waits until the running nodes own equal shares and no partition moves.
    pub(crate) async fn until_balanced(&self) -> State {
        let names: Vec<_> = self.running().into_iter().map(name).collect();
        self.until_state("the ring is balanced", |state| is_shared_out(state, &names))
            .await
    }

    /// A group's committed generation. Every reset, and every gap in the change stream, increases it.
    pub(crate) async fn generation(&self, group: &str) -> u32 {
        let state = self.state().await;
        let found = state.cache_groups().find(|known| *known.name == *group);
        found.expect("the group was applied").generation.0
    }

    /// A node's metrics; empty if it is not listening.
    pub(crate) async fn node_metrics(&self, node: usize) -> String {
        let Ok(response) = try_ask(self.node_admin(node), "GET", "/metrics").await else {
            return String::new();
        };
        assert_eq!(response.status, 200, "{response:?}");
        response.text()
    }

    /// The [sum](metrics::sum) of a metric over all nodes that are listening.
    pub(crate) async fn node_sum(&self, name: &str, labels: &[&str]) -> f64 {
        let mut sum = 0.0;
        for node in 0..self.nodes.len() {
            sum += metrics::sum(&self.node_metrics(node).await, name, labels);
        }
        sum
    }
}

/// Describes a state for a failed wait. It omits the partition table, which is too large to format at every poll.
pub(crate) fn summary(state: &State) -> String {
    let members = state
        .members()
        .map(|it| (&it.name, it.status, state.table().owned_by(it.id)));
    let members: Vec<_> = members.collect();
    format!("epoch {}, {members:?}, {:?}", state.epoch(), state.quorum())
}

fn is_complete(state: &State, nodes: usize) -> bool {
    let (table, quorum) = (state.table(), state.quorum());
    let is_well = |id| table.owned_by(id) > 0;
    let mut members = state.members();
    let voters = state.members().filter(|member| quorum.is_voter(member.id));
    // Standbys are assigned last when a cluster forms.
    let stood_by = table.iter().filter(|(_, it)| it.standby.is_some());
    state.members().len() == nodes
        && members.all(|member| member.status == MemberStatus::Up && is_well(member.id))
        && voters.count() >= nodes.min(VOTERS)
        && (nodes == 1 || stood_by.count() == PARTITIONS)
}
