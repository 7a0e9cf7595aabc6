//! A cache entry: key, value and validity metadata in one allocation.
//!
//! An [`Entry`] is reference-counted, so a hit clones only a pointer and the bytes stay valid after eviction. Completed
//! loads and transfers create entries, and `shard` validates them under the shard lock.

use std::fmt;
use std::sync::atomic::{AtomicU8, AtomicU32, Ordering};

use triomphe::{Arc, ThinArc};

use super::load::LoadError;
use super::prefetch::prefetch;
use super::request::Role;
use super::shared_metadata::{FillSource, Kind, SharedMetadata};
use crate::topology::view::{Stamps, View};
use gcache_types::hash::{ContentHash, KeyHash, UNHASHED_MAX_BYTES, content_hash};
use gcache_types::ids::{Generation, GroupId, Millis, Partition, Tenure};

/// An entry's freshness at a given time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Within its TTL.
    Fresh,
    /// Within the `stale` window: served while one refresh runs.
    Stale,
    /// Past `stale`, within `stale_if_error`: served only if the origin fails.
    StaleOnError,
    /// Past the TTL and all stale windows: never served again.
    Dead,
}

/// The fields of an entry, as transferred between members.
///
/// No entry is served more than `u32::MAX` ms (49.7 days) after it was filled, regardless of its TTL and stale windows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryParts<'a> {
    /// The partition of the key.
    pub partition: Partition,
    /// The group of the key.
    pub group: GroupId,
    /// The key.
    pub key: &'a [u8],
    /// The value; the message if `kind` is an error.
    pub value: &'a [u8],
    /// The kind of result.
    pub kind: Kind,
    /// Whether a standby filled the entry in place of the owner. An owner never serves such an entry.
    pub standby: bool,
    /// The partition's tenure when the load started.
    pub tenure: Tenure,
    /// The group's generation when the load started.
    pub generation: Generation,
    /// When the value arrived, on this process's clock.
    pub filled_at: Millis,
    /// The TTL, measured from `filled_at`.
    pub fresh_ms: u32,
    /// The stale-while-revalidate window, measured from the end of the TTL.
    pub stale_ms: u32,
    /// The stale-if-error window, measured from the end of the TTL.
    pub stale_if_error_ms: u32,
}

#[cfg(any(test, feature = "testing"))]
impl<'a> EntryParts<'a> {
    /// A value that its first owner filled at time zero, and that is fresh for a second.
    pub fn new(group: GroupId, key: &'a [u8], value: &'a [u8]) -> Self {
        Self {
            partition: KeyHash::of(group, key).partition(),
            group,
            key,
            value,
            kind: Kind::Value,
            standby: false,
            tenure: Tenure(1),
            generation: Generation(1),
            filled_at: Millis(0),
            fresh_ms: 1_000,
            stale_ms: 0,
            stale_if_error_ms: 0,
        }
    }
}

/// The header that precedes the key and value. It is packed into 24 bytes to minimize per-entry overhead.
struct Meta {
    shared: Arc<SharedMetadata>,
    /// The low bits of the fill time.
    filled_low: u32,
    /// Only decreases, through `expire`. Written under the shard lock and read without it; a concurrent reader may
    /// correctly see either value.
    fresh_ms: AtomicU32,
    /// The age at which the backoff after a failed refresh ends. Synchronized like `fresh_ms`.
    backoff_until_ms: AtomicU32,
    key_len: u16,
    /// The high bits of the fill time.
    filled_high: u8,
    /// Bit 0 is [`IS_LRU`]. The other bits hold the time of the last access report to standbys, in wrapping units of
    /// [`REPORTED_EVERY_MS`].
    flags: AtomicU8,
}

/// Flags an entry that uses LRU eviction. Set before the entry is stored.
const IS_LRU: u8 = 1;

/// The age at which every entry expires, regardless of its TTL and stale windows: 49.7 days.
pub const LIFETIME_MAX_MS: u64 = u32::MAX as u64;

/// The largest representable fill time: 34 years.
const FILLED_MAX: u64 = (1 << 40) - 1;

/// Interval between an entry's access reports to standbys, which let them retain their copies as long as the owner
/// does.
pub(crate) const REPORTED_EVERY_MS: u64 = 4_096;

const _: () = assert!(
    gcache_types::hash::MAX_KEY_BYTES <= u16::MAX as usize,
    "the length of a key fits"
);

const _: () = assert!(size_of::<Meta>() == 24, "memory per entry is accounted for");

/// Size of a CPU cache line.
const LINE_BYTES: usize = 64;

/// Per-entry allocation overhead in bytes: the metadata, the reference count and the length.
pub(super) const HEADER_BYTES: usize = size_of::<Meta>() + 2 * size_of::<usize>();

/// A cached result. Cloning is one atomic increment; the bytes are shared and immutable.
///
/// The bytes are the key, the value and, after a large value, its content hash.
#[derive(Clone)]
pub struct Entry(ThinArc<Meta, u8>);

impl Entry {
    /// Copies key and value into one new allocation, so that an entry never keeps a larger buffer
    /// alive: a 16-byte value must not pin the 64 KiB frame it arrived in.
    #[must_use]
    pub fn new(parts: &EntryParts<'_>) -> Self {
        let source = if parts.standby {
            FillSource::Standby
        } else {
            FillSource::Owner
        };
        Self::with_source(parts, source)
    }

    /// As [`new`](Self::new), for a standby's copy of the owner's entry.
    #[must_use]
    pub(super) fn copy(parts: &EntryParts<'_>) -> Self {
        Self::with_source(parts, FillSource::Copy)
    }

    fn with_source(parts: &EntryParts<'_>, source: FillSource) -> Self {
        let shared = SharedMetadata {
            group: parts.group,
            generation: parts.generation,
            tenure: parts.tenure,
            stale_ms: window_ms(parts.stale_ms, parts.fresh_ms),
            stale_if_error_ms: window_ms(parts.stale_if_error_ms, parts.fresh_ms),
            kind: parts.kind,
            source,
        };
        let filled_at = parts.filled_at.0.min(FILLED_MAX);
        let meta = Meta {
            shared: shared.intern(),
            filled_low: filled_at as u32,
            fresh_ms: AtomicU32::new(parts.fresh_ms),
            backoff_until_ms: AtomicU32::new(0),
            key_len: u16::try_from(parts.key.len()).expect("keys are at most MAX_KEY_BYTES"),
            filled_high: (filled_at >> u32::BITS) as u8,
            flags: AtomicU8::new(0),
        };
        let hash = (parts.value.len() > UNHASHED_MAX_BYTES).then(|| content_hash(parts.value));
        let hash = hash.as_ref().map_or(&[][..], |hash| hash);
        // The constructor takes a single slice. This extra copy is cheaper than a bytewise iterator.
        let bytes = [parts.key, parts.value, hash].concat();
        Self(ThinArc::from_header_and_slice(meta, &bytes))
    }

    /// Returns the fields for a transfer. `fresh_ms` reflects an `expire`.
    #[must_use]
    pub fn parts(&self) -> EntryParts<'_> {
        let shared = self.shared();
        EntryParts {
            partition: self.partition(),
            group: shared.group,
            key: self.key(),
            value: self.value(),
            kind: shared.kind,
            standby: shared.source == FillSource::Standby,
            tenure: shared.tenure,
            generation: shared.generation,
            filled_at: self.filled_at(),
            fresh_ms: self.fresh_ms(),
            stale_ms: shared.stale_ms,
            stale_if_error_ms: shared.stale_if_error_ms,
        }
    }

    /// Returns an independent copy in a new allocation.
    #[must_use]
    pub(super) fn reallocate(&self) -> Self {
        let meta = self.meta();
        let copied = |number: &AtomicU32| AtomicU32::new(number.load(Ordering::Relaxed));
        let meta = Meta {
            shared: Arc::clone(&meta.shared),
            filled_low: meta.filled_low,
            fresh_ms: copied(&meta.fresh_ms),
            backoff_until_ms: copied(&meta.backoff_until_ms),
            key_len: meta.key_len,
            filled_high: meta.filled_high,
            flags: AtomicU8::new(meta.flags.load(Ordering::Relaxed)),
        };
        Self(ThinArc::from_header_and_slice(meta, &self.0.slice))
    }

    /// Prefetches the header, the key and a short value, without reading them.
    #[inline]
    pub(super) fn prefetch(&self) {
        let start = self.0.heap_ptr();
        for line in 0..3 {
            prefetch(start.wrapping_byte_add(line * LINE_BYTES));
        }
    }

    /// The key.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        &self.0.slice[..usize::from(self.meta().key_len)]
    }

    /// The value: empty for a negative entry, the message for an error.
    #[must_use]
    #[inline]
    pub fn value(&self) -> &[u8] {
        self.content().0
    }

    /// The hash of a large value, computed when the entry was created.
    #[inline]
    pub fn content_hash(&self) -> Option<ContentHash> {
        self.content().1.copied()
    }

    #[inline]
    fn content(&self) -> (&[u8], Option<&ContentHash>) {
        let bytes = &self.0.slice[usize::from(self.meta().key_len)..];
        match bytes.split_last_chunk() {
            Some((value, hash)) if value.len() > UNHASHED_MAX_BYTES => (value, Some(hash)),
            _ => (bytes, None),
        }
    }

    /// The kind of result.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.shared().kind
    }

    /// The error, if the entry caches a failed load.
    #[must_use]
    pub fn error(&self) -> Option<LoadError> {
        match self.kind() {
            Kind::Error(kind) => Some(LoadError::new(
                kind,
                String::from_utf8_lossy(self.value()).into_owned(),
            )),
            Kind::Value | Kind::Negative => None,
        }
    }

    /// The group of the key.
    #[must_use]
    pub fn group(&self) -> GroupId {
        self.shared().group
    }

    /// The partition of the key, computed from its hash.
    #[must_use]
    pub fn partition(&self) -> Partition {
        KeyHash::of(self.group(), self.key()).partition()
    }

    /// Flags the entry for LRU eviction before it is stored.
    pub(super) fn set_lru(&self) {
        self.meta().flags.fetch_or(IS_LRU, Ordering::Relaxed);
    }

    /// Whether the entry uses LRU eviction.
    pub(super) fn is_lru(&self) -> bool {
        self.meta().flags.load(Ordering::Relaxed) & IS_LRU != 0
    }

    /// The tenure under which the entry was filled.
    #[must_use]
    pub fn tenure(&self) -> Tenure {
        self.shared().tenure
    }

    /// The group generation that the entry belongs to.
    #[must_use]
    pub fn generation(&self) -> Generation {
        self.shared().generation
    }

    /// Whether a standby filled the entry in place of the owner.
    #[must_use]
    pub fn is_standby(&self) -> bool {
        self.shared().source == FillSource::Standby
    }

    /// Whether this is a standby's copy of the owner's entry.
    #[must_use]
    pub fn is_copy(&self) -> bool {
        self.shared().source == FillSource::Copy
    }

    /// Returns whether an access report to standbys is due, and marks it as sent.
    pub(super) fn take_report_due(&self, now: Millis) -> bool {
        let flags = &self.meta().flags;
        let before = flags.load(Ordering::Relaxed);
        let after = ((now.0 / REPORTED_EVERY_MS) << 1) as u8 | before & IS_LRU;
        if after != before {
            flags.store(after, Ordering::Relaxed);
        }
        after != before
    }

    /// Returns when the entry was filled.
    #[must_use]
    pub fn filled_at(&self) -> Millis {
        let meta = self.meta();
        Millis(u64::from(meta.filled_high) << u32::BITS | u64::from(meta.filled_low))
    }

    /// Milliseconds since the entry was filled; 0 if `now` is earlier.
    #[must_use]
    pub fn age_ms(&self, now: Millis) -> u64 {
        now.since(self.filled_at())
    }

    /// The remaining TTL in milliseconds; negative after expiry.
    #[must_use]
    #[inline]
    pub fn ttl_left_ms(&self, now: Millis) -> i64 {
        i64::from(self.fresh_ms()).saturating_sub_unsigned(self.age_ms(now))
    }

    /// Returns the entry's freshness at `now`.
    #[must_use]
    #[inline]
    pub fn phase(&self, now: Millis) -> Phase {
        let (age, fresh_ms) = (self.age_ms(now), self.fresh_ms());
        let is_within = |window_ms| age < u64::from(fresh_ms.saturating_add(window_ms));
        if is_within(0) {
            Phase::Fresh
        } else if is_within(self.shared().stale_ms) {
            Phase::Stale
        } else if is_within(self.shared().stale_if_error_ms) {
            Phase::StaleOnError
        } else {
            Phase::Dead
        }
    }

    /// Whether this is a value that may be served at `now` if the origin fails.
    ///
    /// Check again when serving: a fallback obtained before a load may have expired by the time the load fails.
    #[must_use]
    pub fn serves_on_error(&self, now: Millis) -> bool {
        self.kind() == Kind::Value && self.phase(now) != Phase::Dead
    }

    /// Whether the two handles share one allocation.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        self.0.ptr() == other.0.ptr()
    }

    /// Whether reloads are suspended after a recent origin failure.
    pub(super) fn is_in_backoff(&self, now: Millis) -> bool {
        self.age_ms(now) < u64::from(self.meta().backoff_until_ms.load(Ordering::Relaxed))
    }

    /// Suspends reloads for `ms` from `now`.
    pub(super) fn back_off(&self, now: Millis, ms: u32) {
        let until = self.age_ms(now).saturating_add(u64::from(ms));
        self.meta()
            .backoff_until_ms
            .store(saturated(until), Ordering::Relaxed);
    }

    /// Ends the TTL at `now`, which starts the stale windows. Has no effect if the TTL has already ended.
    pub(super) fn end_freshness(&self, now: Millis) {
        self.meta()
            .fresh_ms
            .fetch_min(saturated(self.age_ms(now)), Ordering::Relaxed);
    }

    /// The time at which the TTL and all stale windows have ended.
    pub(super) fn expires_at(&self) -> Millis {
        let shared = self.shared();
        let windows = shared.stale_ms.max(shared.stale_if_error_ms);
        let lifetime_ms = self.fresh_ms().saturating_add(windows);
        self.filled_at().plus(lifetime_ms.into())
    }

    /// Compares the full key, to rule out a hash collision.
    #[inline]
    pub(super) fn is_for(&self, group: GroupId, key: &[u8]) -> bool {
        self.shared().group == group && self.key() == key
    }

    /// Whether a caller with these stamps and this role may serve the entry, ignoring freshness.
    pub(super) fn is_valid(&self, stamps: &Stamps, role: Role) -> bool {
        let shared = self.shared();
        let is_tenure_valid = match (role, shared.source) {
            // `inherits` applies while a failover to this member is not yet settled. The previous owner no longer
            // acknowledges invalidations.
            (Role::Standby, FillSource::Copy) => {
                stamps.copies == Some(shared.tenure) || stamps.inherits == Some(shared.tenure)
            }
            (Role::Standby, FillSource::Owner) => false,
            (Role::Owner | Role::LastResort, FillSource::Standby) => false,
            _ => stamps.accept_tenure(shared.tenure),
        };
        shared.generation == stamps.generation && is_tenure_valid
    }

    /// Whether the entry is invalid under `stamps` and every later view.
    ///
    /// An entry *newer* than the stamps is not obsolete: the caller's view lags, or the entry was transferred before
    /// its tenure became active.
    pub(super) fn is_obsolete(&self, stamps: &Stamps) -> bool {
        let shared = self.shared();
        shared.generation < stamps.generation
            || (shared.tenure < stamps.tenure
                && !stamps.accept_tenure(shared.tenure)
                && stamps.copies != Some(shared.tenure))
    }

    /// Whether the entry's tenure or generation is higher than the given one.
    pub(super) fn is_newer_than(&self, tenure: Tenure, generation: Generation) -> bool {
        self.tenure() > tenure || self.generation() > generation
    }

    /// Length of key, value and content hash together.
    pub(super) fn payload_bytes(&self) -> usize {
        self.0.slice.len()
    }

    fn fresh_ms(&self) -> u32 {
        self.meta().fresh_ms.load(Ordering::Relaxed)
    }

    fn shared(&self) -> &SharedMetadata {
        &self.meta().shared
    }

    fn meta(&self) -> &Meta {
        &self.0.header.header
    }
}

/// Never shows the value or the key: both may be private.
impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entry")
            .field("kind", &self.kind())
            .field("group", &self.group())
            .field("tenure", &self.tenure())
            .field("generation", &self.generation())
            .field("filled_at", &self.filled_at())
            .field("payload_bytes", &self.payload_bytes())
            .finish_non_exhaustive()
    }
}

/// Rounds a stale window down if it reaches the maximum lifetime. Older releases clamp the window to the lifetime left
/// after the TTL, so without rounding their entries could not share metadata.
fn window_ms(window_ms: u32, fresh_ms: u32) -> u32 {
    /// 18.6 hours.
    const STEP: u32 = 1 << 26;
    if window_ms < u32::MAX - fresh_ms {
        window_ms
    } else {
        window_ms - window_ms % STEP
    }
}

/// Converts `ms` to `u32`, saturating.
pub(super) fn saturated(ms: u64) -> u32 {
    u32::try_from(ms).unwrap_or(u32::MAX)
}

/// How a lookup treats entries of earlier generations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// The oldest retained generation.
    pub from: Generation,
    /// Whether this lookup may return a retained entry. Otherwise it is a miss, and the entry stays until it is
    /// replaced.
    pub serves_retained: bool,
}

impl Retention {
    /// No retention, for a group without WAL invalidation.
    pub const NONE: Self = Self {
        from: Generation(u32::MAX),
        serves_retained: false,
    };

    /// Returns the group's retention under `view`, for a lookup that accepts retained entries.
    pub fn for_group(view: &View, group: GroupId) -> Self {
        view.following(group).map_or(Self::NONE, |following| Self {
            from: following.retained_from,
            serves_retained: true,
        })
    }

    /// Returns the stamps to validate `entry` against, if it is retained: from an earlier, retained generation, within
    /// its TTL, and not an error.
    pub fn stamps_for(self, entry: &Entry, stamps: &Stamps, now: Millis) -> Option<Stamps> {
        let generation = entry.generation();
        (generation < stamps.generation && self.retains(entry, now)).then_some(Stamps {
            generation,
            ..*stamps
        })
    }

    /// Whether `entry` stays cached when its reload fails.
    pub(super) fn retains(self, entry: &Entry, now: Millis) -> bool {
        entry.generation() >= self.from
            && entry.phase(now) == Phase::Fresh
            && !matches!(entry.kind(), Kind::Error(_))
    }
}
