//! Cache engine tests. This file holds the fixture: a cache with a caller's stamps, clock and freshness settings.

mod admission;
mod copies;
mod demand;
mod entry;
mod flights;
mod freshness;
mod invalidation;
mod memory_share;
mod model;
mod peek;
mod prefetch;
mod retained;
mod roles;
mod store;
mod threads;
mod transfer;
mod transfer_eviction;

use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use super::*;
use gcache_types::ids::{Generation, GroupId, Incarnation, Millis, NodeId, Tenure};

const GROUP: GroupId = GroupId(1);

const RULES: Freshness = Freshness {
    ttl_ms: 1_000,
    jitter: 0,
    stale_ms: 500,
    stale_if_error_ms: 5_000,
    negative_ttl_ms: 300,
    error_ttl_ms: 200,
    max_value_bytes: 1 << 20,
};

const STAMPS: Stamps = Stamps {
    tenure: Tenure(10),
    inherits: None,
    copies: None,
    generation: Generation(3),
};

const UNAVAILABLE: LoadErrorKind = LoadErrorKind::Unavailable;

/// The default incoming stream.
const STREAM: StreamId = stream(7);

const fn stream(number: u64) -> StreamId {
    let start = Incarnation(3);
    StreamId { start, number }
}

/// The peer member.
const OTHER: NodeId = NodeId(2);

/// A cache and the request context, which tests may modify.
struct Fixture {
    cache: Cache,
    now: Millis,
    stamps: Stamps,
    rules: Freshness,
    role: Role,
}

impl Fixture {
    fn new() -> Self {
        Self::limited(16 << 20, 20_000, 40_000)
    }

    fn limited(
        memory_bytes: u64,
        max_waiters_per_key: usize,
        max_waiters_per_group: usize,
    ) -> Self {
        let limits = Limits {
            memory_bytes,
            max_waiters_per_key,
            max_waiters_per_group,
            max_waiters: 2 * max_waiters_per_group,
        };
        Self {
            cache: Cache::new(limits),
            now: Millis(100_000),
            stamps: STAMPS,
            rules: RULES,
            role: Role::Owner,
        }
    }

    fn request<'a>(&self, key: &'a str) -> Request<'a> {
        Request {
            group: GROUP,
            key: key.as_bytes(),
            hash: hash(key),
            role: self.role,
            stamps: self.stamps,
            now: self.now,
        }
    }

    fn lookup(&self, key: &str) -> LookupResult {
        self.cache.get_or_join(&self.request(key))
    }

    fn get(&self, key: &str) -> Option<Entry> {
        self.get_request(&self.request(key))
    }

    fn get_request(&self, request: &Request<'_>) -> Option<Entry> {
        self.cache.get(request, Retention::NONE)
    }

    /// Asserts a miss that opens a flight.
    fn lead(&self, key: &str) -> (LoadPermit, Waiter) {
        match self.lookup(key) {
            LookupResult::Lead { lead, wait, .. } => (lead, wait),
            other => panic!("expected Lead for {key}, got {other:?}"),
        }
    }

    /// Asserts a miss that joins a flight.
    fn join(&self, key: &str) -> Waiter {
        match self.lookup(key) {
            LookupResult::Wait { wait, .. } => wait,
            other => panic!("expected Wait for {key}, got {other:?}"),
        }
    }

    /// Asserts a stale hit that opens a refresh.
    fn refresh(&self, key: &str) -> LoadPermit {
        match self.lookup(key) {
            LookupResult::Stale { refresh, .. } => refresh.expect("no refresh is running"),
            other => panic!("expected Stale for {key}, got {other:?}"),
        }
    }

    fn fill(&self) -> Fill {
        Fill {
            stamps: self.stamps,
            freshness: self.rules,
            now: self.now,
            load_started: self.now,
            random: 0,
        }
    }

    fn load(&self, key: &str, loaded: Loaded<'_>) -> LoadOutcome {
        let (permit, _wait) = self.lead(key);
        permit.finish(loaded, &self.fill())
    }

    fn load_value(&self, key: &str, value: &str) -> LoadOutcome {
        self.load(key, Loaded::Value(value.as_bytes()))
    }

    fn delete(&self, key: &str) -> bool {
        self.cache.delete(GROUP, key.as_bytes(), hash(key)).found
    }

    fn expire(&self, key: &str) -> bool {
        self.cache
            .expire(GROUP, key.as_bytes(), hash(key), self.now)
            .found
    }

    fn advance(&mut self, ms: u64) {
        self.now = self.now.plus(ms);
    }

    /// Asserts that no flights or waiters remain and that the accounting is consistent.
    fn assert_settled(&self) {
        let stats = self.cache.stats();
        assert_eq!(
            (stats.flights, stats.waiters),
            (0, 0),
            "flights and waiters left behind"
        );
        self.cache.check();
    }
}

fn hash(key: &str) -> KeyHash {
    KeyHash::of(GROUP, key.as_bytes())
}

fn failed(kind: LoadErrorKind) -> Loaded<'static> {
    Loaded::Failed(LoadError::new(kind, "it failed"))
}

/// Polls `wait` once, without a runtime, and releases its slot. Returns `None` while the load is in progress.
fn outcome_now(wait: Waiter) -> Option<LoadOutcome> {
    match pin!(wait.outcome()).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(outcome) => Some(outcome),
        Poll::Pending => None,
    }
}

fn value(outcome: &LoadOutcome) -> &str {
    assert_eq!(outcome.entry.kind(), Kind::Value);
    std::str::from_utf8(outcome.entry.value()).unwrap()
}
