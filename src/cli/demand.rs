//! Collects the nodes' traffic estimates (hot keys and hit ratios) for `hotkeys`, `sizing` and `top`.
//!
//! Each node reports on the keys that it owns. All members in the cluster state are queried.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use super::args::OperatorArgs;
use super::cluster_client::Cluster;
use super::failure::Failure;
use super::print::{print_json, table, write};
use super::ring::explain::find_group;
use gcache_core::topology::model::member::MemberRecord;
use gcache_core::topology::state::State;
use gcache_rpc::explain;
use gcache_rpc::proto::{DemandReply, DemandRequest};
use gcache_runtime::task::join_all;
use gcache_types::hash::KeyHash;
use gcache_types::ids::GroupId;

/// How long a one-off command waits for a node. It is most needed when the nodes are busy.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

/// The demand estimates of all nodes.
pub(super) struct Demand {
    state: State,
    /// The responding members, each with its estimate.
    pub(super) responses: Vec<(MemberRecord, DemandReply)>,
    pub(super) unreachable: Vec<String>,
}

impl Demand {
    /// Queries all nodes.
    pub(super) async fn from_args(
        operator: &OperatorArgs,
        group: Option<&str>,
        max_keys: u32,
    ) -> Result<Self, Failure> {
        let cluster = Cluster::from_args(operator).await?;
        let state = cluster.observe().await?.state;
        Self::collect(&cluster, state, group, max_keys, COMMAND_TIMEOUT).await
    }

    /// Queries all members in `state`. `timeout` applies to connecting, and again to the response. Fails if
    /// none responds.
    pub(super) async fn collect(
        cluster: &Cluster,
        state: State,
        group: Option<&str>,
        max_keys: u32,
        timeout: Duration,
    ) -> Result<Self, Failure> {
        let group = group.map(|name| find_group(&state, name).map(|group| group.id.0));
        let request = DemandRequest {
            group: group.transpose()?,
            max_keys,
        };
        let query = async |member: &MemberRecord| {
            let target = cluster.target_of(member);
            let response = explain::demand(&target, request, timeout).await;
            (member.clone(), response.ok())
        };
        let (mut responses, mut unreachable) = (Vec::new(), Vec::new());
        for (member, response) in join_all(state.members().map(query)).await {
            match response {
                Some(response) => responses.push((member, response)),
                None => unreachable.push(member.name.to_string()),
            }
        }
        if responses.is_empty() {
            let reason = format!("no node responded: {}", unreachable.join(", "));
            return Err(Failure::Failed(reason));
        }
        Ok(Self {
            state,
            responses,
            unreachable,
        })
    }

    pub(super) fn name(&self, group: u32) -> String {
        let group = self
            .state
            .cache_groups()
            .find(|candidate| candidate.id == GroupId(group));
        group.map_or_else(|| "?".into(), |group| group.name.to_string())
    }

    /// The name of the member that owns a key.
    fn owner(&self, group: u32, key: &[u8]) -> Option<String> {
        let partition = KeyHash::of(GroupId(group), key).partition();
        let owner = self.state.table()[partition].owner?;
        Some(self.state.member(owner)?.name.to_string())
    }

    /// Merges the nodes' hot keys into JSON objects, most requested first.
    pub(super) fn hottest(&self, max_keys: u32) -> Vec<Value> {
        let mut calls: BTreeMap<u32, f64> = BTreeMap::new();
        for group in self
            .responses
            .iter()
            .flat_map(|(_, response)| &response.groups)
        {
            *calls.entry(group.group).or_default() += group.calls_per_second;
        }
        // A key whose partition has moved is reported by two nodes, so the rates are summed.
        let mut key_rates: BTreeMap<(u32, &[u8]), f64> = BTreeMap::new();
        for hot in self
            .responses
            .iter()
            .flat_map(|(_, response)| &response.keys)
        {
            *key_rates.entry((hot.group, &hot.key)).or_default() += hot.calls_per_second;
        }
        let mut key_rates: Vec<_> = key_rates.into_iter().collect();
        key_rates.sort_by(|(_, a), (_, b)| b.total_cmp(a));
        let keys = key_rates.into_iter().take(max_keys as usize);
        keys.map(|((group, key), calls_per_second)| {
            let group_rate = calls.get(&group).copied().unwrap_or_default();
            json!({
                "group": self.name(group),
                "key": String::from_utf8_lossy(key),
                "owner": self.owner(group, key),
                "calls_per_second": calls_per_second,
                "share_of_group": calls_per_second / group_rate.max(calls_per_second),
            })
        })
        .collect()
    }

    /// Prints rows as a table, or all of `value` as JSON.
    pub(super) fn print(
        &self,
        operator: &OperatorArgs,
        columns: &[&str],
        rows: &[Value],
        value: &Value,
    ) -> Result<(), Failure> {
        if operator.json {
            return print_json(value);
        }
        let mut text = if self.unreachable.is_empty() {
            String::new()
        } else {
            format!("no response from {}\n\n", self.unreachable.join(", "))
        };
        text.push_str(&if rows.is_empty() {
            "no lookups in the last few minutes\n".to_owned()
        } else {
            table(columns, rows)
        });
        write(text.as_bytes(), false)
    }
}

pub(super) fn rate(value: &Value) -> String {
    format!("{:.1}", value.as_f64().unwrap_or_default())
}

pub(super) fn percent(value: &Value) -> String {
    format!("{:.1} %", 100.0 * value.as_f64().unwrap_or_default())
}
