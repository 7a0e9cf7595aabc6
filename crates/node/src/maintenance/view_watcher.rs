//! Applies each new view to a node's data plane: to flights, moves, the lease and the cache.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::reclaim::Reclaimer;
use crate::control_state::ControlState;
use crate::moves;
use crate::near_cache::Trackers;
use crate::state::throttle::Throttle;
use gcache_core::cache::{Cache, Retention};
use gcache_core::near_cache::Recall;
use gcache_core::ownership::streams;
use gcache_core::topology::model::group::{Admission, CacheGroup};
use gcache_core::topology::view::View;
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::task::spawn_blocking;
use gcache_types::ids::Generation;

/// Time slice after which memory reclamation yields to lookups.
const TIME_SLICE: Duration = Duration::from_millis(2);

#[expect(clippy::disallowed_methods, reason = "runs on a blocking thread")]
fn pause(backoff: Duration) {
    std::thread::sleep(backoff);
}

/// Registers each group's eviction policy and memory share with the cache.
fn list_groups(cache: &Cache, view: &View) {
    let lru_groups = view
        .cache_groups()
        .filter(|group| group.definition.admission == Admission::Lru);
    cache.list_groups(lru_groups.map(|group| group.id));
    cache.set_memory_shares(view.cache_groups().map(|group| {
        let definition = &group.definition;
        (
            group.id,
            definition
                .has_memory_share()
                .then_some(definition.memory_share),
        )
    }));
}

/// The oldest generation whose entries can still be served.
fn oldest_retained(view: &View, group: &CacheGroup) -> Generation {
    Retention::for_group(view, group.id)
        .from
        .min(group.generation)
}

/// Applies each new view until shutdown.
///
/// Before a view is reported as applied, this closes the flights of lost partitions and recalls near-cache entries from
/// earlier views. From then on, no call joins an obsolete flight and no frontend serves a value that the view
/// invalidates. (A flight's stamp already prevents joining it after a group reset.) The memory of invalidated entries
/// is reclaimed afterward. A change of cluster clears the whole cache.
pub(crate) async fn watch_views(
    control_state: ControlState,
    moves: Option<moves::Moves>,
    (cache, trackers): (Cache, Trackers),
    (runtimes, shutdown): (Arc<[Shutdown]>, Shutdown),
) {
    let ControlState {
        me,
        view: mut views,
        renewer,
        ..
    } = control_state;
    let reclaimer = Reclaimer::default();
    let scanned_cache = cache.clone();
    let throttle = Throttle::default();
    let scan = move |resets: &_| {
        let delay = throttle.measure(&runtimes);
        let slice_start = Cell::new(Instant::now());
        let _reclaimed = scanned_cache.reset_in_parts(resets, || {
            if slice_start.get().elapsed() >= TIME_SLICE {
                pause(delay.backoff());
                slice_start.set(Instant::now());
            }
        });
    };
    shutdown.spawn(reclaimer.clone().run(scan, shutdown.clone()));
    let mut before = Arc::clone(&views.borrow_and_update());
    list_groups(&cache, &before);
    if trackers.epoch() != before.epoch() {
        // The view changed after the near-cache state was created.
        trackers.apply_view(before.epoch(), &Recall::All).await;
    }
    loop {
        tokio::select! {
            changed = views.changed() => if changed.is_err() {
                // The view channel is closed.
                return shutdown.begun().await;
            },
            () = shutdown.begun() => return,
        }
        let view = Arc::clone(&views.borrow_and_update());
        let me = me.get();
        if view.cluster() != before.cluster() {
            // A recovered cluster may reuse stamps issued by its predecessor.
            let cache = cache.clone();
            let cleared = spawn_blocking(move || cache.clear()).await;
            let entries = cleared.map_or(0, |cleared| cleared.entries);
            tracing::debug!(cluster = view.cluster(), entries, "cache cleared");
        }
        list_groups(&cache, &view);
        cache.close_partitions(|partition| streams::is_lost(&before, &view, me, partition));
        if let Some(moves) = &moves {
            moves.apply_view(&before, &view);
        }
        let recall = Recall::between(&before, &view);
        trackers.apply_view(view.epoch(), &recall).await;
        if let Some(renewer) = &renewer {
            tokio::select! {
                biased;
                () = renewer.wait_for_earlier_leases() => {}
                () = shutdown.begun() => return,
            }
            renewer.record_applied(view.epoch(), view.latest_since(me));
        }
        for group in view.cache_groups() {
            let oldest = oldest_retained(&view, group);
            let old = before.cache_group(group.id);
            if old.is_some_and(|old| oldest_retained(&before, old) < oldest) {
                reclaimer.add(group.id, oldest);
            }
        }
        before = view;
    }
}
