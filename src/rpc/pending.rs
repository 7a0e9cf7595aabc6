//! The calls of one pipeline that wait for their answers.

use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasherDefault;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::inbox::{CallError, Inbox};
use super::wire::{CallItem, Reply};
use crate::ids::{GroupId, as_millis};
use crate::overload::shares::{Bounds, NumberHasher, Shares};

struct Table {
    /// Whether the node is reachable. Kept under the same lock as the calls, so that no call can
    /// slip in between the verdict and the clearing.
    open: bool,
    /// Whether it was ever judged.
    judged: bool,
    next_id: u64,
    shares: Shares,
    waiting: HashMap<u64, Waiting, BuildHasherDefault<NumberHasher>>,
}

/// A call that waits for its answer, and the group that it has its place of.
type Waiting = (Caller, GroupId);

/// Where the result of a call goes.
enum Caller {
    Single(oneshot::Sender<Reply>),
    Batched { inbox: Arc<Inbox>, tag: u64 },
}

impl Caller {
    fn fail(self, error: CallError) {
        match self {
            // Dropping the sender is the failure.
            Self::Single(_) => {}
            Self::Batched { inbox, tag } => inbox.push(tag, Err(error)),
        }
    }
}

impl Table {
    /// Takes a place for a call of `group`.
    fn admit(&mut self, group: GroupId) -> Result<(), CallError> {
        if !self.open {
            return Err(CallError::Unreachable);
        }
        self.shares.enter(group).map_err(CallError::Overloaded)
    }

    /// Gives the place of a call back, if it still has one.
    fn leave(&mut self, id: u64) -> Option<Caller> {
        let (caller, group) = self.waiting.remove(&id)?;
        self.shares.leave(group);
        Some(caller)
    }
}

/// What was closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Closed {
    /// Whether the node was reachable.
    pub(super) was_open: bool,
    /// How many calls have failed with that.
    pub(super) failed: usize,
}

/// The table of waiting calls. Shared by the callers and the keeper.
pub(super) struct Pending {
    /// As the table has it: each request looks for nodes that are reachable.
    is_open: AtomicBool,
    table: Mutex<Table>,
}

/// A place in the table. It is given back with the answer, or when this is dropped.
pub(super) struct Ticket<'a> {
    pending: &'a Pending,
    pub(super) id: u64,
    pub(super) answer: oneshot::Receiver<Reply>,
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        if !self.answer.is_terminated() {
            self.pending.cancel(self.id);
        }
    }
}

impl Pending {
    pub(super) fn new(bounds: Bounds) -> Self {
        let table = Table {
            open: false,
            judged: false,
            next_id: 0,
            shares: Shares::new(bounds),
            waiting: HashMap::default(),
        };
        Self {
            is_open: AtomicBool::new(false),
            table: Mutex::new(table),
        }
    }

    /// Enters a call of `group`.
    pub(super) fn enter(&self, group: GroupId) -> Result<Ticket<'_>, CallError> {
        let mut table = self.table.lock();
        table.admit(group)?;
        let id = table.next_id;
        table.next_id += 1;
        let (tx, rx) = oneshot::channel();
        table.waiting.insert(id, (Caller::Single(tx), group));
        Ok(Ticket {
            pending: self,
            id,
            answer: rx,
        })
    }

    /// Enters calls whose results go to `inbox`, and replaces the tag in each `call.id` with the call's id. A refused
    /// call is removed and its error delivered. Returns the ids in order, including those of refused calls.
    pub(super) fn enter_all(&self, inbox: &Arc<Inbox>, calls: &mut Vec<CallItem>) -> Range<u64> {
        let mut table = self.table.lock();
        let first_id = table.next_id;
        calls.retain_mut(|CallItem { call, .. }| {
            let tag = std::mem::replace(&mut call.id, table.next_id);
            table.next_id += 1;
            let group = GroupId(call.group);
            if let Err(error) = table.admit(group) {
                inbox.push(tag, Err(error));
                return false;
            }
            let inbox = Arc::clone(inbox);
            table
                .waiting
                .insert(call.id, (Caller::Batched { inbox, tag }, group));
            true
        });
        first_id..table.next_id
    }

    /// Fails calls that were entered but could not be queued.
    pub(super) fn fail_unsent(&self, ids: Range<u64>) {
        let mut table = self.table.lock();
        for caller in ids.filter_map(|id| table.leave(id)) {
            caller.fail(CallError::Unreachable);
        }
    }

    /// Forgets a call, if it still waits.
    pub(super) fn cancel(&self, id: u64) {
        self.table.lock().leave(id);
    }

    /// Hands a reply to its caller. A caller that left is not missed.
    pub(super) fn deliver(&self, replies: impl Iterator<Item = Reply>) {
        let mut table = self.table.lock();
        for reply in replies {
            match table.leave(reply.answer.id) {
                Some(Caller::Single(sender)) => drop(sender.send(reply)),
                Some(Caller::Batched { inbox, tag }) => inbox.push(tag, Ok(reply)),
                None => {}
            }
        }
    }

    /// Declares the node reachable. True if it was not.
    pub(super) fn open(&self) -> bool {
        let mut table = self.table.lock();
        table.judged = true;
        self.is_open.store(true, Ordering::Release);
        !std::mem::replace(&mut table.open, true)
    }

    /// Takes no further calls; those that wait still get their answers.
    pub(super) fn drain(&self) {
        let mut table = self.table.lock();
        table.judged = true;
        self.is_open.store(false, Ordering::Release);
        table.open = false;
    }

    /// Declares the node unreachable and fails every waiting call.
    pub(super) fn close(&self) -> Closed {
        let mut table = self.table.lock();
        table.judged = true;
        self.is_open.store(false, Ordering::Release);
        let was_open = std::mem::take(&mut table.open);
        let failed = std::mem::take(&mut table.waiting);
        for (_, group) in failed.values() {
            table.shares.leave(*group);
        }
        drop(table);
        let closed = Closed {
            was_open,
            failed: failed.len(),
        };
        // Outside the lock, since it wakes the callers.
        for (caller, _) in failed.into_values() {
            caller.fail(CallError::Lost);
        }
        closed
    }

    pub(super) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Acquire)
    }

    /// Whether the node was found reachable or unreachable at least once.
    pub(super) fn is_judged(&self) -> bool {
        self.table.lock().judged
    }

    /// Leaves out calls whose callers have left, and writes into the others how long theirs still wait.
    pub(super) fn review(&self, calls: &mut VecDeque<CallItem>) {
        let now = Instant::now();
        let table = self.table.lock();
        calls.retain_mut(|item| {
            item.call.deadline_ms = time_left(item.until, now);
            table.waiting.contains_key(&item.call.id)
        });
    }

    pub(super) fn len(&self) -> usize {
        self.table.lock().waiting.len()
    }
}

/// Taken off the time a node is given, so that its word on the deadline arrives before the caller's own.
const HOP_MARGIN: Duration = Duration::from_millis(20);

/// The time that a node is given, in milliseconds. Never 0, which would mean the node's own bound.
fn time_left(until: Instant, now: Instant) -> u32 {
    let left = until
        .saturating_duration_since(now)
        .saturating_sub(HOP_MARGIN);
    u32::try_from(as_millis(left)).unwrap_or(u32::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use bytes::Bytes;

    use super::*;
    use crate::overload::shares::Full;
    use crate::rpc::proto::{Answer, Call};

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
        let pending = Pending::new(Bounds {
            in_all: 100,
            per_group,
        });
        assert!(pending.open());
        pending
    }

    #[tokio::test]
    async fn every_waiting_call_fails_when_the_node_becomes_unreachable() {
        let pending = open(2);
        let (mut a, mut b) = (pending.enter(GROUP).unwrap(), pending.enter(GROUP).unwrap());
        assert_eq!(
            pending.enter(GROUP).err(),
            Some(CallError::Overloaded(Full::PerGroup))
        );
        let closed = pending.close();
        assert_eq!((closed.was_open, closed.failed), (true, 2));
        assert!((&mut a.answer).await.is_err() && (&mut b.answer).await.is_err());
        assert_eq!(pending.enter(GROUP).err(), Some(CallError::Unreachable));
        assert!(!pending.close().was_open, "it was closed already");
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_goes_late_gets_the_time_that_is_left_and_none_goes_for_a_caller_that_left()
    {
        let pending = open(2);
        let (left, there) = (pending.enter(GROUP).unwrap(), pending.enter(GROUP).unwrap());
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
        let mut calls = VecDeque::from([item(left.id), item(there.id)]);
        drop(left);
        let mut times = Vec::new();
        for wait in [0, 600, 600] {
            tokio::time::advance(Duration::from_millis(wait)).await;
            pending.review(&mut calls);
            times.push((calls.len(), calls[0].call.id, calls[0].call.deadline_ms));
        }
        assert_eq!(
            times,
            [(1, there.id, 980), (1, there.id, 380), (1, there.id, 1)]
        );
    }

    fn tagged(tags: Range<u64>) -> Vec<CallItem> {
        let item = |id| CallItem {
            call: Call {
                id,
                group: GROUP.0,
                ..Call::default()
            },
            key: Bytes::new(),
            trace: None,
            until: Instant::now(),
        };
        tags.map(item).collect()
    }

    /// Each delivery's tag, with its call's id or its error.
    fn taken(inbox: &Inbox) -> Vec<(u64, Result<u64, CallError>)> {
        let mut deliveries = Vec::new();
        inbox.take(&mut deliveries, Waker::noop());
        let deliveries = deliveries.into_iter();
        deliveries
            .map(|one| (one.tag, one.result.map(|reply| reply.answer.id)))
            .collect()
    }

    #[test]
    fn each_call_of_a_batch_gets_one_result_unless_it_is_cancelled() {
        let (pending, inbox) = (open(4), Arc::default());
        let mut calls = tagged(10..15);
        assert_eq!(pending.enter_all(&inbox, &mut calls), 0..5);
        assert!(calls.iter().map(|item| item.call.id).eq(0..4));
        assert_eq!(
            taken(&inbox),
            [(14, Err(CallError::Overloaded(Full::PerGroup)))]
        );

        pending.cancel(0);
        pending.deliver([reply(0), reply(2), reply(2)].into_iter());
        assert_eq!(taken(&inbox), [(12, Ok(2))]);
        pending.fail_unsent(2..5);
        assert_eq!(taken(&inbox), [(13, Err(CallError::Unreachable))]);
        assert_eq!(pending.close().failed, 1);
        assert_eq!(taken(&inbox), [(11, Err(CallError::Lost))]);

        let mut calls = tagged(15..16);
        pending.enter_all(&inbox, &mut calls);
        assert!(calls.is_empty());
        assert_eq!(taken(&inbox), [(15, Err(CallError::Unreachable))]);
    }

    #[tokio::test]
    async fn an_answer_finds_its_call_and_a_late_one_nobody() {
        let pending = open(2);
        let (late, mut there) = (pending.enter(GROUP).unwrap(), pending.enter(GROUP).unwrap());
        let late_id = late.id;
        drop(late);
        assert_eq!(
            pending.len(),
            1,
            "a caller that leaves leaves nothing behind"
        );
        pending.deliver([reply(late_id), reply(there.id)].into_iter());
        assert_eq!((&mut there.answer).await.unwrap().answer.id, there.id);
        pending.close();
        pending.open();
        let fresh = pending.enter(GROUP).unwrap();
        assert!(
            fresh.id > there.id,
            "a number is never used twice, so no late answer can match"
        );
    }
}
