//! Audits the database for `gcache doctor` and `gcache group report`: the publication, and the application's privileges.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::timeout;

use gcache_core::cache::LoadError;
use gcache_core::topology::view::View;
use gcache_postgres::{Administration, Finding};
use gcache_rpc::changes::wire::{Audit, RefusedStatement};

/// The maximum number of messages of one kind in a response, or in the log for one change.
const MAX_MESSAGES: usize = 20;

/// How long a report waits for the application's privileges.
const PRIVILEGES_TIMEOUT: Duration = Duration::from_secs(2);

/// Audits the publication and the view's learning groups. Cancel-safe; the caller applies the timeout.
pub(super) async fn audit(origin: &dyn Administration, view: &View) -> Result<Audit, LoadError> {
    let unwritable_tables = abridged(origin.unwritable_tables().await?);
    let groups: Vec<_> = view
        .cache_groups()
        .filter_map(|group| Some((&*group.name, &**group.definition.learning()?)))
        .collect();
    let findings = origin.audit(&groups).await.unwrap_or_else(|error| {
        vec![Finding::warning(format!(
            "cannot check the publication and the application's privileges: {}",
            error.message
        ))]
    });
    let texts = |is_error: bool| {
        let selected = findings.iter().filter(|it| it.is_error == is_error);
        abridged(selected.map(|it| it.text.clone()).collect())
    };
    Ok(Audit {
        unwritable_tables,
        access_errors: texts(true),
        warnings: texts(false),
    })
}

/// Keeps a report from suggesting tables that `gcache setup` would refuse. Does nothing if the origin fails.
pub(crate) async fn omit_unreadable_tables(
    origin: &dyn Administration,
    group: &str,
    refused: &mut [RefusedStatement],
) {
    let missing = refused.iter().flat_map(|it| it.missing_tables.clone());
    let missing = Vec::from_iter(missing.collect::<BTreeSet<_>>());
    if missing.is_empty() {
        return;
    }
    let unreadable = timeout(
        PRIVILEGES_TIMEOUT,
        origin.unreadable_tables(group, &missing),
    );
    let Ok(Ok(unreadable)) = unreadable.await else {
        return;
    };
    for statement in refused {
        if let Some(table) = (statement.missing_tables.iter()).find(|it| unreadable.contains(it)) {
            statement.reason =
                format!("it reads {table}, which the application's role cannot read");
            statement.missing_tables.clear();
        }
    }
}

/// Replaces the messages beyond [`MAX_MESSAGES`] with their number.
pub(crate) fn abridged(mut messages: Vec<String>) -> Vec<String> {
    let total = messages.len();
    if total > MAX_MESSAGES {
        messages.truncate(MAX_MESSAGES);
        messages.push(format!(
            "only {MAX_MESSAGES} of {total} such problems are listed"
        ));
    }
    messages
}
