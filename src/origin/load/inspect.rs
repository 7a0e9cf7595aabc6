//! Runs the checks of `group plan` and `group apply` on a connection of the loads' pool.

use super::OriginState;
use crate::ids::GroupId;
use crate::origin::analysis::validate::inspect::warnings;
use crate::origin::error::PgError;
use crate::origin::finding::Finding;
use crate::origin::pool::discard::discard_on_cancel;
use crate::topology::model::group::CacheGroup;

/// The reserved group ID for the lane of inspections, so that no load waits behind them.
pub(crate) const INSPECTIONS: GroupId = GroupId(0);

impl OriginState {
    /// Returns the findings for `group`. Inspections run one at a time, so that together they hold one connection.
    pub(crate) async fn inspect(&self, group: &CacheGroup) -> Result<Vec<Finding>, PgError> {
        // Statements are checked together with `follow`.
        if group.definition.statements().is_some() {
            return Ok(Vec::new());
        }
        let _guard = self.inspecting.lock().await;
        let attempt = |lane| async move {
            let slot = self.acquire_slot(&self.primary, lane).await?;
            discard_on_cancel(&slot, warnings(&slot, &group.definition, self.is_read_only)).await
        };
        let deadline = self.primary.deadline();
        let inspected = self.primary.retry_locked(INSPECTIONS, deadline, attempt);
        match inspected.await {
            Ok(warnings) => Ok(warnings.into_iter().map(Finding::warning).collect()),
            Err(error) => error.into_findings(),
        }
    }
}
