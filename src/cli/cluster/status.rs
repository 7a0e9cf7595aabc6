//! `gcache cluster status`: the leader, the quorum and the members.

use std::fmt::Write as _;

use serde_json::{Value, json};

use super::database;
use crate::cli::args::OperatorArgs;
use crate::cli::cluster_client::{Cluster, Observation, node_status};
use crate::cli::failure::Failure;
use crate::cli::print::{plain, print_json, table, write};
use gcache_core::membership::obstacle::listed;
use gcache_core::membership::split::{SeedClusters, Selection};
use gcache_core::topology::losses::{Losses, losses};
use gcache_core::topology::model::member::MemberRecord;
use gcache_core::topology::state::State;
use gcache_rpc::control_proto::StatusReply;
use gcache_runtime::task::join_all;
use gcache_types::ids::{ClusterId, NodeId};

pub(super) async fn status(operator: &OperatorArgs) -> Result<(), Failure> {
    let cluster = Cluster::from_args(operator).await?;
    // Concurrent, so that a failed `observe` does not cancel and restart the query of the seeds.
    let (_, observed) = tokio::join!(cluster.seed_clusters(), cluster.observe());
    // `observe` may have queried more nodes.
    let seeds = cluster.seed_clusters().await;
    if let Selection::Ambiguous(split) = seeds.select() {
        print_ambiguous(&cluster, &seeds, operator.json)?;
        return Err(Failure::Failed(format!(
            "{split}; pass --seeds for only one to see its status, and see GcacheSplitCluster in the runbooks"
        )));
    }
    let observed = observed?;
    let state = &observed.state;
    let requests = state
        .members()
        .map(async |member| node_status(&cluster.target_of(member)).await);
    let statuses = join_all(requests).await;
    let with_leader = statuses.iter().flatten().filter(|reply| reply.leader != 0);
    // The node with the highest term reports the current leader, if there is one.
    let latest = with_leader.max_by_key(|reply| reply.term);
    let latest = latest.filter(|_| observed.stale.is_none());
    let leader = latest.map(|reply| NodeId(reply.leader));
    let is_reachable = |id: NodeId| {
        let replies = state.members().zip(&statuses);
        let matching = replies.filter(|(member, _)| member.id == id);
        matching.into_iter().any(|(_, reply)| reply.is_some())
    };
    let mut losses = losses(state, is_reachable);
    let has_members = state.members().next().is_some();
    // A leader has just confirmed the quorum, so unreachable voters indicate a connectivity problem of this command.
    if observed.stale.is_none() && losses.voters.is_none() {
        let unreachable = state.members().filter(|member| !is_reachable(member.id));
        let unreachable: Vec<_> = unreachable
            .map(|member| format!("{} at {}", member.name, member.host))
            .collect();
        if !unreachable.is_empty() {
            losses.lines[0] = format!(
                "unknown: this command cannot reach {}",
                listed(&unreachable)
            );
        }
    }
    let term = statuses.iter().flatten().map(|reply| reply.term).max();
    let output = json!({
        "cluster": state.cluster_name().map(|name| &**name),
        "cluster_id": state.cluster().to_string(),
        "epoch": state.epoch().0,
        "term": term,
        "leader": leader.and_then(|id| state.member(id)).map(|member| &*member.name),
        "quorum": observed.stale.is_none() && has_members,
        "paused": state.is_paused(),
        "connections": state.connections(),
        "database": state.identity().adopted.as_ref().map(database::to_json),
        "databases": databases(state),
        "may_be_old": observed.json(),
        "may_lose": { "voters": losses.voters, "lines": losses.lines },
        "members": members(state, leader, &statuses),
        "split": split(&seeds),
    });
    let printed = if operator.json {
        print_json(&output)
    } else {
        write(render(&observed, &output, &losses).as_bytes(), false)
    };
    printed?;
    match observed.stale {
        None if !has_members => Err(Failure::Failed(
            "the cluster has no members yet: its first node is still bootstrapping".into(),
        )),
        None => Ok(()),
        Some(stale) => Err(Failure::Failed(stale.to_string())),
    }
}

/// Prints the clusters that the seeds belong to when none can be selected. JSON keeps all fields of a normal status.
fn print_ambiguous(cluster: &Cluster, seeds: &SeedClusters, is_json: bool) -> Result<(), Failure> {
    let split = split(seeds);
    if !is_json {
        return write(split_table(&split).as_bytes(), false);
    }
    print_json(&json!({
        "cluster": cluster.name().as_str(),
        "cluster_id": null,
        "epoch": null,
        "term": null,
        "leader": null,
        "quorum": false,
        "paused": null,
        "connections": null,
        "database": null,
        "databases": [],
        "may_be_old": null,
        "may_lose": { "voters": 0, "lines": [] },
        "members": [],
        "split": split,
    }))
}

/// Returns each cluster with its seeds, or null unless the seeds belong to several clusters.
fn split(seeds: &SeedClusters) -> Value {
    let clusters = seeds.clusters(None);
    if clusters.len() < 2 {
        return Value::Null;
    }
    let describe = |cluster: ClusterId| {
        let summary = seeds.summary(cluster);
        let seed_rows: Vec<Value> = seeds
            .reports()
            .filter(|(_, report)| report.cluster == cluster)
            .map(|(address, report)| json!({ "address": address, "name": report.node }))
            .collect();
        json!({
            "cluster_id": cluster.to_string(),
            "members": summary.map(|summary| summary.members),
            "groups": summary.map(|summary| summary.groups),
            "epoch": summary.map(|summary| summary.epoch.0),
            "superseded_by": seeds.successor(cluster).map(|id| id.to_string()),
            "seeds": seed_rows,
        })
    };
    clusters.into_iter().map(describe).collect()
}

/// The result of [`split`] as text, with one row per seed.
fn split_table(split: &Value) -> String {
    let mut rows = Vec::new();
    for cluster in split.as_array().into_iter().flatten() {
        for seed in cluster["seeds"].as_array().into_iter().flatten() {
            let mut row = cluster.clone();
            row["seed"] = seed["address"].clone();
            row["name"] = seed["name"].clone();
            rows.push(row);
        }
    }
    let columns = [
        "seed",
        "name",
        "cluster_id",
        "members",
        "groups",
        "epoch",
        "superseded_by",
    ];
    let table = table(&columns, &rows);
    format!("split: the seeds belong to different clusters\n\n{table}")
}

/// Returns the highest timeline of each database. The system identifier is a string, because it exceeds the integer
/// precision of many JSON parsers.
fn databases(state: &State) -> Vec<Value> {
    let databases = state.databases().known.iter();
    databases
        .map(|database| json!({ "system_identifier": database.system_id.to_string(), "timeline": database.timeline }))
        .collect()
}

fn render(observed: &Observation, output: &Value, losses: &Losses) -> String {
    let mut text = observed.warning();
    for field in [
        "cluster",
        "cluster_id",
        "epoch",
        "term",
        "leader",
        "quorum",
        "paused",
        "connections",
    ] {
        let _infallible = writeln!(text, "{field:<11} {}", plain(&output[field]));
    }
    for (line, name) in losses
        .lines
        .iter()
        .zip(["resilience"].into_iter().chain(std::iter::repeat("")))
    {
        let _infallible = writeln!(text, "{name:<11} {line}");
    }
    text.push('\n');
    let columns = [
        "id",
        "name",
        "role",
        "status",
        "reachable",
        "zone",
        "host",
        "partitions",
        "connections",
        "lag",
        "tls",
    ];
    let mut members = output["members"].as_array().cloned().unwrap_or_default();
    for member in &mut members {
        member["reachable"] = member["answers"].clone();
    }
    text.push_str(&table(&columns, &members));
    text.push_str(&database::disagreements(&observed.state));
    if !output["split"].is_null() {
        text.push('\n');
        text.push_str(&split_table(&output["split"]));
    }
    text
}

fn members(state: &State, leader: Option<NodeId>, statuses: &[Option<StatusReply>]) -> Vec<Value> {
    // Lag is measured from the highest commit index of the responding nodes.
    let commit = statuses.iter().flatten().map(|reply| reply.commit).max();
    let member = |(member, reply): (&MemberRecord, &Option<StatusReply>)| {
        let role = if leader == Some(member.id) {
            "leader"
        } else {
            state.quorum().role_of(member.id)
        };
        let lag = reply.as_ref().zip(commit);
        let lag = lag.map(|(reply, commit)| commit.saturating_sub(reply.applied));
        json!({
            "name": &*member.name,
            "id": member.id.0,
            "role": role,
            "status": member.status.to_string(),
            "may_vote": !member.votes_last,
            "answers": reply.is_some(),
            "zone": member.zone.as_str(),
            "host": &*member.host,
            "partitions": state.table().owned_by(member.id),
            "connections": member.share.most,
            "lag": lag,
            "other_database": database::other_database(state, member).map(database::to_json),
            "tls": reply.as_ref().map(|reply| reply.tls.as_str()),
        })
    };
    state.members().zip(statuses).map(member).collect()
}
