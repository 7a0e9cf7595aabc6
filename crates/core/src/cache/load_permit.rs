//! The guard of a running load, which guarantees that its waiters receive a result.

use std::fmt;
use std::sync::Arc;

use super::Cache;
use super::entry::{Entry, EntryParts};
use super::flight::{CompletedLoad, Flight, LoadOutcome, Token};
use super::freshness::{Fill, Lifetimes};
use super::load::{Fallback, LoadError, LoadErrorKind, Loaded};
use super::request::Role;
use super::shared_metadata::Kind;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{GroupId, Millis, SpanContext};

/// The permit to load one key. It belongs to the load's task, not to the request that started the load.
///
/// Dropping it unfinished (on panic, abort or shutdown) closes the flight and fails all waiters with
/// [`Internal`](LoadErrorKind::Internal). A later flight for the key is unaffected.
#[must_use = "dropping it fails the load for all waiters"]
pub struct LoadPermit {
    cache: Cache,
    flight: Arc<Flight>,
    finished: bool,
    trace: Option<SpanContext>,
}

/// Where the value of a completed flight comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Origin,
    PreviousOwner,
    Revalidation,
}

impl LoadPermit {
    pub(super) fn new(cache: Cache, flight: Arc<Flight>) -> Self {
        Self {
            cache,
            flight,
            finished: false,
            trace: None,
        }
    }

    /// Sets the load's span, which waiters receive with the outcome.
    pub fn traced_as(&mut self, span: Option<SpanContext>) {
        self.trace = span;
    }

    /// The key to load.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        &self.flight.key
    }

    /// The key's group.
    #[must_use]
    pub fn group(&self) -> GroupId {
        self.flight.group
    }

    /// The key's hash.
    #[must_use]
    pub fn hash(&self) -> KeyHash {
        self.flight.hash
    }

    /// The role in which the key is loaded.
    #[must_use]
    pub fn role(&self) -> Role {
        self.flight.role
    }

    /// The stamps the result will carry, if it is stored.
    #[must_use]
    pub fn token(&self) -> Token {
        self.flight.token
    }

    /// Whether the flight currently has waiters.
    #[must_use]
    pub fn is_awaited(&self) -> bool {
        self.flight.is_awaited()
    }

    /// Returns [`is_awaited`](Self::is_awaited) as a function that does not borrow the permit.
    pub fn watch_waiters(&self) -> impl Fn() -> bool + use<> {
        let flight = Arc::clone(&self.flight);
        move || flight.is_awaited()
    }

    /// The current number of waiters.
    #[must_use]
    pub fn awaited(&self) -> usize {
        self.flight.awaited()
    }

    /// Returns when the flight was opened.
    #[must_use]
    pub fn started(&self) -> Millis {
        self.flight.started
    }

    /// Records that the origin is about to be queried. Until then, a read that needs a current value may join the
    /// flight.
    pub fn dispatch(&self, now: Millis) {
        self.flight.dispatch(now);
    }

    /// Completes the flight and returns the outcome, which all waiters also receive. The result is stored if:
    /// - the flight was not closed by a delete, expire, reset or loss of ownership,
    /// - its token is valid under `fill.stamps`,
    /// - its lifetime is nonzero, and it fits within `max_value_bytes` and the budget,
    /// - it fits in one shard's share of the budget, or passes the admission check,
    /// - and, for an error, no cached value can be served instead. Such a value is kept, and reloads are suspended for
    ///   `error_ttl`.
    pub fn finish(mut self, loaded: Loaded<'_>, fill: &Fill) -> LoadOutcome {
        let entry = self.entry(&loaded, fill);
        self.complete(entry, fill, Source::Origin)
    }

    /// As [`finish`](Self::finish), with an entry from the previous owner. The entry keeps its age and remaining
    /// lifetimes, and gets this flight's stamps.
    pub fn finish_moved(mut self, parts: &EntryParts<'_>, fill: &Fill) -> LoadOutcome {
        self.complete(self.adopted(parts), fill, Source::PreviousOwner)
    }

    /// As [`finish_moved`](Self::finish_moved), with an entry of this node that is known to have the current value.
    pub fn finish_revalidated(mut self, earlier: &Entry, fill: &Fill) {
        self.complete(self.adopted(&earlier.parts()), fill, Source::Revalidation);
    }

    fn adopted(&self, parts: &EntryParts<'_>) -> Entry {
        let token = self.flight.token;
        Entry::new(&EntryParts {
            partition: self.flight.hash.partition(),
            group: self.flight.group,
            key: &self.flight.key,
            standby: false,
            tenure: token.tenure,
            generation: token.generation,
            ..*parts
        })
    }

    /// Completes the flight without caching the result. Any existing entry is unchanged.
    pub fn finish_unstored(mut self, loaded: &Loaded<'_>, now: Millis, fallback: Fallback) {
        self.complete_unstored(loaded, now, fallback);
    }

    fn complete_unstored(&mut self, loaded: &Loaded<'_>, now: Millis, fallback: Fallback) {
        let (kind, value) = contents(loaded);
        let outcome = LoadOutcome {
            entry: self.stamped(kind, value, now, Lifetimes::default()),
            stored: false,
            peeked: false,
            trace: self.trace,
        };
        self.cache.abandon(&self.flight);
        self.finished = true;
        self.flight.complete(CompletedLoad {
            outcome,
            fallback,
            is_revalidated: false,
        });
    }

    fn complete(&mut self, entry: Entry, fill: &Fill, source: Source) -> LoadOutcome {
        let stored = self.cache.store_result(&self.flight, &entry, fill);
        self.finished = true;
        let outcome = LoadOutcome {
            entry,
            stored,
            peeked: source == Source::PreviousOwner,
            trace: self.trace,
        };
        self.flight.complete(CompletedLoad {
            outcome: outcome.clone(),
            fallback: Fallback::None,
            is_revalidated: source == Source::Revalidation,
        });
        outcome
    }

    /// Builds the entry. Called outside the shard lock, because copying a large value is slow.
    fn entry(&self, loaded: &Loaded<'_>, fill: &Fill) -> Entry {
        let (kind, value) = contents(loaded);
        self.stamped(
            kind,
            value,
            fill.now,
            Lifetimes::new(kind, self.flight.role, fill),
        )
    }

    fn stamped(&self, kind: Kind, value: &[u8], filled_at: Millis, lifetimes: Lifetimes) -> Entry {
        let flight = &self.flight;
        Entry::new(&EntryParts {
            partition: flight.hash.partition(),
            group: flight.group,
            key: &flight.key,
            value,
            kind,
            standby: flight.role == Role::Standby,
            tenure: flight.token.tenure,
            generation: flight.token.generation,
            filled_at,
            fresh_ms: lifetimes.fresh_ms,
            stale_ms: lifetimes.stale_ms,
            stale_if_error_ms: lifetimes.stale_if_error_ms,
        })
    }
}

/// The kind and bytes of the entry for a result.
fn contents<'a>(loaded: &'a Loaded<'_>) -> (Kind, &'a [u8]) {
    match loaded {
        Loaded::Value(value) => (Kind::Value, value),
        Loaded::Absent => (Kind::Negative, &[]),
        Loaded::Failed(error) => (Kind::Error(error.kind), error.message.as_bytes()),
    }
}

impl Drop for LoadPermit {
    fn drop(&mut self) {
        if self.finished {
            return;
        }
        let error = LoadError::new(LoadErrorKind::Internal, "the load was abandoned");
        // No clock is available here. The entry is never stored, so the time affects only its reported age.
        let started = self.flight.started;
        self.complete_unstored(&Loaded::Failed(error), started, Fallback::None);
    }
}

impl fmt::Debug for LoadPermit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoadPermit")
            .field("hash", &self.flight.hash)
            .field("role", &self.flight.role)
            .field("token", &self.flight.token)
            .finish_non_exhaustive()
    }
}
