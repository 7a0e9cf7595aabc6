//! Heap defragmentation: reallocates entries when the allocator holds much more memory than is in use.
//!
//! This happens after the distribution of value sizes changes. Without compaction, a node can use twice its budget and
//! exceed its container's limit.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use metrics::Counter;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use crate::state::throttle::{Throttle, TimerDelay};
use gcache_core::cache::{Cache, Entry, SweepCursor};
use gcache_runtime::machine::heap::Heap;
use gcache_runtime::metrics::Registry;
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::task::spawn_blocking;

/// Interval between fragmentation checks, and the minimum pause after a pass.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum backoff after ineffective passes. Allocations other than entries cannot be moved.
const MAX_BACKOFF: Duration = Duration::from_mins(10);

/// Fragmentation up to this many bytes is ignored.
const MIN_WASTED_BYTES: u64 = 32 << 20;

/// Fragmentation up to the allocated bytes divided by this is also ignored.
const WASTED_DIVISOR: u64 = 10;

/// Old allocations are freed in batches of this size. The allocator caches a few hundred free slots per thread, and
/// would immediately reuse slots that are freed one at a time.
const FREE_BATCH_ENTRIES: usize = 16_384;

/// Byte limit of such a batch; see [`FREE_BATCH_ENTRIES`].
const FREE_BATCH_BYTES: u64 = 8 << 20;

/// Time slice after which compaction yields to lookups.
const TIME_SLICE: Duration = Duration::from_millis(2);

/// Minimum ratio of sleep to work, which limits compaction to a fifth of a core.
const SLEEP_FACTOR: u32 = 4;

/// Maximum sleep, even if the process was suspended during a time slice.
const MAX_SLEEP: Duration = Duration::from_millis(100);

/// Allows one pass per process at a time, since several nodes can share a heap.
static PASS_LOCK: Semaphore = Semaphore::const_new(1);

/// Whether fragmentation is high enough to justify a pass.
fn is_fragmented(heap: &Heap) -> bool {
    heap.wasted() > MIN_WASTED_BYTES.max(heap.allocated / WASTED_DIVISOR)
}

/// Returns the pause after a pass, backing off if the pass was ineffective.
fn next_pause(pause: Duration, before: &Heap, after: &Heap) -> Duration {
    let is_effective = after.wasted() < before.wasted() / 4 * 3;
    if is_effective || !is_fragmented(after) {
        return CHECK_INTERVAL;
    }
    (pause * 2).min(MAX_BACKOFF)
}

/// Compacts the cache whenever `heap` reports fragmentation, until shutdown.
pub(crate) async fn run(
    cache: Cache,
    heap: impl Fn() -> Option<Heap> + Send,
    (runtimes, registry): (Arc<[Shutdown]>, Registry),
    shutdown: Shutdown,
) {
    let moved = registry.counter("gcache_cache_compacted_bytes_total", &[]);
    let throttle = Throttle::default();
    let mut pause = CHECK_INTERVAL;
    loop {
        tokio::select! {
            () = sleep(pause) => {}
            () = shutdown.begun() => return,
        }
        let permit = tokio::select! {
            permit = PASS_LOCK.acquire() => permit,
            () = shutdown.begun() => return,
        };
        let Some(before) = heap().filter(is_fragmented) else {
            pause = CHECK_INTERVAL;
            continue;
        };
        let (cache, moved) = (cache.clone(), moved.clone());
        let (delay, stop) = (throttle.measure(&runtimes), shutdown.clone());
        let compact_all = move || compact_all(&cache, &moved, &delay, &stop);
        // Shutdown does not wait for the pass.
        tokio::select! {
            result = spawn_blocking(compact_all) => result.expect("compaction does not panic"),
            () = shutdown.begun() => return,
        }
        drop(permit);
        let after = heap().unwrap_or_default();
        pause = next_pause(pause, &before, &after);
        tracing::info!(
            wasted_before = before.wasted(),
            wasted = after.wasted(),
            "compacted cache entries to reduce heap fragmentation"
        );
    }
}

/// Reallocates every entry once.
fn compact_all(cache: &Cache, moved: &Counter, delay: &TimerDelay, stop: &Shutdown) {
    let (mut round, mut retired) = (SweepCursor::default(), Vec::<Entry>::new());
    let (mut retired_bytes, slice_start) = (0, Cell::new(Instant::now()));
    while !round.is_over() && !stop.has_begun() {
        let bytes = cache.compact(&mut round, &mut retired);
        moved.increment(bytes);
        retired_bytes += bytes;
        if retired.len() >= FREE_BATCH_ENTRIES || retired_bytes >= FREE_BATCH_BYTES {
            retired.clear();
            retired_bytes = 0;
        }
        let elapsed = slice_start.get().elapsed();
        if elapsed >= TIME_SLICE {
            pause(delay.backoff().max(elapsed * SLEEP_FACTOR).min(MAX_SLEEP));
            slice_start.set(Instant::now());
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "runs on a blocking thread")]
fn pause(backoff: Duration) {
    std::thread::sleep(backoff);
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;
    use gcache_core::cache::{EntryParts, Limits};
    use gcache_types::ids::{GroupId, Partition};

    const MIB: u64 = 1 << 20;

    fn heap(allocated: u64, wasted: u64) -> Heap {
        Heap {
            allocated: allocated * MIB,
            active: (allocated + wasted) * MIB,
        }
    }

    #[test]
    fn defragmentation_starts_when_a_tenth_of_a_large_heap_is_wasted() {
        let cases = [
            (heap(1_024, 100), false),
            (heap(1_024, 110), true),
            (heap(64, 31), false),
            (heap(64, 33), true),
        ];
        for (heap, expected) in cases {
            assert_eq!(is_fragmented(&heap), expected, "{heap:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn entries_are_relocated_only_once_memory_is_fragmented() {
        const ENTRIES: u64 = 1_000;
        let cache = Cache::new(Limits {
            memory_bytes: MIB,
            max_waiters_per_key: 1,
            max_waiters_per_group: 1,
            max_waiters: 1,
        });
        for number in 0..ENTRIES {
            assert!(cache.put(&entry(&number.to_le_bytes())));
        }
        let (registry, shutdown) = (Registry::new(), Shutdown::new());
        let is_exported = |bytes: u64| {
            let line = format!("gcache_cache_compacted_bytes_total {bytes}\n");
            registry.render().contains(&line)
        };
        let checks = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&checks);
        // Only the third check reports fragmentation.
        let read_heap = move || match counter.fetch_add(1, Ordering::Relaxed) {
            2 => Some(heap(100, 90)),
            _ => Some(heap(100, 1)),
        };
        let context = ([shutdown.clone()].into(), registry.clone());
        shutdown.spawn(run(cache.clone(), read_heap, context, shutdown.clone()));
        while checks.load(Ordering::Relaxed) < 2 {
            sleep(CHECK_INTERVAL / 2).await;
        }
        assert!(is_exported(0), "no compaction without fragmentation");
        while checks.load(Ordering::Relaxed) < 6 {
            sleep(CHECK_INTERVAL / 2).await;
        }
        // Each entry has an 8-byte key and a 5-byte value.
        assert!(is_exported(ENTRIES * 13), "each entry moves once");
        assert_eq!(cache.stats().entries, ENTRIES);
        assert!(shutdown.finish(Duration::from_secs(5)).await);
    }

    fn entry(key: &[u8]) -> Entry {
        Entry::new(&EntryParts {
            partition: Partition(0),
            ..EntryParts::new(GroupId(1), key, b"value")
        })
    }

    #[test]
    fn ineffective_passes_back_off() {
        let mut pause = CHECK_INTERVAL;
        for _ in 0..20 {
            pause = next_pause(pause, &heap(100, 90), &heap(100, 80));
        }
        assert_eq!(pause, MAX_BACKOFF);
        assert_eq!(
            next_pause(pause, &heap(100, 90), &heap(100, 50)),
            CHECK_INTERVAL
        );
    }
}
