//! `gcache group reset`: invalidates all cached values of a group.

use serde_json::json;

use crate::cli::args::OperatorArgs;
use crate::cli::cluster_client::Cluster;
use crate::cli::failure::Failure;
use crate::cli::print::{print_json, write};
use gcache_core::topology::commands::{Command, GroupRef};
use gcache_types::ids::Epoch;

pub(super) async fn reset(name: &str, operator: &OperatorArgs) -> Result<(), Failure> {
    let cluster = Cluster::from_args(operator).await?;
    // Locates the leader with a read, which is safe to retry.
    cluster.state().await?;
    let command = Command::ResetGroup(GroupRef::Name(name.into()));
    let epoch = Epoch(cluster.commit(&command).await?.epoch);
    cluster.settle(epoch).await?;
    if operator.json {
        return print_json(&json!({ "group": name, "epoch": epoch.0 }));
    }
    let text = format!("invalidated all cached values of {name} at epoch {epoch}\n");
    write(text.as_bytes(), false)
}
