//! One cached answer: key, value and everything that decides whether it may be served, in one
//! allocation.
//!
//! An [`Entry`] is a counted pointer: a hit clones the pointer and nothing else, and bytes handed
//! out stay valid after the cache has dropped them. Made by a flight that lands or by a transfer
//! from another member; judged by `shard` under the shard's lock.

use std::fmt;
use std::sync::atomic::{AtomicU8, AtomicU32, Ordering};

use triomphe::{Arc, ThinArc};

use super::ahead::fetch;
use super::load::{LoadError, LoadErrorKind};
use super::request::Role;
use super::terms::{Filler, Terms};
use crate::hash::{ContentHash, KeyHash, UNHASHED_MAX_BYTES, content_hash};
use crate::ids::{Generation, GroupId, Millis, Partition, Tenure};
use crate::topology::view::Stamps;

/// What an entry says about its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The origin has the key; [`Entry::value`] is its value.
    Value,
    /// The origin has no such key; the value is empty.
    Negative,
    /// The load failed; the value is the message, see [`Entry::error`].
    Error(LoadErrorKind),
}

/// How far an entry is into its life at some moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Within its lifetime: served without a word.
    Fresh,
    /// Within the `stale` window: served while one refresh runs.
    Stale,
    /// Past `stale`, within `stale_if_error`: served only because the origin fails.
    StaleOnError,
    /// Beyond every window: never served again.
    Dead,
}

/// Everything an entry is made of: what a transfer carries from one member to another.
///
/// No entry is served more than `u32::MAX` ms (49.7 days) after it was filled, whatever its windows are.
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
    /// What the entry says.
    pub kind: Kind,
    /// Filled by a standby in place of the owner: invisible to an owner.
    pub standby: bool,
    /// The ownership under which the value was asked for.
    pub tenure: Tenure,
    /// The version of the group's content for which it was asked.
    pub generation: Generation,
    /// When the value arrived, on this process's clock.
    pub filled_at: Millis,
    /// How long after `filled_at` it is fresh.
    pub fresh_ms: u32,
    /// How long after that it may be served while one refresh runs.
    pub stale_ms: u32,
    /// How long after `fresh_ms` it may be served because the origin fails.
    pub stale_if_error_ms: u32,
}

/// The metadata in front of key and value.
///
/// 24 bytes without padding: memory per entry is one of the numbers we are measured by.
struct Meta {
    terms: Arc<Terms>,
    /// The lower bits of the moment at which it was filled.
    filled_low: u32,
    /// Lowered by `expire`, never raised. Written under the shard's lock; read without it by holders of a
    /// handle, for which either value is a true answer.
    fresh_ms: AtomicU32,
    /// The age until which the origin is not asked again, after a failed refresh. Same access rule.
    hold_ms: AtomicU32,
    key_len: u16,
    /// The upper bits of the moment at which it was filled.
    filled_high: u8,
    /// [`IS_LISTED`], and above it when its use was last reported to the members that keep copies, in units of
    /// [`REPORTED_EVERY_MS`]; it wraps.
    marks: AtomicU8,
}

/// The mark of an entry that goes in the order of its last use alone. Set before it is stored.
const IS_LISTED: u8 = 1;

/// The age at which every entry is dead, whatever its TTL and stale windows are: 49.7 days.
pub(crate) const LIFETIME_MAX_MS: u64 = u32::MAX as u64;

/// The last moment at which an entry can be filled: 34 years.
const FILLED_MAX: u64 = (1 << 40) - 1;

/// How often the members that keep copies hear that an entry is used, so that they keep it as long as the
/// owner does.
pub const REPORTED_EVERY_MS: u64 = 4_096;

const _: () = assert!(
    crate::hash::MAX_KEY_BYTES <= u16::MAX as usize,
    "the length of a key fits"
);

const _: () = assert!(size_of::<Meta>() == 24, "memory per entry is accounted for");

/// What the processor fetches at once.
const LINE_BYTES: usize = 64;

/// Bytes of every entry's allocation that are neither key nor value: the metadata, the reference
/// count and the length.
pub(super) const HEADER_BYTES: usize = size_of::<Meta>() + 2 * size_of::<usize>();

/// A cached answer. Cloning is one atomic increment; the bytes are shared and never change.
///
/// The bytes are the key, the value and, after a large value, its content hash.
#[derive(Clone)]
pub struct Entry(ThinArc<Meta, u8>);

impl Entry {
    /// Copies key and value into one new allocation, so that an entry never keeps a larger buffer
    /// alive: a 16-byte value must not pin the 64 KiB frame it arrived in.
    #[must_use]
    pub fn new(parts: &EntryParts<'_>) -> Self {
        let filler = match parts.standby {
            true => Filler::Standby,
            false => Filler::Owner,
        };
        Self::filled(parts, filler)
    }

    /// The same, as a copy of what the owner has.
    #[must_use]
    pub(super) fn copy(parts: &EntryParts<'_>) -> Self {
        Self::filled(parts, Filler::Copy)
    }

    fn filled(parts: &EntryParts<'_>, filler: Filler) -> Self {
        let terms = Terms {
            group: parts.group,
            generation: parts.generation,
            tenure: parts.tenure,
            stale_ms: window_ms(parts.stale_ms, parts.fresh_ms),
            stale_if_error_ms: window_ms(parts.stale_if_error_ms, parts.fresh_ms),
            kind: parts.kind,
            filler,
        };
        let filled_at = parts.filled_at.0.min(FILLED_MAX);
        let meta = Meta {
            terms: terms.shared(),
            filled_low: filled_at as u32,
            fresh_ms: AtomicU32::new(parts.fresh_ms),
            hold_ms: AtomicU32::new(0),
            key_len: u16::try_from(parts.key.len()).expect("keys are at most MAX_KEY_BYTES"),
            filled_high: (filled_at >> u32::BITS) as u8,
            marks: AtomicU8::new(0),
        };
        let hash = (parts.value.len() > UNHASHED_MAX_BYTES).then(|| content_hash(parts.value));
        let hash = hash.as_ref().map_or(&[][..], |hash| hash);
        // The crate takes one slice; building it byte by byte through an iterator would cost more
        // than this second copy.
        let bytes = [parts.key, parts.value, hash].concat();
        Self(ThinArc::from_header_and_slice(meta, &bytes))
    }

    /// The same fields again, for a transfer. `fresh_ms` reflects an `expire`.
    #[must_use]
    pub fn parts(&self) -> EntryParts<'_> {
        let terms = self.terms();
        EntryParts {
            partition: self.partition(),
            group: terms.group,
            key: self.key(),
            value: self.value(),
            kind: terms.kind,
            standby: terms.filler == Filler::Standby,
            tenure: terms.tenure,
            generation: terms.generation,
            filled_at: self.filled_at(),
            fresh_ms: self.fresh_ms(),
            stale_ms: terms.stale_ms,
            stale_if_error_ms: terms.stale_if_error_ms,
        }
    }

    /// The same entry in another allocation. What happens to one of the two from now on does not happen to the other.
    #[must_use]
    pub(super) fn moved(&self) -> Self {
        let meta = self.meta();
        let copied = |number: &AtomicU32| AtomicU32::new(number.load(Ordering::Relaxed));
        let meta = Meta {
            terms: Arc::clone(&meta.terms),
            filled_low: meta.filled_low,
            fresh_ms: copied(&meta.fresh_ms),
            hold_ms: copied(&meta.hold_ms),
            key_len: meta.key_len,
            filled_high: meta.filled_high,
            marks: AtomicU8::new(meta.marks.load(Ordering::Relaxed)),
        };
        Self(ThinArc::from_header_and_slice(meta, &self.0.slice))
    }

    /// Has the processor fetch the metadata and what is behind them: the key, and a short value. Looks at none of it.
    #[inline]
    pub(super) fn fetch(&self) {
        let begin = self.0.heap_ptr();
        for line in 0..3 {
            fetch(begin.wrapping_byte_add(line * LINE_BYTES));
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

    /// The hash of a large value, computed when the entry was made.
    #[inline]
    pub(crate) fn content_hash(&self) -> Option<ContentHash> {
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

    /// Returns what the entry says.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.terms().kind
    }

    /// The error of an entry that remembers a failed load.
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
        self.terms().group
    }

    /// The partition of the key, by its hash.
    #[must_use]
    pub fn partition(&self) -> Partition {
        KeyHash::of(self.group(), self.key()).partition()
    }

    /// Has it go in the order of its last use alone, once it is stored.
    pub(super) fn list(&self) {
        self.meta().marks.fetch_or(IS_LISTED, Ordering::Relaxed);
    }

    /// Whether it goes in the order of its last use alone.
    pub(super) fn is_listed(&self) -> bool {
        self.meta().marks.load(Ordering::Relaxed) & IS_LISTED != 0
    }

    /// The ownership under which it was filled.
    #[must_use]
    pub fn tenure(&self) -> Tenure {
        self.terms().tenure
    }

    /// The version of the group's content it belongs to.
    #[must_use]
    pub fn generation(&self) -> Generation {
        self.terms().generation
    }

    /// Whether a standby filled it in place of the owner.
    #[must_use]
    pub fn is_standby(&self) -> bool {
        self.terms().filler == Filler::Standby
    }

    /// Whether it came as a copy of what another member owned then.
    #[must_use]
    pub fn is_copy(&self) -> bool {
        self.terms().filler == Filler::Copy
    }

    /// Whether it is time to report its use to the members that keep copies; it counts as reported then.
    pub(super) fn is_to_be_reported(&self, now: Millis) -> bool {
        let marks = &self.meta().marks;
        let before = marks.load(Ordering::Relaxed);
        let after = ((now.0 / REPORTED_EVERY_MS) << 1) as u8 | before & IS_LISTED;
        if after != before {
            marks.store(after, Ordering::Relaxed);
        }
        after != before
    }

    /// Returns when it was filled.
    #[must_use]
    pub fn filled_at(&self) -> Millis {
        let meta = self.meta();
        Millis(u64::from(meta.filled_high) << u32::BITS | u64::from(meta.filled_low))
    }

    /// Milliseconds since it was filled; 0 if `now` is earlier.
    #[must_use]
    pub fn age_ms(&self, now: Millis) -> u64 {
        now.since(self.filled_at())
    }

    /// Milliseconds of freshness left; negative once it is over.
    #[must_use]
    pub fn ttl_left_ms(&self, now: Millis) -> i64 {
        i64::from(self.fresh_ms()).saturating_sub_unsigned(self.age_ms(now))
    }

    /// Returns how far into its life the entry is at `now`.
    #[must_use]
    pub fn phase(&self, now: Millis) -> Phase {
        let (age, fresh_ms) = (self.age_ms(now), self.fresh_ms());
        let is_within = |window_ms| age < u64::from(fresh_ms.saturating_add(window_ms));
        if is_within(0) {
            Phase::Fresh
        } else if is_within(self.terms().stale_ms) {
            Phase::Stale
        } else if is_within(self.terms().stale_if_error_ms) {
            Phase::StaleOnError
        } else {
            Phase::Dead
        }
    }

    /// Whether this is a value that may be served at `now` although the origin fails.
    ///
    /// Ask again at the moment of serving: a fallback handed out before a load may be past its cap
    /// when the load has failed.
    #[must_use]
    pub fn serves_on_error(&self, now: Millis) -> bool {
        self.kind() == Kind::Value && self.phase(now) != Phase::Dead
    }

    /// Whether the two handles share one allocation.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        self.0.ptr() == other.0.ptr()
    }

    /// Whether the origin is not to be asked before some later moment, because it just failed.
    pub(super) fn is_held(&self, now: Millis) -> bool {
        self.age_ms(now) < u64::from(self.meta().hold_ms.load(Ordering::Relaxed))
    }

    /// Keeps the origin from being asked for `ms` from `now`.
    pub(super) fn hold(&self, now: Millis, ms: u32) {
        let until = self.age_ms(now).saturating_add(u64::from(ms));
        self.meta()
            .hold_ms
            .store(saturated(until), Ordering::Relaxed);
    }

    /// Ends the freshness at `now`; the windows begin. No effect once it has ended.
    pub(super) fn end_freshness(&self, now: Millis) {
        self.meta()
            .fresh_ms
            .fetch_min(saturated(self.age_ms(now)), Ordering::Relaxed);
    }

    /// The first moment at which nothing may be served any more.
    pub(super) fn ends_at(&self) -> Millis {
        let terms = self.terms();
        let windows = terms.stale_ms.max(terms.stale_if_error_ms);
        let lifetime_ms = self.fresh_ms().saturating_add(windows);
        self.filled_at().plus(lifetime_ms.into())
    }

    /// Whether the entry is about this very key, not one with the same hash.
    pub(super) fn is_for(&self, group: GroupId, key: &[u8]) -> bool {
        self.terms().group == group && self.key() == key
    }

    /// Whether a caller with these stamps and this role may serve it, freshness aside.
    pub(super) fn is_valid(&self, stamps: &Stamps, role: Role) -> bool {
        let terms = self.terms();
        let accepts = match (role, terms.filler) {
            // The second where it is about to be known as the owner, by a fail-over: the owner before
            // acknowledges nothing any more.
            (Role::Standby, Filler::Copy) => {
                stamps.copies == Some(terms.tenure) || stamps.inherits == Some(terms.tenure)
            }
            (Role::Standby, Filler::Owner) => false,
            (Role::Owner | Role::LastResort, Filler::Standby) => false,
            _ => stamps.accept_tenure(terms.tenure),
        };
        terms.generation == stamps.generation && accepts
    }

    /// Whether no present or future view can make it valid, as far as `stamps` know.
    ///
    /// An entry *newer* than the stamps is not void: the caller's view is late, or the entry was
    /// transferred ahead of its activation.
    pub(super) fn is_void(&self, stamps: &Stamps) -> bool {
        let terms = self.terms();
        terms.generation < stamps.generation
            || (terms.tenure < stamps.tenure
                && !stamps.accept_tenure(terms.tenure)
                && stamps.copies != Some(terms.tenure))
    }

    /// Whether it carries a stamp above one of these.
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

    fn terms(&self) -> &Terms {
        &self.meta().terms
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

/// A window behind a freshness. One that reaches the longest lifetime is some hours shorter: older members cut it to what
/// is left of that behind the freshness, so that each of their entries would have terms of its own.
fn window_ms(window_ms: u32, fresh_ms: u32) -> u32 {
    /// 18.6 hours.
    const STEP: u32 = 1 << 26;
    match window_ms < u32::MAX - fresh_ms {
        true => window_ms,
        false => window_ms - window_ms % STEP,
    }
}

/// `ms` as 32 bits, stopping at the largest.
pub(super) fn saturated(ms: u64) -> u32 {
    u32::try_from(ms).unwrap_or(u32::MAX)
}
