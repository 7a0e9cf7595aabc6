//! Replays a trace against the cache engine, through the calls that the read path makes.

use gcache_core::cache::{Cache, Loaded, LookupResult};
use gcache_types::ids::Millis;

use crate::replay::{Outcome, Request, Trace, Verb};
use crate::requests::{KEY_BYTES, VALUE_BYTES, cache, fill, key, request};

/// The start of a trace on the process clock.
const START_MS: u64 = 1_000;

struct Gcache {
    cache: Cache,
    /// The buffer from which all values are sliced.
    bytes: Vec<u8>,
}

impl Gcache {
    fn of(memory_bytes: u64) -> Self {
        Self {
            cache: cache(memory_bytes),
            bytes: vec![7; VALUE_BYTES],
        }
    }

    /// gcache's budget is in bytes and includes per-entry overhead. This measures the overhead for the trace, so that
    /// the cache has the trace's capacity.
    fn new(trace: &Trace) -> Self {
        let mut probe = Self::of(1 << 30);
        let mut weights = 0;
        for request in trace.requests.iter().take(20_000) {
            if !probe.ask(request, 0) {
                weights += u64::from(trace.weight(request));
            }
        }
        let charged = probe.cache.stats().bytes as f64 / weights as f64;
        Self::of((trace.room as f64 * charged) as u64)
    }

    /// Looks up a key and stores it on a miss. Returns true for a hit.
    fn ask(&mut self, asked: &Request, now_ms: u64) -> bool {
        let now = Millis(START_MS + now_ms);
        let key = key(asked.key);
        let mut request = request(&key);
        request.now = now;
        let LookupResult::Lead { lead, .. } = self.cache.get_or_join(&request) else {
            return true;
        };
        let value_bytes = (asked.bytes as usize).saturating_sub(KEY_BYTES);
        if self.bytes.len() < value_bytes {
            self.bytes.resize(value_bytes, 7);
        }
        let mut fill = fill();
        (fill.now, fill.load_started) = (now, now);
        fill.freshness.ttl_ms = asked.ttl_ms;
        fill.freshness.jitter = 0;
        lead.finish(Loaded::Value(&self.bytes[..value_bytes]), &fill);
        false
    }

    fn delete(&mut self, number: u32) {
        let key = key(number);
        let request = request(&key);
        self.cache.delete(request.group, request.key, request.hash);
    }

    fn sweep(&mut self, now_ms: u64) {
        self.cache.sweep(Millis(START_MS + now_ms));
    }
}

/// Replays the trace against a new cache.
pub(crate) fn replay(trace: &Trace) -> Outcome {
    /// Requests between two sweeps.
    const SWEPT_EVERY: usize = 1_024;
    let mut cache = Gcache::new(trace);
    let mut outcome = Outcome::default();
    for (number, request) in trace.requests.iter().enumerate() {
        let now_ms = number as u64 * trace.interval_us / 1_000;
        if number % SWEPT_EVERY == 0 {
            cache.sweep(now_ms);
        }
        if request.verb == Verb::Delete {
            cache.delete(request.key);
            continue;
        }
        let is_hit = cache.ask(request, now_ms);
        if number >= trace.requests.len() / 2 {
            outcome += (is_hit, request.bytes);
        }
    }
    outcome
}
