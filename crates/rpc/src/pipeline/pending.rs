//! The table of a pipeline's in-flight calls.
//!
//! The table has one entry for a single call or a whole batch. A call's ID is the number of its entry, followed by
//! [`INDEX_BITS`] bits for its index in the batch.

use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasherDefault;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::inbox::{CallError, Delivery, Inbox};
use crate::wire::{CallItem, Reply};
use gcache_types::ids::{GroupId, as_millis};
use gcache_types::overload::permits::{NumberHasher, PermitLimits, Shares};

const INDEX_BITS: u32 = 6;

/// Maximum calls per batch.
pub const MAX_BATCH_CALLS: usize = 1 << INDEX_BITS;

/// One in this many calls is timed, because two clock reads cost more than all other accounting for a call.
const LATENCY_SAMPLE_INTERVAL: u64 = 16;

/// A set of a batch's calls: bit `i` stands for the call at index `i`.
pub(crate) type Mask = u64;

/// The entry number and the mask of a call.
#[inline]
fn locate(id: u64) -> (u64, Mask) {
    (id >> INDEX_BITS, 1 << (id % MAX_BATCH_CALLS as u64))
}

/// The mask of the first `count` calls.
fn first_calls(count: usize) -> Mask {
    Mask::MAX.unbounded_shr((MAX_BATCH_CALLS - count) as u32)
}

struct Table {
    /// Whether the node is reachable. Guarded by the table's lock, so that no call is added between marking the node
    /// unreachable and failing its calls.
    open: bool,
    /// Whether reachability has been determined at least once.
    is_probed: bool,
    next_entry: u64,
    /// Total calls registered. `len` counts those still pending.
    total_calls: u64,
    len: usize,
    /// Dropped by the next call, which wakes the connection task.
    idle: Option<oneshot::Sender<()>>,
    shares: Shares,
    waiting: HashMap<u64, PendingEntry, BuildHasherDefault<NumberHasher>>,
}

/// A call or batch that awaits responses.
struct PendingEntry {
    caller: Caller,
    /// The group whose limit the calls count against.
    group: GroupId,
    outstanding: Mask,
    /// Whether only this node can tell the outcome.
    is_pinned: bool,
}

/// The destination of an entry's results.
enum Caller {
    Single(oneshot::Sender<Reply>),
    /// The result of the call at index `i` gets the tag `first_tag + i`.
    Batched {
        inbox: Arc<Inbox>,
        first_tag: u64,
    },
}

impl PendingEntry {
    fn fail(self, error: CallError) {
        match self.caller {
            // Dropping the sender signals the failure.
            Caller::Single(_) => {}
            Caller::Batched { inbox, first_tag } => {
                fail_all(&inbox, first_tag, self.outstanding, error);
            }
        }
    }
}

#[cold]
fn fail_all(inbox: &Inbox, first_tag: u64, calls: Mask, error: CallError) {
    let indexes = (0..MAX_BATCH_CALLS as u64).filter(|index| calls >> index & 1 == 1);
    let failures = indexes.map(|index| Delivery {
        tag: first_tag + index,
        result: Err(error),
    });
    inbox.extend(|deliveries| deliveries.extend(failures));
}

/// Calls that were registered together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Registration {
    /// The other calls have consecutive IDs.
    pub(crate) first_id: u64,
    pub(crate) count: usize,
    /// The calls whose latency is to be recorded.
    pub(crate) timed: Mask,
}

impl Table {
    /// Reserves between one and `requested` slots for calls of `group`.
    fn admit(&mut self, group: GroupId, requested: usize) -> Result<usize, CallError> {
        if !self.open {
            return Err(CallError::Unreachable);
        }
        let granted = self.shares.enter_up_to(group, requested);
        granted.map_err(CallError::Overloaded)
    }

    /// Adds the entry of `count` admitted calls.
    fn insert(&mut self, caller: Caller, group: GroupId, count: usize) -> Registration {
        const EVERY_SIXTEENTH: Mask = Mask::MAX / ((1 << LATENCY_SAMPLE_INTERVAL) - 1);
        let (entry, outstanding) = (self.next_entry, first_calls(count));
        let timed = EVERY_SIXTEENTH << (self.total_calls.wrapping_neg() % LATENCY_SAMPLE_INTERVAL);
        self.idle = None;
        self.next_entry += 1;
        self.total_calls += count as u64;
        self.len += count;
        let waiting = PendingEntry {
            caller,
            group,
            outstanding,
            is_pinned: false,
        };
        self.waiting.insert(entry, waiting);
        Registration {
            first_id: entry << INDEX_BITS,
            count,
            timed: timed & outstanding,
        }
    }

    /// Removes a call's entry, if present, and releases its slots.
    fn remove(&mut self, id: u64) -> Option<PendingEntry> {
        let waiting = self.waiting.remove(&locate(id).0)?;
        self.release(waiting.group, waiting.outstanding);
        Some(waiting)
    }

    fn release(&mut self, group: GroupId, calls: Mask) {
        let count = calls.count_ones() as usize;
        if count > 0 {
            self.shares.leave_many(group, count);
            self.len -= count;
        }
    }

    /// Delivers `first` and the consecutive replies of the same batch. Returns the next undelivered reply.
    #[inline]
    fn deliver_run(
        &mut self,
        first: Reply,
        rest: &mut impl Iterator<Item = Reply>,
    ) -> Option<Reply> {
        let (id, (entry, call)) = (first.answer.id, locate(first.answer.id));
        let waiting = self.waiting.get_mut(&entry);
        let Some(waiting) = waiting.filter(|waiting| waiting.outstanding & call != 0) else {
            return rest.next();
        };
        let Caller::Batched { inbox, first_tag } = &waiting.caller else {
            if let Some(Caller::Single(sender)) = self.remove(id).map(|single| single.caller) {
                drop(sender.send(first));
            }
            return rest.next();
        };
        let (before, mut next) = (waiting.outstanding, Some(first));
        inbox.extend(|deliveries| {
            while let Some(reply) = next.take_if(|reply| locate(reply.answer.id).0 == entry) {
                let call = locate(reply.answer.id).1;
                if waiting.outstanding & call != 0 {
                    waiting.outstanding &= !call;
                    deliveries.push(Delivery {
                        tag: first_tag + reply.answer.id % MAX_BATCH_CALLS as u64,
                        result: Ok(reply),
                    });
                }
                next = rest.next();
            }
        });
        let (group, outstanding) = (waiting.group, waiting.outstanding);
        if outstanding == 0 {
            self.waiting.remove(&entry);
        }
        self.release(group, before & !outstanding);
        next
    }
}

/// The result of closing the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Closed {
    /// Whether the node was reachable.
    pub(crate) was_open: bool,
    /// The number of pending calls that were failed.
    pub(crate) failed: usize,
}

/// The table of in-flight calls, shared by the callers and the connection task.
pub(crate) struct Pending {
    /// A lock-free copy of `Table::open`, which every request reads.
    is_open: AtomicBool,
    closed: Notify,
    table: Mutex<Table>,
}

/// A slot in the table, released on response or on drop.
pub(crate) struct Ticket<'a> {
    pending: &'a Pending,
    pub(crate) id: u64,
    /// Whether the call's latency is to be recorded.
    pub(crate) is_timed: bool,
    pub(crate) answer: oneshot::Receiver<Reply>,
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        if !self.answer.is_terminated() {
            self.pending.cancel(self.id);
        }
    }
}

impl Pending {
    pub(crate) fn new(limits: PermitLimits) -> Self {
        let table = Table {
            open: false,
            is_probed: false,
            next_entry: 0,
            total_calls: 0,
            len: 0,
            idle: None,
            shares: Shares::new(limits),
            waiting: HashMap::default(),
        };
        Self {
            is_open: AtomicBool::new(false),
            closed: Notify::new(),
            table: Mutex::new(table),
        }
    }

    /// Registers a call of `group`.
    pub(crate) fn register(&self, group: GroupId) -> Result<Ticket<'_>, CallError> {
        let mut table = self.table.lock();
        table.admit(group, 1)?;
        let (sender, answer) = oneshot::channel();
        let registration = table.insert(Caller::Single(sender), group, 1);
        Ok(Ticket {
            pending: self,
            id: registration.first_id,
            is_timed: registration.timed != 0,
            answer,
        })
    }

    /// Registers as many as possible of `count` calls, at most [`MAX_BATCH_CALLS`]. Their results, including errors for
    /// the rejected calls, go to `inbox` with tags starting at `first_tag`.
    pub(crate) fn register_batch(
        &self,
        inbox: &Arc<Inbox>,
        first_tag: u64,
        group: GroupId,
        count: usize,
    ) -> Option<Registration> {
        assert!((1..=MAX_BATCH_CALLS).contains(&count));
        let mut table = self.table.lock();
        let mut admitted = 0;
        while admitted < count {
            match table.admit(group, count - admitted) {
                Ok(granted) => admitted += granted,
                Err(error) => {
                    let refused = first_calls(count) & !first_calls(admitted);
                    fail_all(inbox, first_tag, refused, error);
                    break;
                }
            }
        }
        (admitted > 0).then(|| {
            let inbox = Arc::clone(inbox);
            table.insert(Caller::Batched { inbox, first_tag }, group, admitted)
        })
    }

    /// Fails a batch that was registered but could not be queued.
    pub(crate) fn fail_unsent(&self, first_id: u64) {
        let waiting = self.table.lock().remove(first_id);
        if let Some(waiting) = waiting {
            waiting.fail(CallError::Unreachable);
        }
    }

    /// Exempts a call from [`fail_unpinned`](Self::fail_unpinned).
    pub(crate) fn pin(&self, id: u64) {
        if let Some(waiting) = self.table.lock().waiting.get_mut(&locate(id).0) {
            waiting.is_pinned = true;
        }
    }

    /// Fails the calls that another node can serve. Their replies are discarded.
    pub(crate) fn fail_unpinned(&self) {
        let mut table = self.table.lock();
        let failed: Vec<_> = table.waiting.extract_if(|_, it| !it.is_pinned).collect();
        for (_, waiting) in &failed {
            table.release(waiting.group, waiting.outstanding);
        }
        drop(table);
        for (_, waiting) in failed {
            waiting.fail(CallError::Lost);
        }
    }

    /// Cancels a call and the rest of its batch, if still pending.
    pub(crate) fn cancel(&self, id: u64) {
        self.table.lock().remove(id);
    }

    /// Delivers each reply to its caller. Replies to cancelled calls are discarded.
    pub(crate) fn deliver(&self, mut replies: impl Iterator<Item = Reply>) {
        let mut table = self.table.lock();
        let mut next = replies.next();
        while let Some(reply) = next {
            next = table.deliver_run(reply, &mut replies);
        }
    }

    /// Marks the node reachable. Returns true if it was not reachable before.
    pub(crate) fn open(&self) -> bool {
        let mut table = self.table.lock();
        table.is_probed = true;
        self.is_open.store(true, Ordering::Release);
        !std::mem::replace(&mut table.open, true)
    }

    /// Rejects new calls. Pending calls still receive their responses.
    pub(crate) fn drain(&self) {
        let mut table = self.table.lock();
        table.is_probed = true;
        self.is_open.store(false, Ordering::Release);
        self.closed.notify_waiters();
        table.open = false;
    }

    /// Marks the node unreachable and fails every pending call.
    pub(crate) fn close(&self) -> Closed {
        let mut table = self.table.lock();
        table.is_probed = true;
        self.is_open.store(false, Ordering::Release);
        self.closed.notify_waiters();
        let was_open = std::mem::take(&mut table.open);
        let closed = Closed {
            was_open,
            failed: table.len,
        };
        let failed = std::mem::take(&mut table.waiting);
        for waiting in failed.values() {
            table.release(waiting.group, waiting.outstanding);
        }
        drop(table);
        // Fail the calls outside the lock, because this wakes their callers.
        for waiting in failed.into_values() {
            waiting.fail(CallError::Lost);
        }
        closed
    }

    /// Completes when the node is unreachable. Cancel-safe.
    pub(crate) async fn closed(&self) {
        let closed = self.closed.notified();
        if self.is_open() {
            closed.await;
        }
    }

    /// If no call is pending, returns a receiver that completes with the next one.
    pub(crate) fn next_call(&self) -> Option<oneshot::Receiver<()>> {
        let (sender, receiver) = oneshot::channel();
        let mut table = self.table.lock();
        table.idle = Some(sender);
        (table.len == 0).then_some(receiver)
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Acquire)
    }

    /// Whether the node was found reachable or unreachable at least once.
    pub(crate) fn is_probed(&self) -> bool {
        self.table.lock().is_probed
    }

    /// Removes cancelled calls, and sets the remaining time of the others.
    pub(crate) fn filter(&self, calls: &mut VecDeque<CallItem>) {
        let now = Instant::now();
        let table = self.table.lock();
        // The calls of a batch are adjacent, and share their entry and deadline.
        let (mut last_entry, mut outstanding) = (None, 0);
        let (mut last_until, mut deadline_ms) = (None, 0);
        calls.retain_mut(|item| {
            if last_until.replace(item.until) != Some(item.until) {
                deadline_ms = time_left(item.until, now);
            }
            item.call.deadline_ms = deadline_ms;
            let (entry, call) = locate(item.call.id);
            if last_entry.replace(entry) != Some(entry) {
                let waiting = table.waiting.get(&entry);
                outstanding = waiting.map_or(0, |waiting| waiting.outstanding);
            }
            outstanding & call != 0
        });
    }

    pub(crate) fn len(&self) -> usize {
        self.table.lock().len
    }
}

/// Subtracted from the node's deadline, so that its timeout response arrives before the caller times out.
const HOP_MARGIN: Duration = Duration::from_millis(20);

/// The deadline to send to the node, in milliseconds. Never 0, which would select the node's own limit.
fn time_left(until: Instant, now: Instant) -> u32 {
    let remaining = until
        .saturating_duration_since(now)
        .saturating_sub(HOP_MARGIN);
    u32::try_from(as_millis(remaining))
        .unwrap_or(u32::MAX)
        .max(1)
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use bytes::Bytes;

    use super::*;
    use crate::proto::{Answer, Call};
    use gcache_types::overload::permits::Full;

    fn reply(id: u64) -> Reply {
        let answer = Answer {
            id,
            ..Answer::default()
        };
        Reply {
            answer,
            value: Bytes::new(),
        }
    }

    const GROUP: GroupId = GroupId(1);

    fn open(per_group: usize) -> Pending {
        let pending = Pending::new(PermitLimits {
            in_all: 100,
            per_group,
        });
        assert!(pending.open());
        pending
    }

    #[tokio::test]
    async fn every_waiting_call_fails_when_the_node_becomes_unreachable() {
        let pending = open(2);
        let (mut a, mut b) = (
            pending.register(GROUP).unwrap(),
            pending.register(GROUP).unwrap(),
        );
        assert_eq!(
            pending.register(GROUP).err(),
            Some(CallError::Overloaded(Full::PerGroup))
        );
        let closed = pending.close();
        assert_eq!((closed.was_open, closed.failed), (true, 2));
        assert!((&mut a.answer).await.is_err() && (&mut b.answer).await.is_err());
        assert_eq!(pending.register(GROUP).err(), Some(CallError::Unreachable));
        assert!(!pending.close().was_open, "it was closed already");
    }

    #[tokio::test(start_paused = true)]
    async fn a_delayed_call_carries_its_remaining_time_and_a_cancelled_one_is_not_sent() {
        let pending = open(2);
        let (cancelled, active) = (
            pending.register(GROUP).unwrap(),
            pending.register(GROUP).unwrap(),
        );
        let until = Instant::now() + Duration::from_secs(1);
        let item = |id| CallItem {
            call: Call {
                id,
                ..Call::default()
            },
            key: Bytes::new(),
            trace: None,
            until,
        };
        let mut calls = VecDeque::from([item(cancelled.id), item(active.id)]);
        drop(cancelled);
        let mut times = Vec::new();
        for wait in [0, 600, 600] {
            tokio::time::advance(Duration::from_millis(wait)).await;
            pending.filter(&mut calls);
            times.push((calls.len(), calls[0].call.id, calls[0].call.deadline_ms));
        }
        assert_eq!(
            times,
            [(1, active.id, 980), (1, active.id, 380), (1, active.id, 1)]
        );
    }

    /// Drains the inbox. Returns each delivery's tag with its call ID or error.
    fn drain_inbox(inbox: &Inbox) -> Vec<(u64, Result<u64, CallError>)> {
        let mut deliveries = Vec::new();
        inbox.take(&mut deliveries, Waker::noop());
        let deliveries = deliveries.into_iter();
        deliveries
            .map(|delivery| (delivery.tag, delivery.result.map(|reply| reply.answer.id)))
            .collect()
    }

    #[test]
    fn each_call_of_a_batch_gets_one_result_unless_it_is_cancelled() {
        let (pending, inbox) = (open(4), Arc::default());
        let registration = pending.register_batch(&inbox, 10, GROUP, 5).unwrap();
        assert_eq!((registration.first_id, registration.count), (0, 4));
        assert_eq!(
            drain_inbox(&inbox),
            [(14, Err(CallError::Overloaded(Full::PerGroup)))]
        );

        pending.deliver([2, 2, 4, 64, 0].map(reply).into_iter());
        assert_eq!(drain_inbox(&inbox), [(12, Ok(2)), (10, Ok(0))]);
        assert_eq!(pending.len(), 2);

        let unsent = pending.register_batch(&inbox, 20, GROUP, 2).unwrap();
        pending.fail_unsent(unsent.first_id);
        let unreachable = Err(CallError::Unreachable);
        assert_eq!(drain_inbox(&inbox), [(20, unreachable), (21, unreachable)]);

        let cancelled = pending.register_batch(&inbox, 30, GROUP, 2).unwrap();
        pending.cancel(cancelled.first_id);
        pending.deliver([reply(cancelled.first_id + 1)].into_iter());
        assert_eq!(pending.close().failed, 2);
        let lost = Err(CallError::Lost);
        assert_eq!(drain_inbox(&inbox), [(11, lost), (13, lost)]);

        assert_eq!(pending.register_batch(&inbox, 40, GROUP, 1), None);
        assert_eq!(drain_inbox(&inbox), [(40, unreachable)]);
        assert_eq!(pending.len(), 0);
    }

    #[test]
    fn one_of_sixteen_calls_is_timed_whatever_the_batch_sizes() {
        let pending = Pending::new(PermitLimits {
            in_all: 10_000,
            per_group: 10_000,
        });
        pending.open();
        let (inbox, mut timed, mut calls) = (Arc::default(), Vec::new(), 0);
        for count in 1..=MAX_BATCH_CALLS {
            let registration = pending.register_batch(&inbox, 0, GROUP, count).unwrap();
            let indexes = (0..MAX_BATCH_CALLS).filter(|index| registration.timed >> index & 1 == 1);
            timed.extend(indexes.map(|index| calls + index));
            calls += count;
        }
        assert!(timed.into_iter().eq((0..calls).step_by(16)));
    }

    #[tokio::test]
    async fn a_response_reaches_its_call_and_a_late_one_is_discarded() {
        let pending = open(2);
        let (late, mut active) = (
            pending.register(GROUP).unwrap(),
            pending.register(GROUP).unwrap(),
        );
        let late_id = late.id;
        drop(late);
        assert_eq!(pending.len(), 1, "a cancelled call is removed");
        pending.deliver([reply(late_id), reply(active.id)].into_iter());
        assert_eq!((&mut active.answer).await.unwrap().answer.id, active.id);
        pending.close();
        pending.open();
        let fresh = pending.register(GROUP).unwrap();
        assert!(
            fresh.id > active.id,
            "IDs are never reused, so no late response can match"
        );
    }
}
