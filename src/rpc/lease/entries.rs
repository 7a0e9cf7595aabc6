//! The responses in a frontend's near cache.

use bytes::Bytes;
use metrics::Counter;

use crate::clock::Clock;
use crate::config;
use crate::hash::{ContentHash, UNHASHED_MAX_BYTES, content_hash};
use crate::ids::{Millis, as_millis};
use crate::metrics::Registry;
use crate::near_cache::{Found, Key, Loan, Store};
use crate::rpc::etag;
use crate::rpc::proto::{Answer, Detail, Status, Via};
use crate::rpc::wire::Reply;

/// The reference count that a value gets at its first hit.
const SHARING_BYTES: usize = 32;

/// A value or an absent row, as the node described it when it was requested.
pub(super) struct Stored {
    value: Bytes,
    is_absent: bool,
    content_hash: Option<ContentHash>,
    age_ms: u64,
    ttl_ms: i64,
}

impl Stored {
    #[inline]
    fn serve(&self, elapsed_ms: u64) -> LocalHit {
        let status = if self.is_absent {
            Status::Absent
        } else {
            Status::Ok
        };
        let answer = Answer {
            status: status.into(),
            via: Via::Hit.into(),
            detail: Detail::Hot.into(),
            age_ms: self.age_ms.saturating_add(elapsed_ms),
            ttl_ms: self.ttl_ms.saturating_sub_unsigned(elapsed_ms),
            ..Answer::default()
        };
        let value = self.value.clone();
        LocalHit {
            reply: Reply { answer, value },
            content_hash: self.content_hash,
        }
    }
}

/// A response from the near cache. Its value shares the entry's memory.
pub(crate) struct LocalHit {
    pub(crate) reply: Reply,
    /// The [`content_hash`] of a large value.
    pub(crate) content_hash: Option<ContentHash>,
}

/// The near cache of one frontend, shared by all its cores and pipelines.
pub(crate) struct NearCache {
    pub(super) store: Store<Stored>,
    /// The clock of all leases and lookups.
    pub(crate) clock: Clock,
    /// `hot.max_age`.
    pub(super) max_age_ms: u64,
    pub(super) fills: Counter,
}

impl NearCache {
    pub(crate) fn new(settings: &config::Hot, clock: Clock, registry: &Registry) -> Self {
        Self {
            store: Store::new(settings.memory.0),
            clock,
            max_age_ms: as_millis(settings.max_age),
            fills: registry.counter("gcache_frontend_hot_fills_total", &[]),
        }
    }

    /// Whether `hot.max_age` enables it for groups without `near_cache`.
    #[inline]
    pub(crate) fn covers_all_groups(&self) -> bool {
        self.max_age_ms > 0
    }

    /// The memory of its entries.
    pub(crate) fn bytes(&self) -> u64 {
        self.store.bytes()
    }

    /// Looks up a key for a read that arrived no later than `now`.
    #[inline]
    pub(crate) fn get(&self, key: &Key<'_>, now: Millis) -> Found<LocalHit> {
        self.store.get(key, now, Stored::serve)
    }

    /// As [`get`](Self::get), but a miss does not count towards the key's admission.
    #[inline]
    pub(crate) fn peek(&self, key: &Key<'_>, now: Millis) -> Option<LocalHit> {
        self.store.peek(key, now, Stored::serve)
    }

    /// As [`peek`](Self::peek), but lends the value to `read`, which gets `None` for an absent row.
    #[inline]
    pub(crate) fn inspect<T>(
        &self,
        key: &Key<'_>,
        now: Millis,
        read: impl FnOnce(Option<&[u8]>) -> T,
    ) -> Option<T> {
        let lend = |stored: &Stored, _| read((!stored.is_absent).then_some(&stored.value[..]));
        self.store.peek(key, now, lend)
    }

    /// Copies a response that the node has lent and that fits.
    pub(super) fn loan(&self, Reply { answer, value }: &Reply) -> Option<Loan<Stored>> {
        let is_lent = answer.lent_ms != 0 && matches!(answer.status(), Status::Ok | Status::Absent);
        let bytes = SHARING_BYTES + value.len();
        if !is_lent || answer.ttl_ms <= 0 || bytes > self.store.max_value_bytes() {
            return None;
        }
        // An older node sends no hash.
        let hash = || etag::hash_of(answer).unwrap_or_else(|| content_hash(value));
        let stored = Stored {
            // A slice would keep the node's whole message in memory.
            value: Bytes::copy_from_slice(value),
            is_absent: answer.status() == Status::Absent,
            content_hash: (value.len() > UNHASHED_MAX_BYTES).then(hash),
            age_ms: answer.age_ms,
            ttl_ms: answer.ttl_ms,
        };
        Some(Loan {
            value: stored,
            bytes,
            ttl_ms: answer.ttl_ms.unsigned_abs(),
        })
    }
}
