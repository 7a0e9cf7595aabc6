//! `gcache cluster accept-restore`: accepts a database that was deliberately restored to a lower timeline.

use serde_json::json;

use crate::cli::args::OperatorArgs;
use crate::cli::cluster_client::Cluster;
use crate::cli::failure::Failure;
use crate::cli::print::{print_json, write};
use gcache_core::topology::commands::{Command, DatabaseCommand};
use gcache_types::ids::Epoch;

/// Returns once every node that holds a lease has cleared its known timelines and reset its groups.
pub(super) async fn accept_restore(operator: &OperatorArgs) -> Result<(), Failure> {
    let cluster = Cluster::from_args(operator).await?;
    let state = cluster.state().await?;
    let command = Command::Database(DatabaseCommand::AcceptRestore);
    let epoch = Epoch(cluster.commit(&command).await?.epoch);
    cluster.settle(epoch).await?;
    let groups: Vec<&str> = state.cache_groups().map(|group| &*group.name).collect();
    if operator.json {
        return print_json(&json!({ "epoch": epoch.0, "reset_groups": groups }));
    }
    let text = format!(
        "accepted the restore at epoch {epoch}: nodes use the primary on its current timeline, and all groups \
         were reset\n"
    );
    write(text.as_bytes(), false)
}
