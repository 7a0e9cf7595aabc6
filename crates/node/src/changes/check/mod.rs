//! The consistency checker: compares cached entries with the primary, and invalidates those that are wrong.
//!
//! A difference alone proves nothing, because its invalidation may be in flight. The row was visible before the next
//! barrier was requested, so that barrier covers its commit: an entry that survives the barrier is wrong. This detects
//! problems that validating the definition cannot, such as a table that is read in a function, or an incomplete
//! mapping. Repeated mismatches are reported to the reader: see [`gcache_core::changes::distrust`].

mod sampler;
mod statements;
mod verify;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use metrics::Counter;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

use super::versions::VersionLookup;
use crate::request::invalidate::Invalidator;
use crate::state::LocalId;
use crate::state::change_tracker::ChangeTracker;
use gcache_core::cache::{
    Cache, Entry, Kind, LoadError, LoadErrorKind, Phase, Role, StampValidity,
};
use gcache_core::changes::{GroupStart, KeyScope};
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::view::{self, View};
use gcache_postgres::{Loading, load_rows};
use gcache_rpc::changes::ChangedKey;
use gcache_runtime::clock::Clock;
use gcache_runtime::config::RuntimeConfig;
use gcache_runtime::metrics::{ByGroup, Registry};
use gcache_types::entry_key::EntryKind;
use gcache_types::hash::KeyHash;
use gcache_types::ids::GroupId;

/// Timeout for a barrier after a difference is found, and for the invalidation of a wrong entry.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(10);

/// How long an application has to send its DELETE, in a group without `follow`.
const DELETE_GRACE: Duration = Duration::from_secs(10);

/// Maximum keys per query.
const MAX_BATCH_KEYS: usize = 100;

/// A batch ends once its cached values reach this size.
const MAX_BATCH_BYTES: usize = 4 << 20;

/// A batch also ends once its statements are expected to take this long.
const MAX_BATCH_TIME: Duration = Duration::from_secs(1);

/// Maximum query duration, even if `origin.timeout` allows more.
const MAX_QUERY_TIME: Duration = Duration::from_secs(30);

/// The checker's dependencies.
pub(super) struct CheckerContext {
    pub(super) me: LocalId,
    pub(super) cache: Cache,
    pub(super) view: watch::Receiver<Arc<View>>,
    pub(super) clock: Clock,
    pub(super) origin: Arc<dyn Loading>,
    pub(super) versions: VersionLookup,
    pub(super) tracker: ChangeTracker,
    pub(super) invalidator: Invalidator,
    pub(super) registry: Registry,
}

/// Checks the entries that this node owns.
pub(super) struct ConsistencyChecker {
    node: CheckerContext,
    checks_per_second: u32,
    batch_keys: usize,
    query_timeout: Duration,
    counters: ByGroup<[Counter; 4]>,
    /// Allows one `gcache group verify` at a time.
    verifying: Arc<Semaphore>,
}

/// The check results for some entries of one group.
#[derive(Debug, Default)]
struct CheckResults {
    matched: u64,
    /// Entries that differed only briefly.
    changed: u64,
    /// The keys of wrong entries.
    mismatched: Vec<Bytes>,
    /// Entries that could not be checked.
    errors: u64,
    /// The most recent error.
    error: Option<String>,
    /// The time spent in queries, including failed ones.
    query_time: Duration,
}

impl CheckResults {
    fn fail(&mut self, cause: &str) {
        self.errors += 1;
        self.error = Some(cause.to_owned());
    }
}

impl ConsistencyChecker {
    pub(super) fn new(node: CheckerContext, config: &RuntimeConfig) -> Arc<Self> {
        Arc::new(Self {
            node,
            checks_per_second: config.changes.checks_per_second,
            batch_keys: config.origin.max_batch.min(MAX_BATCH_KEYS),
            query_timeout: config.origin.timeout.min(MAX_QUERY_TIME),
            counters: ByGroup::default(),
            verifying: Arc::new(Semaphore::new(1)),
        })
    }

    fn view(&self) -> Arc<View> {
        Arc::clone(&self.node.view.borrow())
    }

    /// Whether this node would serve `entry` as a fresh value or absence. That excludes copies and retained entries.
    fn is_served(&self, view: &View, entry: &Entry) -> bool {
        let placement = view.standing(self.node.me.get(), entry.partition());
        let is_valid = |group: &Arc<CacheGroup>| {
            entry.worth(&placement.stamps_of(group), Some(Role::Owner)) == StampValidity::Valid
        };
        placement.role == view::Role::Owner
            && view.cache_group(entry.group()).is_some_and(is_valid)
            && entry.phase(self.node.clock.now()) == Phase::Fresh
            && !matches!(entry.kind(), Kind::Error(_))
    }

    /// Whether `entry` is served, and can be compared with the database.
    fn is_checkable(&self, view: &View, entry: &Entry) -> bool {
        self.is_served(view, entry)
            && view
                .cache_group(entry.group())
                .is_some_and(|it| it.entry_kind(entry.key()) != EntryKind::Version)
    }

    /// Whether this node still serves the same load result as `entry`. Compaction may have reallocated it.
    fn survives(&self, entry: &Entry) -> bool {
        let (group, key) = (entry.group(), entry.key());
        let current = self.node.cache.peek(group, key, KeyHash::of(group, key));
        current.is_some_and(|current| {
            current.filled_at() == entry.filled_at()
                && current.generation() == entry.generation()
                && content(&current) == content(entry)
                && self.is_served(&self.view(), &current)
        })
    }

    /// Removes and returns the entries for one query.
    fn take_batch(&self, group: &CacheGroup, entries: &mut Vec<Entry>) -> Vec<Entry> {
        let (mut batch, mut bytes, mut time) = (Vec::new(), 0, Duration::ZERO);
        while batch.len() < self.batch_keys
            && bytes < MAX_BATCH_BYTES
            && time < MAX_BATCH_TIME
            && let Some(entry) = entries.pop()
        {
            bytes += entry.value().len();
            time += self.expected_time(group, &entry);
            batch.push(entry);
        }
        batch
    }

    /// Compares one batch with the primary. Returns the entries that differ, and records results for the rest.
    ///
    /// # Errors
    /// The query failed. No result is recorded.
    async fn compare(
        &self,
        group: &CacheGroup,
        batch: Vec<Entry>,
        results: &mut CheckResults,
    ) -> Result<Vec<Entry>, LoadError> {
        let batch = self.without_obsolete(group, batch, false, results).await;
        let keys: Vec<Bytes> = batch.iter().map(copy_key).collect();
        let load = load_rows(&*self.node.origin, group, &keys);
        let expected: Duration = batch.iter().map(|it| self.expected_time(group, it)).sum();
        let limit = (2 * expected).clamp(self.query_timeout, MAX_QUERY_TIME);
        let started_at = Instant::now();
        let rows = timeout(limit, load).await;
        results.query_time += started_at.elapsed();
        self.count_checks(group, &batch);
        let rows = rows.map_err(|_| {
            let message = format!("the primary did not respond within {limit:?}");
            LoadError::new(LoadErrorKind::Timeout, message)
        })??;
        let mut different = Vec::new();
        for (entry, row) in batch.into_iter().zip(rows) {
            match row {
                Ok(row) if row.as_deref() == content(&entry) => results.matched += 1,
                Ok(Some(row)) if statements::is_equivalent(group, &entry, &row) => {
                    results.matched += 1
                }
                Ok(_) => different.push(entry),
                Err(error) => results.fail(&error.message),
            }
        }
        Ok(different)
    }

    /// Waits for pending invalidations. Returns the mismatched entries that survive, and records results for the rest.
    async fn await_invalidation(
        &self,
        group: &CacheGroup,
        different: Vec<Entry>,
        results: &mut CheckResults,
    ) -> Vec<Entry> {
        let (count, errors) = (different.len() as u64, results.errors);
        let different = self.without_obsolete(group, different, true, results).await;
        results.changed += count - different.len() as u64 - (results.errors - errors);
        let covered = if group.definition.is_followed() {
            // No barrier covers a group that the reader has stopped.
            let started = self
                .view()
                .following(group.id)
                .and_then(|following| following.started);
            let wait = started.map_or(Duration::ZERO, |_| BARRIER_TIMEOUT);
            let (tracker, deadline) = (&self.node.tracker, Instant::now() + wait);
            let partitions = different.iter().map(Entry::partition);
            let barriers = partitions.map(|partition| {
                let scope = move || KeyScope::of(&self.view(), group.id, partition);
                tracker.periodic_barrier(scope, deadline)
            });
            let barriers: Vec<_> = barriers.collect();
            join_all(barriers).await
        } else {
            sleep(DELETE_GRACE).await;
            vec![true; different.len()]
        };
        let mut survivors = Vec::new();
        for (entry, is_covered) in different.into_iter().zip(covered) {
            if !self.survives(&entry) {
                results.changed += 1;
            } else if is_covered {
                survivors.push(entry);
            } else {
                results.fail("the change stream is behind; see gcache changes status");
            }
        }
        survivors
    }

    /// Rechecks a batch of surviving entries, since a row may have changed back, and invalidates the remaining
    /// mismatches.
    ///
    /// # Errors
    /// The query failed. No result is recorded.
    async fn confirm(
        &self,
        group: &CacheGroup,
        batch: Vec<Entry>,
        results: &mut CheckResults,
    ) -> Result<(), LoadError> {
        let mismatched = self.compare(group, batch, results).await?;
        if mismatched.is_empty() {
            return Ok(());
        }
        // Keys are not logged, because they can be personal data.
        tracing::warn!(
            group = %group.name,
            entries = mismatched.len(),
            "cached entries differ from the primary and no change invalidated them; deleting them"
        );
        self.suspect_stream(group.id, &mismatched);
        let keys: Vec<Bytes> = mismatched.iter().map(copy_key).collect();
        let displayed = keys
            .iter()
            .map(|it| group.displayed_key(it).into_owned().into());
        results.mismatched.extend(displayed);
        let group = group.id;
        let keys = keys.into_iter().map(|key| ChangedKey { group, key });
        // `invalidate` removes the local entries before it returns. The wait is for standby copies and near caches.
        let acknowledgments = self.node.invalidator.invalidate(0, keys.collect());
        let _elapsed = timeout(BARRIER_TIMEOUT, acknowledgments.count()).await;
        Ok(())
    }

    /// Counts wrong entries against the group's start, unless it has restarted since they were cached.
    fn suspect_stream(&self, group: GroupId, mismatched: &[Entry]) {
        let view = self.view();
        let started = view.following(group).and_then(|it| it.started);
        let count = mismatched
            .iter()
            .filter(|it| self.is_served(&view, it))
            .count();
        if let Some(started) = started.filter(|_| count > 0) {
            let start = started.id;
            (self.node.tracker).record_mismatches(GroupStart { group, start }, count);
        }
    }

    /// Adds the results to the group's counters. The first call registers all of them.
    fn count(&self, group: &CacheGroup, results: &CheckResults) {
        let register = |name: &str| {
            ["match", "changed", "mismatch", "error"].map(|result| {
                let labels = [("group", name), ("result", result)];
                let registry = &self.node.registry;
                registry.counter("gcache_changes_checks_total", &labels)
            })
        };
        self.counters.with_group(group, register, |counters| {
            let [matched, changed, mismatched, errors] = counters;
            matched.increment(results.matched);
            changed.increment(results.changed);
            mismatched.increment(results.mismatched.len() as u64);
            errors.increment(results.errors);
        });
    }
}

fn copy_key(entry: &Entry) -> Bytes {
    Bytes::copy_from_slice(entry.key())
}

/// The cached value, or `None` for a cached absence.
fn content(entry: &Entry) -> Option<&[u8]> {
    (entry.kind() == Kind::Value).then(|| entry.value())
}
