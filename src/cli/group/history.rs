//! `gcache group history`: the retained revisions of the groups.

use serde_json::json;

use crate::cli::args::Reach;
use crate::cli::cluster_client::Cluster;
use crate::cli::failure::Failure;
use crate::cli::print::{day_and_time, print_json, table, write};

/// Prints the retained revisions, oldest first.
pub(super) async fn history(reach: &Reach) -> Result<(), Failure> {
    let state = Cluster::of(reach).await?.state().await?;
    let revisions = state.revisions().iter().map(|revision| {
        let names: Vec<_> = revision.groups.keys().map(ToString::to_string).collect();
        json!({
            "revision": revision.number,
            "at": day_and_time(revision.at_unix_ms),
            "groups": names.join(", "),
            "note": &*revision.note,
        })
    });
    let revisions: Vec<_> = revisions.collect();
    if reach.json {
        return print_json(&json!({ "revisions": revisions }));
    }
    let columns = ["revision", "at", "groups", "note"];
    write(table(&columns, &revisions).as_bytes(), false)
}
