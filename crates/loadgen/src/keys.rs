//! Key selection and formatting. Pure.
//!
//! A request's key is a function of the seed, its stream and its number in the stream. The sequence is therefore
//! independent of the worker count, and workers share no state.

use std::fmt::Write;

use bytes::{Bytes, BytesMut};
use rand::SeedableRng;
use rand::distr::{Distribution as _, Uniform};
use rand::rngs::SmallRng;
use rand_distr::Zipf;

use super::plan::{Distribution, Plan, Target};
use gcache_runtime::client::{escape, key_url};

/// The size of a path buffer, which amortizes one allocation over about a thousand requests.
const PATHS_CHUNK_BYTES: usize = 32 << 10;

/// The key space of a plan.
#[derive(Debug)]
pub(super) struct Keys {
    sampler: Sampler,
    seed: u64,
    /// The unescaped parts of a key before and after the index.
    prefix: String,
    suffix: String,
    /// The percent-encoded part of a path after the index.
    path_end: String,
}

#[derive(Debug)]
enum Sampler {
    Zipf {
        ranks: Zipf<f64>,
        permutation: Permutation,
    },
    Uniform(Uniform<u64>),
}

impl Keys {
    /// Creates the key space of a validated plan.
    pub(super) fn new(plan: &Plan) -> Self {
        let uniform = |keys| {
            let range = Uniform::new_inclusive(1, keys);
            Sampler::Uniform(range.expect("a plan has at least one key"))
        };
        let (prefix, suffix) = plan.key_parts();
        Self {
            sampler: match plan.distribution {
                Distribution::Zipf(exponent) => Sampler::Zipf {
                    ranks: Zipf::new(plan.keys as f64, exponent)
                        .expect("a plan's exponent and keys were checked"),
                    permutation: Permutation::new(plan.keys, plan.seed),
                },
                Distribution::Uniform => uniform(plan.keys),
                Distribution::Hot(keys) => uniform(keys),
            },
            seed: plan.seed,
            prefix: prefix.to_owned(),
            suffix: suffix.to_owned(),
            path_end: escape(suffix.as_bytes()).to_string(),
        }
    }

    /// The 1-based key index for this request.
    pub(super) fn index(&self, stream: u64, request: u64) -> u64 {
        let seed = mix(mix(self.seed ^ mix(stream)).wrapping_add(request));
        let mut random = SmallRng::seed_from_u64(seed);
        match &self.sampler {
            Sampler::Zipf { ranks, permutation } => {
                // Ranks are integers from 1 to the number of keys.
                let rank = ranks.sample(&mut random) as u64;
                permutation.position(rank - 1) + 1
            }
            Sampler::Uniform(range) => range.sample(&mut random),
        }
    }

    /// A number in `0..1` for this request, independent of its key.
    pub(super) fn fraction(&self, stream: u64, request: u64) -> f64 {
        let bits = mix(mix(!self.seed ^ mix(stream)).wrapping_add(request));
        (bits >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// The unescaped key with this index.
    pub(super) fn key(&self, index: u64) -> Bytes {
        format!("{}{index}{}", self.prefix, self.suffix).into()
    }

    /// Returns the part of a path before the index.
    pub(super) fn path_start(&self, target: &Target, group: &str) -> String {
        key_url(&target.base, group, self.prefix.as_bytes())
    }
}

/// Builds paths in a shared buffer, to avoid an allocation per request.
#[derive(Debug)]
pub(super) struct Paths {
    start: String,
    chunk: BytesMut,
}

impl Paths {
    /// Creates a builder for paths with the prefix `start`.
    pub(super) fn new(start: String) -> Self {
        Self {
            start,
            chunk: BytesMut::new(),
        }
    }

    /// The path of the key with this index.
    pub(super) fn path(&mut self, keys: &Keys, index: u64) -> Bytes {
        /// The digits of the largest 64-bit number.
        const DIGITS: usize = 20;
        let max_len = self.start.len() + DIGITS + keys.path_end.len();
        if self.chunk.capacity() < max_len {
            self.chunk = BytesMut::with_capacity(PATHS_CHUNK_BYTES.max(max_len));
        }
        self.chunk.extend_from_slice(self.start.as_bytes());
        write!(self.chunk, "{index}").expect("capacity was reserved");
        self.chunk.extend_from_slice(keys.path_end.as_bytes());
        self.chunk.split().freeze()
    }
}

/// A pseudorandom permutation of `0..keys`. It keeps the hottest keys from being adjacent rows, which would give the
/// origin unrealistic locality.
///
/// Each round is invertible modulo the next power of two: add, multiply by an odd number, and xorshift. A result
/// outside the key space is permuted again (cycle walking), on average less than once.
#[derive(Debug)]
struct Permutation {
    keys: u64,
    mask: u64,
    fold: u32,
    rounds: [(u64, u64); ROUNDS],
}

const ROUNDS: usize = 3;

impl Permutation {
    fn new(keys: u64, seed: u64) -> Self {
        let bits = keys.next_power_of_two().trailing_zeros();
        let round = |round: usize| {
            let first = mix(seed.wrapping_add(2 * round as u64));
            (first, mix(first) | 1)
        };
        Self {
            keys,
            mask: (1 << bits) - 1,
            fold: bits.div_ceil(2).max(1),
            rounds: std::array::from_fn(round),
        }
    }

    /// Maps a 0-based rank to its position.
    fn position(&self, rank: u64) -> u64 {
        let mut position = rank;
        loop {
            for (add, multiply) in self.rounds {
                position = position.wrapping_add(add).wrapping_mul(multiply) & self.mask;
                position ^= position >> self.fold;
            }
            if position < self.keys {
                return position;
            }
        }
    }
}

/// SplitMix64: a 64-bit bijection with full avalanche.
fn mix(value: u64) -> u64 {
    let mut z = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::super::plan::tests::options;
    use super::super::plan::{MAX_KEYS, Options};
    use super::*;

    fn keys(keys: u64, distribution: Distribution, seed: u64) -> Keys {
        let options = Options {
            keys,
            distribution,
            seed,
            key_format: "a b/{}.x".into(),
            ..options()
        };
        Keys::new(&Plan::new(options).unwrap())
    }

    #[test]
    fn the_scatter_is_a_bijection_that_separates_adjacent_ranks() {
        for count in [1, 2, 3, 7, 8, 1000, 4097] {
            let permutation = Permutation::new(count, 7);
            let mut positions: Vec<_> = (0..count).map(|rank| permutation.position(rank)).collect();
            if count >= 1000 {
                let neighbours = positions
                    .windows(2)
                    .filter(|pair| pair[0].abs_diff(pair[1]) < 4);
                assert!(neighbours.count() < count as usize / 50, "{count}");
            }
            positions.sort_unstable();
            assert!(positions.into_iter().eq(0..count), "{count}");
        }
    }

    #[test]
    fn the_same_seed_gives_the_same_keys_and_another_gives_others() {
        for distribution in [Distribution::Zipf(0.99), Distribution::Uniform] {
            let sequence = |seed, stream| -> Vec<u64> {
                let keys = keys(100_000, distribution, seed);
                (0..100).map(|n| keys.index(stream, n)).collect()
            };
            assert_eq!(sequence(1, 0), sequence(1, 0));
            assert_ne!(sequence(1, 0), sequence(2, 0));
            assert_ne!(sequence(1, 0), sequence(1, 1));
        }
    }

    #[test]
    fn a_zipf_sample_has_the_expected_hottest_key_and_stays_in_bounds() {
        const DRAWS: u64 = 20_000;
        let keys = keys(1000, Distribution::Zipf(1.0), 3);
        let Sampler::Zipf { permutation, .. } = &keys.sampler else {
            panic!("a zipf sample");
        };
        let hottest = permutation.position(0) + 1;
        let drawn: Vec<_> = (0..DRAWS).map(|n| keys.index(0, n)).collect();
        assert!(drawn.iter().all(|index| (1..=1000).contains(index)));
        let hot = drawn.iter().filter(|index| **index == hottest).count() as f64;
        // The first of 1000 ranks gets 1 / H(1000) = 13.4% of the draws.
        let expected = DRAWS as f64 * 0.1336;
        assert!((hot - expected).abs() < expected * 0.1, "{hot} {expected}");
    }

    #[test]
    fn hot_keys_are_the_first_keys_and_are_requested_uniformly() {
        let keys = keys(1000, Distribution::Hot(4), 3);
        let mut counts = [0; 4];
        for n in 0..4000 {
            counts[usize::try_from(keys.index(0, n)).unwrap() - 1] += 1;
        }
        assert!(counts.iter().all(|count| *count > 850), "{counts:?}");
    }

    #[test]
    fn a_billion_keys_need_no_table() {
        let keys = keys(MAX_KEYS, Distribution::Zipf(0.99), 3);
        assert!((0..1000).all(|n| (1..=MAX_KEYS).contains(&keys.index(0, n))));
    }

    #[test]
    fn a_path_is_escaped_and_a_key_is_not() {
        let keys = keys(1000, Distribution::Uniform, 3);
        let target = Plan::new(options()).unwrap().targets.remove(0);
        let mut paths = Paths::new(keys.path_start(&target, "scores"));
        for index in [17, 1, 1_000_000_000] {
            let path = paths.path(&keys, index);
            assert_eq!(path, format!("/v1/scores/a%20b%2F{index}.x"));
            assert_eq!(keys.key(index), format!("a b/{index}.x"));
        }
    }
}
