//! Per-entry access statistics in three bytes: last access time, long-term frequency and recent frequency.

/// A shard's logical time. Only evictions advance it, except evictions on behalf of transferred entries with a
/// [`History`].
pub(super) type Tick = u32;

/// Ticks per turnover, in which as many entries are replaced as the shard holds.
pub(super) const TICKS_PER_TURNOVER: u32 = 32;

const LAST_BITS: u32 = 13;
const FREQUENCY_BITS: u32 = 6;
const RECENT_BITS: u32 = 5;

/// Width of a packed [`AccessStats`].
pub(super) const STATS_BITS: u32 = LAST_BITS + FREQUENCY_BITS + RECENT_BITS;

/// Right shifts that convert an age to a counter's decay. The long-term frequency loses 1/8 of a doubling per 64 ticks,
/// for a half-life of 16 turnovers. The recent frequency has a half-life of one turnover.
const FREQUENCY_DECAY_SHIFT: u32 = 6;
const RECENT_DECAY_SHIFT: u32 = 2;

/// `8 · log2(4)`: the threshold for a frequently used entry.
const FREQUENT: u8 = 16;

/// `8 · log2(8)`: the threshold for a very frequently used entry.
const VERY_FREQUENT: u8 = 24;

/// About `8 · log2(3)`. Four consecutive accesses always reach this threshold, despite rounded ghost access times.
const RECENTLY_FREQUENT: u8 = 13;

/// `8 · log2(1 + 2^(−x/8))` in 32nds: the increment of a logarithmic counter, indexed by its absolute value.
const INCREMENTS: [u16; 40] = [
    256, 240, 225, 211, 198, 185, 172, 161, 150, 139, 130, 120, 112, 104, 96, 89, 82, 76, 70, 65,
    60, 55, 51, 47, 44, 40, 37, 34, 31, 29, 26, 24, 22, 21, 19, 17, 16, 15, 13, 12,
];

/// Ages are bucketed by powers of 2, and frequencies by powers of √2.
const AGE_BUCKETS: u32 = LAST_BITS + 1;
const FREQUENCY_BUCKETS: u32 = 16;
const RECENT_BUCKETS: u32 = 8;

/// Number of access classes.
pub(super) const CLASSES: usize = (AGE_BUCKETS * FREQUENCY_BUCKETS * RECENT_BUCKETS) as usize;

/// A combination of age and frequency buckets, below [`CLASSES`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AccessClass(pub(super) u16);

impl AccessClass {
    /// The prior hit rate, which assumes that past accesses predict future ones.
    pub(super) fn prior(self) -> f32 {
        let (age, frequency) = (self.0 / 128, self.0 / 8 % 16);
        let age_doublings = f32::from(age.saturating_sub(7));
        0.05 * (0.5 * (f32::from(frequency) - age_doublings)).exp2()
    }
}

/// An entry's access statistics in transferable form: a packed `AccessStats` with the age of the last access instead of
/// its time, and a presence bit above it. The default, 0, means unknown.
///
/// Members of different versions exchange this value, so a new layout needs a new presence bit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct History(pub u32);

/// The presence bit.
const KNOWN: u32 = 1 << STATS_BITS;

impl History {
    /// Whether the history contains statistics.
    #[must_use]
    pub fn is_known(self) -> bool {
        self.0 & KNOWN != 0
    }
}

/// The frequencies are stored as `8 · log2(count)` and decay over time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AccessStats {
    last: u16,
    /// 0 until the second access.
    frequency: u8,
    recent: u8,
}

impl AccessStats {
    /// Statistics after the first access.
    pub(super) fn new(now: Tick) -> Self {
        Self {
            last: stamp(now),
            frequency: 0,
            recent: 0,
        }
    }

    /// Encodes the statistics for a transfer.
    pub(super) fn history(self, now: Tick) -> History {
        let last = stamp(now.wrapping_sub(self.last.into()));
        History(KNOWN | Self { last, ..self }.to_bits())
    }

    /// Decodes transferred statistics. Returns `None` if the history is unknown.
    pub(super) fn from_history(history: History, now: Tick) -> Option<Self> {
        let stats = Self::from_bits(history.0);
        let last = stamp(now.wrapping_sub(stats.last.into()));
        history.is_known().then_some(Self { last, ..stats })
    }

    /// Ticks since the last access. Wraps after 256 turnovers.
    #[inline]
    pub(super) fn age(self, now: Tick) -> u32 {
        u32::from(stamp(now.wrapping_sub(self.last.into())))
    }

    /// Whether the decayed access count is at least 4.
    #[inline]
    pub(super) fn is_frequent(self) -> bool {
        self.frequency >= FREQUENT
    }

    /// Whether the decayed access count is at least 8.
    #[inline]
    pub(super) fn is_very_frequent(self) -> bool {
        self.frequency >= VERY_FREQUENT
    }

    /// Whether the recent access count was at least about 3 at the last access. Its half-life is
    /// [`TICKS_PER_TURNOVER`].
    pub(super) fn is_recently_frequent(self) -> bool {
        self.recent >= RECENTLY_FREQUENT
    }

    /// Returns the statistics after one more access. `random` is used for stochastic rounding.
    #[inline]
    pub(super) fn after_access(self, now: Tick, random: u32) -> Self {
        let age = self.age(now);
        let frequency = increment(self.frequency, age >> FREQUENCY_DECAY_SHIFT, random);
        let recent = increment(self.recent, age >> RECENT_DECAY_SHIFT, random >> 5);
        Self {
            last: stamp(now),
            frequency: frequency.clamp(1, (1 << FREQUENCY_BITS) - 1) as u8,
            recent: recent.min((1 << RECENT_BITS) - 1) as u8,
        }
    }

    #[inline]
    pub(super) fn class(self, now: Tick) -> AccessClass {
        let age = self.age(now);
        let frequency = match self.frequency {
            0 => 0,
            frequency => (1 + u32::from(frequency) / 4).min(FREQUENCY_BUCKETS - 1),
        };
        // Buckets from 0.25 to 3 accesses, by powers of √2.
        let recent = (u32::from(self.recent) + 16).saturating_sub(age >> RECENT_DECAY_SHIFT) / 4;
        let ages = (age + 1).ilog2().min(AGE_BUCKETS - 1);
        AccessClass(
            ((ages * FREQUENCY_BUCKETS + frequency) * RECENT_BUCKETS
                + recent.min(RECENT_BUCKETS - 1)) as u16,
        )
    }

    /// Packs the statistics into [`STATS_BITS`] bits.
    #[inline]
    pub(super) fn to_bits(self) -> u32 {
        (u32::from(self.last) << FREQUENCY_BITS | u32::from(self.frequency)) << RECENT_BITS
            | u32::from(self.recent)
    }

    /// The inverse of [`to_bits`](Self::to_bits). Higher bits are ignored.
    #[inline]
    pub(super) fn from_bits(bits: u32) -> Self {
        Self {
            last: stamp(bits >> (FREQUENCY_BITS + RECENT_BITS)),
            frequency: (bits >> RECENT_BITS & ((1 << FREQUENCY_BITS) - 1)) as u8,
            recent: (bits & ((1 << RECENT_BITS) - 1)) as u8,
        }
    }
}

fn stamp(tick: Tick) -> u16 {
    (tick & ((1 << LAST_BITS) - 1)) as u16
}

/// Adds one access to a logarithmic counter: `8 · log2(1 + 2^(x/8))`, where `x` is its decayed value.
#[inline]
fn increment(count: u8, decay: u32, random: u32) -> u32 {
    let decayed = i32::from(count) - decay as i32;
    let distance = decayed.unsigned_abs() as usize;
    let delta = INCREMENTS
        .get(distance)
        .map_or(0, |delta| u32::from(*delta));
    decayed.max(0) as u32 + (delta + random % 32) / 32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_keeps_its_age_across_clocks_and_has_a_stable_layout() {
        let stats = (0..9).fold(AccessStats::new(70), |stats, _| stats.after_access(70, 0));
        let history = stats.history(100);
        assert_eq!(
            history,
            History(0x0100_f318),
            "the layout is part of the wire format"
        );
        for now in [0, 5_000, u32::MAX] {
            let transferred =
                AccessStats::from_history(history, now).expect("the history is known");
            assert_eq!(transferred.age(now), 30);
            assert_eq!(transferred.class(now), stats.class(100));
        }
        assert_eq!(AccessStats::from_history(History::default(), 5), None);
        assert!(AccessStats::new(0).history(0).is_known());
    }
}
