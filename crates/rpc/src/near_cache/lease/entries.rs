//! The responses in a frontend's near cache.

use bytes::Bytes;
use metrics::Counter;

use crate::proto::{Answer, Detail, Status, Via};
use crate::wire::{Reply, etag};
use gcache_core::near_cache::{Covered, Entry, Key, Loan, LookupResult, Prefetch, Store};
use gcache_runtime::clock::Clock;
use gcache_runtime::config;
use gcache_runtime::metrics::Registry;
use gcache_types::hash::{ContentHash, UNHASHED_MAX_BYTES, content_hash};
use gcache_types::ids::{Millis, as_millis};

/// The largest value that is stored inside its entry. A hit copies it, which costs less than following a pointer.
const INLINE_MAX_BYTES: usize = 512;

/// Size of the reference count that `Bytes` allocates for a larger value on its first hit.
const REFCOUNT_BYTES: usize = 32;

/// A cached value or absent row, with the age and TTL from the node's response.
pub struct Stored {
    /// `None` if the value is the entry's inline bytes.
    shared: Option<Box<SharedValue>>,
    is_absent: bool,
    /// A node's entries live for at most `u32::MAX` ms.
    age_ms: u32,
    ttl_ms: u32,
}

/// An out-of-line value, shared by all hits.
struct SharedValue {
    value: Bytes,
    content_hash: Option<ContentHash>,
}

impl Stored {
    #[inline]
    fn serve(entry: &Entry<Self>, elapsed_ms: u64) -> LocalHit {
        let stored = entry.value();
        let status = if stored.is_absent {
            Status::Absent
        } else {
            Status::Ok
        };
        let answer = Answer {
            status: status.into(),
            via: Via::Hit.into(),
            detail: Detail::Hot.into(),
            age_ms: u64::from(stored.age_ms).saturating_add(elapsed_ms),
            ttl_ms: i64::from(stored.ttl_ms).saturating_sub_unsigned(elapsed_ms),
            ..Answer::default()
        };
        let (value, content_hash) = match &stored.shared {
            Some(shared) => (shared.value.clone(), shared.content_hash),
            None => (Bytes::copy_from_slice(entry.inline()), None),
        };
        LocalHit {
            reply: Reply { answer, value },
            content_hash,
        }
    }
}

/// A response from the near cache. A large value shares the entry's memory.
pub struct LocalHit {
    /// The cached response, in the form of a node's reply.
    pub reply: Reply,
    /// The [`content_hash`] of a large value.
    pub content_hash: Option<ContentHash>,
}

/// The near cache of one frontend, shared by all its cores and pipelines.
pub struct NearCache {
    pub(super) store: Store<Stored>,
    /// Identifies this frontend's streams to a node.
    pub(super) id: u64,
    /// The clock of all leases and lookups.
    pub clock: Clock,
    /// `hot.max_age`.
    pub(super) max_age_ms: u64,
    pub(super) fills: Counter,
}

impl NearCache {
    /// Creates an empty cache with the memory budget in `settings`.
    pub fn new(settings: &config::HotConfig, clock: Clock, registry: &Registry) -> Self {
        Self {
            store: Store::new(settings.memory.0, fastrand::u64(..)),
            id: fastrand::u64(1..),
            clock,
            max_age_ms: as_millis(settings.max_age),
            fills: registry.counter("gcache_frontend_hot_fills_total", &[]),
        }
    }

    /// Whether `hot.max_age` enables the near cache for groups without `near_cache`.
    #[inline]
    pub fn covers_all_groups(&self) -> bool {
        self.max_age_ms > 0
    }

    /// Memory used by the entries.
    pub fn bytes(&self) -> u64 {
        self.store.bytes()
    }

    /// Looks up a key for a read that arrived no later than `now`.
    #[inline]
    pub fn get(&self, key: &Key<'_>, now: Millis) -> LookupResult<LocalHit> {
        self.store.get(key, now, Stored::serve)
    }

    /// As [`get`](Self::get), for a read with a token. An entry that may predate the token is wanted again, because
    /// the fill makes its owner announce a position.
    pub fn get_after(&self, key: &Key<'_>, now: Millis, read: Covered) -> LookupResult<LocalHit> {
        let serve = |entry: &Entry<Stored>, elapsed_ms| {
            (entry.reflects(read)).then(|| Stored::serve(entry, elapsed_ms))
        };
        match self.store.get(key, now, serve) {
            LookupResult::Hit(Some(hit)) => LookupResult::Hit(hit),
            LookupResult::Hit(None) | LookupResult::Wanted => LookupResult::Wanted,
            LookupResult::Unwanted => LookupResult::Unwanted,
        }
    }

    /// As [`get`](Self::get), but a miss does not count towards the key's admission.
    #[inline]
    pub fn peek(&self, key: &Key<'_>, now: Millis) -> Option<LocalHit> {
        self.store.peek(key, now, Stored::serve)
    }

    /// Like [`peek`](Self::peek), but passes the value by reference to `read`, which gets `None` for an absent row.
    #[inline]
    pub fn inspect<T>(
        &self,
        key: &Key<'_>,
        now: Millis,
        read: impl FnOnce(Option<&[u8]>) -> T,
    ) -> Option<T> {
        let read_entry = |entry: &Entry<Stored>, _| {
            let stored = entry.value();
            let value = stored
                .shared
                .as_ref()
                .map_or(entry.inline(), |shared| &shared.value);
            read((!stored.is_absent).then_some(value))
        };
        self.store.peek(key, now, read_entry)
    }

    /// See [`Store::prefetch`].
    pub fn prefetch(&self) -> Option<Prefetch<'_, Stored>> {
        self.store.prefetch()
    }

    /// Converts a response to a near-cache entry. Returns `None` if it is not lent, has expired or is too large.
    pub(super) fn loan<'a>(&self, Reply { answer, value }: &'a Reply) -> Option<Loan<'a, Stored>> {
        let is_lent = answer.lent_ms != 0 && matches!(answer.status(), Status::Ok | Status::Absent);
        let (inline, bytes) = if value.len() <= INLINE_MAX_BYTES {
            (&value[..], 0)
        } else {
            (
                &[][..],
                size_of::<SharedValue>() + REFCOUNT_BYTES + value.len(),
            )
        };
        if !is_lent || answer.ttl_ms <= 0 || bytes > self.store.max_value_bytes() {
            return None;
        }
        // The response has a hash only if the call has requested one.
        let hash = || etag::hash_of(answer).unwrap_or_else(|| content_hash(value));
        let share = || SharedValue {
            // A slice would keep the node's whole message in memory.
            value: Bytes::copy_from_slice(value),
            content_hash: (value.len() > UNHASHED_MAX_BYTES).then(hash),
        };
        let stored = Stored {
            shared: (bytes > 0).then(|| Box::new(share())),
            is_absent: answer.status() == Status::Absent,
            age_ms: u32::try_from(answer.age_ms).unwrap_or(u32::MAX),
            ttl_ms: u32::try_from(answer.ttl_ms).unwrap_or(u32::MAX),
        };
        Some(Loan {
            ttl_ms: stored.ttl_ms.into(),
            value: stored,
            inline,
            bytes,
        })
    }
}

const _: () = assert!(
    INLINE_MAX_BYTES <= UNHASHED_MAX_BYTES,
    "an inline value has no stored hash"
);
