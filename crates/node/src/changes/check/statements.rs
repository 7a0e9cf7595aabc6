//! Checks of a statement group. No change deletes a result, so one is wrong only if its versions survive a barrier.

use std::time::Duration;

use super::{CheckResults, ConsistencyChecker};
use crate::changes::versions::parse_result;
use gcache_core::cache::Entry;
use gcache_core::topology::model::group::CacheGroup;
use gcache_runtime::task::boxed;
use gcache_sql::model::rows::sorted_rows;

/// The assumed time of a statement that this node has not run, because its results were moved here.
const UNKNOWN_TIME: Duration = Duration::from_secs(1);

impl ConsistencyChecker {
    /// How long the query for a result may take. Zero for the keys of other groups, which share one query.
    pub(super) fn expected_time(&self, group: &CacheGroup, entry: &Entry) -> Duration {
        if group.definition.statements().is_none() {
            return Duration::ZERO;
        }
        let measured = self.node.origin.execution_time(group, entry.key());
        measured.unwrap_or(UNKNOWN_TIME)
    }

    /// Counts the loads of a statement group's results as gcache's own queries.
    pub(super) fn count_checks(&self, group: &CacheGroup, entries: &[Entry]) {
        let Some(timelines) = self.node.origin.timelines() else {
            return;
        };
        for _result in entries.iter().filter_map(|it| parse_result(group, it)) {
            timelines.meter().add_check();
        }
    }

    /// Drops the results of a statement group that no read can reach any more, and counts those that cannot be checked.
    pub(super) async fn without_obsolete(
        &self,
        group: &CacheGroup,
        entries: Vec<Entry>,
        awaits_barrier: bool,
        results: &mut CheckResults,
    ) -> Vec<Entry> {
        if group.definition.statements().is_none() {
            return entries;
        }
        let count = entries.len();
        match boxed(self.node.versions.classify(group, entries, awaits_barrier)).await {
            Ok(sorted) => sorted.reachable,
            Err(cause) => {
                (0..count).for_each(|_| results.fail(&cause));
                Vec::new()
            }
        }
    }
}

/// Whether the same data can yield both a cached result and `loaded`: in another order, or with other ties at a limit.
pub(super) fn is_equivalent(group: &CacheGroup, entry: &Entry, loaded: &[u8]) -> bool {
    parse_result(group, entry).is_some_and(|(key, request)| {
        let rows = sorted_rows(key.format, entry.value()).zip(sorted_rows(key.format, loaded));
        rows.is_some_and(|(cached, loaded)| {
            cached == loaded || cached.len() == loaded.len() && request.may_omit_ties(cached.len())
        })
    })
}
