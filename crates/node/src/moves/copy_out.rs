//! The owner's side of replication: one ordered stream per standby, while any group has `copies = 2`. It carries
//! entries and invalidations in local order. Entries are best effort; a delete is acknowledged only after the standby
//! has applied it.
//!
//! The stream also reports accessed keys, each at most once every few seconds, so that the standby evicts in the same
//! order as the owner. The standby requests accessed keys that it lacks. Entries that predate its assignment are
//! backfilled into free memory only, and evict nothing that may be in use.
//!
//! An unresponsive standby is reported to the leader, which invalidates its copies. Until then, deletes of keys that it
//! may hold are not acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::Moves;
use super::outgoing::{Event, Outgoing};
use super::stream::{Scanner, SentCounters, StreamError};
use gcache_core::cache::{Cache, Entry, ExportProgress, Feed, FeedEndReason, PartitionSet};
use gcache_core::ownership::streams::{CopyStamps, may_begin_anew, unheard};
use gcache_core::topology::moves::copies::UnresponsiveStandby;
use gcache_rpc::pipeline::Target;
use gcache_rpc::proto::HandOverBegin;
use gcache_rpc::proto::hand_over_reply::What as Reply;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{GroupId, NodeId, Partition, Tenure};

/// How often keys in use are reported to the standby.
const ACCESS_REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// The stream to one standby. Clones share it.
#[derive(Clone)]
pub(super) struct Copier(Arc<Inner>);

struct Inner {
    to: NodeId,
    feed: Feed,
    state: Mutex<State>,
    /// Notified when there are new partitions to backfill.
    changed: Notify,
}

#[derive(Default)]
struct State {
    stamps: CopyStamps,
    groups: Box<[GroupId]>,
    /// Partitions whose existing entries have not been backfilled yet.
    unscanned: BTreeSet<Partition>,
    /// Set when the stream fails: the highest stamp whose copies may have missed an invalidation.
    broken: Option<Tenure>,
}

impl Copier {
    pub(super) fn new(to: NodeId) -> Self {
        Self(Arc::new(Inner {
            to,
            feed: Feed::new(),
            state: Mutex::default(),
            changed: Notify::new(),
        }))
    }

    /// Sets the partitions and groups to replicate. `groups` must be sorted.
    pub(super) fn assign(&self, cache: &Cache, stamps: CopyStamps, groups: &[GroupId]) {
        let (feed, mut state) = (&self.0.feed, self.0.state.lock());
        if (&state.stamps, &*state.groups) == (&stamps, groups) {
            return;
        }
        let mut added: BTreeMap<Tenure, Vec<Partition>> = BTreeMap::new();
        for (partition, stamp) in &stamps {
            if state.stamps.get(partition) != Some(stamp) {
                added.entry(*stamp).or_default().push(*partition);
                state.unscanned.insert(*partition);
            }
        }
        // Order matters: send the stamps, then subscribe to changes, then backfill existing entries.
        for (stamp, partitions) in added {
            feed.keep(partitions.into(), stamp);
        }
        let partitions: PartitionSet = stamps.keys().copied().collect();
        cache.tap_groups(self.0.to, partitions, groups.into(), feed.clone());
        state
            .unscanned
            .retain(|partition| stamps.contains_key(partition));
        state.stamps = stamps;
        state.groups = groups.into();
        drop(state);
        self.0.changed.notify_one();
    }

    /// Stops replication to this standby.
    pub(super) fn end(&self, cache: &Cache) {
        self.0.feed.finish(FeedEndReason::Over);
        cache.untap(&self.0.feed);
    }

    /// Marks the stream as failed. Deletes of keys that the standby may hold are no longer acknowledged.
    fn mark_failed(&self) {
        self.0.feed.finish(FeedEndReason::Broken);
        let mut state = self.0.state.lock();
        state.broken = state.stamps.values().copied().max();
    }

    /// Whether the stream has failed and all `stamps` postdate the failure, so that a new stream may start.
    pub(super) fn can_restart_with(&self, stamps: &CopyStamps) -> bool {
        let broken = self.0.state.lock().broken;
        broken.is_some_and(|broken| may_begin_anew(broken, stamps))
    }

    /// Returns the report for the leader if the stream has failed.
    pub(super) fn failure_report(&self) -> Option<UnresponsiveStandby> {
        let mut state = self.0.state.lock();
        let report = unheard(self.0.to, state.broken?, &state.stamps);
        state.broken = Some(Tenure(report.since.0));
        Some(report)
    }

    /// Sends until replication ends or fails, or the node stops.
    pub(super) async fn run(self, moves: Moves, target: Target, sent: SentCounters) {
        let shutdown = moves.0.context.shutdown.clone();
        let result = tokio::select! {
            result = self.send(&moves, &target, &sent) => result,
            () = shutdown.begun() => {
                // The standby has applied everything that was acknowledged, and is about to become the owner.
                self.0.feed.finish(FeedEndReason::Broken);
                return;
            }
        };
        let Err(reason) = result else { return };
        tracing::warn!(standby = %self.0.to, why = reason, "replication to standby failed");
        self.mark_failed();
        moves.0.metrics.copies_broken.increment(1);
        moves.report_unresponsive();
    }

    async fn send(
        &self,
        moves: &Moves,
        target: &Target,
        sent: &SentCounters,
    ) -> Result<(), StreamError> {
        let view = Arc::clone(&moves.0.context.view.borrow());
        let message = HandOverBegin {
            cluster: view.cluster().to_owned(),
            from: moves.0.context.me.get().0,
            to: self.0.to.0,
            is_copying: true,
            start: moves.0.context.renewer.incarnation().0,
            ..HandOverBegin::default()
        };
        let feed = &self.0.feed;
        let mut stream = Outgoing::open(moves, target, feed, message).await?;
        let mut scan = self.next_scan(moves);
        let mut ticks = tokio::time::interval(ACCESS_REPORT_INTERVAL);
        let mut is_report_due = false;
        loop {
            match feed.end() {
                Some(FeedEndReason::Over) => return Ok(()),
                Some(FeedEndReason::Broken) => {
                    return Err("too many unacknowledged invalidations".into());
                }
                None => {}
            }
            if let Some(scanner) = &mut scan {
                scanner.advance(moves, feed, |entry| self.is_copied(entry));
            }
            if scan.as_ref().is_none_or(|scanner| scanner.walk.is_over()) {
                scan = self.next_scan(moves);
            }
            let next = scan.as_ref().map(|scanner| scanner.next);
            is_report_due &= feed.has_used();
            let (mut event, mut is_filled) = (None, false);
            tokio::select! {
                biased;
                next = stream.event() => event = Some(next?),
                filled = feed.filled() => is_filled = filled,
                () = std::future::ready(()), if is_report_due => is_filled = true,
                _ = ticks.tick() => is_report_due = true,
                () = self.0.changed.notified() => {}
                () = sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {}
            }
            match event {
                Some(Event::Reply(Reply::Done(_))) | None => {}
                Some(Event::Reply(Reply::Missing(missing))) => self.resend(moves, &missing.hashes),
                Some(Event::Reply(Reply::Ask(_))) => {
                    return Err("unexpected key lookup from a standby".into());
                }
                Some(Event::Expiring(replacement)) => {
                    let stamps = self.0.state.lock().stamps.clone();
                    stream.replace(replacement, &stamps).await?;
                }
            }
            if is_filled {
                stream.send_batch(false, sent).await?;
            }
        }
    }

    /// Starts a scan of the partitions that still need a backfill, if any.
    fn next_scan(&self, moves: &Moves) -> Option<Scanner> {
        let unscanned = std::mem::take(&mut self.0.state.lock().unscanned);
        let walk = || ExportProgress::spare(unscanned.iter().copied().collect());
        (!unscanned.is_empty()).then(|| Scanner::new(moves, walk()))
    }

    /// Resends the accessed keys that the standby lacks.
    fn resend(&self, moves: &Moves, hashes: &[u64]) {
        let hashes: Vec<KeyHash> = hashes.iter().copied().map(KeyHash).collect();
        let is_owned = moves.is_owned();
        let is_selected = |entry: &Entry| self.is_copied(entry) && is_owned(entry);
        let now = moves.0.context.clock.now();
        let cache = &moves.0.context.cache;
        cache.offer_again(&hashes, &self.0.feed, now, is_selected);
    }

    fn is_copied(&self, entry: &Entry) -> bool {
        let state = self.0.state.lock();
        state.groups.binary_search(&entry.group()).is_ok()
            && state.stamps.contains_key(&entry.partition())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use gcache_core::cache::Limits;
    use gcache_types::ids::Epoch;

    fn cache() -> Cache {
        Cache::new(Limits {
            memory_bytes: 1 << 20,
            max_waiters_per_key: 1,
            max_waiters_per_group: 1,
            max_waiters: 1,
        })
    }

    fn stamps(stamp: u64) -> CopyStamps {
        [7, 9]
            .map(|partition| (Partition(partition), Tenure(stamp)))
            .into()
    }

    #[test]
    fn a_broken_stream_restarts_only_for_later_copies() {
        let (cache, groups) = (cache(), [GroupId(1)]);
        let copier = Copier::new(NodeId(2));
        copier.assign(&cache, stamps(5), &groups);
        assert!(copier.failure_report().is_none() && !copier.can_restart_with(&stamps(6)));
        copier.mark_failed();
        // `failure_report` has not been called since the failure, as when another standby is reported first.
        assert!(
            !copier.can_restart_with(&stamps(5)),
            "the standby's copies may be out of date"
        );
        assert!(copier.can_restart_with(&stamps(6)));
        let since = |copier: &Copier| copier.failure_report().map(|report| report.since);
        assert_eq!(since(&copier), Some(Epoch(5)));
        // The failure also covers copies that are assigned later.
        copier.assign(&cache, stamps(8), &groups);
        assert_eq!(since(&copier), Some(Epoch(8)));
        assert!(!copier.can_restart_with(&stamps(8)));
    }
}
