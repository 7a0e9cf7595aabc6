//! `gcache group history`: the retained revisions of the groups.

use serde_json::json;

use crate::cli::args::OperatorArgs;
use crate::cli::cluster_client::Cluster;
use crate::cli::failure::Failure;
use crate::cli::print::{format_timestamp, print_json, table, write};

/// Prints the retained revisions, oldest first.
pub(super) async fn history(operator: &OperatorArgs) -> Result<(), Failure> {
    let state = Cluster::from_args(operator).await?.state().await?;
    let revisions = state.group_revisions().iter().map(|revision| {
        let names: Vec<_> = revision.groups.keys().map(ToString::to_string).collect();
        json!({
            "revision": revision.number,
            "at": format_timestamp(revision.at_unix_ms),
            "groups": names.join(", "),
            "note": &*revision.note,
        })
    });
    let revisions: Vec<_> = revisions.collect();
    if operator.json {
        return print_json(&json!({ "revisions": revisions }));
    }
    let columns = ["revision", "at", "groups", "note"];
    write(table(&columns, &revisions).as_bytes(), false)
}
