//! Tells a node which rows have changed since it loaded a statement's result.

use super::Driver;
use crate::changes::Lsn;
use crate::ids::GroupId;
use crate::rpc::changes::wire::{ChangedRowsRequest, ChangedRowsResponse};
use crate::statements::row_filter::RowTest;

/// The limit of a response's rows, which keeps it within the size limit of a message.
const MAX_ROW_BYTES: u64 = 256 << 10;

impl Driver {
    /// Implements `Changes.GetChangedRows`.
    pub(super) fn changed_rows(&mut self, request: &ChangedRowsRequest) -> ChangedRowsResponse {
        let test = self.row_test(request);
        let is_complete = test.is_some();
        let RowTest { sql, rows } = test.unwrap_or_default();
        ChangedRowsResponse {
            is_complete,
            sql,
            rows,
        }
    }

    fn row_test(&mut self, request: &ChangedRowsRequest) -> Option<RowTest> {
        let group = GroupId(request.group);
        let (resolved, ids) = self
            .statements(group)?
            .admitted(&request.statement, request.id)?;
        if resolved.filters.is_empty() || request.term != self.shared.committer.term {
            return None;
        }
        let derived = resolved
            .derivation
            .as_ref()?
            .statements
            .values()
            .flatten()
            .next()?;
        let logs = self.stream.extractor().row_logs();
        let (mut test, mut room) = (RowTest::default(), request.max_bytes.min(MAX_ROW_BYTES));
        for (rule, filter) in resolved.filters.iter() {
            let mut bindings = derived.bindings.iter().zip(&ids);
            let (_, id) = bindings.find(|(it, _)| it.dependency == *rule)?;
            let columns = filter.iter().flat_map(|it| it.columns.keys());
            let rows = logs.rows_after((group, *id), Lsn(request.since), columns)?;
            if !rows.is_empty() {
                room = room.checked_sub(rows.iter().map(|it| it.len() as u64).sum())?;
                let rows = format!("[{}]", rows.join(","));
                test.add(filter.as_ref()?, rows, derived.parameters.len());
            }
        }
        Some(test)
    }
}
