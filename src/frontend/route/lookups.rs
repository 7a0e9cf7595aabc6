//! Reads many keys from one task: the batch call of multi-get and of RESP connections.
//!
//! A future, a channel and a timer per key cost more than everything else that a frontend does for a hit. Here a flush
//! takes each lock once per group or node, all replies arrive in one inbox, and one timer covers the oldest read. Only a
//! key that its owner does not simply serve gets a future of its own: see `fallback`.

mod fallback;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, Sleep, sleep_until};

use self::fallback::{Cause, Read, Run};
use super::{FillMode, Routed, Router, call, key_of};
use crate::frontend::request::{NoAnswer, ReadMode};
use crate::hash::KeyHash;
use crate::ids::Epoch;
use crate::overload::shares::Places;
use crate::rpc::inbox::{Delivery, Inbox};
use crate::rpc::lease::Fill;
use crate::rpc::pipeline::{BatchedCall, CallError, Pipeline};
use crate::rpc::proto::{Role, Status};
use crate::rpc::wire::CallItem;
use crate::topology::model::group::Group;
use crate::topology::view::MemberIndex;

/// The most entries that each buffer keeps allocated while no read is in flight, since idle connections are many.
const IDLE_CAPACITY: usize = 128;

type Outcome = Result<Routed, NoAnswer>;

/// The reads of one task, each with the result that [`Router::get`] would give it, untraced.
///
/// Call [`push`](Self::push), [`flush`](Self::flush) and then [`poll`](Self::poll), which does not wait for earlier
/// flushes. The caller limits how many reads it pushes and accounts for the memory of their values. Dropping this
/// cancels the reads and frees their places.
pub(in crate::frontend) struct Lookups<'a> {
    router: &'a Router,
    queued: Vec<Queued>,
    /// Divides `queued` into runs.
    queued_runs: Vec<QueuedRun>,
    /// The reads sent to their owners, in deadline order. Finished ones are `None`; the first never is.
    sent: VecDeque<Option<Sent<'a>>>,
    /// The sequence number of the first entry of `sent`. Numbers are not reused, so a late delivery matches no read.
    first_sequence: u64,
    inbox: Arc<Inbox>,
    /// Fires no later than the oldest deadline. It is re-armed only after it has fired.
    timer: Option<Pin<Box<Sleep>>>,
    /// Results known at the flush: near-cache hits and refusals.
    finished: Vec<(u64, Outcome)>,
    fallbacks: Option<FuturesUnordered<BoxFuture<'a, (u64, Outcome)>>>,
    /// The owner and index in `sent` of each read of the current flush.
    outgoing: Vec<(MemberIndex, usize)>,
    calls: Vec<CallItem>,
    deliveries: Vec<Delivery>,
}

struct Queued {
    tag: u64,
    key: Bytes,
}

/// Consecutive queued reads of one group and mode.
struct QueuedRun {
    group: Arc<Group>,
    mode: ReadMode,
    len: usize,
}

struct Sent<'a> {
    read: Read<'a>,
    owner: MemberIndex,
    /// `None` only during the flush.
    call: Option<BatchedCall>,
    fill: Option<Fill>,
}

impl<'a> Lookups<'a> {
    pub(in crate::frontend) fn new(router: &'a Router) -> Self {
        Self {
            router,
            queued: Vec::new(),
            queued_runs: Vec::new(),
            sent: VecDeque::new(),
            first_sequence: 0,
            inbox: Arc::default(),
            timer: None,
            finished: Vec::new(),
            fallbacks: None,
            outgoing: Vec::new(),
            calls: Vec::new(),
            deliveries: Vec::new(),
        }
    }

    /// Allocates for `keys` reads in one flush.
    pub(in crate::frontend) fn reserve(&mut self, keys: usize) {
        self.queued.reserve(keys);
        self.sent.reserve(keys);
        self.outgoing.reserve(keys);
    }

    /// Queues the read of a normalized key until the next flush. `mode` must allow cached values.
    pub(in crate::frontend) fn push(
        &mut self,
        tag: u64,
        group: &Arc<Group>,
        key: Bytes,
        mode: ReadMode,
    ) {
        debug_assert!(mode.allows_cached());
        self.queued.push(Queued { tag, key });
        match self.queued_runs.last_mut() {
            Some(run) if Arc::ptr_eq(&run.group, group) && run.mode == mode => run.len += 1,
            _ => {
                let group = Arc::clone(group);
                self.queued_runs.push(QueuedRun {
                    group,
                    mode,
                    len: 1,
                });
            }
        }
    }

    /// Starts the queued reads, in order for each node. `deadline` must not be earlier than that of a previous flush.
    ///
    /// This wakes nobody: poll afterwards.
    pub(in crate::frontend) fn flush(&mut self, deadline: Instant) {
        if self.queued.is_empty() {
            return;
        }
        let (routing, began) = (self.router.routing(), self.router.clock.now());
        let mut queued = std::mem::take(&mut self.queued);
        let mut runs = std::mem::take(&mut self.queued_runs);
        let mut reads = queued.drain(..);
        let mut attempts = 0;
        for QueuedRun { group, mode, len } in runs.drain(..) {
            let routing = Arc::clone(&routing);
            let run = Arc::new(Run {
                group,
                mode,
                routing,
                began,
                deadline,
            });
            attempts += self.admit(&run, reads.by_ref().take(len));
        }
        drop(reads);
        (self.queued, self.queued_runs) = (queued, runs);
        self.router.budget.count_first_attempts(began, attempts);

        let mut outgoing = std::mem::take(&mut self.outgoing);
        outgoing.sort_unstable();
        for of_owner in outgoing.chunk_by(|one, other| one.0 == other.0) {
            let indexes = of_owner.iter().map(|(_, index)| *index);
            match routing.reachable(of_owner[0].0) {
                Some(pipeline) => self.send(pipeline, indexes),
                None => self.reroute(indexes),
            }
        }
        outgoing.clear();
        self.outgoing = outgoing;
        self.pop_finished();
    }

    /// Serves the reads of a run from the near cache, or gives each a place and an owner. Returns how many got a place.
    fn admit(&mut self, run: &Arc<Run>, mut reads: impl ExactSizeIterator<Item = Queued>) -> u64 {
        let router = self.router;
        let uses_near_cache = router.uses_near_cache(run.mode, &run.group);
        let (mut places, mut admitted, mut hits): (Option<Places<'a>>, _, _) = (None, 0, 0);
        while let Some(Queued { tag, key }) = reads.next() {
            let hash = KeyHash::of(run.group.id, &key);
            let mut fill_mode = FillMode::None;
            if uses_near_cache {
                let key = key_of(&run.group, &key, hash);
                let loan = |fill_mode| router.read_loan(&run.routing, &key, run.began, fill_mode);
                match router.read_locally(&key, run.began).or_else(loan) {
                    Ok(routed) => {
                        hits += 1;
                        self.finished.push((tag, Ok(routed)));
                        continue;
                    }
                    Err(missed) => fill_mode = missed,
                }
            }
            let place = match places.as_mut().and_then(Places::split_one) {
                Some(place) => place,
                None => match router.gate.enter_up_to(&run.group, reads.len() + 1) {
                    Ok(granted) => places
                        .insert(granted)
                        .split_one()
                        .expect("a place was granted"),
                    Err(refusal) => {
                        self.finished.push((tag, Err(refusal)));
                        continue;
                    }
                },
            };
            admitted += 1;
            let owner = run.routing.view.route(hash).owner;
            let run = Arc::clone(run);
            let read = Read {
                tag,
                key,
                hash,
                fill_mode,
                run,
                place,
            };
            match owner {
                Some(owner) if fill_mode != FillMode::Loan => {
                    self.outgoing.push((owner, self.sent.len()));
                    self.sent.push_back(Some(Sent {
                        read,
                        owner,
                        call: None,
                        fill: None,
                    }));
                }
                _ => self.fall_back(read, Cause::Unsent),
            }
        }
        router.count_local_hits(hits);
        admitted
    }

    /// Sends the reads at these indexes of `sent` to their owner.
    fn send(&mut self, pipeline: &Pipeline, indexes: impl Iterator<Item = usize> + Clone) {
        let mut fills = None;
        let calls = indexes.clone().map(|index| {
            let sent = self.sent[index].as_mut().expect("the flush has added it");
            let Read { key, hash, run, .. } = &sent.read;
            let mut call = call(run.mode.call(Role::Owner), &run.group, &run.routing);
            if sent.read.fill_mode == FillMode::Lease {
                let fills = fills.get_or_insert_with(|| pipeline.lessee().fills());
                sent.fill = fills.begin(&mut call, &run.group, *hash, run.began);
            }
            call.id = self.first_sequence + index as u64;
            let key = run.mode.attach(&mut call, key.clone());
            CallItem {
                call,
                key,
                trace: None,
                until: run.deadline,
            }
        });
        self.calls.extend(calls);
        drop(fills);
        for (index, call) in indexes.zip(pipeline.begin_all(&self.inbox, &mut self.calls)) {
            let sent = self.sent[index].as_mut();
            sent.expect("the flush has added it").call = Some(call);
        }
    }

    /// Takes the reads of an unreachable owner out of `sent`.
    fn reroute(&mut self, indexes: impl Iterator<Item = usize>) {
        for index in indexes {
            let sent = self.sent[index].take().expect("the flush has added it");
            self.fall_back(sent.read, Cause::Unsent);
        }
    }

    #[cold]
    fn fall_back(&mut self, read: Read<'a>, cause: Cause) {
        let fallback = Box::pin(fallback::finish(self.router, read, cause));
        self.fallbacks.get_or_insert_default().push(fallback);
    }

    /// Passes every finished read to `on_result`, once and in any order, and returns their number. If reads remain, the
    /// task is woken when the next one can make progress.
    pub(in crate::frontend) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        mut on_result: impl FnMut(u64, Outcome),
    ) -> usize {
        let mut count = 0;
        let mut report = |tag, outcome| {
            count += 1;
            on_result(tag, outcome);
        };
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
        for Delivery {
            tag: sequence,
            result,
        } in deliveries.drain(..)
        {
            let index = sequence.checked_sub(self.first_sequence);
            let entry = index.and_then(|index| self.sent.get_mut(index as usize));
            let Some(Sent {
                read,
                owner,
                call,
                fill,
            }) = entry.and_then(Option::take)
            else {
                continue;
            };
            if let (Ok(reply), Some(call)) = (&result, call) {
                if let Some(fill) = fill {
                    let key = key_of(&read.run.group, &read.key, read.hash);
                    call.lessee().finish(fill, &key, reply);
                }
                call.answered();
            }
            let outcome = match result {
                Ok(reply) if reply.answer.status() == Status::NotOwner => {
                    let epoch = Epoch(reply.answer.epoch);
                    self.fall_back(read, Cause::NotOwner { owner, epoch });
                    continue;
                }
                Ok(reply) => Ok(Routed::new(reply, Role::Owner)),
                Err(CallError::Overloaded(full)) => Err(router.gate.refused(&read.run.group, full)),
                Err(CallError::Unreachable | CallError::Lost) => {
                    self.fall_back(read, Cause::Lost { owner });
                    continue;
                }
            };
            if router.holds(&outcome) {
                self.fall_back(read, Cause::Held(Box::new(outcome)));
                continue;
            }
            if let Ok(routed) = &outcome {
                router.note_load_time(&read.run.group, &routed.reply.answer, read.run.began);
            }
            read.place.release_with(&mut released);
            report(read.tag, outcome);
        }
        self.deliveries = deliveries;
        self.pop_finished();
    }

    /// Fails the reads whose deadline has passed, and leaves the timer armed if any remain.
    fn expire(&mut self, cx: &mut Context<'_>, report: &mut impl FnMut(u64, Outcome)) {
        while let Some(Some(oldest)) = self.sent.front() {
            let deadline = oldest.read.run.deadline;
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
                && oldest.read.run.deadline <= fired_at
            {
                let tag = oldest.read.tag;
                self.sent[0] = None;
                self.pop_finished();
                report(tag, Err(NoAnswer::Deadline));
            }
        }
    }

    fn pop_finished(&mut self) {
        while let Some(None) = self.sent.front() {
            self.sent.pop_front();
            self.first_sequence += 1;
        }
    }

    /// Frees what an unusually large batch has allocated.
    fn shrink(&mut self) {
        if self.sent.capacity().max(self.queued.capacity()) > IDLE_CAPACITY
            && self.queued.is_empty()
        {
            let fresh = Self::new(self.router);
            *self = Self {
                fallbacks: self.fallbacks.take(),
                ..fresh
            };
        }
    }
}
