//! Invalidates batches of changed keys for the reader, and reloads the hot ones.
//!
//! Each key is an ordinary delete, so its acknowledgment covers moves, copies and replicas. Near-cache recalls are
//! issued per batch before the acknowledgment, but not awaited: a lease ends within `max_staleness` of the barrier that
//! it rests on, and a token needs a position that follows the recalls. A frozen frontend therefore delays no barrier.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::sync::Arc;

use futures_util::future::{BoxFuture, ready};
use futures_util::stream::{self, BoxStream, FuturesUnordered};
use futures_util::{FutureExt, StreamExt};
use metrics::Counter;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::delete::Attempts;
use crate::request::read::ReadPath;
use crate::request::read::context::ValidatedCall;
use gcache_core::cache::{FEED_VOIDS_MAX, Request, Role};
use gcache_core::ownership::settle::AfterWait;
use gcache_core::topology::model::follow::OnChange;
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::view::View;
use gcache_rpc::changes::{Acknowledge, ChangedKey, MAX_BATCH_KEYS};
use gcache_rpc::proto::{Call, Op};
use gcache_runtime::metrics::{ByGroup, Registry};
use gcache_runtime::trace::Span;
use gcache_types::hash::{KeyHash, MAX_KEY_BYTES};
use gcache_types::ids::{GroupId, Millis, as_millis};
use gcache_types::overload::queues::Class;

/// Maximum concurrently waiting deletes. Further keys fail, so that the stream to a standby does not overflow.
const MAX_WAITING_KEYS: usize = FEED_VOIDS_MAX as usize / 2;

/// Minimum interval between reloads of one key.
const RELOAD_INTERVAL_MS: u64 = 1_000;

/// Maximum reloads per node in that interval. Other hot keys are loaded by their next read.
const MAX_RELOADS: usize = 1_024;

/// Applies the reader's batches to this node's cache. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Invalidator(Arc<InvalidatorState>);

struct InvalidatorState {
    path: ReadPath,
    permits: Semaphore,
    registry: Registry,
    counters: ByGroup<Counters>,
    reloads: Mutex<ReloadLimiter>,
}

struct Counters {
    keys: Counter,
    reloads: Counter,
}

impl Invalidator {
    pub(crate) fn new(path: ReadPath, registry: &Registry) -> Self {
        Self(Arc::new(InvalidatorState {
            path,
            permits: Semaphore::new(MAX_WAITING_KEYS),
            registry: registry.clone(),
            counters: ByGroup::default(),
            reloads: Mutex::default(),
        }))
    }

    /// Removes the keys' entries before returning. The stream yields acknowledgments as keys complete, so a key that
    /// waits for another process delays no other key. Dropping the stream undoes nothing.
    pub(crate) fn invalidate(
        &self,
        batch: u64,
        keys: Vec<ChangedKey>,
    ) -> BoxStream<'static, Acknowledge> {
        let is_empty = keys.is_empty();
        let mut outcomes = Vec::with_capacity(keys.len());
        let waiting = FuturesUnordered::<BoxFuture<'static, Outcome>>::new();
        let mut progress = Progress {
            batch,
            ..Progress::default()
        };
        for (index, key) in (0..).zip(keys.iter().cloned()) {
            let shared = Arc::clone(&self.0);
            let mut delete = Box::pin(async move {
                let is_done = shared.delete(&key).await;
                Outcome::Deleted { index, is_done }
            });
            if let Some(outcome) = (&mut delete).now_or_never() {
                outcomes.push(outcome);
            } else {
                progress.deleting.insert(index);
                waiting.push(delete);
            }
        }
        let recall = self.recall(keys, &mut progress);
        let immediate = (is_empty || !outcomes.is_empty()).then_some(outcomes);
        let later = stream::select(waiting, stream::iter(recall).flatten());
        let outcomes = stream::iter(immediate).chain(later.ready_chunks(MAX_BATCH_KEYS));
        outcomes
            .map(move |outcomes| progress.acknowledge(outcomes))
            .boxed()
    }

    /// Recalls removed keys from the lease streams, and records in `progress` the keys whose recall is not issued yet.
    /// Returns the remaining work, if any, whose last step reloads the keys that frontends report as hot.
    fn recall(
        &self,
        keys: Vec<ChangedKey>,
        progress: &mut Progress,
    ) -> Option<BoxStream<'static, Outcome>> {
        let (view, trackers) = (self.0.path.view(), self.0.path.trackers());
        let (indexes, hashes): (Vec<u32>, Vec<KeyHash>) = (0..)
            .zip(&keys)
            .filter(|(_, changed)| trackers.may_be_held(&view, changed.group))
            .map(|(index, changed)| (index, KeyHash::of(changed.group, &changed.key)))
            .unzip();
        if hashes.is_empty() {
            return None;
        }
        let (shared, candidates) = (Arc::clone(&self.0), indexes.clone());
        let mut search = Box::pin(async move {
            let mut is_held = vec![false; hashes.len()];
            let trackers = shared.path.trackers();
            let recall = trackers.recall_batch(&hashes, |position| is_held[position] = true);
            let revocations = recall.await;
            let refreshed: Vec<ChangedKey> = (indexes.into_iter().zip(is_held))
                .filter_map(|(index, is_held)| is_held.then_some(&keys[index as usize]))
                .filter(|changed| is_refresh_enabled(&view, changed.group))
                .cloned()
                .collect();
            let reload = async move {
                shared.path.trackers().wait(revocations).await;
                shared.reload_reported(&refreshed);
            };
            reload.into_stream().filter_map(|()| ready(None))
        });
        if let Some(reload) = (&mut search).now_or_never() {
            return Some(reload.boxed());
        }
        progress.recalling.extend(candidates);
        let rest = search.map(|reload| stream::iter([Outcome::Recalled]).chain(reload));
        Some(rest.flatten_stream().boxed())
    }
}

/// A finished part of a batch.
enum Outcome {
    Deleted {
        index: u32,
        is_done: bool,
    },
    /// The keys have been recalled from all lease streams.
    Recalled,
}

/// The keys of a batch that have no outcome yet, by their indexes.
#[derive(Default)]
struct Progress {
    batch: u64,
    deleting: BTreeSet<u32>,
    recalling: BTreeSet<u32>,
}

impl Progress {
    fn acknowledge(&mut self, outcomes: Vec<Outcome>) -> Acknowledge {
        let mut failed = Vec::new();
        for outcome in outcomes {
            match outcome {
                Outcome::Deleted { index, is_done } => {
                    self.deleting.remove(&index);
                    if !is_done {
                        self.recalling.remove(&index);
                        failed.push(index);
                    }
                }
                Outcome::Recalled => self.recalling.clear(),
            }
        }
        Acknowledge {
            batch: self.batch,
            failed,
            late: self.deleting.union(&self.recalling).copied().collect(),
        }
    }
}

/// Whether the group has `on_change = "refresh"`.
fn is_refresh_enabled(view: &View, group: GroupId) -> bool {
    view.following(group)
        .is_some_and(|following| following.follow.on_change == OnChange::Refresh)
}

impl InvalidatorState {
    /// Returns true once no member can serve the key's old value. The caller recalls the key from the lease streams.
    async fn delete(&self, changed: &ChangedKey) -> bool {
        let key = &changed.key[..];
        // No read can have cached such a key.
        if key.is_empty() || key.len() > MAX_KEY_BYTES {
            return true;
        }
        let Ok(_permit) = self.permits.try_acquire() else {
            return false;
        };
        let context = self.path.context();
        let call = Call {
            group: changed.group.0,
            op: Op::Delete.into(),
            ..Call::default()
        };
        let hash = KeyHash::of(changed.group, key);
        let mut attempts = Attempts::deferring_recall(context);
        let mut is_hot = false;
        loop {
            let view = attempts.next_view();
            let Some(validated) = self.validate(&view, changed.group, hash) else {
                return false;
            };
            let group = validated.group;
            is_hot = is_hot || self.should_reload(&view, group, hash);
            let attempt = context.attempt_delete(&call, key, &validated, &mut attempts);
            match attempt.await {
                AfterWait::Acknowledge => {
                    self.count(group, |counters| &counters.keys);
                    if is_hot {
                        self.reload(key, &validated);
                    }
                    return true;
                }
                AfterWait::GiveUp(_) => return false,
                AfterWait::Again => {}
            }
        }
    }

    /// Returns `None` unless the group exists and this node owns the key.
    fn validate<'a>(
        &self,
        view: &'a View,
        group: GroupId,
        hash: KeyHash,
    ) -> Option<ValidatedCall<'a>> {
        let me = self.path.context().me.get();
        let group = view
            .cache_group(group)
            .filter(|_| view.is_owner(me, hash.partition()))?;
        Some(ValidatedCall {
            group,
            hash,
            placement: view.standing(me, hash.partition()),
            role: Role::Owner,
            epoch: view.epoch(),
        })
    }

    fn should_reload(&self, view: &View, group: &CacheGroup, hash: KeyHash) -> bool {
        is_refresh_enabled(view, group.id) && self.path.context().cache.is_frequently_used(hash)
    }

    /// Reloads the recalled keys that a frontend has reported as hot in its confirmation.
    fn reload_reported(&self, recalled: &[ChangedKey]) {
        let view = self.path.view();
        for changed in recalled {
            let hash = KeyHash::of(changed.group, &changed.key);
            if self.path.trackers().take_hot(hash)
                && let Some(validated) = self.validate(&view, changed.group, hash)
            {
                self.reload(&changed.key, &validated);
            }
        }
    }

    /// Loads the key in the background, within the group's refresh budget.
    fn reload(&self, key: &[u8], validated: &ValidatedCall<'_>) {
        let context = self.path.context();
        let now = context.clock.now();
        // The partition may have moved to another node during a wait.
        let is_latest = context.view.borrow().epoch() == validated.epoch;
        if !is_latest || !self.reloads.lock().admit(validated.hash, now) {
            return;
        }
        let request = Request {
            group: validated.group.id,
            key,
            hash: validated.hash,
            role: Role::Owner,
            stamps: validated.placement.stamps_of(validated.group),
            now,
        };
        if let Some(permit) = context.cache.reload(&request) {
            self.count(validated.group, |counters| &counters.reloads);
            let deadline = now.plus(as_millis(context.max_deadline));
            let loader = &self.path.shared.loader;
            let kind = validated.group.entry_kind(key);
            loader.submit(permit, kind, Class::Refresh, deadline, &Span::default());
        }
    }

    fn count(&self, group: &CacheGroup, counter: impl FnOnce(&Counters) -> &Counter) {
        let register = |name: &str| {
            let (registry, labels) = (&self.registry, [("group", name)]);
            Counters {
                keys: registry.counter("gcache_changes_keys_total", &labels),
                reloads: registry.counter("gcache_changes_refreshed_keys_total", &labels),
            }
        };
        let increment = |counters: &Counters| counter(counters).increment(1);
        self.counters.with_group(group, register, increment);
    }
}

/// Limits reloads per key and in total.
#[derive(Default)]
struct ReloadLimiter {
    /// The reloads of the last interval, oldest first.
    recent: VecDeque<(Millis, KeyHash)>,
    hashes: HashSet<KeyHash>,
}

impl ReloadLimiter {
    fn admit(&mut self, hash: KeyHash, now: Millis) -> bool {
        while let Some(&(at, oldest)) = self.recent.front()
            && now.since(at) >= RELOAD_INTERVAL_MS
        {
            self.recent.pop_front();
            self.hashes.remove(&oldest);
        }
        let is_admitted = self.recent.len() < MAX_RELOADS && self.hashes.insert(hash);
        if is_admitted {
            self.recent.push_back((now, hash));
        }
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reloads_are_limited_per_key_and_in_total() {
        let mut limiter = ReloadLimiter::default();
        assert!(limiter.admit(KeyHash(0), Millis(500)));
        assert!(!limiter.admit(KeyHash(0), Millis(1_499)));
        assert!(limiter.admit(KeyHash(0), Millis(1_500)));
        let others = (1..5_000).filter(|key| limiter.admit(KeyHash(*key), Millis(1_600)));
        assert_eq!(others.count(), MAX_RELOADS - 1);
        assert!(limiter.admit(KeyHash(4_999), Millis(2_500)));
    }
}
