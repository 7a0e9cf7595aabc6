//! Runs the query that revalidates a result, in the same kind of session as its load.

use tokio::time::{Instant, timeout, timeout_at};

use super::{ResultLoad, no_slot};
use crate::origin::analysis::describe::Untyped;
use crate::origin::error::{Failure, PgError};
use crate::origin::load::OriginState;
use crate::origin::load::listed::Listed;
use crate::origin::pool::server::Lane;
use crate::overload::slots::{SLOW, Speed};
use crate::statements::dependencies::row_filter::RowTest;
use crate::statements::model::versions::RESULT_HEADER_BYTES;
use crate::topology::model::group::CacheGroup;

/// Enough for the query's only row.
const MAX_RESULT_BYTES: u64 = 1_024;

impl OriginState {
    /// Implements `Backend::is_unaffected`. It leaves the statement's profile unchanged.
    pub(crate) async fn is_unaffected(
        &self,
        group: &CacheGroup,
        key: &[u8],
        test: &RowTest,
    ) -> Result<bool, PgError> {
        let load = ResultLoad::new(self, group, key)?;
        let slot = self.scheduler.acquire(Speed::Fast, self.execution_slots());
        let _slot = timeout_at(load.deadline, slot)
            .await
            .map_err(|_| no_slot().error)?;
        let lane = self
            .acquire_slot(&self.primary, Lane::Exclusive(None))
            .await?;
        let rows = test.rows.iter().map(|it| Some(&**it));
        let arguments = load.read.arguments().chain(rows);
        let listed = Listed {
            sql: test.query(load.read.sql).into(),
            arguments: arguments.map(|it| Untyped(it.map(str::to_owned))).collect(),
            is_fast: true,
            max_value_bytes: MAX_RESULT_BYTES,
            ..load.unprepared(None)
        };
        let (guard, started_at) = (self.primary.close_on_drop(&lane), Instant::now());
        // A login is not limited here, because a cancelled one counts as a failure of the server.
        let Ok(result) = timeout(SLOW, listed.run(&lane)).await else {
            return Ok(false);
        };
        if (result.as_ref()).map_or_else(|it| !it.is_lost, |it| it.is_complete) {
            guard.keep_open();
        }
        self.count_statement(started_at.elapsed());
        let output = result.map_err(|Failure { error, .. }| error)?;
        lane.count_own(&listed.sql, started_at);
        Ok((output.value).is_ok_and(|it| it.get(RESULT_HEADER_BYTES..) == Some(b"[]")))
    }
}
