//! The workload: rows whose values are derived from their keys, and Zipf sequences of those keys.

use std::fmt::Write;
use std::path::PathBuf;

use rand::SeedableRng;
use rand::distr::Distribution;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand_distr::Zipf;

use crate::place::Place;

/// The length of a request sequence, unless there are more keys.
const SEQUENCE: usize = 1 << 18;

/// The length of a sequence of multi-get requests.
const BODIES: usize = 1 << 12;

/// The path of the rows on every HTTP server.
const ROWS_PATH: &str = "/v1/rows";

/// Rows numbered from 0 to `keys` inclusive, because some tools count from 0 and others from 1.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Data {
    /// The key prefix.
    pub(crate) start: &'static str,
    /// The minimum number of digits after the prefix.
    pub(crate) digits: usize,
    pub(crate) keys: usize,
    pub(crate) value_bytes: usize,
}

/// 16-byte keys in redis-benchmark's format, with 100-byte values.
pub(crate) const ROWS: Data = Data {
    start: "key:",
    digits: 12,
    keys: 100_000,
    value_bytes: 100,
};

impl Data {
    /// The key with this number.
    pub(crate) fn key(self, number: usize) -> String {
        let Self { start, digits, .. } = self;
        format!("{start}{number:0digits$}")
    }

    /// The value of `key`, which is unique to it.
    pub(crate) fn value(self, key: &str) -> String {
        let mut value = key.repeat(self.value_bytes / key.len() + 1);
        value.truncate(self.value_bytes);
        value
    }

    /// All keys with their values.
    pub(crate) fn rows(self) -> impl Iterator<Item = (String, String)> {
        (0..=self.keys).map(move |number| {
            let key = self.key(number);
            let value = self.value(&key);
            (key, value)
        })
    }

    /// Writes the paths that wrk requests: a Zipf sequence over `keys` keys.
    pub(crate) fn paths_file(self, place: &Place, keys: usize) -> anyhow::Result<PathBuf> {
        let mut paths = String::new();
        for number in zipf(keys)?.take(SEQUENCE.max(keys)) {
            let _ = writeln!(paths, "{}", path(&self.key(number)));
        }
        place.write("paths.txt", &paths)
    }

    /// Writes the path of every key once, in random order.
    pub(crate) fn uniform_file(self, place: &Place) -> anyhow::Result<PathBuf> {
        let mut numbers: Vec<usize> = (1..=self.keys).collect();
        numbers.shuffle(&mut StdRng::seed_from_u64(1));
        let paths: String = numbers
            .into_iter()
            .map(|number| path(&self.key(number)) + "\n")
            .collect();
        place.write("uniform.txt", &paths)
    }

    /// Writes the multi-get requests that wrk posts to gcache, each with `keys` distinct keys.
    pub(crate) fn bodies_file(self, place: &Place, keys: usize) -> anyhow::Result<PathBuf> {
        let mut numbers = zipf(self.keys)?;
        let mut bodies = String::new();
        for _ in 0..BODIES {
            let mut names: Vec<String> = Vec::new();
            while names.len() < keys {
                let name = numbers.next().map(|number| self.key(number));
                let new = name.filter(|name| !names.contains(name));
                names.extend(new);
            }
            let names = names.join("\",\"");
            let _ = writeln!(bodies, "{ROWS_PATH} {{\"keys\":[\"{names}\"]}}");
        }
        place.write("bodies.txt", &bodies)
    }
}

/// The path of a key.
pub(crate) fn path(key: &str) -> String {
    format!("{ROWS_PATH}/{key}")
}

/// An infinite, reproducible Zipf sequence with exponent 0.99 over the numbers from 1 to `keys`.
fn zipf(keys: usize) -> anyhow::Result<impl Iterator<Item = usize>> {
    let ranks = Zipf::new(keys as f64, 0.99)?.sample_iter(StdRng::seed_from_u64(1));
    Ok(ranks.map(move |rank: f64| (rank as usize).clamp(1, keys)))
}
