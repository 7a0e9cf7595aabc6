//! Measures the resident memory of a full cache under churn, with changing entry sizes.
//!
//! `cargo bench --bench churn`. Two threads store about 16 million entries, and each evicts the other's. Value sizes
//! change between phases, which fragments the allocator's pages.

#![expect(
    clippy::disallowed_methods,
    clippy::print_stdout,
    reason = "its threads are its own, and the table is the result"
)]

mod requests;

use std::ops::Range;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use gcache_core::cache::{Cache, Loaded, LookupResult, SweepCursor};
use gcache_runtime::machine::heap::{self, Heap};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const MEMORY: u64 = 512 << 20;

/// The base number of entries, of which each phase stores a fraction.
const ENTRIES: u32 = 12_000_000;

const THREADS: u32 = 2;

/// Each phase's value sizes and its divisor of [`ENTRIES`]. Phases with larger values store fewer entries.
const PHASES: [(Range<usize>, u32); 8] = [
    (requests::VALUE_BYTES..requests::VALUE_BYTES + 1, 4),
    (10..1_000, 4),
    (1_000..4_000, 16),
    (20..21, 4),
    (0..16_000, 32),
    (300..301, 4),
    (60_000..100_000, 128),
    (10..1_000, 4),
];

/// The interval between fragmentation checks, and how many relocated entries are freed at once.
const LOOK_EVERY: Duration = Duration::from_millis(200);
const LEFT_MAX: usize = 16_384;

fn store(cache: &Cache, indices: Range<u32>, sizes: &Range<usize>) {
    let value = vec![7; sizes.end];
    for index in indices {
        let key = requests::key(index);
        if let LookupResult::Lead { lead, .. } = cache.get_or_join(&requests::request(&key)) {
            let len = fastrand::usize(sizes.clone());
            lead.finish(Loaded::Value(&value[..len]), &requests::fill());
        }
    }
}

/// The resident set size of this process, in bytes.
fn resident() -> anyhow::Result<u64> {
    let pages = std::fs::read_to_string("/proc/self/statm")?;
    let pages = pages.split(' ').nth(1).context("a second number")?;
    Ok(pages.parse::<u64>()? * 4_096)
}

/// Defragments the cache as a node does, but without yielding.
fn compact(cache: &Cache, is_over: &AtomicBool) {
    let mut left = Vec::new();
    while !is_over.load(Ordering::Relaxed) {
        let heap = Heap::read().unwrap_or_default();
        let mut round = SweepCursor::default();
        while heap.wasted() > heap.allocated / 10 && !round.is_over() {
            cache.compact(&mut round, &mut left);
            if left.len() >= LEFT_MAX {
                left.clear();
            }
        }
        left.clear();
        std::thread::sleep(LOOK_EVERY);
    }
}

fn main() -> anyhow::Result<()> {
    heap::prepare();
    let cache = requests::cache(MEMORY);
    let before = resident()?;
    println!(
        "{:>15} {:>10} {:>9} {:>10} {:>22} {:>10}",
        "values of", "stored", "entries", "charged", "resident per budget", "a second later"
    );
    // Long-lived threads, as in a node.
    let (turn, is_over) = (Barrier::new(THREADS as usize + 1), AtomicBool::new(false));
    let (mut worst, mut worst_later) = (0.0f64, 0.0f64);
    let taken = || resident().map_or(f64::NAN, |now| (now - before) as f64 / MEMORY as f64);
    std::thread::scope(|scope| {
        scope.spawn(|| compact(&cache, &is_over));
        for thread in 0..THREADS {
            let (cache, turn) = (&cache, &turn);
            scope.spawn(move || {
                let mut next = thread * (ENTRIES / THREADS * 2);
                for (sizes, part) in PHASES {
                    let count = ENTRIES / part / THREADS;
                    store(cache, next..next + count, &sizes);
                    next += count;
                    turn.wait();
                    turn.wait();
                }
            });
        }
        for (sizes, part) in PHASES {
            turn.wait();
            let stats = cache.stats();
            let at_once = taken();
            std::thread::sleep(Duration::from_secs(1));
            let later = taken();
            (worst, worst_later) = (worst.max(at_once), worst_later.max(later));
            println!(
                "{:>15} {:>10} {:>9} {:>10.2} {at_once:>22.2} {later:>10.2}",
                format!("{} to {} B", sizes.start, sizes.end - 1),
                ENTRIES / part,
                stats.entries,
                stats.bytes as f64 / MEMORY as f64,
            );
            turn.wait();
        }
        is_over.store(true, Ordering::Relaxed);
    });
    println!("\npeak resident per budget: {worst:.2}, a second later {worst_later:.2}");
    Ok(())
}
