//! Access patterns, which choose the key of each request.

use rand::RngExt;

use crate::draws::{Popularity, Random, choice, scatter};

/// The number of recurring keys. Higher numbers identify transient keys.
pub(crate) const KEYS: u32 = 1_000_000;

/// Chooses a request's key from its index in the trace and a random number generator.
pub(crate) type Keys = Box<dyn FnMut(u32, &mut Random) -> u32>;

/// Zipf's law with this exponent.
pub(crate) fn zipf(exponent: f64) -> Keys {
    let popularity = Popularity::zipf(KEYS, exponent);
    Box::new(move |_, random| popularity.rank(random))
}

/// Zipf requests interrupted by sequential scans, each of 50,000 keys that are never read again. Scans are a fifth of
/// all requests.
pub(crate) fn scans() -> Keys {
    const RUN: u32 = 50_000;
    let popularity = Popularity::zipf(KEYS, 0.99);
    Box::new(move |number, random| match number % (5 * RUN) {
        place if place < RUN => KEYS + number / 5 / RUN * RUN + place,
        _ => popularity.rank(random),
    })
}

/// Each rank moves to a new key every `after` requests: staggered if `is_slow`, otherwise all at once.
pub(crate) fn shifting(after: u32, is_slow: bool) -> Keys {
    let popularity = Popularity::zipf(KEYS, 0.99);
    Box::new(move |number, random| {
        let rank = popularity.rank(random);
        let phase = if is_slow {
            scatter(rank, 5) % u64::from(after)
        } else {
            0
        };
        rank + KEYS * ((number + phase as u32) / after)
    })
}

/// Every tenth request reads a new key, and the others favor recent keys, as in YCSB's workload D.
pub(crate) fn latest() -> Keys {
    let ages = Popularity::zipf(KEYS, 0.99);
    Box::new(move |number, random| {
        let newest = KEYS + number / 10;
        if number % 10 == 0 {
            newest
        } else {
            newest - ages.rank(random)
        }
    })
}

/// `per_thousand` of every thousand requests read a key that is never read again (a one-hit wonder).
pub(crate) fn with_once(popularity: Popularity, per_thousand: u32) -> Keys {
    Box::new(move |number, random| {
        if random.random_range(0..1_000) < per_thousand {
            KEYS + number
        } else {
            popularity.rank(random)
        }
    })
}

/// TTLs from ten seconds to an hour, which is longer than the trace.
pub(crate) fn lifetimes(key: u32) -> u32 {
    choice(
        key,
        &[(25, 10_000), (25, 60_000), (25, 300_000), (25, 3_600_000)],
    )
}
