//! Removes the results of statement groups whose versions are gone, except joined ones that may be revalidated.
//!
//! A result that is read again replaces its predecessor. One that is not would keep its access history, and the
//! eviction policy would prefer it to live entries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use super::versions::VersionLookup;
use gcache_core::cache::{Entry, Scan};
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::view::View;
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::task::boxed;
use gcache_types::entry_key::EntryKind;
use gcache_types::hash::KeyHash;
use gcache_types::ids::GroupId;

/// A group is swept whenever it has stored 1/N of its memory limit, so a load costs about N checks.
const SWEEPS_PER_TURNOVER: u64 = 8;

/// The interval at which that is checked. It doubles while nothing is stored.
const MIN_INTERVAL: Duration = Duration::from_millis(50);
const MAX_INTERVAL: Duration = Duration::from_secs(2);

/// A sweep is followed by a pause of this many times its duration, which limits its CPU usage.
const PAUSE_FACTOR: u32 = 4;

/// The limit of that pause, for a sweep that has waited for a failed node.
const MAX_PAUSE: Duration = Duration::from_secs(30);

/// The number of results whose versions are requested together.
const BATCH_RESULTS: usize = 1_024;

/// Scan steps before yielding to other tasks.
const STEPS_PER_YIELD: usize = 32;

/// Runs until shutdown. Without statement groups, it only waits for new views.
pub(super) async fn run(versions: VersionLookup, shutdown: Shutdown) {
    tokio::select! {
        () = boxed(sweep_when_due(&versions)) => shutdown.begun().await,
        () = shutdown.begun() => {}
    }
}

fn statement_groups(view: &View) -> impl Iterator<Item = &Arc<CacheGroup>> {
    view.cache_groups().filter(|it| it.derivation.is_some())
}

/// Returns when the view channel is closed.
async fn sweep_when_due(versions: &VersionLookup) {
    let (mut views, cache) = (versions.view.clone(), &versions.cache);
    // The bytes that each group had stored at its last sweep.
    let mut swept_at = BTreeMap::<GroupId, u64>::new();
    let (mut interval, mut last_total) = (MIN_INTERVAL, 0);
    let is_used = |view: &Arc<View>| statement_groups(view).next().is_some();
    while views.wait_for(is_used).await.is_ok() {
        let (view, started_at) = (Arc::clone(&views.borrow()), Instant::now());
        swept_at.retain(|id, _| view.cache_group(*id).is_some());
        let groups: Vec<_> = statement_groups(&view).cloned().collect();
        let total: u64 = groups.iter().map(|it| cache.stored_bytes(it.id)).sum();
        interval = if std::mem::replace(&mut last_total, total) == total {
            MAX_INTERVAL.min(2 * interval)
        } else {
            MIN_INTERVAL
        };
        for group in groups {
            let (stored, last) = (
                cache.stored_bytes(group.id),
                swept_at.entry(group.id).or_default(),
            );
            if stored.abs_diff(*last) < cache.limit_for(group.id) / SWEEPS_PER_TURNOVER {
                continue;
            }
            *last = stored;
            if let Err(error) = sweep(versions, &group).await {
                tracing::debug!(group = %group.name, error, "failed to remove obsolete results");
            }
        }
        sleep((PAUSE_FACTOR * started_at.elapsed()).clamp(interval, MAX_PAUSE)).await;
    }
}

async fn sweep(versions: &VersionLookup, group: &CacheGroup) -> Result<(), String> {
    // This view may be older than an entry, whose version keys it would then derive wrongly.
    let is_result = |entry: &Entry| {
        entry.group() == group.id
            && entry.generation() <= group.generation
            && group.entry_kind(entry.key()) == EntryKind::Result
    };
    let (cache, mut scan) = (&versions.cache, Scan::new(fastrand::usize(..)));
    let (mut batch, mut steps) = (Vec::new(), 0);
    let is_nearly_full = cache.is_nearly_full(group.id);
    while !scan.is_finished() {
        batch.extend(cache.scan(&mut scan, is_result));
        steps += 1;
        if batch.len() >= BATCH_RESULTS || scan.is_finished() {
            let results = versions.classify(group, std::mem::take(&mut batch), false);
            for entry in results.await?.obsolete {
                let hash = KeyHash::of(group.id, entry.key());
                if !(versions.tracker.records()).survives_sweep(hash, is_nearly_full) {
                    cache.discard(&entry);
                }
            }
        }
        if steps % STEPS_PER_YIELD == 0 {
            yield_now().await;
        }
    }
    Ok(())
}
