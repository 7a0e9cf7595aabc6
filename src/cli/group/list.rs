//! `gcache group list`: the cache groups of a cluster.

use serde_json::json;

use crate::cli::args::OperatorArgs;
use crate::cli::cluster_client::Cluster;
use crate::cli::failure::Failure;
use crate::cli::print::{print_json, table, write};
use gcache_core::topology::model::group::CacheGroup;

pub(super) async fn list(operator: &OperatorArgs) -> Result<(), Failure> {
    let observed = Cluster::from_args(operator).await?.observe().await?;
    let state = &observed.state;
    let group = |group: &CacheGroup| {
        json!({
            "name": &*group.name,
            "id": group.id.0,
            "generation": group.generation.0,
            "ttl_ms": gcache_types::ids::as_millis(group.definition.ttl),
            "content_type": group.definition.content_type.as_str(),
            "follow": group.definition.is_followed(),
            "near_cache": group.definition.near_cache,
        })
    };
    let groups: Vec<_> = state.cache_groups().map(group).collect();
    if operator.json {
        return print_json(&json!({
            "revision": state.revision(),
            "epoch": state.epoch().0,
            "may_be_old": observed.json(),
            "groups": groups,
        }));
    }
    let mut columns = vec!["name", "id", "generation", "ttl_ms", "content_type"];
    if state
        .cache_groups()
        .any(|group| group.definition.is_followed())
    {
        columns.push("follow");
    }
    if state
        .cache_groups()
        .any(|group| group.definition.near_cache)
    {
        columns.push("near_cache");
    }
    let text = observed.warning() + &table(&columns, &groups);
    write(text.as_bytes(), false)
}
