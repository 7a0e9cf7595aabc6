//! Remembers the requests that are too long for a key, which has only their SHA-256. Pure.
//!
//! Every read brings its request along, so a forgotten one only keeps its result from being refreshed and checked.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::keys::{ResultKey, shorten};

/// The size of each of the two generations.
const GENERATION_BYTES: usize = 8 << 20;

/// The recently read long requests of one group, by the request part of their keys.
#[derive(Default)]
pub struct LongRequests(Mutex<Generations>);

#[derive(Default)]
struct Generations {
    current: HashMap<Box<str>, Arc<str>>,
    current_bytes: usize,
    previous: HashMap<Box<str>, Arc<str>>,
}

impl std::fmt::Debug for LongRequests {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LongRequests")
    }
}

impl LongRequests {
    /// Replaces the request in a result key that is too long by its SHA-256, and remembers it for the load.
    #[cold]
    pub fn shorten(&self, key: &[u8]) -> Option<Bytes> {
        let (short, request) = shorten(key)?;
        self.insert(ResultKey::parse(&short)?.request, request);
        Some(short)
    }

    pub fn insert(&self, short: &str, request: &str) {
        let mut all = self.0.lock();
        if all.current.contains_key(short) {
            return;
        }
        if all.current_bytes >= GENERATION_BYTES {
            (all.previous, all.current_bytes) = (std::mem::take(&mut all.current), 0);
        }
        let known = all.previous.remove(short);
        all.current
            .insert(short.into(), known.unwrap_or_else(|| request.into()));
        all.current_bytes += short.len() + request.len();
    }

    pub fn get(&self, short: &str) -> Option<Arc<str>> {
        let all = self.0.lock();
        all.current
            .get(short)
            .or_else(|| all.previous.get(short))
            .cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requests_that_are_not_read_again_are_forgotten() {
        let (requests, text) = (LongRequests::default(), "a".repeat(GENERATION_BYTES / 4));
        requests.insert("cold", "1");
        for number in 0..12 {
            requests.insert("hot", "2");
            requests.insert(&number.to_string(), &text);
        }
        assert_eq!(
            (requests.get("cold"), requests.get("hot")),
            (None, Some("2".into()))
        );
    }
}
