//! The node's part of `gcache group verify`: checks one group's entries, one query at a time.

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::yield_now;
use tokio::time::sleep;

use super::{CheckResults, ConsistencyChecker};
use gcache_core::cache::{Entry, LoadError, Scan};
use gcache_core::topology::model::group::CacheGroup;
use gcache_rpc::changes::wire::{VerifyProgress, VerifyRequest};
use gcache_runtime::task::boxed;
use gcache_types::hash::KeyHash;
use gcache_types::ids::GroupId;

/// Maximum differing entries that wait for their invalidations at the same time.
const MAX_DIFFERENCES: usize = 4_096;

/// Maximum bytes of cached values retained by differing entries.
const MAX_DIFFERENCE_BYTES: usize = 16 << 20;

/// Maximum chunks scanned per step, so that progress is reported even if the group is a small part of the cache.
const MAX_CHUNKS_PER_STEP: usize = 4_096;

/// How long the comparison of one key waits for an invalidation that may be in flight.
const INVALIDATION_DELAY: Duration = Duration::from_millis(500);

/// The state of one verification. An entry passes through `scanned`, `different` and `survivors` in that order.
struct Verification {
    checker: Arc<ConsistencyChecker>,
    group: Arc<CacheGroup>,
    scan: Scan,
    /// How many more entries may be checked.
    remaining: usize,
    /// Whether the limit has left an entry unchecked.
    is_truncated: bool,
    scanned: Vec<Entry>,
    different: Vec<Entry>,
    survivors: Vec<Entry>,
    _permit: OwnedSemaphorePermit,
}

impl ConsistencyChecker {
    /// Checks the group's entries as the stream is polled. Its last message is final, with a `failure` if it stopped
    /// early. Dropping the stream ends the run.
    pub(in crate::changes) fn verify(
        self: &Arc<Self>,
        request: VerifyRequest,
    ) -> BoxStream<'static, VerifyProgress> {
        if let Some(key) = request.key {
            let comparison = Arc::clone(self).compare_key(GroupId(request.group), key);
            return stream::once(boxed(comparison)).boxed();
        }
        let first = self.start_verification(&request);
        let progress = stream::unfold(Some(first), async |run| {
            let mut run = match run? {
                Ok(run) => run,
                Err(cause) => return Some((failed(cause.to_owned()), None)),
            };
            let progress = run.step().await;
            let next = (!progress.is_final).then_some(Ok(run));
            Some((progress, next))
        });
        progress.boxed()
    }

    /// Compares one entry with the primary. It reports no verdict unless the node serves the entry as fresh.
    async fn compare_key(self: Arc<Self>, group: GroupId, key: Bytes) -> VerifyProgress {
        let view = self.view();
        let entry = self.node.cache.peek(group, &key, KeyHash::of(group, &key));
        let entry = entry.filter(|entry| self.is_checkable(&view, entry));
        let mut results = CheckResults::default();
        if let (Some(group), Some(entry)) = (view.cache_group(group), entry) {
            let different = match self.compare(group, vec![entry], &mut results).await {
                Ok(different) => different,
                Err(error) => return failed(error.message),
            };
            if let [entry] = &different[..] {
                sleep(INVALIDATION_DELAY).await;
                if self.survives(entry) {
                    results.mismatched.push(key);
                } else {
                    results.changed += 1;
                }
            }
        }
        VerifyProgress {
            matched: results.matched,
            changed: results.changed,
            mismatched_keys: results.mismatched,
            failure: results.error,
            is_final: true,
            ..VerifyProgress::default()
        }
    }

    fn start_verification(
        self: &Arc<Self>,
        request: &VerifyRequest,
    ) -> Result<Verification, &'static str> {
        let group = self.view().cache_group(GroupId(request.group)).cloned();
        let permit = Arc::clone(&self.verifying).try_acquire_owned();
        Ok(Verification {
            checker: Arc::clone(self),
            group: group.ok_or("the node does not have the group")?,
            scan: Scan::new(fastrand::usize(..)),
            remaining: usize::try_from(request.limit).unwrap_or(usize::MAX),
            is_truncated: false,
            scanned: Vec::new(),
            different: Vec::new(),
            survivors: Vec::new(),
            _permit: permit.map_err(|_| "another verification is running")?,
        })
    }
}

fn failed(cause: String) -> VerifyProgress {
    VerifyProgress {
        is_final: true,
        failure: Some(cause),
        ..VerifyProgress::default()
    }
}

impl Verification {
    async fn step(&mut self) -> VerifyProgress {
        // The old statement must not be used to check the new one's entries, or replace its query plan.
        let Some(group) = self.checker.view().cache_group(self.group.id).cloned() else {
            return failed("the group was removed".to_owned());
        };
        if !group.definition.has_same_source(&self.group.definition) {
            return failed("the group's source changed".to_owned());
        }
        self.group = group;
        let mut results = CheckResults::default();
        let failure = self.advance(&mut results).await.err();
        self.checker.count(&self.group, &results);
        let is_done = self.is_scanned() && self.different.is_empty() && self.survivors.is_empty();
        VerifyProgress {
            matched: results.matched,
            changed: results.changed,
            mismatched_keys: results.mismatched,
            errors: results.errors,
            error: results.error,
            is_truncated: self.is_truncated,
            is_final: is_done || failure.is_some(),
            failure: failure.map(|error| error.message),
        }
    }

    /// Runs one query or one wait.
    async fn advance(&mut self, results: &mut CheckResults) -> Result<(), LoadError> {
        let (checker, group) = (Arc::clone(&self.checker), Arc::clone(&self.group));
        if !self.survivors.is_empty() {
            let batch = checker.take_batch(&group, &mut self.survivors);
            return checker.confirm(&group, batch, results).await;
        }
        let bytes: usize = self.different.iter().map(|entry| entry.value().len()).sum();
        let is_full = self.different.len() >= MAX_DIFFERENCES || bytes >= MAX_DIFFERENCE_BYTES;
        if is_full || self.is_scanned() {
            let different = take(&mut self.different);
            self.survivors = checker.await_invalidation(&group, different, results).await;
            return Ok(());
        }
        self.fill().await;
        let batch = checker.take_batch(&group, &mut self.scanned);
        if !batch.is_empty() {
            let different = checker.compare(&group, batch, results).await?;
            self.different.extend(different);
        }
        Ok(())
    }

    /// Continues the scan until there are enough entries for a full query.
    async fn fill(&mut self) {
        let (checker, view) = (&self.checker, self.checker.view());
        let is_eligible =
            |entry: &Entry| entry.group() == self.group.id && checker.is_checkable(&view, entry);
        for _ in 0..MAX_CHUNKS_PER_STEP {
            let has_batch = self.scanned.len() >= checker.batch_keys;
            if has_batch || self.is_truncated || self.scan.is_finished() {
                return;
            }
            let mut entries = checker.node.cache.scan(&mut self.scan, is_eligible);
            self.is_truncated = entries.len() > self.remaining;
            entries.truncate(self.remaining);
            self.remaining -= entries.len();
            self.scanned.extend(entries);
            yield_now().await;
        }
    }

    /// Whether every entry within the limit has been compared once.
    fn is_scanned(&self) -> bool {
        (self.is_truncated || self.scan.is_finished()) && self.scanned.is_empty()
    }
}
