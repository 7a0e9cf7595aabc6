//! Answers "why is this key stale?" for `gcache ring explain`.

use bytes::Bytes;
use serde_json::{Value, json};

use crate::cli::changes::status::{items, summary};
use crate::cli::cluster_client::Cluster;
use crate::cli::print::plain;
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::model::member::MemberRecord;
use gcache_core::topology::state::State;
use gcache_rpc::changes::verify::verify;
use gcache_rpc::changes::wire::VerifyRequest;

/// The outcome of comparing the owner's entry with the primary's row.
enum Comparison {
    Matches,
    Differs,
    /// The owner has no fresh entry.
    NotCached,
    Unknown(String),
}

/// Returns the fields `follow`, `database` and `diagnosis`.
pub(super) async fn examine(
    cluster: &Cluster,
    state: &State,
    group: &CacheGroup,
    key: &[u8],
    owner: Option<&MemberRecord>,
) -> [(&'static str, Value); 3] {
    let comparison = match owner {
        Some(owner) => compare(cluster, owner, group, key).await,
        None => Comparison::Unknown("no owner responds".into()),
    };
    let changes = if group.definition.is_followed() {
        summary(cluster, state).await
    } else {
        Value::Null
    };
    let status = items(&changes["groups"])
        .iter()
        .find(|it| it["name"] == *group.name);
    let follow = match status {
        None => "off".to_owned(),
        Some(status) if status["state"] != "following" => plain(&status["state"]),
        Some(status) if status["behind"] == true => "behind".to_owned(),
        Some(_) => "current".to_owned(),
    };
    let cause = status.and_then(|it| it["detail"].as_str().or(changes["problem"].as_str()));
    let cause = cause
        .and_then(|text| text.lines().next())
        .unwrap_or("see `gcache changes status`");
    let (database, diagnosis) = match (&comparison, follow.as_str()) {
        (Comparison::Unknown(reason), _) => ("unknown", format!("not compared with the database: {reason}")),
        (Comparison::NotCached, _) => ("not compared", "no fresh entry is cached, so the next read loads the row".into()),
        (Comparison::Matches, _) => ("matches", "the cached entry equals the row on the primary".into()),
        (Comparison::Differs, "off") => ("differs", "the entry is stale until its TTL ends, because the group has no `follow`: add it, or have writers send DELETE".into()),
        (Comparison::Differs, "current") => ("differs", "the entry is stale although `follow` is current: check that it lists every table that the group reads, and that the value does not depend on the time".into()),
        (Comparison::Differs, _) => ("differs", format!("the entry is stale, because changes are not arriving: {cause}")),
    };
    [
        ("follow", json!(follow)),
        ("database", json!(database)),
        ("diagnosis", json!(diagnosis)),
    ]
}

async fn compare(
    cluster: &Cluster,
    owner: &MemberRecord,
    group: &CacheGroup,
    key: &[u8],
) -> Comparison {
    let request = VerifyRequest {
        group: group.id.0,
        limit: 0,
        key: Some(Bytes::copy_from_slice(key)),
    };
    let mut comparison = Comparison::NotCached;
    let target = cluster.target_of(owner);
    let result = verify(&target, request, |progress| {
        if !progress.mismatched_keys.is_empty() {
            comparison = Comparison::Differs;
        } else if progress.matched > 0 {
            comparison = Comparison::Matches;
        }
    });
    result
        .await
        .map_or_else(Comparison::Unknown, |()| comparison)
}
