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

use super::yielding::{Lateness, Yielding};
use crate::cache::{Cache, Entry, Round};
use crate::machine::heap::Heap;
use crate::metrics::Registry;
use crate::shutdown::Shutdown;

/// Interval between fragmentation checks, and the minimum pause after a pass.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// Maximum backoff after ineffective passes. Allocations other than entries cannot be moved.
const PAUSE_MAX: Duration = Duration::from_mins(10);

/// Fragmentation up to this many bytes is ignored.
const WASTED_MIN: u64 = 32 << 20;

/// Fragmentation up to the allocated bytes divided by this is also ignored.
const WASTED_PART: u64 = 10;

/// Old allocations are freed in batches of this size. The allocator caches a few hundred free slots per thread, and
/// would immediately reuse slots that are freed one at a time.
const LEFT_MAX: usize = 16_384;

/// Byte limit of such a batch; see [`LEFT_MAX`].
const LEFT_BYTES_MAX: u64 = 8 << 20;

/// Time slice after which compaction yields to lookups.
const WORKED_MAX: Duration = Duration::from_millis(2);

/// Minimum ratio of sleep to work, which limits compaction to a fifth of a core.
const REST_FACTOR: u32 = 4;

/// Maximum sleep, even if the process was suspended during a time slice.
const REST_MAX: Duration = Duration::from_millis(100);

/// Allows one pass per process at a time, since several nodes can share a heap.
static TURN: Semaphore = Semaphore::const_new(1);

/// Whether fragmentation is high enough to justify a pass.
fn is_sparse(heap: &Heap) -> bool {
    heap.wasted() > WASTED_MIN.max(heap.allocated / WASTED_PART)
}

/// Returns the pause after a pass, backing off if the pass was ineffective.
fn next_pause(pause: Duration, before: &Heap, after: &Heap) -> Duration {
    let has_helped = after.wasted() < before.wasted() / 4 * 3;
    if has_helped || !is_sparse(after) {
        return LOOK_EVERY;
    }
    (pause * 2).min(PAUSE_MAX)
}

/// Compacts the cache whenever `heap` reports fragmentation, until shutdown.
pub(in crate::node) async fn run(
    cache: Cache,
    heap: impl Fn() -> Option<Heap> + Send,
    (felt, registry): (Arc<[Shutdown]>, Registry),
    shutdown: Shutdown,
) {
    let moved = registry.counter("gcache_cache_compacted_bytes_total", &[]);
    let yielding = Yielding::default();
    let mut pause = LOOK_EVERY;
    loop {
        tokio::select! {
            () = sleep(pause) => {}
            () = shutdown.begun() => return,
        }
        let turn = tokio::select! {
            turn = TURN.acquire() => turn,
            () = shutdown.begun() => return,
        };
        let Some(before) = heap().filter(is_sparse) else {
            pause = LOOK_EVERY;
            continue;
        };
        let (cache, moved) = (cache.clone(), moved.clone());
        let (lateness, stop) = (yielding.watched(&felt), shutdown.clone());
        let walk = move || walk(&cache, &moved, &lateness, &stop);
        // Shutdown does not wait for the pass.
        tokio::select! {
            ended = tokio::task::spawn_blocking(walk) => ended.expect("a walk does not panic"),
            () = shutdown.begun() => return,
        }
        drop(turn);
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
fn walk(cache: &Cache, moved: &Counter, lateness: &Lateness, stop: &Shutdown) {
    let (mut round, mut left) = (Round::default(), Vec::<Entry>::new());
    let (mut left_bytes, began) = (0, Cell::new(Instant::now()));
    while !round.is_over() && !stop.has_begun() {
        let bytes = cache.compact(&mut round, &mut left);
        moved.increment(bytes);
        left_bytes += bytes;
        if left.len() >= LEFT_MAX || left_bytes >= LEFT_BYTES_MAX {
            left.clear();
            left_bytes = 0;
        }
        let worked = began.get().elapsed();
        if worked >= WORKED_MAX {
            pause(lateness.rest().max(worked * REST_FACTOR).min(REST_MAX));
            began.set(Instant::now());
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "a thread of its own moves the entries"
)]
fn pause(rest: Duration) {
    std::thread::sleep(rest);
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;
    use crate::cache::{EntryParts, Kind, Limits};
    use crate::ids::{Generation, GroupId, Millis, Partition, Tenure};

    const MIB: u64 = 1 << 20;

    fn heap(allocated: u64, wasted: u64) -> Heap {
        Heap {
            allocated: allocated * MIB,
            active: (allocated + wasted) * MIB,
        }
    }

    #[test]
    fn entries_move_when_a_tenth_of_much_memory_is_wasted() {
        let cases = [
            (heap(1_024, 100), false),
            (heap(1_024, 110), true),
            (heap(64, 31), false),
            (heap(64, 33), true),
        ];
        for (heap, expected) in cases {
            assert_eq!(is_sparse(&heap), expected, "{heap:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn what_is_cached_moves_once_memory_is_sparse_and_stays_where_it_is_before() {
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
        let shown = |bytes: u64| {
            let line = format!("gcache_cache_compacted_bytes_total {bytes}\n");
            registry.render().contains(&line)
        };
        let looks = Arc::new(AtomicU64::new(0));
        let seen = Arc::clone(&looks);
        // Only the third check reports fragmentation.
        let look = move || match seen.fetch_add(1, Ordering::Relaxed) {
            2 => Some(heap(100, 90)),
            _ => Some(heap(100, 1)),
        };
        let apart = ([shutdown.clone()].into(), registry.clone());
        shutdown.spawn(run(cache.clone(), look, apart, shutdown.clone()));
        while looks.load(Ordering::Relaxed) < 2 {
            sleep(LOOK_EVERY / 2).await;
        }
        assert!(shown(0), "nothing moves before that");
        while looks.load(Ordering::Relaxed) < 6 {
            sleep(LOOK_EVERY / 2).await;
        }
        // Each entry has an 8-byte key and a 5-byte value.
        assert!(shown(ENTRIES * 13), "each moves once");
        assert_eq!(cache.stats().entries, ENTRIES);
        assert!(shutdown.finish(Duration::from_secs(5)).await);
    }

    fn entry(key: &[u8]) -> Entry {
        Entry::new(&EntryParts {
            partition: Partition(0),
            group: GroupId(1),
            key,
            value: b"value",
            kind: Kind::Value,
            standby: false,
            tenure: Tenure(1),
            generation: Generation(1),
            filled_at: Millis(0),
            fresh_ms: 1_000,
            stale_ms: 0,
            stale_if_error_ms: 0,
        })
    }

    #[test]
    fn walks_that_are_of_no_use_become_rare() {
        let mut pause = LOOK_EVERY;
        for _ in 0..20 {
            pause = next_pause(pause, &heap(100, 90), &heap(100, 80));
        }
        assert_eq!(pause, PAUSE_MAX);
        assert_eq!(
            next_pause(pause, &heap(100, 90), &heap(100, 50)),
            LOOK_EVERY
        );
    }
}
