//! Revalidates a joined result by the keys in its rows, without a query.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout};

use super::ResultLoad;
use gcache_core::cache::LoadErrorKind;
use gcache_postgres::Row;
use gcache_rpc::changes::wire::ChangedRowsRequest;
use gcache_rpc::changes::wire::changed_rows_request::Wanted;
use gcache_runtime::task::boxed;
use gcache_sql::dependencies::key_plan::SharedPlan;
use gcache_sql::dependencies::revalidation::Record;
use gcache_sql::matching::request::Request;
use gcache_sql::model::rows::parse_rows;
use gcache_types::sql_lexer::tokenize;

/// How long a load waits for its statement's plan.
const PLAN_TIMEOUT: Duration = Duration::from_millis(100);

/// What the changed keys up to `position` say about a result.
pub(super) struct Compared {
    pub(super) position: u64,
    /// The indexes of the tables whose changes have not affected it.
    pub(super) tables: Vec<u32>,
    /// Whether that is all of them.
    pub(super) is_unaffected: bool,
}

impl ResultLoad<'_> {
    /// Finds the statement's key plan, if it has one. Cancel-safe.
    pub(in crate::request::loader) async fn find_plan(&mut self) {
        let (statement, clock) = (self.stamp.derivation, self.shared.clock);
        let is_due = self.parts.plans.lock().is_due(statement, clock.now());
        if is_due {
            let fetched = boxed(self.fetch_plan()).await;
            (self.parts.plans.lock()).update(statement, fetched, clock.now());
        }
        self.plan = self.parts.plans.lock().get(statement);
    }

    /// `None` if the reader cannot tell.
    async fn fetch_plan(&self) -> Option<Option<SharedPlan>> {
        let sql = (self.group.statements()?.texts()).get(self.statement_name())?;
        if !tokenize(sql).iter().any(|it| it.is("join")) {
            return Some(None);
        }
        let request = ChangedRowsRequest {
            wanted: Wanted::KeyPlan.into(),
            ..self.request(self.checkpoint)
        };
        let response = self.ask_reader(request, PLAN_TIMEOUT).await?;
        Some(SharedPlan::parse(&response.key_plan))
    }

    /// Loads the result with the plan's own statement. `None` if the original one must run instead. Cancel-safe.
    pub(super) async fn load_with_outer_joins(&self, key: &Bytes) -> Option<Row> {
        let (plan, statement) = (&self.plan.as_ref()?.plan, self.stamp.derivation);
        let joins = plan.outer_joins.as_ref()?;
        let (plans, clock, started_at) = (&self.parts.plans, self.shared.clock, Instant::now());
        let limit = plans.lock().costs(statement)?.choose(clock.now())?;
        let mut loaded = None;
        let mut on_row = |_: usize, row: Row| loaded = Some(row);
        let load = (self.shared.origin).load_rewritten(self.group, key, &joins.sql, &mut on_row);
        let row = match timeout(limit, load).await {
            Ok(Ok(())) => loaded,
            Ok(Err(error)) => Some(Err(error)),
            Err(_) => None,
        };
        let row = row.filter(|row| match row {
            Ok(value) => (value.as_ref())
                .and_then(|it| parse_rows(self.key.format, it))
                .is_some_and(|rows| plan.fits(&rows) && joins.are_matched(&rows)),
            // A row without a match can cause these.
            Err(error) => !matches!(
                error.kind,
                LoadErrorKind::TooLarge | LoadErrorKind::BadValue | LoadErrorKind::BadStatement
            ),
        });
        match (plans.lock().costs(statement), &row) {
            (Some(costs), Some(Ok(_))) => costs.record_success(started_at.elapsed(), clock.now()),
            (Some(costs), None) => costs.record_failure(clock.now()),
            _ => {}
        }
        row
    }

    /// Compares a value with the keys that have changed since its checkpoint. Cancel-safe.
    pub(super) async fn compare_keys(&self, value: &[u8], record: &Record) -> Option<Compared> {
        let shared = (self.plan.as_ref()).filter(|it| Some(it.id) == record.key_plan)?;
        let request = ChangedRowsRequest {
            wanted: Wanted::Keys.into(),
            key_plan: shared.id,
            ..self.request(record.checkpoint)
        };
        let response = self.ask_reader(request, record.step_timeout()).await?;
        let (plan, derivation) = (&shared.plan, self.group.derivation.as_deref());
        let read = Request::of_result(self.group.statements()?, derivation, self.key).ok()?;
        let rows = parse_rows(self.key.format, value)?;
        let is_valid = read.id() == Some(self.stamp.derivation)
            && response.keys.len() == plan.tables.len()
            && plan.fits(&rows);
        is_valid.then_some(())?;
        let unaffected = (0..).zip(&response.keys).filter(|(table, changed)| {
            changed.is_known && plan.is_unaffected(*table as usize, &read, &rows, &changed.hashes)
        });
        let tables: Vec<u32> = unaffected.map(|(table, _)| table).collect();
        Some(Compared {
            position: response.position,
            is_unaffected: tables.len() == plan.tables.len(),
            tables,
        })
    }
}
