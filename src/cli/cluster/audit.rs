//! `gcache cluster audit`: the audit log of changes to members, groups and settings.

use serde_json::{Value, json};

use crate::cli::args::OperatorArgs;
use crate::cli::cluster_client::Cluster;
use crate::cli::failure::Failure;
use crate::cli::print::{format_timestamp, print_json, table, write};
use gcache_core::topology::model::audit_log::AuditRecord;

/// Prints the retained entries, oldest first.
pub(super) async fn audit(operator: &OperatorArgs) -> Result<(), Failure> {
    let observed = Cluster::from_args(operator).await?.observe().await?;
    let changes: Vec<_> = observed.state.audit().iter().map(row).collect();
    if operator.json {
        return print_json(&json!({ "changes": changes, "may_be_old": observed.json() }));
    }
    let text = observed.warning() + &table(&["at", "epoch", "who", "what"], &changes);
    write(text.as_bytes(), false)
}

fn row(entry: &AuditRecord) -> Value {
    json!({
        "at": format_timestamp(entry.at_unix_ms),
        "epoch": entry.epoch.0,
        "who": &*entry.who,
        "what": &*entry.what,
    })
}
