//! A node's change-stream state, shared by the subscriber, the read path, the consistency checker and the spare.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::{Instant, timeout_at};

use gcache_core::changes::distrust::{Distrust, Mismatches};
use gcache_core::changes::feed;
use gcache_core::changes::tags::TagLog;
use gcache_core::changes::{Coverage, GroupStart, KeyScope, Lsn};
use gcache_rpc::changes::wire::{ChangedRowsRequest, ChangedRowsResponse};
use gcache_rpc::changes::{ChangedKey, Session, SpareStatus};
use gcache_runtime::clock::Clock;
use gcache_sql::dependencies::revalidation::Records;

/// Maximum changed keys retained for the checker.
const MAX_RECENT_KEYS: usize = 256;

/// Maximum keys sampled per batch, so that a large transaction is cheap and does not displace all other keys.
const SAMPLES_PER_BATCH: usize = 8;

/// Maximum requests for changed rows that wait for the reader.
const MAX_ROW_REQUESTS: usize = 256;

/// The feed counts as watched for this long after a request, which a proxy repeats sooner.
const WATCH_MS: u64 = 1_000;

/// A request for changed rows, on its way to this node's reader.
pub(crate) type RowRequest = (ChangedRowsRequest, oneshot::Sender<ChangedRowsResponse>);

/// Tracks this node's coverage and its barrier requests. Cheap to clone. Without a subscriber, nothing is covered.
#[derive(Clone)]
pub(crate) struct ChangeTracker(Arc<TrackerState>);

struct TrackerState {
    clock: Clock,
    coverage: Coverage,
    /// The highest request number that a read waits for.
    awaited_request: AtomicU64,
    /// The number of the last request that was not periodic.
    last_request: AtomicU64,
    /// The LSN of the last token that has had its barrier, or 0.
    waited_token: AtomicU64,
    /// Whether the next immediate barrier must reach the insert position.
    needs_position: AtomicBool,
    /// Wakes the subscriber when `awaited_request` rises.
    demand: Notify,
    /// Wakes the subscriber when a task waits for a periodic barrier.
    periodic_demand: Notify,
    /// Wakes waiters after a barrier, and when the stream ends.
    progress: Notify,
    is_connected: AtomicBool,
    /// Why the last stream ended, or could not be opened.
    last_error: Mutex<Option<String>>,
    session: watch::Sender<Option<Session>>,
    spare: watch::Sender<Option<SpareReport>>,
    recent: Mutex<VecDeque<ChangedKey>>,
    mismatches: Mutex<Mismatches>,
    records: Mutex<Records>,
    /// That of the last term in which this node was the reader.
    tags: Mutex<TagLog>,
    feed: watch::Sender<feed::Log>,
    watched_until_ms: AtomicU64,
    /// Closed unless this node is the reader.
    row_requests: Mutex<mpsc::Sender<RowRequest>>,
}

/// The spare's status for the reader of one term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SpareReport {
    pub(crate) term: u64,
    pub(crate) status: SpareStatus,
}

impl ChangeTracker {
    /// `clock` must be the clock that the read path uses to check coverage.
    pub(crate) fn new(clock: Clock) -> Self {
        Self(Arc::new(TrackerState {
            clock,
            // Random, so that a response to a previous process cannot match a request of this process.
            coverage: Coverage::new(fastrand::u64(1..1 << 62)),
            awaited_request: AtomicU64::new(0),
            last_request: AtomicU64::new(0),
            waited_token: AtomicU64::new(0),
            needs_position: AtomicBool::new(false),
            demand: Notify::new(),
            periodic_demand: Notify::new(),
            progress: Notify::new(),
            is_connected: AtomicBool::new(false),
            last_error: Mutex::default(),
            session: watch::Sender::new(None),
            spare: watch::Sender::new(None),
            recent: Mutex::default(),
            mismatches: Mutex::default(),
            records: Mutex::default(),
            tags: Mutex::default(),
            feed: watch::Sender::default(),
            watched_until_ms: AtomicU64::new(0),
            row_requests: Mutex::new(mpsc::channel(1).0),
        }))
    }

    #[inline]
    pub(crate) fn coverage(&self) -> &Coverage {
        &self.0.coverage
    }

    /// Locks the records of the results that can be revalidated.
    pub(crate) fn records(&self) -> MutexGuard<'_, Records> {
        self.0.records.lock()
    }

    /// Locks the tags of the commits that this node has decoded as the reader.
    pub(crate) fn tags(&self) -> MutexGuard<'_, TagLog> {
        self.0.tags.lock()
    }

    /// The commits that this node has decoded as the reader.
    pub(crate) fn feed(&self) -> &watch::Sender<feed::Log> {
        &self.0.feed
    }

    /// For a proxy's request.
    pub(crate) fn watch_feed(&self) -> watch::Receiver<feed::Log> {
        let until = self.0.clock.now().plus(WATCH_MS);
        self.0.watched_until_ms.store(until.0, Ordering::Relaxed);
        self.0.feed.subscribe()
    }

    /// Whether a proxy needs each commit at once.
    pub(crate) fn is_feed_watched(&self) -> bool {
        self.0.clock.now().0 < self.0.watched_until_ms.load(Ordering::Relaxed)
    }

    /// Schedules a barrier request as soon as possible, and returns its number. The request is sent after this call,
    /// and is shared by all calls made until then.
    pub(crate) fn request_barrier(&self) -> u64 {
        let request = self.0.coverage.next_request();
        if self.0.awaited_request.fetch_max(request, Ordering::SeqCst) < request {
            self.0.demand.notify_one();
        }
        request
    }

    /// Records that a read with this token has had its barrier.
    pub(crate) fn token_waited(&self, token: Lsn) {
        self.0.waited_token.store(token.0, Ordering::SeqCst);
    }

    /// Records that a read with this token needs a barrier. If the token has had one, that barrier ended before
    /// unflushed WAL. One flush then costs less than a probe for each of a page's reads.
    pub(crate) fn token_uncovered(&self, token: Lsn) {
        if token.0 <= self.0.waited_token.load(Ordering::SeqCst) {
            self.0.waited_token.store(0, Ordering::SeqCst);
            self.0.needs_position.store(true, Ordering::SeqCst);
        }
    }

    pub(crate) fn take_needs_position(&self) -> bool {
        self.0.needs_position.swap(false, Ordering::SeqCst)
    }

    /// Waits until `condition` holds, rechecking after each barrier. Returns false at `deadline`, or immediately if
    /// there is no stream to the reader. Cancel-safe.
    pub(crate) async fn wait_until(
        &self,
        deadline: Instant,
        mut condition: impl FnMut(&Coverage) -> bool,
    ) -> bool {
        loop {
            // Created before the check, so that no barrier in between is missed.
            let progress = self.0.progress.notified();
            if condition(&self.0.coverage) {
                return true;
            }
            if !self.is_connected() || timeout_at(deadline, progress).await.is_err() {
                return condition(&self.0.coverage);
            }
        }
    }

    /// Waits for the barrier of a periodic request that is sent after this call, which also covers DDL. `scope` returns
    /// the key's scope in the latest view. Fails like [`wait_until`](Self::wait_until).
    pub(crate) fn periodic_barrier(
        &self,
        scope: impl Fn() -> Option<KeyScope>,
        deadline: Instant,
    ) -> impl Future<Output = bool> {
        let request = self.0.coverage.next_request();
        self.0.periodic_demand.notify_one();
        self.wait_until(deadline, move |coverage| {
            scope().is_some_and(|scope| coverage.covers_periodic(&scope, request))
        })
    }

    /// Directs [`changed_rows`](Self::changed_rows) to a new reader on this node.
    pub(crate) fn accept_row_requests(&self) -> mpsc::Receiver<RowRequest> {
        let (sender, receiver) = mpsc::channel(MAX_ROW_REQUESTS);
        *self.0.row_requests.lock() = sender;
        receiver
    }

    /// Asks this node's reader. The changes are unknown if there is none, or it is overloaded. Cancel-safe.
    pub(crate) async fn changed_rows(&self, request: ChangedRowsRequest) -> ChangedRowsResponse {
        let (sender, response) = oneshot::channel();
        drop(self.0.row_requests.lock().try_send((request, sender)));
        response.await.unwrap_or_default()
    }

    /// Takes a sample of the keys that this node has invalidated since the last call, oldest first.
    pub(crate) fn recently_changed(&self) -> Vec<ChangedKey> {
        self.0.recent.lock().drain(..).collect()
    }

    /// Records wrong entries that `start` should have invalidated.
    pub(crate) fn record_mismatches(&self, start: GroupStart, count: usize) {
        let now = self.0.clock.now();
        self.0.mismatches.lock().record(start, count, now);
    }

    /// The starts to report to the reader.
    pub(crate) fn distrusted(&self) -> Vec<Distrust> {
        self.0.mismatches.lock().distrusted(self.0.clock.now())
    }

    /// The latest session that a reader has announced. Its term can be older than the view's.
    pub(crate) fn sessions(&self) -> watch::Receiver<Option<Session>> {
        self.0.session.subscribe()
    }

    /// Reports the spare's status to the reader of `term`, now and after each reconnection.
    pub(crate) fn report_spare(&self, term: u64, status: SpareStatus) {
        let report = Some(SpareReport { term, status });
        self.0.spare.send_replace(report);
    }

    /// Why this node has no stream to the reader; `None` if it has one.
    pub(crate) fn connection_error(&self) -> Option<String> {
        (!self.is_connected()).then(|| {
            let error = self.0.last_error.lock().clone();
            error.unwrap_or_else(|| "not connected to a reader yet".into())
        })
    }

    fn is_connected(&self) -> bool {
        self.0.is_connected.load(Ordering::SeqCst)
    }

    pub(crate) fn connected(&self) {
        self.0.is_connected.store(true, Ordering::SeqCst);
    }

    pub(crate) fn disconnected(&self, error: Option<String>) {
        *self.0.last_error.lock() = error;
        self.0.is_connected.store(false, Ordering::SeqCst);
        self.wake_waiters();
    }

    pub(crate) fn wake_waiters(&self) {
        self.0.progress.notify_waiters();
    }

    /// Waits until a read needs a barrier request that has not been sent. A periodic request does not count, because
    /// the reader delays it until the next fingerprint check. Cancel-safe.
    pub(crate) async fn demand(&self) {
        while self.0.awaited_request.load(Ordering::SeqCst)
            <= self.0.last_request.load(Ordering::SeqCst)
        {
            self.0.demand.notified().await;
        }
    }

    /// Waits until a task needs a periodic barrier. Cancel-safe.
    pub(crate) async fn periodic_demand(&self) {
        self.0.periodic_demand.notified().await;
    }

    /// Records the time of a request that is about to be sent, and returns its number.
    pub(crate) fn begin_request(&self, is_periodic: bool) -> u64 {
        let request = self.0.coverage.request(self.0.clock.now(), is_periodic);
        if !is_periodic {
            self.0.last_request.store(request, Ordering::SeqCst);
        }
        request
    }

    pub(crate) fn set_session(&self, session: Session) {
        self.0.session.send_replace(Some(session));
    }

    pub(crate) fn spare_reports(&self) -> watch::Receiver<Option<SpareReport>> {
        self.0.spare.subscribe()
    }

    /// Keeps a sample of a batch for the checker.
    pub(crate) fn sample(&self, keys: &[ChangedKey]) {
        let step = keys.len().div_ceil(SAMPLES_PER_BATCH).max(1);
        let mut recent = self.0.recent.lock();
        for changed in keys.iter().step_by(step) {
            if recent.len() == MAX_RECENT_KEYS {
                recent.pop_front();
            }
            recent.push_back(ChangedKey {
                group: changed.group,
                // A slice would keep the whole message in memory.
                key: Bytes::copy_from_slice(&changed.key),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;

    use super::*;
    use gcache_types::ids::GroupId;

    #[tokio::test(start_paused = true)]
    async fn reads_share_a_request_only_until_it_begins() {
        let tracker = ChangeTracker::new(Clock::pausable());
        assert!(tracker.demand().now_or_never().is_none());
        let first = tracker.request_barrier();
        assert_eq!(tracker.request_barrier(), first);
        assert!(tracker.demand().now_or_never().is_some());
        assert_eq!(tracker.begin_request(true), first);
        assert!(tracker.demand().now_or_never().is_some());
        tracker.begin_request(false);
        assert!(tracker.demand().now_or_never().is_none());
        assert!(tracker.request_barrier() > first);
        assert!(tracker.demand().now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_ends_at_its_deadline_or_with_the_stream() {
        let tracker = ChangeTracker::new(Clock::pausable());
        let deadline = Instant::now() + Duration::from_secs(1);
        assert!(!tracker.wait_until(deadline, |_| false).await);
        tracker.connected();
        let disconnect = async { tracker.disconnected(None) };
        let (is_covered, ()) =
            futures_util::future::join(tracker.wait_until(deadline, |_| false), disconnect).await;
        assert!(!is_covered && Instant::now() < deadline);
        tracker.connected();
        assert!(!tracker.wait_until(deadline, |_| false).await);
        assert!(Instant::now() >= deadline);
    }

    #[tokio::test]
    async fn the_sample_of_changed_keys_is_bounded() {
        let tracker = ChangeTracker::new(Clock::pausable());
        let (group, key) = (GroupId(1), Bytes::from_static(b"7"));
        let batch = vec![ChangedKey { group, key }; 1_000];
        tracker.sample(&batch);
        assert_eq!(tracker.recently_changed().len(), SAMPLES_PER_BATCH);
        (0..100).for_each(|_| tracker.sample(&batch));
        assert_eq!(tracker.recently_changed().len(), MAX_RECENT_KEYS);
        assert_eq!(tracker.recently_changed(), []);
    }
}
