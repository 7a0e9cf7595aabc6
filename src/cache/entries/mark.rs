//! Packed eviction metadata of a slot: access statistics, size class and segment.

use super::heat::{HEAT_BITS, Heat};
use super::lessons::SIZES;

/// The part of the eviction policy that manages an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Segment {
    /// Subject to sampled eviction.
    Main,
    /// In the admission window.
    Window,
    /// In the LRU list.
    Listed,
}

/// An entry's access statistics, size class and segment in 32 bits.
#[derive(Clone, Copy)]
pub(super) struct Mark(u32);

impl Mark {
    pub(super) fn new(heat: Heat, bytes: usize, segment: Segment) -> Self {
        let bytes = bytes.max(2);
        let doublings = bytes.ilog2();
        let half = (bytes >> (doublings - 1) & 1) as u32;
        let size = (2 * doublings + half).min(SIZES as u32 - 1);
        Self((heat.to_bits() << 6 | size) << 2 | segment as u32)
    }

    #[inline]
    pub(super) fn heat(self) -> Heat {
        Heat::from_bits(self.0 >> (u32::BITS - HEAT_BITS))
    }

    #[inline]
    pub(super) fn set_heat(&mut self, heat: Heat) {
        let others = self.0 & ((1 << (u32::BITS - HEAT_BITS)) - 1);
        self.0 = heat.to_bits() << (u32::BITS - HEAT_BITS) | others;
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
            _ => Segment::Listed,
        }
    }

    pub(super) fn set_segment(&mut self, segment: Segment) {
        self.0 = self.0 & !3 | segment as u32;
    }
}
