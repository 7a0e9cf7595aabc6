//! Lets a `gcache serve` that is its own only seed start with a damaged data directory, or fail with a remedy.

use std::path::Path;

use crate::cli::failure::Failure;
use gcache_raft::standalone::{find_damage, is_marked, is_new, set_aside, set_marked};

/// Sets the state of node `name` aside if it is damaged, the node has never had peers, and `groups` can replace it.
///
/// # Errors
/// The state is damaged, and is not set aside. Without peers, the node would wait forever for its own cluster.
pub(super) fn check_data_dir(
    root: &Path,
    name: &str,
    groups: Option<&Path>,
) -> Result<(), Failure> {
    if is_new(root) {
        // If the directory is unusable, the node reports that.
        let _unusable = set_marked(root, true);
        return Ok(());
    }
    let Some(damage) = find_damage(root, name) else {
        return Ok(());
    };
    let failure = |remedy: &str| {
        let root = root.display();
        Failure::Failed(format!(
            "the data directory {root} is damaged: {damage}; {remedy}"
        ))
    };
    if !is_marked(root) {
        return Err(failure(
            "if this machine has peers, pass them as --seeds, and it rejoins; otherwise move the contents of the \
             data directory aside, and start with --groups FILE",
        ));
    }
    let Some(groups) = groups else {
        return Err(failure(
            "pass --groups FILE to set it aside and start with those groups, or restore a snapshot with `gcache \
             cluster recover`",
        ));
    };
    let aside = set_aside(root, &damage)
        .map_err(|error| failure(&format!("failed to set it aside: {error}")))?;
    tracing::error!(
        reason = damage,
        aside = %aside.display(),
        groups = %groups.display(),
        "set the damaged data directory aside, starting again from the groups file; repeat any `gcache settings set`"
    );
    Ok(())
}
