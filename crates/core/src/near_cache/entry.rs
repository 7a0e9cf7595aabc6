//! An entry of the near cache: its metadata, its key and a small value in one allocation. Pure.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use branches::prefetch_read_data;
use parking_lot::RwLock;
use triomphe::ThinArc;

use super::Covered;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{GroupId, Millis};

/// Hash table overhead per entry, at the average load factor of 50%.
const SLOT_BYTES: usize = 32;

/// The reference count and length that `ThinArc` stores.
const PREFIX_BYTES: usize = 2 * size_of::<usize>();

const CACHE_LINE_BYTES: usize = 64;

/// Covers the header, a key and a value of about 150 bytes together.
const PREFETCHED_LINES: usize = 4;

/// A stream's lease for one group.
#[derive(Debug)]
pub(super) struct Lease {
    /// The expiry, on the frontend's clock.
    until: AtomicU64,
    covered: RwLock<Covered>,
}

impl Lease {
    pub(super) fn new(until: Millis) -> Arc<Self> {
        Arc::new(Self {
            until: AtomicU64::new(until.0),
            covered: RwLock::default(),
        })
    }

    pub(super) fn set(&self, until: Millis) {
        self.until.store(until.0, Ordering::SeqCst);
    }

    pub(super) fn cover(&self, covered: Covered) {
        *self.covered.write() = covered;
    }

    fn until(&self) -> Millis {
        Millis(self.until.load(Ordering::SeqCst))
    }
}

struct Header<V> {
    group: GroupId,
    key_len: u32,
    /// Heap bytes owned by `value`.
    external_bytes: usize,
    filled_at: Millis,
    fresh_until: Millis,
    lease: Arc<Lease>,
    value: V,
}

/// A response that the node allows the near cache to store.
#[derive(Debug)]
pub struct Loan<'a, V> {
    /// The response.
    pub value: V,
    /// Bytes that are copied into the entry's own allocation.
    pub inline: &'a [u8],
    /// Heap bytes owned by `value`.
    pub bytes: usize,
    /// The remaining TTL.
    pub ttl_ms: u64,
}

/// A stored [`Loan`].
pub struct Entry<V>(ThinArc<Header<V>, u8>);

impl<V> Entry<V> {
    /// Copies the key and the response's inline bytes.
    pub(super) fn new(
        key: &Key<'_>,
        response: Loan<'_, V>,
        filled_at: Millis,
        lease: Arc<Lease>,
    ) -> Self {
        let header = Header {
            group: key.group,
            key_len: u32::try_from(key.key.len()).expect("keys are at most MAX_KEY_BYTES"),
            external_bytes: response.bytes,
            filled_at,
            fresh_until: filled_at.plus(response.ttl_ms),
            lease,
            value: response.value,
        };
        let bytes = [key.key, response.inline].concat();
        Self(ThinArc::from_header_and_slice(header, &bytes))
    }

    /// The response's [`value`](Loan::value).
    #[must_use]
    #[inline]
    pub fn value(&self) -> &V {
        &self.header().value
    }

    /// The response's [`inline`](Loan::inline) bytes.
    #[must_use]
    #[inline]
    pub fn inline(&self) -> &[u8] {
        &self.0.slice[self.header().key_len as usize..]
    }

    /// The entry's accounted size.
    pub(super) fn bytes(&self) -> u64 {
        let requested = PREFIX_BYTES + size_of::<Header<V>>() + self.0.slice.len();
        // jemalloc has four size classes per doubling.
        let allocated = requested.next_multiple_of(requested.next_power_of_two() / 8);
        (SLOT_BYTES + allocated + self.header().external_bytes) as u64
    }

    /// Returns the milliseconds since the entry was requested, if it matches the key and may be served.
    ///
    /// Call it under the shard's lock. Otherwise a recall and the next grant could both be applied before the lease is
    /// checked.
    #[inline]
    pub(super) fn elapsed_if_valid(&self, key: &Key<'_>, now: Millis) -> Option<u64> {
        let header = self.header();
        let is_valid = now < header.fresh_until.min(header.lease.until())
            && header.group == key.group
            && self.0.slice[..header.key_len as usize] == *key.key;
        is_valid.then(|| now.since(header.filled_at))
    }

    /// Whether the entry reflects all commits up to a read's token. Call it under the shard's lock too.
    pub fn reflects(&self, read: Covered) -> bool {
        self.header().lease.covered.read().includes(read)
    }

    /// Prefetches the entry into the CPU cache.
    #[inline]
    pub(super) fn prefetch(&self) {
        for line in 0..PREFETCHED_LINES {
            let address = self.0.heap_ptr().wrapping_byte_add(line * CACHE_LINE_BYTES);
            prefetch_read_data::<_, 0>(address);
        }
    }

    #[inline]
    fn header(&self) -> &Header<V> {
        &self.0.header.header
    }
}

/// A normalized key.
#[derive(Clone, Copy, Debug)]
pub struct Key<'a> {
    /// Its group.
    pub group: GroupId,
    /// Its bytes.
    pub key: &'a [u8],
    /// `KeyHash::of(group, key)`.
    pub hash: KeyHash,
}
