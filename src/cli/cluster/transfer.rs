//! `gcache cluster transfer`: transfers Raft leadership.

use serde_json::json;

use crate::cli::args::OperatorArgs;
use crate::cli::cluster_client::Cluster;
use crate::cli::failure::Failure;
use crate::cli::print::{print_json, write};

pub(super) async fn transfer(name: &str, operator: &OperatorArgs) -> Result<(), Failure> {
    let cluster = Cluster::from_args(operator).await?;
    let state = cluster.state_at_any_version().await?;
    let member = state.members().find(|member| *member.name == *name);
    let member = member.ok_or_else(|| Failure::Failed(format!("member {name:?} not found")))?;
    cluster.transfer(member.id).await?;
    if operator.json {
        return print_json(&json!({ "leader": name }));
    }
    write(format!("{name} is now the leader\n").as_bytes(), false)
}
