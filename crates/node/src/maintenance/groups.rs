//! Checks whether the origin can load each group, before a caller needs it. Failures are reported in the log,
//! a metric and `/readyz?verbose`.
//!
//! Each node checks a new group once, which also plans its query. It then polls for schema changes, with one
//! statement for all groups, and checks a group again only if it has changed or is failing. If the origin cannot tell
//! that, one node checks the group every few seconds.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use metrics::Gauge;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::state::LocalId;
use gcache_core::cache::{LoadError, LoadErrorKind};
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::model::member::MemberStatus;
use gcache_core::topology::view::View;
use gcache_postgres::Administration;
use gcache_runtime::metrics::Registry;
use gcache_runtime::shutdown::Shutdown;
use gcache_types::ids::GroupId;

/// Interval between rounds of checks. A repaired table is detected within this time.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Interval between schema polls. A change is detected within 15 s even if one poll times out.
const SCHEMA_POLL_INTERVAL: Duration = Duration::from_secs(4);

/// Every node checks the groups that the origin cannot watch once in this many rounds (five minutes).
const FULL_CHECK_ROUNDS: u64 = 30;

/// Maximum concurrent checks. Only slow checks overlap.
const MAX_CONCURRENT_CHECKS: usize = 4;

/// Time after which a running check no longer delays the next one.
const SLOW_CHECK: Duration = Duration::from_millis(100);

/// Pause after a check as a multiple of its duration, for the designated checker and for other nodes. This keeps a
/// change to hundreds of groups from saturating the database's CPUs. A load that arrives before the check plans its
/// query on demand.
const PAUSE_FACTORS: [u32; 2] = [1, 9];

/// The origin's error for each group that it cannot load, keyed by group name.
pub(crate) type Unusable = Arc<Mutex<BTreeMap<Arc<str>, String>>>;

/// Checks the groups of the view against the origin.
pub(crate) struct Checker {
    me: LocalId,
    origin: Arc<dyn Administration>,
    view: watch::Receiver<Arc<View>>,
    /// Timeout for checking one group.
    check_timeout: Duration,
    pub(crate) unusable: Unusable,
    count: Gauge,
    /// The groups whose tables have changed since their last check.
    changed: Mutex<HashSet<GroupId>>,
    on_change: Notify,
}

/// Whether `group` was added, or its source changed, since `checked_view`.
fn is_new(checked_view: &View, group: &CacheGroup) -> bool {
    let previous = checked_view.cache_group(group.id);
    previous.is_none_or(|previous| !previous.definition.has_same_source(&group.definition))
}

impl Checker {
    /// Creates a checker with the given per-group timeout.
    pub(crate) fn new(
        me: LocalId,
        origin: Arc<dyn Administration>,
        view: watch::Receiver<Arc<View>>,
        check_timeout: Duration,
        registry: &Registry,
    ) -> Self {
        Self {
            me,
            origin,
            view,
            check_timeout,
            unusable: Unusable::default(),
            count: registry.gauge("gcache_origin_unusable_groups", &[]),
            changed: Mutex::default(),
            on_change: Notify::new(),
        }
    }

    /// Checks groups periodically, and new ones immediately, until shutdown. A check also plans the group's query, so a
    /// joining node is prepared before its first request.
    pub(crate) async fn run(self, shutdown: Shutdown) {
        let rounds = async {
            let mut before = None;
            for round in 0..=u64::MAX {
                let mut checked_view = Arc::clone(&self.view.borrow());
                let is_full_check =
                    round % FULL_CHECK_ROUNDS == 0 || self.is_designated_checker(&checked_view);
                let unusable = self.unusable.lock().clone();
                let is_due = |group: &CacheGroup| {
                    self.origin.needs_check(group.id).unwrap_or(is_full_check)
                        || unusable.contains_key(&group.name)
                        || before.as_deref().is_none_or(|before| is_new(before, group))
                };
                checked_view = self.round(checked_view, is_due).await;
                let next = Instant::now() + CHECK_INTERVAL;
                while let Some(view) = self.wait_for_change(&checked_view, next).await {
                    checked_view = self.round(view, |group| is_new(&checked_view, group)).await;
                }
                before = Some(checked_view);
            }
        };
        tokio::select! {
            () = rounds => {}
            () = self.poll_schemas() => {}
            () = shutdown.begun() => {}
        }
    }

    /// Discards outdated query plans, and queues their groups for a check. Runs concurrently with the periodic checks,
    /// which a locked table can delay.
    async fn poll_schemas(&self) {
        loop {
            sleep(SCHEMA_POLL_INTERVAL).await;
            let view = Arc::clone(&self.view.borrow());
            let groups: Vec<GroupId> = view.cache_groups().map(|group| group.id).collect();
            let poll = self.origin.detect_schema_changes(&groups);
            match timeout(self.check_timeout, poll).await {
                Ok(Ok(changed)) if changed.is_empty() => {}
                Ok(Ok(changed)) => {
                    tracing::info!(
                        groups = changed.len(),
                        "database schema changed, planning groups again"
                    );
                    self.changed.lock().extend(changed);
                    self.on_change.notify_one();
                }
                Ok(Err(error)) => tracing::debug!(%error, "failed to poll for schema changes"),
                Err(_) => tracing::debug!("the poll for schema changes timed out"),
            }
        }
    }

    /// Whether this node is the designated checker of all groups: the `up` member with the lowest ID.
    fn is_designated_checker(&self, view: &View) -> bool {
        let up = view.members().iter();
        let up = up.filter(|member| member.status == MemberStatus::Up);
        up.map(|member| member.id).min() == Some(self.me.get())
    }

    /// Waits for a view with a new group, or for a schema change. Returns `None` when the next round is due.
    async fn wait_for_change(&self, checked_view: &View, next: Instant) -> Option<Arc<View>> {
        let mut views = self.view.clone();
        let has_new =
            |view: &Arc<View>| view.cache_groups().any(|group| is_new(checked_view, group));
        let new_view = async {
            if let Ok(view) = views.wait_for(has_new).await {
                return Arc::clone(&view);
            }
            // The view channel is closed.
            std::future::pending().await
        };
        let any_change = async {
            tokio::select! {
                view = new_view => view,
                () = self.on_change.notified() => Arc::clone(&self.view.borrow()),
            }
        };
        timeout_at(next, any_change).await.ok()
    }

    /// Checks the groups selected by `due`, with limited concurrency. A group added meanwhile takes the next free slot.
    /// Returns the newest view whose groups were considered.
    ///
    /// After [`MAX_CONCURRENT_CHECKS`] consecutive timeouts, the origin is considered unavailable, and the remaining
    /// groups keep their status until the next round. Unusable groups are checked last, because they may hang on a
    /// healthy origin.
    async fn round(&self, mut view: Arc<View>, due: impl Fn(&CacheGroup) -> bool) -> Arc<View> {
        let changed = std::mem::take(&mut *self.changed.lock());
        let is_due = |group: &&Arc<CacheGroup>| due(group) || changed.contains(&group.id);
        let mut due: Vec<_> = view.cache_groups().filter(is_due).cloned().collect();
        let previous = self.unusable.lock().clone();
        due.sort_by_key(|group| previous.contains_key(&group.name));
        let pause_factor = PAUSE_FACTORS[usize::from(!self.is_designated_checker(&view))];
        let (mut due, mut checks) = (VecDeque::from(due), FuturesUnordered::new());
        let (mut timeouts, mut started_at) = (0, Instant::now());
        // When the next check begins.
        let mut next = started_at;
        while !due.is_empty() || !checks.is_empty() {
            let (group, result) = tokio::select! {
                Some(result) = checks.next() => result,
                () = sleep_until(next), if !due.is_empty() && checks.len() < MAX_CONCURRENT_CHECKS => {
                    started_at = Instant::now();
                    next = started_at + SLOW_CHECK;
                    checks.extend(due.pop_front().map(|group| self.check_owned(group)));
                    continue;
                }
            };
            next = Instant::now() + started_at.elapsed().min(SLOW_CHECK) * pause_factor;
            let has_responded =
                !matches!(&result, Err(error) if error.kind == LoadErrorKind::Timeout);
            self.record(&group, result);
            timeouts = if has_responded { 0 } else { timeouts + 1 };
            let latest = Arc::clone(&self.view.borrow());
            for group in latest.cache_groups().filter(|group| is_new(&view, group)) {
                due.retain(|queued| queued.id != group.id);
                due.push_front(Arc::clone(group));
                (timeouts, next) = (0, Instant::now());
            }
            view = latest;
            if timeouts == MAX_CONCURRENT_CHECKS {
                break;
            }
        }
        let mut unusable = self.unusable.lock();
        unusable.retain(|name, _| view.cache_group_by_name(name).is_some());
        self.count.set(unusable.len() as f64);
        view
    }

    async fn check_owned(
        &self,
        group: Arc<CacheGroup>,
    ) -> (Arc<CacheGroup>, Result<(), LoadError>) {
        let result = self.check(&group).await;
        (group, result)
    }

    async fn check(&self, group: &CacheGroup) -> Result<(), LoadError> {
        let result = timeout(self.check_timeout, self.origin.check(group)).await;
        result.unwrap_or_else(|_| {
            let message = format!("the origin did not respond within {:?}", self.check_timeout);
            Err(LoadError::new(LoadErrorKind::Timeout, message))
        })
    }

    /// Records the result of a check, and logs it if it has changed.
    fn record(&self, group: &CacheGroup, result: Result<(), LoadError>) {
        let mut unusable = self.unusable.lock();
        match result {
            Ok(()) => {
                if unusable.remove(&group.name).is_some() {
                    tracing::info!(group = %group.name, "group usable again");
                }
            }
            Err(error) => {
                let previous = unusable.insert(Arc::clone(&group.name), error.message.clone());
                if previous.as_ref() != Some(&error.message) {
                    tracing::error!(group = %group.name, %error, "group cannot be loaded");
                }
            }
        }
    }
}
