//! Eviction at either end, and the node's tracking budget: memory stays bounded, and invalidations still hold.

use gcache_core::near_cache::Tracker;

use super::fixture::{Fixture, LONG_TIMEOUTS, is_local, near_group, plain_group, settings};
use crate::harness::claims::claims;
use crate::testkit::builder::Builder;
use crate::testkit::http::get;
use crate::testkit::wait::until;

/// `hot.memory`.
const NEAR_CACHE_BYTES: usize = 1 << 20;

/// The most keys that `near_cache.tracking_memory` has room for.
const TRACKED_MAX: u32 = ((64 << 10) / Tracker::BYTES_PER_KEY) as u32;

const TRACKED: &str = "gcache_node_tracked_keys";

#[tokio::test]
async fn memory_limits_are_kept_and_lose_no_invalidation() {
    let mut cluster = Builder::new(1).build();
    cluster.set = settings(&LONG_TIMEOUTS);
    cluster.set_nodes = settings(&["node.memory=1MiB", "near_cache.tracking_memory=64KiB"]);
    cluster.set_frontends = settings(&["hot.memory=1MiB", "process.workers=1"]);
    let groups = [
        near_group("rows"),
        near_group("evicted") + "admission = 'lru'\n",
        plain_group("filler") + "admission = 'lru'\n",
    ];
    claims!(Fixture::start(cluster, &groups.concat()).await;
        a_key_is_recalled_after_the_node_has_evicted_it,
        keys_beyond_the_tracking_budget_are_recalled,
        the_frontend_evicts_to_stay_within_its_memory,
    );
}

async fn a_key_is_recalled_after_the_node_has_evicted_it(f: &Fixture) {
    let filler = "x".repeat(4 << 10);
    let held = until("a local entry outlives the node's", async || {
        let held = f.hold("evicted").await;
        until("the node evicts the group", async || {
            let keys = f.insert("filler", 128, &filler).await;
            keys.read(f.writer()).await.unwrap();
            let entries = f.group_metric("gcache_cache_group_entries", "evicted");
            let entries = entries.await;
            (entries == 0.0).then_some(()).ok_or(entries)
        })
        .await;
        let outlives = held.changed.read_local(f.holder(), "old").await;
        outlives.map(|()| held)
    })
    .await;
    held.changed.delete(f.writer()).await;
    f.assert_invalidated(&held).await;
}

async fn keys_beyond_the_tracking_budget_are_recalled(f: &Fixture) {
    const BATCH: u32 = 250;
    let held = f.hold("rows").await;
    let mut batches = Vec::new();
    for _ in 0..TRACKED_MAX.div_ceil(BATCH) {
        let keys = f.insert("rows", BATCH, "old").await;
        keys.until_local(f.holder(), "old").await;
        let tracked = f.cluster.node_sum(TRACKED, &[]).await;
        assert!(tracked <= f64::from(TRACKED_MAX), "{tracked}");
        batches.push(keys);
    }
    assert!(f.cluster.node_sum(TRACKED, &[]).await > 0.0);
    // The oldest keys are no longer tracked, and the newest still are.
    held.changed.delete(f.writer()).await;
    f.assert_invalidated(&held).await;
    for keys in &batches {
        f.write(keys, "new").await;
        keys.delete(f.writer()).await;
        keys.assert_new(f.holder()).await;
    }
}

async fn the_frontend_evicts_to_stay_within_its_memory(f: &Fixture) {
    const VALUE_BYTES: usize = 8 << 10;
    const BATCH: usize = 8;
    let value = "x".repeat(VALUE_BYTES);
    let mut peak = 0;
    for _ in 0..2 * NEAR_CACHE_BYTES / (BATCH * VALUE_BYTES) {
        let keys = f.insert("rows", BATCH as u32, &value).await;
        // Also once the near cache is full.
        keys.until_local(f.holder(), &value).await;
        peak = peak.max(f.holder_metric("gcache_frontend_hot_bytes").await as usize);
    }
    let expected = NEAR_CACHE_BYTES / 2..=NEAR_CACHE_BYTES;
    assert!(expected.contains(&peak), "{peak}");

    let too_large = "x".repeat(NEAR_CACHE_BYTES * 3 / 4);
    let key = f.insert("rows", 1, &too_large).await;
    for _ in 0..4 {
        let response = get(f.holder(), &key.path()).await;
        assert_eq!(response.body.len(), too_large.len());
        assert!(!is_local(&response), "{response:?}");
    }
}
