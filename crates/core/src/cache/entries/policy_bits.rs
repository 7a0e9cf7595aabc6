//! Packed eviction metadata of a slot: access statistics, size class and segment.

use super::access_stats::{AccessStats, STATS_BITS};
use super::hit_rates::SIZES;

/// The part of the eviction policy that manages an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Segment {
    /// Subject to sampled eviction.
    Main,
    /// In the admission window.
    Window,
    /// In the LRU list.
    Lru,
}

/// An entry's access statistics, size class and segment in 32 bits.
#[derive(Clone, Copy)]
pub(super) struct PolicyBits(u32);

impl PolicyBits {
    pub(super) fn new(stats: AccessStats, bytes: usize, segment: Segment) -> Self {
        let bytes = bytes.max(2);
        let doublings = bytes.ilog2();
        let half = (bytes >> (doublings - 1) & 1) as u32;
        let size = (2 * doublings + half).min(SIZES as u32 - 1);
        Self((stats.to_bits() << 6 | size) << 2 | segment as u32)
    }

    #[inline]
    pub(super) fn stats(self) -> AccessStats {
        AccessStats::from_bits(self.0 >> (u32::BITS - STATS_BITS))
    }

    #[inline]
    pub(super) fn set_stats(&mut self, stats: AccessStats) {
        let others = self.0 & ((1 << (u32::BITS - STATS_BITS)) - 1);
        self.0 = stats.to_bits() << (u32::BITS - STATS_BITS) | others;
    }

    /// The size class, about `2 · log2(bytes)`.
    #[inline]
    pub(super) fn size(self) -> u32 {
        self.0 >> 2 & 63
    }

    #[inline]
    pub(super) fn segment(self) -> Segment {
        match self.0 & 3 {
            0 => Segment::Main,
            1 => Segment::Window,
            _ => Segment::Lru,
        }
    }

    pub(super) fn set_segment(&mut self, segment: Segment) {
        self.0 = self.0 & !3 | segment as u32;
    }
}
