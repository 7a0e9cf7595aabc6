//! This project's cache under replay, through the calls that the read path makes.

use gcache::cache::{Cache, Found, Loaded};
use gcache::ids::Millis;

use crate::replay::{Contender, Request, Trace};
use crate::requests::{KEY_BYTES, VALUE_BYTES, cache, fill, key, request};

/// The start of a trace on the process clock.
const START_MS: u64 = 1_000;

pub(crate) struct Gcache {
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
}

impl Contender for Gcache {
    const DROPS_ENDED: bool = true;

    /// gcache's budget is in bytes and includes per-entry overhead. This measures the overhead for the trace, so that
    /// gcache holds as many entries as the other caches.
    fn new(trace: &Trace) -> Self {
        let mut probe = Self::of(1 << 30);
        let mut weights = 0;
        for request in trace.requests.iter().take(20_000) {
            let weight = trace.weight(request);
            if !probe.ask(request, weight, 0) {
                weights += u64::from(weight);
            }
        }
        let charged = probe.cache.stats().bytes as f64 / weights as f64;
        Self::of((trace.room as f64 * charged) as u64)
    }

    fn ask(&mut self, asked: &Request, _weight: u32, now_ms: u64) -> bool {
        let now = Millis(START_MS + now_ms);
        let key = key(asked.key);
        let mut request = request(&key);
        request.now = now;
        let Found::Lead { lead, .. } = self.cache.get_or_join(&request) else {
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
