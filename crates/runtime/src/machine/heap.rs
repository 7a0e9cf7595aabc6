//! Heap statistics and allocator tuning.
//!
//! jemalloc releases memory in multi-page slabs, and only once a slab is empty. The executable and the benchmarks use
//! it as the global allocator. With another allocator, these statistics stay near zero.

use tikv_jemalloc_ctl::{background_thread, epoch, stats};

/// jemalloc's memory statistics, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Heap {
    /// Live allocations, rounded up to their size classes.
    pub allocated: u64,
    /// The total size of the pages that contain live allocations.
    pub active: u64,
}

impl Heap {
    /// Reads the current statistics. Returns `None` if they are unavailable.
    #[must_use]
    pub fn read() -> Option<Self> {
        // jemalloc caches its statistics until the epoch advances.
        epoch::advance().ok()?;
        Some(Self {
            allocated: stats::allocated::read().ok()? as u64,
            active: stats::active::read().ok()? as u64,
        })
    }

    /// Fragmentation: the unused bytes in active pages.
    #[must_use]
    pub fn wasted(&self) -> u64 {
        self.active.saturating_sub(self.allocated)
    }
}

/// Enables jemalloc's background thread and disables transparent huge pages. Failures are ignored.
///
/// The thread returns free memory to the OS even while the process is idle. The first access to a huge page would stall
/// a request while the kernel zeroes 2 MiB.
pub fn prepare() {
    let _best_effort = background_thread::write(true);
    #[cfg(target_os = "linux")]
    let _best_effort = nix::sys::prctl::set_thp_disable(true);
}
