//! Tests for lane scheduling. Futures are polled manually and only when woken, which makes interleavings deterministic
//! and exposes lost wakeups.

mod schedules;

use std::cell::Cell;
use std::collections::HashSet;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Weak;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use tokio::time::timeout;

use super::*;

/// A fake connection that maintains a count of live connections.
struct FakeConnection {
    id: usize,
    live: Rc<Cell<usize>>,
    lanes: Weak<LanesState<FakeConnection, u8>>,
}

impl Drop for FakeConnection {
    fn drop(&mut self) {
        if let Some(lanes) = self.lanes.upgrade() {
            // This deadlocks if the connection is dropped under the lock.
            let Counts { open, opening, .. } = lanes.table.lock().counts();
            assert!(
                open + opening >= self.live.get(),
                "the lane was released too early"
            );
        }
        self.live.set(self.live.get() - 1);
    }
}

#[derive(Default)]
struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

type FakeSlot = LaneSlot<FakeConnection, u8>;
type SlotResult = Result<FakeSlot, &'static str>;

/// A pending `acquire` call, with the channel that completes its `open`.
struct Call {
    group: u8,
    future: Pin<Box<dyn Future<Output = SlotResult>>>,
    woken: Arc<WakeFlag>,
    /// Whether the call has invoked `open`.
    open_called: Rc<Cell<bool>>,
    finish: Option<oneshot::Sender<Result<FakeConnection, &'static str>>>,
}

impl Call {
    /// Polls the call if it was woken, and returns its result if it is ready.
    fn poll(&mut self) -> Option<SlotResult> {
        if !self.woken.0.swap(false, Ordering::Relaxed) {
            return None;
        }
        let waker = Waker::from(Arc::clone(&self.woken));
        match self.future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(outcome) => Some(outcome),
            Poll::Pending => None,
        }
    }
}

/// A test fixture: lanes with fake connections.
struct TestPool {
    lanes: Lanes<FakeConnection, u8>,
    live: Rc<Cell<usize>>,
    opened: usize,
}

impl TestPool {
    fn new(connections: usize, depth: usize) -> Self {
        Self {
            lanes: Lanes::new(Limits { connections, depth }),
            live: Rc::default(),
            opened: 0,
        }
    }

    fn check_invariants(&self) {
        self.lanes.shared.table.lock().check_invariants();
    }

    /// Starts a call, not yet polled.
    fn call(&self, group: u8) -> Call {
        let (finish, open_result) = oneshot::channel();
        let open_called = Rc::<Cell<bool>>::default();
        let (lanes, opened) = (self.lanes.clone(), Rc::clone(&open_called));
        let open = move || {
            opened.set(true);
            async move { open_result.await.expect("open completes") }
        };
        Call {
            group,
            future: Box::pin(async move { lanes.acquire(group, open).await }),
            woken: Arc::new(WakeFlag(AtomicBool::new(true))),
            open_called,
            finish: Some(finish),
        }
    }

    /// Starts a call that must wait, either in the queue or for its `open`.
    fn pending(&self, group: u8) -> Call {
        let mut call = self.call(group);
        assert!(call.poll().is_none(), "the call did not wait");
        self.check_invariants();
        call
    }

    fn finish(&mut self, call: &mut Call) {
        self.opened += 1;
        self.live.set(self.live.get() + 1);
        let fake = FakeConnection {
            id: self.opened,
            live: Rc::clone(&self.live),
            lanes: Arc::downgrade(&self.lanes.shared),
        };
        assert!(call.open_called.get(), "the call has not invoked open");
        let finish = call.finish.take().expect("open completes once");
        assert!(finish.send(Ok(fake)).is_ok());
    }

    /// Completes the call's `open` successfully.
    fn open(&mut self, mut call: Call) -> FakeSlot {
        let _ = call.poll();
        self.finish(&mut call);
        let slot = call.poll().expect("woken").expect("opened");
        self.check_invariants();
        slot
    }

    /// Acquires a slot that is available without queueing, on a new or shared lane.
    fn acquire(&mut self, group: u8) -> FakeSlot {
        let mut call = self.call(group);
        let slot = match call.poll() {
            Some(outcome) => outcome.expect("nothing was opened"),
            None => self.open(call),
        };
        self.check_invariants();
        slot
    }

    fn release(&self, slot: FakeSlot) {
        drop(slot);
        self.check_invariants();
    }

    fn assert_unused(&self) {
        assert_eq!(self.lanes.counts(), Counts::default());
        assert_eq!(self.live.get(), 0, "a connection was kept");
        assert!(self.lanes.shared.table.lock().is_empty());
    }
}

fn expect_slot(call: &mut Call) -> FakeSlot {
    call.poll().expect("not woken").expect("nothing was opened")
}

fn ids(slots: &[FakeSlot]) -> HashSet<usize> {
    slots.iter().map(|slot| slot.id).collect()
}

#[test]
fn a_group_holds_at_most_three_quarters_of_the_lanes() {
    for (connections, share) in [(1, 1), (2, 1), (3, 2), (4, 3), (8, 6), (10, 7), (20, 15)] {
        let mut pool = TestPool::new(connections, 64);
        let slots: Vec<_> = (0..3 * connections).map(|_| pool.acquire(0)).collect();
        assert_eq!(pool.lanes.counts().open, share, "{connections}");
        assert_eq!(ids(&slots).len(), share);
        drop(slots);
        pool.assert_unused();
    }
}

#[test]
fn a_lane_carries_depth_statements_and_the_emptiest_is_taken_first() {
    let mut pool = TestPool::new(3, 3);
    let mut slots: Vec<_> = (0..6).map(|_| pool.acquire(0)).collect();
    for pair in slots.chunks(2) {
        assert_eq!(ids(pair).len(), 2, "lanes fill evenly");
    }
    let mut waiting = pool.pending(0);
    assert_eq!(
        pool.lanes.counts(),
        Counts {
            open: 2,
            opening: 0,
            in_flight: 6,
            waiting: 1
        }
    );
    pool.release(slots.swap_remove(0));
    let served = expect_slot(&mut waiting);
    drop((slots, served, waiting));
    pool.assert_unused();
}

#[test]
fn waiters_are_served_in_fifo_order() {
    let mut pool = TestPool::new(1, 1);
    let mut slot = pool.acquire(0);
    let mut calls: VecDeque<_> = (0..3).map(|_| pool.pending(0)).collect();
    while let Some(call) = calls.pop_front() {
        pool.release(slot);
        assert!(calls.iter_mut().all(|later| later.poll().is_none()));
        slot = pool.open(call);
    }
    drop(slot);
    pool.assert_unused();
}

#[test]
fn no_waiter_is_woken_without_a_free_slot() {
    let mut pool = TestPool::new(1, 2);
    let first = pool.acquire(0);
    let second = pool.acquire(0);
    let calls: Vec<_> = (0..1000).map(|_| pool.pending(0)).collect();
    pool.release(first);
    let woken = |calls: &[Call]| {
        let woken = calls
            .iter()
            .filter(|call| call.woken.0.load(Ordering::Relaxed));
        woken.count()
    };
    assert_eq!(woken(&calls), 1);
    pool.release(second);
    assert_eq!(woken(&calls), 2);
    drop(calls);
    pool.assert_unused();
}

#[test]
fn a_waiting_group_gets_a_lane_of_a_busy_one_which_never_pauses() {
    let mut pool = TestPool::new(4, 2);
    let mut busy: VecDeque<_> = (0..6).map(|_| pool.acquire(0)).collect();
    let small = pool.acquire(1);
    let mut starving = pool.pending(2);
    let mut backlog: VecDeque<_> = (0..20).map(|_| pool.pending(0)).collect();
    let mut served = 0;
    while !starving.open_called.get() {
        pool.release(busy.pop_front().expect("the busy group has statements"));
        assert!(pool.lanes.shared.table.lock().active(0) >= 2);
        let _ = starving.poll();
        while let Some(Ok(slot)) = backlog.front_mut().and_then(Call::poll) {
            backlog.pop_front();
            busy.push_back(slot);
            served += 1;
        }
    }
    assert!(served > 0, "the busy group waited for the starving one");
    assert!(
        busy.iter().all(|slot| slot.id != small.id),
        "a lane has one group"
    );
    let slot = pool.open(starving);
    drop((busy, backlog, small, slot));
    pool.assert_unused();
}

#[test]
fn busy_groups_converge_to_equal_shares() {
    let mut pool = TestPool::new(8, 2);
    let mut slots: Vec<VecDeque<FakeSlot>> = vec![VecDeque::new(), VecDeque::new()];
    let mut calls: Vec<VecDeque<Call>> = vec![VecDeque::new(), VecDeque::new()];
    for _ in 0..200 {
        for group in [0, 1] {
            while calls[group].len() < 3 {
                calls[group].push_back(pool.call(group as u8));
            }
            for mut call in std::mem::take(&mut calls[group]) {
                match call.poll() {
                    Some(outcome) => slots[group].push_back(outcome.expect("opened")),
                    None if call.open_called.get() => slots[group].push_back(pool.open(call)),
                    None => calls[group].push_back(call),
                }
            }
            // Release a slot only after the group has acquired all available slots.
            drop(slots[group].pop_front());
            pool.check_invariants();
        }
    }
    let table = pool.lanes.shared.table.lock();
    assert_eq!((table.active(0), table.active(1)), (4, 4));
}

#[test]
fn lanes_rotate_among_more_groups_than_lanes() {
    let mut pool = TestPool::new(2, 2);
    let mut turns = [0; 5];
    let mut calls: Vec<Call> = Vec::new();
    let mut slots: VecDeque<FakeSlot> = VecDeque::new();
    for _ in 0..1000 {
        // Every group always has a backlog.
        for group in 0..turns.len() {
            let waiting = calls.iter().filter(|call| usize::from(call.group) == group);
            for _ in waiting.count()..5 {
                calls.push(pool.call(group as u8));
            }
        }
        for mut call in std::mem::take(&mut calls) {
            let outcome = call.poll();
            match outcome {
                Some(outcome) => {
                    turns[usize::from(call.group)] += 1;
                    slots.push_back(outcome.expect("opened"));
                }
                None if call.open_called.get() => {
                    turns[usize::from(call.group)] += 1;
                    slots.push_back(pool.open(call));
                }
                None => calls.push(call),
            }
        }
        drop(slots.pop_front());
        pool.check_invariants();
    }
    let (min_turns, max_turns) = (turns.iter().min().unwrap(), turns.iter().max().unwrap());
    assert!(*min_turns > 100 && max_turns - min_turns < 20, "{turns:?}");
}

#[test]
fn a_lane_reserved_for_a_starving_group_accepts_no_more_statements() {
    let mut pool = TestPool::new(1, 4);
    let slot = pool.acquire(0);
    let starving = pool.pending(1);
    let late = pool.pending(0);
    assert!(!late.open_called.get(), "there is one connection only");
    pool.release(slot);
    let slot = pool.open(starving);
    drop((late, slot));
    pool.assert_unused();
}

#[test]
fn a_lane_that_is_opened_while_another_group_starves_serves_its_waiters_and_ends() {
    let mut pool = TestPool::new(1, 3);
    let opener = pool.pending(0);
    let (mut second, starving) = (pool.pending(0), pool.pending(1));
    let first = pool.open(opener);
    let second = expect_slot(&mut second);
    assert_eq!(first.id, second.id);
    let late = pool.pending(0);
    drop((first, second));
    let slot = pool.open(starving);
    drop((late, slot));
    pool.assert_unused();
}

#[test]
fn a_backlog_does_not_take_priority_over_a_later_group() {
    let mut pool = TestPool::new(1, 1);
    let slot = pool.acquire(0);
    let backlog = [pool.pending(0), pool.pending(0)];
    let other = pool.pending(1);
    pool.release(slot);
    let slot = pool.open(other);
    let again = pool.pending(1);
    pool.release(slot);
    let [first, second] = backlog;
    assert!(
        !again.woken.0.load(Ordering::Relaxed),
        "group 1 was served twice in a row"
    );
    let slot = pool.open(first);
    drop((slot, second, again));
    pool.assert_unused();
}

#[test]
fn one_starving_group_reclaims_only_the_oldest_lane() {
    let mut pool = TestPool::new(2, 2);
    let (older, newer) = (pool.acquire(0), pool.acquire(1));
    let starving = pool.pending(2);
    let preempted = pool.pending(0);
    let joined = pool.acquire(1);
    assert_eq!(joined.id, newer.id, "the newer lane stays");
    pool.release(older);
    let slot = pool.open(starving);
    drop((preempted, joined, newer, slot));
    pool.assert_unused();
}

#[test]
fn the_first_idle_lane_is_reclaimed() {
    let mut pool = TestPool::new(3, 3);
    let other = pool.acquire(9);
    let mut slots: Vec<_> = (0..4).map(|_| pool.acquire(0)).collect();
    let (long, short) = (slots[0].id, slots[1].id);
    let index = slots.iter().position(|slot| slot.id == short);
    pool.release(slots.swap_remove(index.expect("the lane has two statements")));
    let starving = pool.pending(1);
    let joined = pool.acquire(0);
    assert_eq!(joined.id, long);
    let index = slots.iter().position(|slot| slot.id == short);
    pool.release(slots.swap_remove(index.expect("the lane has one statement")));
    let slot = pool.open(starving);
    drop((slots, joined, slot, other));
    pool.assert_unused();
}

#[test]
fn a_grant_whose_waiter_leaves_before_it_is_sent_goes_to_the_next() {
    let mut pool = TestPool::new(1, 2);
    let mut slots = [pool.acquire(0), pool.acquire(0)];
    let (cancelled, mut next) = (pool.pending(0), pool.pending(0));
    let connection = slots[0].connection.take().expect("not dropped yet");
    let lane = slots[0].lane;
    let shared = Arc::clone(&pool.lanes.shared);
    let assignments = shared.reclaim(0, Grant::Join { lane, connection });
    drop(cancelled);
    shared.deliver(assignments);
    pool.check_invariants();
    let slot = expect_slot(&mut next);
    drop((slots, slot, next));
    pool.assert_unused();
}

#[test]
fn a_failed_open_fails_its_caller_and_lets_the_next_one_try() {
    let mut pool = TestPool::new(1, 4);
    let mut first = pool.pending(0);
    let mut second = pool.pending(1);
    assert!(first.finish.take().unwrap().send(Err("refused")).is_ok());
    assert_eq!(first.poll().unwrap().unwrap_err(), "refused");
    pool.check_invariants();
    assert!(second.poll().is_none() && second.open_called.get());
    let slot = pool.open(second);
    drop(slot);
    pool.assert_unused();
}

#[test]
fn a_dropped_call_releases_its_slot_in_any_state() {
    let mut pool = TestPool::new(1, 2);
    // Cancel before the first poll, during `open`, and between the grant of a new lane and the next poll.
    drop(pool.call(0));
    let opener = pool.pending(0);
    let next_opener = pool.pending(0);
    let waiter = pool.pending(0);
    let mut last = pool.pending(0);
    drop(opener);
    pool.check_invariants();
    assert!(next_opener.woken.0.load(Ordering::Relaxed));
    drop(waiter);
    drop(next_opener);
    pool.check_invariants();
    assert!(last.poll().is_none() && last.open_called.get());
    // Cancel between the grant of a slot and the next poll.
    let (first, second) = (pool.open(last), pool.acquire(0));
    let (granted, mut next) = (pool.pending(0), pool.pending(0));
    pool.release(second);
    assert!(granted.woken.0.load(Ordering::Relaxed));
    drop(granted);
    pool.check_invariants();
    let slot = expect_slot(&mut next);
    // Cancel between the completion of `open` and the next poll.
    drop((first, slot));
    let mut opened = pool.pending(0);
    pool.finish(&mut opened);
    drop((opened, next));
    pool.assert_unused();
}

#[test]
fn a_retired_lane_accepts_no_statements_and_closes_after_its_last() {
    let mut pool = TestPool::new(1, 4);
    let (first, second) = (pool.acquire(0), pool.acquire(0));
    assert_eq!(first.id, second.id);
    second.retire();
    second.retire();
    let mut next = pool.pending(0);
    pool.release(second);
    assert!(next.poll().is_none() && !next.open_called.get());
    assert_eq!(pool.live.get(), 1, "a statement is still in flight");
    let retired = first.id;
    pool.release(first);
    assert_eq!(
        pool.live.get(),
        0,
        "the connection was kept while another is opened"
    );
    let slot = pool.open(next);
    assert_ne!(slot.id, retired);
    drop(slot);
    pool.assert_unused();
}
