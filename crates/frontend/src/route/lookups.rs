//! Reads many keys from one task: the batch call of multi-get and of RESP connections.
//!
//! A future, a channel and a timer per key would cost more than all other frontend work for a hit. Here a flush takes
//! each lock once per group or node, all replies arrive in one inbox, and one timer covers the oldest read. Only a key
//! that its owner does not serve on the first attempt gets a separate future: see [`finish_fallback`].

mod batch;
#[cfg(test)]
mod tests;
mod waiting;

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, Sleep, sleep_until};

use self::batch::{Batch, QueuedRead, Reads};
use self::waiting::{Resumed, Waiting};
use super::failover::Failover;
use super::{Access, FillMode, Routed, Router, call, near_cache_key};
use crate::nodes::Routing;
use crate::route::{ReadMode, RouteError, WhenFull};
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::view::MemberIndex;
use gcache_rpc::pipeline::inbox::{Delivery, Inbox};
use gcache_rpc::pipeline::local::{LocalRead, LocalReads, LocalService, into_reply};
use gcache_rpc::pipeline::{CallError, MAX_BATCH_CALLS};
use gcache_rpc::proto::{Role, Status};
use gcache_rpc::wire::Reply;
use gcache_runtime::trace::Span;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{Epoch, Millis};
use gcache_types::overload::permits::{Full, Permits};

/// The maximum capacity, in entries, that each buffer retains while idle. Bounds the memory of idle connections.
const IDLE_CAPACITY: usize = 128;
const IDLE_BATCHES: usize = 32;

/// The size of the allocations that the keys of consecutive flushes share.
const KEY_BUFFER_BYTES: usize = 1_024;

/// The number of most recent classes that are searched when a read is pushed.
const RECENT_CLASSES: usize = 8;

/// The class of a queued read that has been served.
const SERVED: usize = usize::MAX;

type Outcome = Result<Routed, RouteError>;

/// The batched, untraced reads of one task. Each has the same result as with [`Router::get`].
///
/// Call [`push`](Self::push), [`flush`](Self::flush) and then [`poll`](Self::poll), which does not wait for earlier
/// flushes. The caller limits how many reads it pushes and accounts for the memory of their values. Dropping this
/// cancels the reads and releases their permits.
pub(crate) struct Lookups<'a> {
    router: &'a Router,
    /// The reads of the next flush, each with its index in `classes`.
    queued: Vec<(usize, QueuedRead)>,
    keys: BytesMut,
    classes: Vec<Class<'a>>,
    /// The batches in flight. Completed batches are `None`, and are removed from the front. They are in deadline order,
    /// except that one that waited for permits times out no earlier than its predecessors, unless its node responds.
    sent: VecDeque<Option<Batch<'a>>>,
    /// The sequence number of the first entry of `sent`. Numbers are not reused, so a late delivery matches no read.
    first_sequence: u64,
    inbox: Arc<Inbox>,
    /// Fires no later than the oldest deadline. It is re-armed only after it has fired.
    timer: Option<Pin<Box<Sleep>>>,
    /// Results known at the flush: refusals, and hits in the near cache or in the node of this process.
    finished: Vec<(u64, Outcome)>,
    fallbacks: Option<FuturesUnordered<BoxFuture<'a, (u64, Outcome)>>>,
    /// The reads that wait for permits.
    waiting: Option<FuturesUnordered<BoxFuture<'a, Resumed<'a>>>>,
    /// The reads of the current flush that have a permit.
    outgoing: Vec<Outgoing>,
    deliveries: Vec<Delivery>,
    /// A buffer for the reads that are offered to the node of this process.
    local_reads: Vec<LocalRead>,
}

/// The queued reads of one group and mode.
struct Class<'a> {
    group: Arc<CacheGroup>,
    mode: ReadMode,
    /// The number of reads that the flush has yet to process.
    remaining: usize,
    /// The permits that the flush has acquired, and how many of those it has assigned to a read.
    permits: Option<Permits<'a>>,
    assigned: usize,
    /// The limit that was reached, and the reads that must wait.
    blocked: Option<(Full, Vec<QueuedRead>)>,
}

/// The sort key that groups reads into batches.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Outgoing {
    class: usize,
    /// `None` if the read cannot be batched.
    owner: Option<MemberIndex>,
    /// The read's index in `queued`.
    index: usize,
}

impl<'a> Lookups<'a> {
    pub(crate) fn new(router: &'a Router) -> Self {
        Self {
            router,
            queued: Vec::new(),
            keys: BytesMut::new(),
            classes: Vec::new(),
            sent: VecDeque::new(),
            first_sequence: 0,
            inbox: Arc::default(),
            timer: None,
            finished: Vec::new(),
            fallbacks: None,
            waiting: None,
            outgoing: Vec::new(),
            deliveries: Vec::new(),
            local_reads: Vec::new(),
        }
    }

    /// Allocates for `keys` reads in one flush.
    pub(crate) fn reserve(&mut self, keys: usize) {
        self.queued.reserve(keys);
        self.outgoing.reserve(keys);
    }

    /// Queues the read of a normalized key until the next flush. `mode` must allow cached values.
    #[inline]
    pub(crate) fn push(
        &mut self,
        tag: u64,
        group: &Arc<CacheGroup>,
        key: impl AsRef<[u8]>,
        mode: ReadMode,
    ) {
        debug_assert!(mode.allows_cached());
        let class = match self.classes.last() {
            Some(last) if Arc::ptr_eq(&last.group, group) && last.mode == mode => {
                self.classes.len() - 1
            }
            _ => self.class(group, mode),
        };
        let key = key.as_ref();
        self.classes[class].remaining += 1;
        let start = self.keys.len();
        if self.keys.capacity() - start < key.len() {
            self.keys.reserve(KEY_BUFFER_BYTES.max(key.len()));
        }
        self.keys.extend_from_slice(key);
        let read = QueuedRead {
            tag,
            hash: KeyHash::of(group.id, key),
            key: start..start + key.len(),
            fill_mode: FillMode::None,
        };
        self.queued.push((class, read));
    }

    /// Finds or adds a class. A read never joins a class from before a change of mode, which keeps a key's reads in
    /// order.
    fn class(&mut self, group: &Arc<CacheGroup>, mode: ReadMode) -> usize {
        let recent = self.classes.iter().enumerate().rev().take(RECENT_CLASSES);
        let mut same_mode = recent.take_while(|(_, class)| class.mode == mode);
        if let Some((index, class)) = same_mode.find(|(_, class)| class.group.id == group.id)
            && Arc::ptr_eq(&class.group, group)
        {
            return index;
        }
        self.classes.push(Class {
            group: Arc::clone(group),
            mode,
            remaining: 0,
            permits: None,
            assigned: 0,
            blocked: None,
        });
        self.classes.len() - 1
    }

    /// Starts the queued reads, preserving the order for each key unless a read waits for a permit. `deadline` should
    /// not be earlier than that of a previous flush.
    ///
    /// This wakes no task, so the caller must poll afterwards.
    pub(crate) fn flush(&mut self, deadline: Instant, when_full: WhenFull) {
        if self.queued.is_empty() {
            return;
        }
        let routing = self.router.routing();
        if let Some((member, node)) = routing.local() {
            self.serve_local_hits(&routing, member, node);
            if self.queued.is_empty() {
                self.keys.clear();
                self.classes.clear();
                return;
            }
        }
        let (keys, started_at) = (self.keys.split().freeze(), self.router.clock.now());
        if self
            .classes
            .iter()
            .any(|class| class.group.definition.statements().is_some())
        {
            self.start_statements(&keys, deadline, when_full);
        }
        self.admit(&keys, &routing, started_at, when_full);
        let mut outgoing = std::mem::take(&mut self.outgoing);
        let attempts = outgoing.len() as u64;
        self.router
            .budget
            .count_first_attempts(started_at, attempts);
        outgoing.sort_unstable();
        let runs = outgoing.chunk_by(|previous, next| {
            (previous.class, previous.owner) == (next.class, next.owner)
        });
        for batch in runs.flat_map(|run| run.chunks(MAX_BATCH_CALLS)) {
            let class = &mut self.classes[batch[0].class];
            let permits = class
                .permits
                .as_mut()
                .and_then(|permits| permits.split(batch.len()));
            let reads = Reads {
                params: BatchParams {
                    group: Arc::clone(&class.group),
                    mode: class.mode,
                    routing: Arc::clone(&routing),
                    started_at,
                    deadline,
                },
                keys: keys.clone(),
                reads: batch
                    .iter()
                    .map(|read| self.queued[read.index].1.clone())
                    .collect(),
                permits: permits.expect("each outgoing read has a permit"),
            };
            self.send(reads, batch[0].owner, &routing);
        }
        outgoing.clear();
        self.outgoing = outgoing;
        self.queued.clear();
        while let Some(class) = self.classes.pop() {
            if let Some((full, reads)) = class.blocked {
                self.wait(Waiting {
                    group: class.group,
                    mode: class.mode,
                    keys: keys.clone(),
                    reads,
                    full,
                    deadline,
                });
            }
        }
    }

    /// Serves each queued read from the near cache, refuses or blocks it, or gives it a permit and adds it to `outgoing`.
    fn admit(&mut self, keys: &Bytes, routing: &Routing, started_at: Millis, when_full: WhenFull) {
        let (router, mut hits) = (self.router, 0);
        for (index, (class_index, read)) in self.queued.iter_mut().enumerate() {
            let class = &mut self.classes[*class_index];
            let remaining = class.remaining;
            class.remaining -= 1;
            if router.uses_near_cache(class.mode, &class.group) {
                let key = near_cache_key(&class.group, &keys[read.key.clone()], read.hash);
                match router.read_locally(class.mode, &key, started_at) {
                    Ok(routed) => {
                        hits += 1;
                        self.finished.push((read.tag, Ok(routed)));
                        continue;
                    }
                    Err(fill_mode) => read.fill_mode = fill_mode,
                }
            }
            if class.assigned == class.permits.as_ref().map_or(0, Permits::count) {
                if let Some((_, blocked)) = &mut class.blocked {
                    blocked.push(read.clone());
                    continue;
                }
                match router
                    .gate
                    .try_acquire(class.group.id, remaining, when_full)
                {
                    Ok(granted) => granted.release_with(&mut class.permits),
                    Err(full) if when_full == WhenFull::Wait => {
                        class.blocked = Some((full, vec![read.clone()]));
                        continue;
                    }
                    Err(full) => {
                        let refusal = router.gate.refuse_permit(&class.group, full);
                        self.finished.push((read.tag, Err(refusal)));
                        continue;
                    }
                }
            }
            class.assigned += 1;
            let owner = routing.view.route(read.hash).owner;
            self.outgoing.push(Outgoing {
                class: *class_index,
                owner,
                index,
            });
        }
        router.count_local_hits(hits);
    }

    fn send(&mut self, mut reads: Reads<'a>, owner: Option<MemberIndex>, routing: &Routing) {
        match owner.and_then(|owner| Some((owner, routing.reachable(owner)?))) {
            Some((owner, pipeline)) => {
                let first_tag =
                    (self.first_sequence + self.sent.len() as u64) * MAX_BATCH_CALLS as u64;
                let batch = Batch::send(reads, owner, pipeline, &self.inbox, first_tag);
                self.sent.push_back(Some(batch));
            }
            None => {
                for index in 0..reads.reads.len() {
                    self.fall_back(reads.detach(index), FallbackCause::Unsent);
                }
            }
        }
    }

    #[cold]
    fn fall_back(&mut self, read: Read<'a>, cause: FallbackCause) {
        let fallback = Box::pin(finish_fallback(self.router, read, cause));
        self.fallbacks.get_or_insert_default().push(fallback);
    }

    /// Passes every finished read to `on_result`, once and in any order, and returns their number. If reads remain, the
    /// task is woken when the next one can make progress.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        mut on_result: impl FnMut(u64, Outcome),
    ) -> usize {
        let mut count = 0;
        let mut report = |tag, outcome| {
            count += 1;
            on_result(tag, outcome);
        };
        if self.waiting.is_some() {
            self.poll_waiting(cx);
        }
        for (tag, outcome) in self.finished.drain(..) {
            report(tag, outcome);
        }
        // Replies first: a late poll must not time out a read whose reply has arrived.
        if !self.sent.is_empty() {
            self.receive(cx, &mut report);
            self.expire(cx, &mut report);
        }
        while let Some(fallbacks) = &mut self.fallbacks
            && let Poll::Ready(next) = fallbacks.poll_next_unpin(cx)
        {
            match next {
                Some((tag, outcome)) => report(tag, outcome),
                None => self.fallbacks = None,
            }
        }
        if count > 0 && self.sent.is_empty() {
            self.shrink();
        }
        count
    }

    fn receive(&mut self, cx: &Context<'_>, report: &mut impl FnMut(u64, Outcome)) {
        let router = self.router;
        let mut deliveries = std::mem::take(&mut self.deliveries);
        self.inbox.take(&mut deliveries, cx.waker());
        let mut released = None;
        for Delivery { tag, result } in deliveries.drain(..) {
            let (sequence, index) = (tag / MAX_BATCH_CALLS as u64, tag as usize % MAX_BATCH_CALLS);
            let position = sequence.checked_sub(self.first_sequence);
            let Some(entry) = position.and_then(|at| self.sent.get_mut(at as usize)) else {
                continue;
            };
            let Some(batch) = entry else {
                continue;
            };
            batch.complete(index, result.as_ref().ok());
            let Reads {
                params,
                reads,
                permits,
                ..
            } = &mut batch.reads;
            let mut unfinished = None;
            match classify_reply(router, params, batch.owner, result) {
                Ok(outcome) => {
                    let permit = permits.split_one().expect("each read has a permit");
                    permit.release_with(&mut released);
                    report(reads[index].tag, outcome);
                }
                Err(cause) => unfinished = Some((batch.reads.detach(index), cause)),
            }
            if batch.is_complete() {
                *entry = None;
            }
            if let Some((read, cause)) = unfinished {
                self.fall_back(read, cause);
            }
        }
        self.deliveries = deliveries;
        self.pop_finished();
    }

    /// Fails the reads whose deadline has passed, and leaves the timer armed if any remain.
    fn expire(&mut self, cx: &mut Context<'_>, report: &mut impl FnMut(u64, Outcome)) {
        while let Some(Some(oldest)) = self.sent.front() {
            let deadline = oldest.reads.params.deadline;
            let timer = self
                .timer
                .get_or_insert_with(|| Box::pin(sleep_until(deadline)));
            if timer.as_mut().poll(cx).is_pending() {
                return;
            }
            if timer.deadline() < deadline {
                timer.as_mut().reset(deadline);
                continue;
            }
            let fired_at = timer.deadline();
            while let Some(Some(oldest)) = self.sent.front()
                && oldest.reads.params.deadline <= fired_at
            {
                oldest
                    .pending()
                    .for_each(|tag| report(tag, Err(RouteError::Deadline)));
                self.sent[0] = None;
                self.pop_finished();
            }
        }
    }

    fn pop_finished(&mut self) {
        while let Some(None) = self.sent.front() {
            self.sent.pop_front();
            self.first_sequence += 1;
        }
    }

    /// Frees the excess capacity after an unusually large batch.
    fn shrink(&mut self) {
        let largest = self.queued.capacity().max(self.deliveries.capacity());
        if (largest > IDLE_CAPACITY || self.sent.capacity() > IDLE_BATCHES)
            && self.queued.is_empty()
        {
            let fresh = Self::new(self.router);
            *self = Self {
                fallbacks: self.fallbacks.take(),
                waiting: self.waiting.take(),
                ..fresh
            };
        }
    }

    /// Takes the reads of statement groups out of the batch, because each needs several lookups.
    #[inline(never)]
    fn start_statements(&mut self, keys: &Bytes, deadline: Instant, when_full: WhenFull) {
        let (router, classes) = (self.router, &self.classes);
        let reads = self.queued.extract_if(.., |(class, _)| {
            classes[*class].group.definition.statements().is_some()
        });
        for (class, read) in reads {
            let (group, mode, key) = (
                Arc::clone(&classes[class].group),
                classes[class].mode,
                keys.slice(read.key),
            );
            self.fallbacks
                .get_or_insert_default()
                .push(Box::pin(async move {
                    let ctx = (deadline, &Span::default());
                    (
                        read.tag,
                        router
                            .read_statement((mode, &group), &key, Access::ByName, ctx, when_full)
                            .await,
                    )
                }));
        }
    }

    /// Takes the hits of the node in this process out of the batch. Like near-cache hits, they never wait and need no
    /// permit.
    fn serve_local_hits(
        &mut self,
        routing: &Routing,
        member: MemberIndex,
        node: &dyn LocalService,
    ) {
        let view = &routing.view;
        let is_only_member = view.members().len() == 1;
        for run in self
            .queued
            .chunk_by_mut(|previous, next| previous.0 == next.0)
        {
            let class = &mut self.classes[run[0].0];
            // Other modes have conditions that the fast path does not check, and a statement needs several lookups.
            if !matches!(class.mode, ReadMode::Normal | ReadMode::Unmarked)
                || class.group.definition.statements().is_some()
            {
                continue;
            }
            let reads = run.iter().map(|(_, read)| read).enumerate();
            let owned = reads
                .filter(|(_, read)| is_only_member || view.route(read.hash).owner == Some(member));
            self.local_reads.clear();
            self.local_reads.extend(owned.map(|(tag, read)| LocalRead {
                tag,
                hash: read.hash,
                key: read.key.clone(),
            }));
            let call = call(class.mode.call(Role::Owner), &class.group, routing);
            let reads = LocalReads {
                cluster: view.cluster(),
                call: &call,
                keys: &self.keys,
                reads: &self.local_reads,
            };
            let finished = &mut self.finished;
            node.serve_hits(reads, &mut |index, hit| {
                finished.push((
                    run[index].1.tag,
                    Ok(Routed::new(into_reply(hit), Role::Owner)),
                ));
                run[index].0 = SERVED;
                class.remaining -= 1;
            });
        }
        self.queued.retain(|(class, _)| *class != SERVED);
    }
}

/// Returns the outcome of a read if the owner's reply is final, or the reason to fall back to an unbatched read.
#[inline]
fn classify_reply(
    router: &Router,
    params: &BatchParams,
    owner: MemberIndex,
    result: Result<Reply, CallError>,
) -> Result<Outcome, FallbackCause> {
    let outcome = match result {
        Ok(reply) if reply.answer.status() == Status::NotOwner => {
            let epoch = Epoch(reply.answer.epoch);
            return Err(FallbackCause::NotOwner { owner, epoch });
        }
        Ok(reply) => Ok(Routed::new(reply, Role::Owner)),
        Err(CallError::Overloaded(full)) => {
            Err(router.gate.refuse_pipeline_call(&params.group, full))
        }
        Err(CallError::Unreachable | CallError::Lost) => return Err(FallbackCause::Lost { owner }),
    };
    if router.holds(&outcome) {
        return Err(FallbackCause::Held(Box::new(outcome)));
    }
    if let Ok(routed) = &outcome {
        router.record_load_time(&params.group, &routed.reply.answer, params.started_at);
    }
    Ok(outcome)
}

/// The parameters that the reads of one batch share.
#[derive(Clone)]
struct BatchParams {
    group: Arc<CacheGroup>,
    mode: ReadMode,
    routing: Arc<Routing>,
    started_at: Millis,
    deadline: Instant,
}

/// A read that holds a permit and has been counted as a first attempt.
struct Read<'a> {
    tag: u64,
    key: Bytes,
    hash: KeyHash,
    fill_mode: FillMode,
    params: BatchParams,
    _permit: Permits<'a>,
}

/// Why a read left its batch.
enum FallbackCause {
    /// The key has no reachable owner.
    Unsent,
    /// The owner became unreachable.
    Lost { owner: MemberIndex },
    /// The owner rejected its role, at this epoch.
    NotOwner { owner: MemberIndex, epoch: Epoch },
    /// The frontend is isolated, and holds this failure.
    Held(Box<Outcome>),
}

/// Continues a batched read from the point that [`Router::get`] would have reached. Completes it within its deadline,
/// and returns its tag and result. Cancel-safe.
async fn finish_fallback(router: &Router, read: Read<'_>, cause: FallbackCause) -> (u64, Outcome) {
    let (params, span) = (&read.params, Span::default());
    let (target, ctx) = ((params.mode, &*params.group), (params.deadline, &span));
    let key = (&read.key, read.hash, read.fill_mode);
    let find = || router.find(target, key, ctx);
    let mut failover = Failover::new(Arc::clone(&params.routing));
    match cause {
        FallbackCause::Unsent => {}
        FallbackCause::Lost { owner } => failover.mark_lost(router, (owner, Role::Owner)),
        FallbackCause::NotOwner { owner, epoch } => {
            let candidate = (owner, Role::Owner);
            failover
                .reject(router, candidate, epoch, params.deadline)
                .await;
        }
        FallbackCause::Held(failure) => {
            return (read.tag, router.hold(*failure, params.deadline, find).await);
        }
    }
    let outcome = router.resume_find(failover, target, key, ctx).await;
    if router.holds(&outcome) {
        return (read.tag, router.hold(outcome, params.deadline, find).await);
    }
    if let Ok(routed) = &outcome {
        router.record_load_time(&params.group, &routed.reply.answer, params.started_at);
    }
    (read.tag, outcome)
}
