//! Distributions for generating traces: key popularity, entry sizes, and a fixed hash of each key.

use rand::RngExt;
use rand::distr::Distribution;
use rand::rngs::Xoshiro256PlusPlus;
use rand_distr::Zipf;

/// The random number generator of all traces. Changing it changes the traces.
pub(crate) type Random = Xoshiro256PlusPlus;

/// A distribution of ranks, where rank 0 is the most popular key.
pub(crate) enum Popularity {
    Zipf(Zipf<f64>),
    Table(&'static [Step]),
}

/// A point of the cumulative distribution: a rank among a million keys, and the share of requests up to it, in
/// thousandths. Keys between two steps are equally popular.
pub(crate) type Step = (u32, f64);

impl Popularity {
    pub(crate) fn zipf(keys: u32, exponent: f64) -> Self {
        Self::Zipf(Zipf::new(f64::from(keys), exponent).expect("keys and a positive exponent"))
    }

    pub(crate) fn rank(&self, random: &mut Random) -> u32 {
        match self {
            Self::Zipf(zipf) => zipf.sample(random) as u32 - 1,
            Self::Table(steps) => {
                let part = random.random::<f64>() * 1_000.0;
                let at = steps.partition_point(|&(_, share)| share <= part);
                let from = at.checked_sub(1).map_or(0, |before| steps[before].0);
                random.random_range(from..steps[at.min(steps.len() - 1)].0)
            }
        }
    }
}

/// A deterministic 64-bit hash of the two numbers (the finalizer of splitmix64).
pub(crate) fn scatter(number: u32, salt: u32) -> u64 {
    let mut bits = (u64::from(salt) << 32 | u64::from(number)).wrapping_add(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

/// Maps the key to a fixed number strictly between 0 and 1.
fn even(key: u32, salt: u32) -> f64 {
    ((scatter(key, salt) >> 12) as f64 + 0.5) / (1u64 << 52) as f64
}

/// Maps the key to one of `values`, which are weighted in percent.
pub(crate) fn choice(key: u32, values: &[(u32, u32)]) -> u32 {
    let mut left = (scatter(key, 1) % 100) as u32;
    for &(percent, value) in values {
        if left < percent {
            return value;
        }
        left -= percent;
    }
    values.last().map_or(0, |&(_, value)| value)
}

/// The size of key and value together, log-uniform between 64 bytes and 16 KiB.
pub(crate) fn spread_bytes(key: u32) -> u32 {
    (64.0 * 256f64.powf(even(key, 2))) as u32
}

/// Key and value sizes of Facebook's ETC pool: a generalized extreme value and a generalized Pareto distribution with
/// the parameters of Atikoglu et al. (SIGMETRICS 2012, table 5). Their separate probabilities for values below 15 bytes
/// are omitted, and values are capped at 64 KiB.
pub(crate) fn etc_bytes(key: u32) -> u32 {
    let (place, scale, shape) = (30.798_4, 8.204_49, 0.078_688);
    let of_key = place + scale * ((-even(key, 3).ln()).powf(-shape) - 1.0) / shape;
    let (scale, shape) = (214.476, 0.348_238);
    let of_value = scale * (even(key, 4).powf(-shape) - 1.0) / shape;
    (of_key.clamp(16.0, 250.0) + of_value.clamp(1.0, 65_536.0)) as u32
}
