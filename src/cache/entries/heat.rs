//! Per-entry access statistics in three bytes: last access time, long-term frequency and recent frequency.

/// A shard's logical time. Only evictions advance it, except those for transferred entries with a [`History`].
pub(super) type Tick = u32;

/// Ticks per turnover, in which as many entries are replaced as the shard holds.
pub(super) const TURN: u32 = 32;

const LAST_BITS: u32 = 13;
const OFTEN_BITS: u32 = 6;
const LATELY_BITS: u32 = 5;

/// Width of a packed [`Heat`].
pub(super) const HEAT_BITS: u32 = LAST_BITS + OFTEN_BITS + LATELY_BITS;

/// Right shifts that convert an age to a counter's decay. The long-term frequency loses 1/8 of a doubling per 64 ticks,
/// for a half-life of 16 turnovers. The recent frequency has a half-life of one turnover.
const OFTEN_FADES: u32 = 6;
const LATELY_FADES: u32 = 2;

/// `8 · log2(4)`: the threshold for a frequently used entry.
const OFTEN_HIGH: u8 = 16;

/// `8 · log2(8)`: the threshold for a very frequently used entry.
const OFTEN_HIGHER: u8 = 24;

/// About `8 · log2(3)`. Four uses in a row always reach it, although a ghost's last use is rounded down.
const RECENTLY_FREQUENT: u8 = 13;

/// `8 · log2(1 + 2^(−x/8))` in 32nds: the increment of a logarithmic counter, indexed by its absolute value.
const ONE_MORE: [u16; 40] = [
    256, 240, 225, 211, 198, 185, 172, 161, 150, 139, 130, 120, 112, 104, 96, 89, 82, 76, 70, 65,
    60, 55, 51, 47, 44, 40, 37, 34, 31, 29, 26, 24, 22, 21, 19, 17, 16, 15, 13, 12,
];

/// Ages are bucketed by powers of 2, and frequencies by powers of √2.
const AGES: u32 = LAST_BITS + 1;
const OFTENS: u32 = 16;
const LATELIES: u32 = 8;

/// Number of access classes.
pub(super) const STATES: usize = (AGES * OFTENS * LATELIES) as usize;

/// A combination of age and frequency buckets, below [`STATES`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct State(pub(super) u16);

impl State {
    /// The prior hit rate, which assumes that past accesses predict future ones.
    pub(super) fn first_guess(self) -> f32 {
        let (age, often) = (self.0 / 128, self.0 / 8 % 16);
        let turns = f32::from(age.saturating_sub(7));
        0.05 * (0.5 * (f32::from(often) - turns)).exp2()
    }
}

/// An entry's access statistics in transferable form: a packed `Heat` with the age of the last access instead of its
/// time, and a presence bit above it. The default, 0, means unknown.
///
/// Members of different versions exchange this value, so a new layout needs a new presence bit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct History(pub u32);

/// The presence bit.
const KNOWN: u32 = 1 << HEAT_BITS;

impl History {
    /// Whether it contains statistics.
    #[must_use]
    pub fn is_known(self) -> bool {
        self.0 & KNOWN != 0
    }
}

/// The frequencies are stored as `8 · log2(count)` and decay over time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Heat {
    last: u16,
    /// 0 until the second access.
    often: u8,
    lately: u8,
}

impl Heat {
    /// Statistics after the first access.
    pub(super) fn new(now: Tick) -> Self {
        Self {
            last: stamp(now),
            often: 0,
            lately: 0,
        }
    }

    /// Encodes the statistics for a transfer.
    pub(super) fn history(self, now: Tick) -> History {
        let last = stamp(now.wrapping_sub(self.last.into()));
        History(KNOWN | Self { last, ..self }.to_bits())
    }

    /// Decodes transferred statistics. Returns `None` if the history is unknown.
    pub(super) fn told(history: History, now: Tick) -> Option<Self> {
        let heat = Self::from_bits(history.0);
        let last = stamp(now.wrapping_sub(heat.last.into()));
        history.is_known().then_some(Self { last, ..heat })
    }

    /// Ticks since the last access. Wraps after 256 turnovers.
    #[inline]
    pub(super) fn age(self, now: Tick) -> u32 {
        u32::from(stamp(now.wrapping_sub(self.last.into())))
    }

    /// Whether the decayed access count is at least 4.
    #[inline]
    pub(super) fn is_high(self) -> bool {
        self.often >= OFTEN_HIGH
    }

    /// Whether the decayed access count is at least 8.
    #[inline]
    pub(super) fn is_higher(self) -> bool {
        self.often >= OFTEN_HIGHER
    }

    /// Whether it had about three recent uses when it was last used. The count halves with each [`TURN`].
    pub(super) fn is_recently_frequent(self) -> bool {
        self.lately >= RECENTLY_FREQUENT
    }

    /// Returns the statistics after one more access. `random` is used for stochastic rounding.
    #[inline]
    pub(super) fn used(self, now: Tick, random: u32) -> Self {
        let age = self.age(now);
        let often = one_more(self.often, age >> OFTEN_FADES, random);
        let lately = one_more(self.lately, age >> LATELY_FADES, random >> 5);
        Self {
            last: stamp(now),
            often: often.clamp(1, (1 << OFTEN_BITS) - 1) as u8,
            lately: lately.min((1 << LATELY_BITS) - 1) as u8,
        }
    }

    #[inline]
    pub(super) fn state(self, now: Tick) -> State {
        let age = self.age(now);
        let often = match self.often {
            0 => 0,
            often => (1 + u32::from(often) / 4).min(OFTENS - 1),
        };
        // Buckets from 0.25 to 3 accesses, by powers of √2.
        let lately = (u32::from(self.lately) + 16).saturating_sub(age >> LATELY_FADES) / 4;
        let ages = (age + 1).ilog2().min(AGES - 1);
        State(((ages * OFTENS + often) * LATELIES + lately.min(LATELIES - 1)) as u16)
    }

    /// Packs the statistics into [`HEAT_BITS`] bits.
    #[inline]
    pub(super) fn to_bits(self) -> u32 {
        (u32::from(self.last) << OFTEN_BITS | u32::from(self.often)) << LATELY_BITS
            | u32::from(self.lately)
    }

    /// The inverse of [`to_bits`](Self::to_bits). Higher bits are ignored.
    #[inline]
    pub(super) fn from_bits(bits: u32) -> Self {
        Self {
            last: stamp(bits >> (OFTEN_BITS + LATELY_BITS)),
            often: (bits >> LATELY_BITS & ((1 << OFTEN_BITS) - 1)) as u8,
            lately: (bits & ((1 << LATELY_BITS) - 1)) as u8,
        }
    }
}

fn stamp(tick: Tick) -> u16 {
    (tick & ((1 << LAST_BITS) - 1)) as u16
}

/// Adds one access to a logarithmic counter: `8 · log2(1 + 2^(x/8))`, where `x` is its decayed value.
fn one_more(count: u8, faded: u32, random: u32) -> u32 {
    let left = i32::from(count) - faded as i32;
    let distance = left.unsigned_abs() as usize;
    let more = ONE_MORE.get(distance).map_or(0, |more| u32::from(*more));
    left.max(0) as u32 + (more + random % 32) / 32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_is_as_old_by_any_clock_and_its_bits_stay_what_they_are() {
        let heat = (0..9).fold(Heat::new(70), |heat, _| heat.used(70, 0));
        let history = heat.history(100);
        assert_eq!(history, History(0x0100_f318), "others know this layout");
        for now in [0, 5_000, u32::MAX] {
            let told = Heat::told(history, now).expect("it says something");
            assert_eq!(told.age(now), 30);
            assert_eq!(told.state(now), heat.state(100));
        }
        assert_eq!(Heat::told(History::default(), 5), None);
        assert!(Heat::new(0).history(0).is_known());
    }
}
