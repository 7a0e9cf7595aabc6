//! The trace format, and the outcome of a replay.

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
