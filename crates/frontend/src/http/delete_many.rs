//! `POST /v1/{group}/delete`: deletes or expires many keys in one request, with a result for each.

use std::collections::VecDeque;

use futures_util::stream::{FuturesUnordered, StreamExt};

use super::batch::Batch;
use super::keys::Name;
use crate::request::{Marks, Operation, Outcome};
use crate::route::{Progress, RouteError};
use gcache_rpc::proto::Op;
use gcache_runtime::http::Reply;

/// The maximum number of concurrent invalidations per request.
const IN_FLIGHT_MAX: usize = 128;

/// Invalidates the keys.
///
/// # Errors
/// The response does not fit in `frontend.max_unread`. Some keys may have been invalidated.
pub(super) async fn handle(
    operation: Operation<'_>,
    op: Op,
    names: Vec<Name>,
) -> Result<(Reply, Outcome), RouteError> {
    let mut failed = names.len();
    let mut batch = Batch::new(operation, names)?;
    let keys = batch.pending_keys()?.into_iter();
    let mut queue: VecDeque<_> = keys.map(|(index, key)| (index, key, None)).collect();
    let (router, group, ctx) = (operation.router, operation.group, operation.ctx);
    let mut in_flight = FuturesUnordered::new();
    loop {
        while in_flight.len() < IN_FLIGHT_MAX
            && let Some((index, key, hold)) = queue.pop_front()
        {
            in_flight.push(async move {
                let progress = router.invalidate_or_defer(op, group, key.clone(), ctx, hold);
                (index, key, progress.await)
            });
        }
        match in_flight.next().await {
            Some((index, key, Progress::Deferred(hold))) => {
                queue.push_back((index, key, Some(hold)))
            }
            Some((index, _, Progress::Done(outcome))) => {
                match operation.invalidation_result(outcome) {
                    Ok(()) => {
                        failed -= 1;
                        batch.set(index, Ok(None), Marks::default(), Outcome::Ok)?;
                    }
                    Err(problem) => batch.fail(index, problem)?,
                }
            }
            None => return Ok(batch.into_reply(Some(failed)).await),
        }
    }
}
