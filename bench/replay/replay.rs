//! The trace format, the interface of a compared cache, and the replay loop.
//!
//! Pure: it compiles without the gcache library, so that a policy can be tried in a crate of its own.

use std::ops::AddAssign;

/// A cache operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    /// A lookup. On a miss, the entry is loaded and stored.
    Get,
    /// Invalidates the key.
    Delete,
}

/// One step of a trace.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request {
    /// The number of the key.
    pub(crate) key: u32,
    /// Bytes of key and value.
    pub(crate) bytes: u32,
    /// The entry's TTL, if this request stores it.
    pub(crate) ttl_ms: u32,
    pub(crate) verb: Verb,
}

/// A TTL longer than any trace.
pub(crate) const FOR_EVER_MS: u32 = u32::MAX / 2;

/// The unit of a cache's capacity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    Entries,
    PayloadBytes,
}

/// A sequence of requests, and the cache capacity for it.
pub(crate) struct Trace {
    pub(crate) name: &'static str,
    /// Capacity in entries or in payload bytes.
    pub(crate) room: u64,
    pub(crate) unit: Unit,
    /// Microseconds between two requests.
    pub(crate) interval_us: u64,
    pub(crate) requests: Vec<Request>,
}

impl Trace {
    /// The capacity that an entry uses.
    pub(crate) fn weight(&self, request: &Request) -> u32 {
        match self.unit {
            Unit::Entries => 1,
            Unit::PayloadBytes => request.bytes,
        }
    }

    /// The approximate capacity in entries.
    pub(crate) fn room_in_entries(&self) -> usize {
        let sample = &self.requests[..self.requests.len().min(100_000)];
        let weights: u64 = sample.iter().map(|one| u64::from(self.weight(one))).sum();
        (self.room * sample.len() as u64 / weights.max(1)) as usize
    }
}

/// A cache under replay.
pub(crate) trait Contender {
    /// Whether the cache removes expired entries proactively, before it has to evict.
    const DROPS_ENDED: bool = false;

    /// Creates an empty cache with the trace's capacity.
    fn new(trace: &Trace) -> Self;

    /// Looks up a key and stores it on a miss. Returns true for a hit. `weight` is the capacity that the entry uses.
    fn ask(&mut self, request: &Request, weight: u32, now_ms: u64) -> bool;

    /// Invalidates the key.
    fn delete(&mut self, key: u32);

    /// Removes expired entries, if the cache does so proactively. Called periodically.
    fn sweep(&mut self, _now_ms: u64) {}
}

/// The results of the second half of a trace. The first half warms the cache.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) gets: u64,
    pub(crate) hits: u64,
    pub(crate) bytes: u64,
    pub(crate) hit_bytes: u64,
}

impl Outcome {
    /// The hit ratio, in percent.
    pub(crate) fn hit_ratio(&self) -> f64 {
        100.0 * self.hits as f64 / self.gets.max(1) as f64
    }

    /// Bytes served by hits, in percent of all requested bytes.
    pub(crate) fn byte_hit_ratio(&self) -> f64 {
        100.0 * self.hit_bytes as f64 / self.bytes.max(1) as f64
    }
}

impl AddAssign<(bool, u32)> for Outcome {
    fn add_assign(&mut self, (is_hit, bytes): (bool, u32)) {
        self.gets += 1;
        self.hits += u64::from(is_hit);
        self.bytes += u64::from(bytes);
        self.hit_bytes += u64::from(is_hit) * u64::from(bytes);
    }
}

/// Replays the trace against a new cache.
pub(crate) fn replay<C: Contender>(trace: &Trace) -> Outcome {
    /// Requests between two sweeps.
    const SWEPT_EVERY: usize = 1_024;
    let mut cache = C::new(trace);
    let mut outcome = Outcome::default();
    for (number, request) in trace.requests.iter().enumerate() {
        let now_ms = number as u64 * trace.interval_us / 1_000;
        if C::DROPS_ENDED && number % SWEPT_EVERY == 0 {
            cache.sweep(now_ms);
        }
        if request.verb == Verb::Delete {
            cache.delete(request.key);
            continue;
        }
        let is_hit = cache.ask(request, trace.weight(request), now_ms);
        if number >= trace.requests.len() / 2 {
            outcome += (is_hit, request.bytes);
        }
    }
    outcome
}
