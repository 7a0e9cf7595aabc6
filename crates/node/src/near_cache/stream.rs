//! The node's side of one lease stream: synchronizes its [`Tracker`] with the sending task and waiting invalidations.

use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use metrics::Counter;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

use gcache_core::near_cache::{
    Announcements, Covered, Recall, Renewal, Revocation, Tracker, Validity,
};
use gcache_rpc::near_cache::wire::LeaseUpdate;
use gcache_runtime::clock::Clock;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{Epoch, GroupId, Millis};

/// Maximum keys recalled per shrink step. Recalling all at once would hold the lock too long and overflow into a reset.
const SHRINK_STEP_KEYS: usize = 2_048;

/// The node's end of a lease stream. The tracker merges updates, so no backlog builds up if the frontend stops reading.
pub(crate) struct LeaseStream {
    state: Mutex<State>,
    /// The ID of the frontend, or 0 while it is unknown.
    frontend: AtomicU64,
    confirmations: Notify,
    clock: Clock,
    resets: Counter,
}

struct State {
    tracker: Tracker,
    announcements: Announcements,
    /// Set once the stream has been reset for the last time.
    retired: Option<Retired>,
    /// Whether the stream ends after its unsent updates.
    is_closed: bool,
    /// Whether an invalidation is waiting for a recall that may not have been sent yet.
    is_urgent: bool,
    sender: Option<Waker>,
}

#[derive(Clone, Copy)]
struct Retired {
    /// The last reset's revocation.
    revocation: Option<Revocation>,
}

impl State {
    fn has_update(&self) -> bool {
        self.is_urgent
            || self.is_closed
            || self.tracker.is_update_due()
            || self.announcements.is_due()
    }

    fn retire(&mut self, now: Millis) -> Option<Revocation> {
        let retired = self.retired.get_or_insert_with(|| Retired {
            revocation: self.tracker.retire(now),
        });
        retired.revocation
    }
}

impl LeaseStream {
    pub(super) fn new(epoch: Epoch, clock: Clock, resets: Counter) -> Self {
        Self {
            state: Mutex::new(State {
                tracker: Tracker::new(epoch),
                announcements: Announcements::default(),
                retired: None,
                is_closed: false,
                is_urgent: false,
                sender: None,
            }),
            frontend: AtomicU64::new(0),
            confirmations: Notify::new(),
            clock,
            resets,
        }
    }

    /// Changes the state, and wakes the sender if an update is due.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);
        let sender = state.has_update().then(|| state.sender.take()).flatten();
        drop(state);
        if let Some(sender) = sender {
            sender.wake();
        }
        result
    }

    /// See [`Tracker::lend`].
    pub(crate) fn lend(&self, hash: KeyHash, epoch: Epoch, max_keys: usize, now: Millis) -> bool {
        self.change(|state| {
            state.retired.is_none() && state.tracker.lend(hash, epoch, max_keys, now)
        })
    }

    /// See [`Tracker::renew`].
    pub(crate) fn renew(&self, renewal: Renewal, validity: &Validity) {
        self.change(|state| {
            if state.retired.is_none() {
                state.tracker.renew(renewal, validity, self.clock.now());
                state.announcements.forget_sent();
            }
        });
    }

    /// See [`Announcements::offer`].
    pub(super) fn announce(&self, group: GroupId, covered: Covered) -> bool {
        self.change(|state| {
            let epoch = state.tracker.epoch();
            state.retired.is_none() && state.announcements.offer(group, covered, epoch)
        })
    }

    pub(super) fn set_frontend(&self, id: u64) {
        self.frontend.store(id, Ordering::Relaxed);
    }

    pub(super) fn has_same_frontend(&self, other: &Self) -> bool {
        let id = self.frontend.load(Ordering::Relaxed);
        id != 0 && id == other.frontend.load(Ordering::Relaxed)
    }

    /// Records the number of recalls that the frontend has applied.
    pub(crate) fn confirm(&self, recalls: u64) {
        self.state.lock().tracker.confirm(recalls, self.clock.now());
        self.confirmations.notify_waiters();
    }

    /// Recalls keys, and calls `on_wait` with the index of each key that must wait. Returns one revocation that covers
    /// all of them.
    pub(super) fn recall(
        &self,
        hashes: &[KeyHash],
        now: Millis,
        mut on_wait: impl FnMut(usize),
    ) -> Option<Revocation> {
        self.change(|state| {
            let revocations = hashes.iter().enumerate().filter_map(|(index, hash)| {
                state.tracker.recall(*hash, now).inspect(|_| on_wait(index))
            });
            let latest = revocations.reduce(|a, b| Revocation {
                recalls: a.recalls.max(b.recalls),
                until: a.until.max(b.until),
            });
            state.is_urgent |= latest.is_some();
            latest
        })
    }

    /// See [`Tracker::apply_view`].
    pub(super) fn apply_view(&self, epoch: Epoch, recall: &Recall) -> Option<Revocation> {
        self.change(|state| {
            // The frontend of a retired stream may have disconnected, and would not confirm another reset.
            if let Some(retired) = state.retired {
                return retired.revocation;
            }
            state.tracker.apply_view(epoch, recall, self.clock.now())
        })
    }

    /// Recalls everything. Nothing is lent or granted afterwards.
    pub(crate) fn retire(&self) {
        self.change(|state| state.retire(self.clock.now()));
    }

    /// [Retires](Self::retire) the stream and ends its updates. Returns the revocation to await before removing it.
    pub(super) fn close(&self) -> Option<Revocation> {
        self.change(|state| {
            state.is_closed = true;
            state.retire(self.clock.now())
        })
    }

    /// Recalls some of the keys beyond `max_keys`. Returns whether more remain.
    pub(super) fn shrink(&self, max_keys: usize) -> bool {
        self.change(|state| {
            let target = state
                .tracker
                .tracked_keys()
                .saturating_sub(SHRINK_STEP_KEYS);
            state.tracker.trim(target.max(max_keys), self.clock.now());
            target > max_keys
        })
    }

    /// Waits until the revocation has taken effect. Returns whether the frontend has confirmed it. Cancel-safe.
    pub(super) async fn wait(&self, revocation: Revocation) -> bool {
        loop {
            // Created before the check, so that no confirmation in between is missed.
            let confirmation = self.confirmations.notified();
            // No lease is expired at time 0, so this checks only for a confirmation.
            let is_confirmed = self.state.lock().tracker.is_finished(revocation, Millis(0));
            let remaining_ms = revocation.until.since(self.clock.now());
            if is_confirmed || remaining_ms == 0 {
                return is_confirmed;
            }
            let _elapsed = timeout(Duration::from_millis(remaining_ms), confirmation).await;
        }
    }

    /// The next message; `None` after the last one of a closed stream. Only one task may call it.
    pub(crate) fn poll_update(&self, cx: &Context<'_>) -> Poll<Option<LeaseUpdate>> {
        let mut state = self.state.lock();
        let (is_due, epoch) = (state.has_update(), state.tracker.epoch());
        let covered = state.announcements.take(epoch);
        let update = if covered.is_empty() {
            is_due.then(|| state.tracker.take_update()).flatten()
        } else {
            Some(state.tracker.force_update())
        };
        state.is_urgent = false;
        if let Some(update) = update {
            if update.is_reset && state.retired.is_none() {
                self.resets.increment(1);
            }
            let groups = state.tracker.take_recalled_groups();
            return Poll::Ready(Some(LeaseUpdate {
                groups: groups.into_iter().map(|group| group.0).collect(),
                covered: covered.into_iter().map(Into::into).collect(),
                ..update.into()
            }));
        }
        if state.is_closed {
            return Poll::Ready(None);
        }
        state.sender = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Whether the frontend may serve this key now.
    pub(super) fn may_serve(&self, hash: KeyHash) -> bool {
        let tracker = &self.state.lock().tracker;
        tracker.holds(hash) && self.clock.now() < tracker.leased_until()
    }

    pub(super) fn tracked_keys(&self) -> usize {
        self.state.lock().tracker.tracked_keys()
    }
}
