//! `gcache cluster audit`: the audit log of changes to members, groups and settings.

use serde_json::{Value, json};

use crate::cli::args::Reach;
use crate::cli::cluster_client::Cluster;
use crate::cli::failure::Failure;
use crate::cli::print::{day_and_time, print_json, table, write};
use crate::topology::model::audit::Noted;

/// Prints the retained entries, oldest first.
pub(super) async fn audit(reach: &Reach) -> Result<(), Failure> {
    let look = Cluster::of(reach).await?.look().await?;
    let changes: Vec<_> = look.state.audit().iter().map(row).collect();
    if reach.json {
        return print_json(&json!({ "changes": changes, "may_be_old": look.json() }));
    }
    let text = look.mark() + &table(&["at", "epoch", "who", "what"], &changes);
    write(text.as_bytes(), false)
}

fn row(noted: &Noted) -> Value {
    json!({
        "at": day_and_time(noted.at_unix_ms),
        "epoch": noted.epoch.0,
        "who": &*noted.who,
        "what": &*noted.what,
    })
}
