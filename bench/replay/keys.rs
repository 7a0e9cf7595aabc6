//! The ways of asking: which key comes next.

use rand::RngExt;

use crate::draws::{Popularity, Random, choice, scatter};

/// Keys that are asked for again and again. Numbers above are those of keys that come and go.
pub(crate) const KEYS: u32 = 1_000_000;

/// Which key a request asks for: by its number in the trace, and by chance.
pub(crate) type Keys = Box<dyn FnMut(u32, &mut Random) -> u32>;

/// Zipf's law with this exponent.
pub(crate) fn zipf(exponent: f64) -> Keys {
    let popularity = Popularity::zipf(KEYS, exponent);
    Box::new(move |_, random| popularity.rank(random))
}

/// Beside the usual requests a job reads 50,000 keys in order that nobody else asks for, again and again others: a fifth
/// of all requests, in runs.
pub(crate) fn scans() -> Keys {
    const RUN: u32 = 50_000;
    let popularity = Popularity::zipf(KEYS, 0.99);
    Box::new(move |number, random| match number % (5 * RUN) {
        place if place < RUN => KEYS + number / 5 / RUN * RUN + place,
        _ => popularity.rank(random),
    })
}

/// Each rank has another key after so many requests: each at a time of its own, or all at once.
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

/// News: every tenth request asks for a key that is new, the others the rather for a key the younger it is (as YCSB's
/// workload D).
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

/// So many requests of a thousand ask for keys that nobody asks for again.
pub(crate) fn with_once(popularity: Popularity, per_thousand: u32) -> Keys {
    Box::new(move |number, random| {
        if random.random_range(0..1_000) < per_thousand {
            KEYS + number
        } else {
            popularity.rank(random)
        }
    })
}

/// From ten seconds to an hour, which is longer than the trace.
pub(crate) fn lifetimes(key: u32) -> u32 {
    choice(
        key,
        &[(25, 10_000), (25, 60_000), (25, 300_000), (25, 3_600_000)],
    )
}
