//! Moves entries closer together when the allocator has far more memory than is in use.
//!
//! That is so after the sizes of values have changed: a node was seen to take twice its budget, which is more than its
//! container has.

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

/// How often it looks, and how long it rests after a walk.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// The longest pause between walks that are of little use: what else the process has cannot be moved.
const PAUSE_MAX: Duration = Duration::from_mins(10);

/// Less waste than this is none.
const WASTED_MIN: u64 = 32 << 20;

/// Nor is less than one part in so many of what is in use.
const WASTED_PART: u64 = 10;

/// Entries that have left their places are dropped together, and each time so many, or so many bytes: the allocator has
/// a few hundred free places for each thread, which it gives out again at once.
const LEFT_MAX: usize = 16_384;

/// See [`LEFT_MAX`].
const LEFT_BYTES_MAX: u64 = 8 << 20;

/// How long it works before it looks whether look-ups are to be given way to.
const WORKED_MAX: Duration = Duration::from_millis(2);

/// For so many times as long it then rests in any case: a fifth of a core is enough.
const REST_FACTOR: u32 = 4;

/// The longest rest, also of a process that was stopped for a while.
const REST_MAX: Duration = Duration::from_millis(100);

/// For one walk of the process at a time: several nodes may be in it, and one heap.
static TURN: Semaphore = Semaphore::const_new(1);

/// Whether a walk is worth its time.
fn is_sparse(heap: &Heap) -> bool {
    heap.wasted() > WASTED_MIN.max(heap.allocated / WASTED_PART)
}

/// The pause after a walk, by the one before.
fn next_pause(pause: Duration, before: &Heap, after: &Heap) -> Duration {
    let has_helped = after.wasted() < before.wasted() / 4 * 3;
    if has_helped || !is_sparse(after) {
        return LOOK_EVERY;
    }
    (pause * 2).min(PAUSE_MAX)
}

/// Looks after the memory that `heap` tells of, until shutdown.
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
        // A stop does not wait for a walk.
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

/// Moves all entries once.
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
        // It is sparse at the third look, and not after the walk that follows.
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
        // Each has a key of eight bytes and a value of five.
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
