//! Tells a node which rows or keys have changed since it loaded a statement's result.

use std::sync::Arc;

use super::Driver;
use gcache_core::changes::Lsn;
use gcache_core::changes::row_log::LogId;
use gcache_postgres::follow::ResolvedGroup;
use gcache_rpc::changes::wire::changed_rows_request::Wanted;
use gcache_rpc::changes::wire::{ChangedKeys, ChangedRowsRequest, ChangedRowsResponse};
use gcache_sql::dependencies::row_filter::RowTest;
use gcache_types::ids::GroupId;

/// The limit of a response's rows or keys, which keeps it within the size limit of a message.
const MAX_RESPONSE_BYTES: u64 = 256 << 10;

/// An admitted statement.
struct Admitted {
    resolved: Arc<ResolvedGroup>,
    /// The logged dependency of each table.
    logs: Vec<LogId>,
    parameter_count: usize,
}

impl Driver {
    /// Implements `Changes.GetChangedRows`.
    pub(super) fn changed_rows(&mut self, request: &ChangedRowsRequest) -> ChangedRowsResponse {
        let response = self
            .admitted(request)
            .and_then(|it| match request.wanted() {
                Wanted::Rows => self.row_test(request, &it),
                Wanted::Keys => self.changed_keys(request, &it),
                Wanted::KeyPlan => Some(ChangedRowsResponse {
                    key_plan: (it.resolved.key_plan.as_ref())
                        .map(|plan| plan.text.clone())
                        .unwrap_or_default(),
                    ..ChangedRowsResponse::default()
                }),
            });
        ChangedRowsResponse {
            is_complete: response.is_some(),
            position: self.stream.extractor().position().0,
            ..response.unwrap_or_default()
        }
    }

    fn admitted(&mut self, request: &ChangedRowsRequest) -> Option<Admitted> {
        let group = GroupId(request.group);
        let (resolved, ids) = self
            .statements(group)?
            .admitted(&request.statement, request.id)?;
        let mut statements = resolved.derivation.as_ref()?.statements.values();
        let derived = statements.next()?.as_ref().ok()?;
        let logs = resolved.filters.iter().map(|(rule, _)| {
            let mut bindings = derived.bindings.iter().zip(&ids);
            let (_, id) = bindings.find(|(it, _)| it.dependency == *rule)?;
            Some((group, *id))
        });
        let admitted = Admitted {
            logs: logs.collect::<Option<_>>()?,
            parameter_count: derived.parameters.len(),
            resolved: Arc::clone(&resolved),
        };
        (request.term == self.shared.committer.term).then_some(admitted)
    }

    fn row_test(
        &mut self,
        request: &ChangedRowsRequest,
        statement: &Admitted,
    ) -> Option<ChangedRowsResponse> {
        let (logs, filters) = (
            self.stream.extractor().row_logs(),
            &statement.resolved.filters,
        );
        let (mut test, mut room) = (
            RowTest::default(),
            request.max_bytes.min(MAX_RESPONSE_BYTES),
        );
        for (table, (id, (_, filter))) in (0..).zip(statement.logs.iter().zip(filters.iter())) {
            if request.unaffected_tables.contains(&table) {
                continue;
            }
            let columns = filter.iter().flat_map(|it| it.columns.keys());
            let rows = logs.changes_after(*id, Lsn(request.since), columns, &mut room)?;
            if let [rows @ .., b','] = &rows[..] {
                let rows = format!("[{}]", str::from_utf8(rows).ok()?);
                test.add(filter.as_ref()?, rows, statement.parameter_count);
            }
        }
        (!filters.is_empty()).then(|| ChangedRowsResponse {
            sql: test.sql,
            rows: test.rows,
            ..ChangedRowsResponse::default()
        })
    }

    fn changed_keys(
        &mut self,
        request: &ChangedRowsRequest,
        statement: &Admitted,
    ) -> Option<ChangedRowsResponse> {
        let plan = (statement.resolved.key_plan.as_ref()).filter(|it| it.id == request.key_plan)?;
        let (logs, mut room) = (self.stream.extractor().key_logs(), MAX_RESPONSE_BYTES);
        let tables = statement.logs.iter().zip(&plan.plan.tables);
        let keys = tables.map(|(id, keys)| {
            let columns = keys.iter().map(|it| &it.columns);
            let hashes = logs.changes_after(*id, Lsn(request.since), columns, &mut room);
            ChangedKeys {
                is_known: hashes.is_some(),
                hashes: hashes.unwrap_or_default().into(),
            }
        });
        Some(ChangedRowsResponse {
            keys: keys.collect(),
            ..ChangedRowsResponse::default()
        })
    }
}
