//! Executes the operations that a connection's [`Schedule`] issues. Reads are batched; each invalidation, query, sync or
//! traced read runs in a separate future.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

use super::command::Verb;
use super::record::Recorder;
use super::schedule::Schedule;
use super::store::describe_sync;
use crate::request::{Core, Problem};
use crate::route::{Access, Lookups, ReadMode, RouteError, Routed, WhenFull};
use gcache_core::changes::tags::Cursor;
use gcache_core::topology::model::group::CacheGroup;
use gcache_rpc::proto::Op;
use gcache_runtime::trace::Span;
use gcache_types::ids::GroupId;
use gcache_types::overload::permits::Permits;

/// How long the next burst of keys waits for a result of a full burst. Hits arrive sooner, and misses must not delay
/// later keys.
const BURST_PAUSE: Duration = Duration::from_millis(10);

/// The result of a key that runs in a separate future.
enum Completion {
    Read(Result<Routed, RouteError>),
    Invalidation(Result<(), Problem>),
    Sync(Option<Bytes>),
}

/// Executes the commands of one connection. Dropping it cancels them.
pub(super) struct Executor<'a> {
    pub(super) schedule: Schedule<'a>,
    core: &'a Core,
    lookups: Lookups<'a>,
    futures: FuturesUnordered<BoxFuture<'a, (u64, Completion)>>,
    read_timeout: Duration,
    /// When the next burst of keys may start, if no result comes first.
    pub(super) resume_at: Option<Instant>,
}

impl<'a> Executor<'a> {
    pub(super) fn new(recorder: Recorder<'a>, read_timeout: Duration) -> Self {
        Self {
            schedule: Schedule::new(recorder),
            core: recorder.core,
            lookups: Lookups::new(&recorder.core.router),
            futures: FuturesUnordered::new(),
            read_timeout,
            resume_at: None,
        }
    }

    /// Starts the keys that are ready, collects results, and encodes the finished replies in order. Returns whether it
    /// made progress, after which more commands may be accepted or started.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        let has_resumed = self.resume_at.take_if(|at| *at <= now).is_some();
        if has_resumed {
            self.schedule.window.end_burst();
        }
        let waiting = self.schedule.unadmitted();
        self.schedule.admit();
        let has_admitted = self.schedule.unadmitted() < waiting;
        let when_full = if self.schedule.has_one_key() {
            WhenFull::Shed
        } else {
            WhenFull::Wait
        };
        let lookups = &mut self.lookups;
        let start = |tag, group: &_, key: &[u8]| lookups.push(tag, group, key, ReadMode::Unmarked);
        let mut has_started = self.schedule.start_plain(start) > 0;
        while let Some(tag) = self.schedule.next_ready() {
            self.start(tag, now, when_full);
            has_started = true;
        }
        if has_started {
            self.lookups.flush(now + self.read_timeout, when_full);
        }
        let schedule = &mut self.schedule;
        let mut results = self
            .lookups
            .poll(cx, |tag, result| schedule.on_read(tag, result));
        while !self.futures.is_empty()
            && let Poll::Ready(Some((tag, completion))) = self.futures.poll_next_unpin(cx)
        {
            match completion {
                Completion::Read(result) => schedule.on_read(tag, result),
                Completion::Invalidation(result) => schedule.on_invalidation(tag, result),
                Completion::Sync(reply) => schedule.on_sync(tag, reply),
            }
            results += 1;
        }
        let resume_at = || self.resume_at.unwrap_or(now + BURST_PAUSE);
        self.resume_at = schedule.window.is_burst_complete().then(resume_at);
        schedule.encode_finished(now) || results > 0 || has_admitted || has_resumed
    }

    fn start(&mut self, tag: u64, now: Instant, when_full: WhenFull) {
        let core = self.core;
        let (slot, progress, context) = self.schedule.find(tag);
        let (verb, mode, key) = (progress.verb, progress.mode, slot.key.clone());
        if verb.has_cursor() {
            let (group, deadline) = (slot.group.id, now + self.read_timeout);
            return self.futures.push(Box::pin(async move {
                let reply = follow(core, verb, group, &key, deadline).await;
                (tag, Completion::Sync(reply))
            }));
        }
        if !verb.is_invalidation() && !verb.is_query() && context.span.is_none() {
            return self.lookups.push(tag, &slot.group, key, mode);
        }
        let (group, span) = (Arc::clone(&slot.group), context.span.clone());
        if !verb.is_invalidation() {
            let wait_until = progress
                .wait_ms
                .map(|ms| now + Duration::from_millis(ms.get().into()));
            let deadline = now + self.read_timeout;
            let deadline = wait_until.map_or(deadline, |at| at.min(deadline));
            return self.futures.push(Box::pin(async move {
                let untraced = Span::default();
                let ctx = (deadline, span.as_deref().unwrap_or(&untraced));
                let (router, target) = (&core.router, (mode, &*group));
                let read = if verb.is_query() {
                    router
                        .read_statement(target, &key, Access::ByText(wait_until), ctx, when_full)
                        .await
                } else {
                    router.get(target, key, ctx, when_full).await
                };
                (tag, Completion::Read(read))
            }));
        }
        let op = if verb == Verb::Expire {
            Op::Expire
        } else {
            Op::Delete
        };
        let (gate, deadline) = (core.router.gate(), now + core.limits.deadline);
        let when_full = match when_full {
            WhenFull::Shed => WhenFull::Shed,
            _ => WhenFull::WaitWithPriority,
        };
        let permit = gate.try_acquire(group.id, 1, when_full);
        let invalidation = Invalidation {
            core,
            tag,
            op,
            group,
            key,
            deadline,
            span,
        };
        self.futures.push(match permit {
            Ok(permit) => Box::pin(invalidation.run(Ok(permit))),
            // The large future is allocated only with a permit, so that waiting keys take little memory.
            Err(full) => Box::pin(async move {
                let permit = gate
                    .wait_or_refuse(&invalidation.group, full, when_full, deadline)
                    .await;
                Box::pin(invalidation.run(permit)).await
            }),
        });
    }
}

/// The reply to `GCACHE.SYNC` or `GCACHE.FEED`.
async fn follow(
    core: &Core,
    verb: Verb,
    group: GroupId,
    cursor: &[u8],
    deadline: Instant,
) -> Option<Bytes> {
    let routing = &core.router.routing;
    if verb == Verb::Feed {
        return core.syncs.feed(routing, group, cursor).await;
    }
    let cursor = Cursor::parse(cursor);
    let point = core.syncs.sync(routing, group, cursor, deadline).await?;
    Some(describe_sync(&point, cursor))
}

/// The invalidation of one key.
struct Invalidation<'a> {
    core: &'a Core,
    tag: u64,
    op: Op,
    group: Arc<CacheGroup>,
    key: Bytes,
    deadline: Instant,
    span: Option<Arc<Span>>,
}

impl Invalidation<'_> {
    async fn run(self, permit: Result<Permits<'_>, RouteError>) -> (u64, Completion) {
        let (core, untraced) = (self.core, Span::default());
        let ctx = (self.deadline, self.span.as_deref().unwrap_or(&untraced));
        let outcome = match permit {
            Ok(_permit) => {
                core.router
                    .invalidate_permitted(self.op, &self.group, self.key, ctx)
                    .await
            }
            Err(refusal) => Err(refusal),
        };
        let result = core
            .operation(&self.group, ctx)
            .invalidation_result(outcome);
        (self.tag, Completion::Invalidation(result))
    }
}
