//! `gcache group list`: the cache groups of a cluster.

use serde_json::json;

use crate::cli::args::Reach;
use crate::cli::cluster_client::Cluster;
use crate::cli::failure::Failure;
use crate::cli::print::{print_json, table, write};
use crate::topology::model::group::Group;

pub(super) async fn list(reach: &Reach) -> Result<(), Failure> {
    let look = Cluster::of(reach).await?.look().await?;
    let state = &look.state;
    let group = |group: &Group| {
        json!({
            "name": &*group.name,
            "id": group.id.0,
            "generation": group.generation.0,
            "ttl_ms": crate::ids::as_millis(group.spec.ttl),
            "content_type": group.spec.media_type(),
            "follow": group.spec.is_followed(),
            "near_cache": group.spec.uses_near_cache(),
        })
    };
    let groups: Vec<_> = state.groups().map(group).collect();
    if reach.json {
        return print_json(&json!({
            "revision": state.revision(),
            "epoch": state.epoch().0,
            "may_be_old": look.json(),
            "groups": groups,
        }));
    }
    let mut columns = vec!["name", "id", "generation", "ttl_ms", "content_type"];
    if state.groups().any(|group| group.spec.is_followed()) {
        columns.push("follow");
    }
    if state.groups().any(|group| group.spec.uses_near_cache()) {
        columns.push("near_cache");
    }
    let text = look.mark() + &table(&columns, &groups);
    write(text.as_bytes(), false)
}
