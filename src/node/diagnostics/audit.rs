//! Audits the database for `gcache doctor`: unwritable tables, and tokens that read more than the application.

use crate::cache::LoadError;
use crate::origin::{Backend, Finding};
use crate::rpc::changes::wire::Audit;
use crate::topology::view::View;

/// The maximum number of messages of one kind in a response, or in the log for one change.
const MAX_MESSAGES: usize = 20;

/// Audits the publication and the view's learning groups. Cancel-safe; the caller applies the timeout.
pub(super) async fn audit(origin: &dyn Backend, view: &View) -> Result<Audit, LoadError> {
    let unwritable_tables = abridged(origin.unwritable_tables().await?);
    let groups: Vec<_> = view
        .cache_groups()
        .filter_map(|group| Some((&*group.name, &**group.definition.learning()?)))
        .collect();
    let findings = origin.audit_access(&groups).await.unwrap_or_else(|error| {
        vec![Finding::warning(format!(
            "cannot compare the learning groups with the application's privileges: {}",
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

/// Replaces the messages beyond [`MAX_MESSAGES`] with their number.
pub(in crate::node) fn abridged(mut messages: Vec<String>) -> Vec<String> {
    let total = messages.len();
    if total > MAX_MESSAGES {
        messages.truncate(MAX_MESSAGES);
        messages.push(format!(
            "only {MAX_MESSAGES} of {total} such problems are listed"
        ));
    }
    messages
}
