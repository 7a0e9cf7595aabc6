//! `gcache ring explain`: shows a key's owner and standby, and their cache entries for it.
//!
//! The partition table comes from the leader or, without one, from the newest topology on any node. The owner and the
//! standby are queried directly. The owner compares its entry with the database, and caches nothing.

use std::ffi::OsStr;
use std::fmt::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::staleness;
use crate::cli::args::OperatorArgs;
use crate::cli::cluster_client::Cluster;
use crate::cli::failure::Failure;
use crate::cli::print::{plain, print_json, table, write};
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::model::member::MemberRecord;
use gcache_core::topology::state::State;
use gcache_rpc::explain;
use gcache_rpc::proto::{
    CachedEntry, EntryKind, EntryPhase, EntryStanding, ExplainReply, ExplainRequest,
};
use gcache_runtime::task::{boxed_local, join_all};
use gcache_types::hash::{KeyHash, MAX_KEY_BYTES};
use gcache_types::ids::{GroupId, NodeId};

/// The timeout for finding the leader, which must outlast an election.
const LEADER_TIMEOUT: Duration = Duration::from_secs(4);

/// The timeout for connecting to a node, and again for its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The key's fields in the text output, in order.
const FIELDS: [&str; 13] = [
    "group",
    "key",
    "diagnosis",
    "database",
    "follow",
    "group_id",
    "generation",
    "partition",
    "epoch",
    "tenure",
    "inherits",
    "moves_to",
    "confirmed",
];

/// Each member's fields in the text output, in order.
const MEMBER_FIELDS: [&str; 19] = [
    "name",
    "zone",
    "status",
    "host",
    "reachable",
    "epoch",
    "cached",
    "kind",
    "phase",
    "age_ms",
    "ttl_left_ms",
    "bytes",
    "tenure",
    "generation",
    "stamps",
    "how",
    "loans",
    "error",
    "note",
];

pub(in crate::cli) async fn explain(
    group: &str,
    key: &OsStr,
    operator: &OperatorArgs,
) -> Result<(), Failure> {
    let key = key.as_bytes();
    if key.is_empty() || key.len() > MAX_KEY_BYTES {
        return Err(Failure::Usage(format!(
            "a key must be 1 to {MAX_KEY_BYTES} bytes, got {}",
            key.len()
        )));
    }
    let cluster = Cluster::from_args(operator).await?;
    let (state, is_confirmed) = state(&cluster).await?;
    let group = find_group(&state, group)?;
    if group.definition.statements().is_some() {
        let reason = "a key of a statement group has no single owner, because each of its dependencies has one too";
        return Err(Failure::Usage(reason.into()));
    }
    // Frontends route by the normalized key.
    let normalized = group.normalize_key(key);
    let key = normalized.as_deref().unwrap_or(key);
    let mut response = as_json(&cluster, &state, group, key, is_confirmed).await;
    let owner = state.table()[KeyHash::of(group.id, key).partition()].owner;
    // An unreachable owner would cost another timeout.
    let owner = owner.filter(|_| response["members"][0]["reachable"] == true);
    let owner = owner.and_then(|id| state.member(id));
    for (field, value) in boxed_local(staleness::examine(&cluster, &state, group, key, owner)).await
    {
        response[field] = value;
    }
    if operator.json {
        return print_json(&response);
    }
    let mut text = String::new();
    for field in FIELDS {
        let _infallible = writeln!(text, "{:<11} {}", label(field), plain(&response[field]));
    }
    text.push('\n');
    text.push_str(&side_by_side(&response["members"]));
    write(text.as_bytes(), false)
}

/// Returns the newest available state, and whether the leader has confirmed it.
async fn state(cluster: &Cluster) -> Result<(State, bool), Failure> {
    let confirmed = timeout(LEADER_TIMEOUT, cluster.state()).await;
    if let Ok(Ok(state)) = confirmed {
        return Ok((state, true));
    }
    Ok((cluster.newest().await?, false))
}

pub(in crate::cli) fn find_group<'a>(
    state: &'a State,
    name: &str,
) -> Result<&'a CacheGroup, Failure> {
    let group = state.cache_groups().find(|group| *group.name == *name);
    group.ok_or_else(|| {
        let names: Vec<_> = state.cache_groups().map(|group| &*group.name).collect();
        Failure::Failed(if names.is_empty() {
            format!(
                "group {name:?} does not exist; the cluster has no groups: see gcache group apply"
            )
        } else {
            format!(
                "group {name:?} does not exist; groups: {}",
                names.join(", ")
            )
        })
    })
}

/// Builds the report for a key, including the responses of its owner and standby.
async fn as_json(
    cluster: &Cluster,
    state: &State,
    group: &CacheGroup,
    key: &[u8],
    is_confirmed: bool,
) -> Value {
    let partition = KeyHash::of(group.id, key).partition();
    let assignment = state.table()[partition];
    let roles = [("owner", assignment.owner), ("standby", assignment.standby)];
    let members = roles.into_iter().filter_map(|(role, id)| {
        let record = state.member(id?)?;
        Some(query_member(cluster, role, record, group.id, key))
    });
    let name = |id: NodeId| state.member(id).map(|member| member.name.to_string());
    json!({
        "group": &*group.name,
        "key": String::from_utf8_lossy(key),
        "group_id": group.id.0,
        "generation": group.generation.0,
        "partition": partition.0,
        "epoch": state.epoch().0,
        "tenure": assignment.tenure.0,
        "inherits": assignment.inherits.map(|tenure| tenure.0),
        "moves_to": assignment.move_to.and_then(|moving| name(moving.to)),
        "confirmed": is_confirmed,
        "members": join_all(members).await,
    })
}

/// Queries a member for its cache entry.
async fn query_member(
    cluster: &Cluster,
    role: &str,
    record: &MemberRecord,
    group: GroupId,
    key: &[u8],
) -> Value {
    let request = ExplainRequest {
        group: group.0,
        key: Bytes::copy_from_slice(key),
    };
    let target = cluster.target_of(record);
    let response = explain::explain(&target, request, REQUEST_TIMEOUT).await;
    let (response, note) = match response {
        Ok(response) if response.node != record.id.0 => {
            let note = format!(
                "a different node (id {}) responded at this address",
                response.node
            );
            (None, Some(note))
        }
        Ok(response) if !response.has_group => {
            let note = "the group does not exist at this member's epoch".to_owned();
            (Some(response), Some(note))
        }
        Ok(response) => (Some(response), None),
        Err(error) => (None, Some(error.to_string())),
    };
    let mut row = json!({
        "role": role,
        "name": &*record.name,
        "id": record.id.0,
        "zone": record.zone.as_str(),
        "status": record.status.to_string(),
        "host": &*record.host,
        "reachable": response.is_some(),
        "epoch": response.as_ref().map(|response| response.epoch),
        "cached": response.as_ref().map(|response| response.entry.is_some()),
        "loans": response.as_ref().map(|response| response.loans),
        "note": note,
    });
    for (field, value) in entry(response.as_ref()) {
        row[field] = value;
    }
    row
}

/// Returns the fields of a member's cache entry. All are null if there is no entry.
fn entry(response: Option<&ExplainReply>) -> [(&'static str, Value); 10] {
    let cached = response.and_then(|response| response.entry.as_ref());
    let field = |show: fn(&CachedEntry) -> Value| cached.map_or(Value::Null, show);
    [
        ("kind", field(|cached| kind(cached.kind()).into())),
        ("phase", field(|cached| phase(cached.phase()).into())),
        ("age_ms", field(|cached| cached.age_ms.into())),
        ("ttl_left_ms", field(|cached| cached.ttl_ms.into())),
        ("bytes", field(|cached| cached.value_bytes.into())),
        ("tenure", field(|cached| cached.tenure.into())),
        ("generation", field(|cached| cached.generation.into())),
        ("stamps", field(|cached| validity(cached).into())),
        ("how", field(|cached| source(cached).into())),
        (
            "error",
            field(|cached| match cached.kind() {
                EntryKind::Error => cached.error.clone().into(),
                EntryKind::Value | EntryKind::Absent => Value::Null,
            }),
        ),
    ]
}

fn kind(kind: EntryKind) -> &'static str {
    match kind {
        EntryKind::Value => "value",
        EntryKind::Absent => "absent",
        EntryKind::Error => "error",
    }
}

fn phase(phase: EntryPhase) -> &'static str {
    match phase {
        EntryPhase::Fresh => "fresh",
        EntryPhase::Stale => "stale",
        EntryPhase::StaleOnError => "stale-on-error",
        EntryPhase::Ended => "ended",
    }
}

/// Describes whether the entry's tenure and generation allow it to be served.
fn validity(cached: &CachedEntry) -> &'static str {
    match cached.standing() {
        EntryStanding::Retained => "retained",
        EntryStanding::Valid => "valid",
        EntryStanding::Void => "void",
        EntryStanding::Unused => "unused",
    }
}

fn source(cached: &CachedEntry) -> &'static str {
    match (cached.is_copy, cached.is_standby) {
        (true, _) => "a copy of the owner's",
        (false, true) => "kept as standby",
        (false, false) => "loaded as owner",
    }
}

/// The label of a JSON field in the text output.
fn label(field: &str) -> &str {
    match field {
        "stamps" => "validity",
        "how" => "source",
        "loans" => "near_cache_leases",
        other => other,
    }
}

/// Formats a table with a row per field and a column per member, because there are many fields and at most two members.
fn side_by_side(members: &Value) -> String {
    let members = members.as_array().map(Vec::as_slice).unwrap_or_default();
    let roles = members.iter().filter_map(|member| member["role"].as_str());
    let columns: Vec<&str> = ["member"].into_iter().chain(roles).collect();
    let row = |field: &&str| {
        let mut row = json!({ "member": label(field) });
        for member in members {
            row[member["role"].as_str().unwrap_or_default()] = member[*field].clone();
        }
        row
    };
    let rows: Vec<Value> = MEMBER_FIELDS.iter().map(row).collect();
    table(&columns, &rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_shown_side_by_side() {
        let members = json!([
            { "role": "owner", "name": "n1", "cached": true, "age_ms": 7 },
            { "role": "standby", "name": "n2", "cached": false, "age_ms": null },
        ]);
        let text = side_by_side(&members);
        let lines: Vec<Vec<&str>> = text
            .lines()
            .map(|line| line.split_whitespace().collect())
            .collect();
        assert_eq!(lines[0], ["MEMBER", "OWNER", "STANDBY"]);
        assert!(lines.contains(&vec!["name", "n1", "n2"]), "{text}");
        assert!(lines.contains(&vec!["cached", "true", "false"]), "{text}");
        assert!(lines.contains(&vec!["age_ms", "7", "-"]), "{text}");
        assert!(lines.contains(&vec!["validity", "-", "-"]), "{text}");
        assert_eq!(lines.len(), 1 + MEMBER_FIELDS.len());
    }

    #[test]
    fn an_unresponsive_member_has_every_field_and_no_entry() {
        assert!(entry(None).iter().all(|(_, value)| value.is_null()));
        let cached = CachedEntry {
            kind: EntryKind::Absent.into(),
            phase: EntryPhase::StaleOnError.into(),
            standing: EntryStanding::Void.into(),
            is_standby: true,
            ttl_ms: -5,
            ..CachedEntry::default()
        };
        let response = ExplainReply {
            entry: Some(cached),
            ..ExplainReply::default()
        };
        let actual: Value = entry(Some(&response))
            .into_iter()
            .map(|(f, v)| (f.to_owned(), v))
            .collect();
        let expected = json!({
            "kind": "absent", "phase": "stale-on-error", "age_ms": 0, "ttl_left_ms": -5, "bytes": 0,
            "tenure": 0, "generation": 0, "stamps": "void", "how": "kept as standby", "error": null,
        });
        assert_eq!(actual, expected);
    }
}
