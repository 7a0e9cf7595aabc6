//! `POST /v1/{group}`: reads many keys in one request, with a result for each.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::Poll;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};

use super::batch::Batch;
use super::json::{Value, format_for};
use super::keys::Name;
use super::query::Format;
use crate::request::{Marks, Operation, Outcome, Problem};
use crate::route::{Hold, Lookups, Progress, ReadMode, RouteError, Routed, WhenFull};
use gcache_runtime::http::Reply;

/// A parsed multi-get request.
pub(super) struct Request {
    pub(super) names: Vec<Name>,
    pub(super) format: Format,
    /// For [`ReadMode::Reload`], the keys are invalidated here first.
    pub(super) mode: ReadMode,
    /// The maximum total size of the values.
    pub(super) max_value_bytes: u64,
}

/// Reads the keys: all at once, or as many as are expected to fit in `max_value_bytes`.
///
/// The first value beyond that limit is dropped and reported as too large, and so is every key that has not been
/// requested by then.
///
/// # Errors
/// The response does not fit in `frontend.max_unread`.
pub(super) async fn handle(
    operation: Operation<'_>,
    request: Request,
) -> Result<(Reply, Outcome), RouteError> {
    let (gate, group, mode) = (operation.router.gate(), operation.group, request.mode);
    let mut read = MultiGet {
        operation,
        batch: Batch::new(operation, request.names)?,
        format: format_for(group.definition.content_type.as_str(), request.format),
        limit: SizeLimit::new(request.max_value_bytes, gate.expected_size(group.id)),
    };
    let result = read.read_all(mode).await;
    if let Some(mean) = read.limit.mean() {
        gate.record_value_size(group.id, mean);
    }
    result?;
    Ok(read.batch.into_reply(None).await)
}

/// A key that is read in a separate future.
struct Lookup {
    index: usize,
    key: Bytes,
    mode: ReadMode,
    hold: Option<Hold>,
}

impl Lookup {
    fn new(index: usize, key: Bytes, mode: ReadMode) -> Self {
        Self {
            index,
            key,
            mode,
            hold: None,
        }
    }
}

/// A multi-get in progress.
struct MultiGet<'a> {
    operation: Operation<'a>,
    batch: Batch<'a>,
    format: Format,
    limit: SizeLimit,
}

impl MultiGet<'_> {
    /// Reads all keys and stores their results.
    async fn read_all(&mut self, mode: ReadMode) -> Result<(), RouteError> {
        let mut keys = self.batch.pending_keys()?;
        let (_, span) = self.operation.ctx;
        if mode.allows_cached() && !span.is_traced() && keys.len() <= self.window() {
            self.read_batched(mode, keys).await?;
            keys = self.batch.pending_keys()?;
        }
        let lookups = if mode == ReadMode::Reload {
            self.prepare_reloads(keys).await?
        } else {
            let lookup = |(index, key)| Lookup::new(index, key, mode);
            keys.into_iter().map(lookup).collect()
        };
        self.read_separately(lookups).await
    }

    /// Reserves memory for the values that are still expected, and returns whether they fit.
    fn reserve_ahead(&mut self) -> bool {
        // A value is held once and encoded once or twice. An eighth more allows for escapes and variance.
        let copies = if self.format == Format::Both { 3 } else { 2 };
        let bytes = copies * self.limit.expected_total(self.batch.pending());
        self.batch.set_estimate(bytes + bytes / 8)
    }

    /// Returns how many keys may be in flight.
    ///
    /// A request that is likely to be refused reads few values at a time: its replies would fill the receive buffers of
    /// the pipelines, which `frontend.max_unread` does not count, and delay other requests.
    fn window(&mut self) -> usize {
        let bytes = if self.reserve_ahead() {
            self.limit.remaining_bytes.max(WINDOW_BYTES_MIN)
        } else {
            UNRESERVED_WINDOW_BYTES
        };
        let size = self.limit.expected_size().unwrap_or(UNKNOWN_VALUE_BYTES);
        let keys = bytes / size.max(1);
        usize::try_from(keys).unwrap_or(usize::MAX).max(1)
    }

    /// Reads all keys in one batch. Keys remain pending only if the size limit is reached.
    async fn read_batched(
        &mut self,
        mode: ReadMode,
        keys: Vec<(usize, Bytes)>,
    ) -> Result<(), RouteError> {
        let Operation {
            router,
            group,
            ctx: (deadline, _),
            ..
        } = self.operation;
        let (mut lookups, mut remaining) = (Lookups::new(router), keys.len());
        lookups.reserve(remaining);
        for (index, key) in keys {
            lookups.push(index as u64, group, key, mode);
        }
        lookups.flush(deadline, WhenFull::Wait);
        poll_fn(|cx| {
            let mut accepted = Ok(());
            remaining -= lookups.poll(cx, |index, reply| {
                if accepted.is_ok() {
                    accepted = self.accept(index as usize, reply);
                }
                if accepted.is_ok() {
                    self.reserve_ahead();
                }
            });
            if remaining == 0 || accepted.is_err() || self.limit.is_reached {
                Poll::Ready(accepted)
            } else {
                Poll::Pending
            }
        })
        .await
    }

    /// Invalidates all keys at once, so that the request waits for the invalidation timeout at most once.
    async fn prepare_reloads(
        &mut self,
        keys: Vec<(usize, Bytes)>,
    ) -> Result<Vec<Lookup>, RouteError> {
        let operation = self.operation;
        let mut in_flight = FuturesUnordered::new();
        for (index, key) in keys {
            in_flight.push(async move {
                let mode = operation.prepare_reload(key.clone(), WhenFull::Wait).await;
                (index, key, mode)
            });
        }
        let mut lookups = Vec::with_capacity(in_flight.len());
        while let Some((index, key, mode)) = in_flight.next().await {
            match mode {
                Ok(mode) => lookups.push(Lookup::new(index, key, mode)),
                Err(problem) => self.batch.fail(index, problem)?,
            }
        }
        lookups.sort_unstable_by_key(|lookup| lookup.index);
        Ok(lookups)
    }

    /// Reads each key separately, like a GET. Replies are handled in any order, so that a slow key does not delay the
    /// others.
    async fn read_separately(&mut self, lookups: Vec<Lookup>) -> Result<(), RouteError> {
        if lookups.is_empty() {
            return Ok(());
        }
        let operation = self.operation;
        let (router, group, ctx) = (operation.router, operation.group, operation.ctx);
        let mut lookups = VecDeque::from(lookups);
        let mut in_flight = FuturesUnordered::new();
        loop {
            let window = self.window();
            while in_flight.len() < window
                && let Some(mut lookup) = lookups.pop_front()
            {
                if self.limit.is_reached {
                    self.batch.fail(lookup.index, Problem::values_too_large())?;
                    continue;
                }
                in_flight.push(async move {
                    let (key, hold) = (lookup.key.clone(), lookup.hold.take());
                    let progress = router.get_or_defer((lookup.mode, group), key, ctx, hold);
                    (lookup, progress.await)
                });
            }
            match in_flight.next().await {
                Some((lookup, Progress::Done(reply))) => self.accept(lookup.index, reply)?,
                Some((mut lookup, Progress::Deferred(hold))) => {
                    lookup.hold = Some(hold);
                    lookups.push_back(lookup);
                }
                None => return Ok(()),
            }
        }
    }

    /// Converts a reply to its key's result. Both read paths call this as soon as a reply arrives.
    fn accept(
        &mut self,
        index: usize,
        reply: Result<Routed, RouteError>,
    ) -> Result<(), RouteError> {
        let routed = match reply {
            Ok(routed) => routed,
            Err(reason) => return self.batch.fail(index, self.operation.route_problem(reason)),
        };
        if !self.limit.admit(routed.reply.value.len() as u64) {
            return self.batch.fail(index, Problem::values_too_large());
        }
        let (outcome, marks) = (self.operation.record(&routed), Marks::from_routed(&routed));
        let result = match self.operation.problem(&routed.reply.answer) {
            Some(problem) => Err(problem),
            None => Ok(Some(Value::new(routed.reply.value, self.format))),
        };
        self.batch.set(index, result, marks, outcome)
    }
}

/// The minimum window in value bytes, even if the values may not fit, so that the last keys are not read one by one.
const WINDOW_BYTES_MIN: u64 = 4 << 20;

/// The window in value bytes while the expected response does not fit in `frontend.max_unread`.
const UNRESERVED_WINDOW_BYTES: u64 = 256 << 10;

/// The initial estimate of a group's value size. Limits concurrency, but reserves no memory.
const UNKNOWN_VALUE_BYTES: u64 = 128 << 10;

/// Enforces `frontend.multi_get_max_bytes` for one request.
struct SizeLimit {
    remaining_bytes: u64,
    /// Whether a value has exceeded the limit.
    is_reached: bool,
    /// The mean size of the group's values in recent requests.
    expected_bytes: Option<u64>,
    replies: u64,
    received_bytes: u64,
}

impl SizeLimit {
    fn new(max_bytes: u64, expected_bytes: Option<u64>) -> Self {
        Self {
            remaining_bytes: max_bytes,
            is_reached: false,
            expected_bytes,
            replies: 0,
            received_bytes: 0,
        }
    }

    /// Counts a reply, and returns whether its value fits.
    fn admit(&mut self, bytes: u64) -> bool {
        self.replies += 1;
        self.received_bytes += bytes;
        let Some(remaining) = self.remaining_bytes.checked_sub(bytes) else {
            self.is_reached = true;
            return false;
        };
        self.remaining_bytes = remaining;
        true
    }

    /// Returns the mean size of the values so far.
    fn mean(&self) -> Option<u64> {
        self.received_bytes.checked_div(self.replies)
    }

    /// Returns the expected size of the next value, if there is an estimate.
    fn expected_size(&self) -> Option<u64> {
        self.mean().or(self.expected_bytes)
    }

    /// Returns the expected total size of `keys` more values, capped at the remaining limit.
    fn expected_total(&self, keys: usize) -> u64 {
        let size = self.expected_size().unwrap_or(0);
        size.saturating_mul(keys as u64).min(self.remaining_bytes)
    }
}
