//! The frontend side of the legacy near-cache protocol: values under per-key leases (*loans*), and hot key detection.
//! Pure.
//!
//! Each pipeline has its own instance, so cores do not contend. [`loans`](super::loans) has the owner's side and the
//! safety argument, which requires three things of the frontend:
//!
//! - A recall removes the value, and responses to earlier requests are not stored.
//! - A missed recall removes all values.
//! - Closing the pipeline removes all values.

use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::hash::KeyHash;
use crate::ids::{GroupId, Millis};
use crate::overload::permits::NumberHasher;

/// Requests per loan term at which a key is hot. A loan then saves the owner at least this many requests.
const HOT_CALLS: u32 = 8;

/// Number of counter cells, and thus the maximum number of hot keys. A hot key needs a majority of its cell's requests.
const CELLS: usize = 256;

/// Approximate overhead per value, excluding the key and value bytes.
const OVERHEAD_BYTES: usize = 256;

/// The memory budget for loans, shared by all pipelines of a process through clones. The default is zero.
#[derive(Clone, Debug, Default)]
pub struct LoanBudget(Arc<Budget>);

#[derive(Debug, Default)]
struct Budget {
    max: u64,
    bytes: AtomicU64,
}

/// The memory reserved for one value. Released on drop.
#[derive(Debug)]
struct Reservation {
    budget: LoanBudget,
    bytes: u64,
}

impl LoanBudget {
    /// Creates a budget of `max` bytes.
    #[must_use]
    pub fn new(max: u64) -> Self {
        let bytes = AtomicU64::new(0);
        Self(Arc::new(Budget { max, bytes }))
    }

    /// Returns the bytes in use.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.0.bytes.load(Ordering::Relaxed)
    }

    fn reserve(&self, bytes: usize) -> Option<Reservation> {
        let amount = bytes as u64;
        let fits = |used: u64| (used + amount <= self.0.max).then_some(used + amount);
        let used = &self.0.bytes;
        used.try_update(Ordering::Relaxed, Ordering::Relaxed, fits)
            .ok()?;
        let budget = self.clone();
        Some(Reservation {
            budget,
            bytes: amount,
        })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.0.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// A requested key.
#[derive(Clone, Copy, Debug)]
pub struct Key<'a> {
    /// The key's group.
    pub group: GroupId,
    /// The key.
    pub key: &'a [u8],
    /// `KeyHash::of(group, key)`.
    pub hash: KeyHash,
}

/// The result of a near-cache lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoanLookup<V> {
    /// A hit.
    Borrowed(V),
    /// A miss on a hot key. The frontend should request a loan.
    Hot,
    /// A miss on any other key.
    Cold,
}

/// A pending loan request.
#[derive(Clone, Copy, Debug)]
pub struct LoanRequest {
    /// When the request was sent, which is the start of the loan.
    pub asked_at: Millis,
    /// The number of invalidations at that time.
    invalidations: u64,
}

/// A granted loan.
#[derive(Debug)]
pub struct GrantedLoan<V> {
    /// The value.
    pub value: V,
    /// The value's size.
    pub bytes: usize,
    /// The loan's duration, counted from the request.
    pub term_ms: u64,
}

#[derive(Debug)]
struct CachedValue<V> {
    group: GroupId,
    key: Box<[u8]>,
    value: V,
    until: Millis,
    _reservation: Reservation,
}

/// The near cache of values that a frontend holds on loan from one node. `V` is the response type.
#[derive(Debug)]
pub struct LoanCache<V> {
    values: HashMap<KeyHash, CachedValue<V>, BuildHasherDefault<NumberHasher>>,
    calls: HotKeyDetector,
    invalidations: u64,
    budget: LoanBudget,
}

impl<V> LoanCache<V> {
    /// Creates an empty set. Request counts reset every `window_ms`, which should equal the loan term.
    #[must_use]
    pub fn new(window_ms: u64, budget: LoanBudget) -> Self {
        Self {
            values: HashMap::default(),
            calls: HotKeyDetector::new(window_ms),
            invalidations: 0,
            budget,
        }
    }

    /// Looks up a key, and counts a miss for hot key detection.
    pub fn look(&mut self, requested: &Key<'_>, now: Millis) -> LoanLookup<&V> {
        if let Some(cached) = self.values.get(&requested.hash)
            && (cached.group, &*cached.key) == (requested.group, requested.key)
            && now < cached.until
        {
            return LoanLookup::Borrowed(&cached.value);
        }
        if self.calls.is_hot(requested.hash, now) {
            LoanLookup::Hot
        } else {
            LoanLookup::Cold
        }
    }

    /// Starts a loan request. Call this before sending it, because the term counts from `now`.
    #[must_use]
    pub fn ask(&self, now: Millis) -> LoanRequest {
        LoanRequest {
            asked_at: now,
            invalidations: self.invalidations,
        }
    }

    /// Stores a granted loan if it fits the budget. Discards it after any invalidation since the request, which may
    /// have been for this key.
    pub fn keep(&mut self, request: LoanRequest, requested: &Key<'_>, lent: GrantedLoan<V>) {
        if request.invalidations != self.invalidations {
            return;
        }
        // Expired loans are reclaimed lazily, on the next insertion.
        self.values
            .retain(|_, cached| cached.until > request.asked_at);
        let bytes = OVERHEAD_BYTES + requested.key.len() + lent.bytes;
        if let Some(reservation) = self.budget.reserve(bytes) {
            let cached = CachedValue {
                group: requested.group,
                key: requested.key.into(),
                value: lent.value,
                until: request.asked_at.plus(lent.term_ms),
                _reservation: reservation,
            };
            self.values.insert(requested.hash, cached);
        }
    }

    /// Invalidates one key, or all keys if `hash` is `None`.
    pub fn give_back(&mut self, hash: Option<KeyHash>) {
        self.invalidations += 1;
        match hash {
            Some(hash) => drop(self.values.remove(&hash)),
            None => self.values.clear(),
        }
    }
}

/// Detects hot keys in fixed memory, with one Boyer-Moore majority vote per cell.
#[derive(Debug)]
struct HotKeyDetector {
    window_ms: u64,
    ends_at: Millis,
    cells: Vec<Cell>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Cell {
    hash: u64,
    calls: u32,
}

impl HotKeyDetector {
    fn new(window_ms: u64) -> Self {
        Self {
            window_ms,
            ends_at: Millis(0),
            cells: Vec::new(),
        }
    }

    /// Counts a request. Returns true each time the key's count reaches [`HOT_CALLS`].
    fn is_hot(&mut self, hash: KeyHash, now: Millis) -> bool {
        if now >= self.ends_at {
            self.ends_at = now.plus(self.window_ms);
            self.cells.clear();
            self.cells.resize(CELLS, Cell::default());
        }
        let cell = &mut self.cells[hash.0 as usize % CELLS];
        if cell.calls == 0 {
            cell.hash = hash.0;
        }
        if cell.hash != hash.0 {
            cell.calls -= 1;
            return false;
        }
        cell.calls += 1;
        let is_hot = cell.calls >= HOT_CALLS;
        if is_hot {
            cell.calls = 0;
        }
        is_hot
    }
}

/// Detects gaps in a stream's recalls, which are numbered from 1.
#[derive(Debug, Default)]
pub struct Recalls(u64);

impl Recalls {
    /// Records a recall. Returns the argument for [`LoanCache::give_back`]: the hash, or `None` after a gap.
    pub fn come(&mut self, number: u64, hash: KeyHash) -> Option<KeyHash> {
        let is_next = number == self.0 + 1;
        self.0 = number;
        is_next.then_some(hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(1);

    fn key(key: &[u8]) -> Key<'_> {
        let hash = KeyHash::of(GROUP, key);
        Key {
            group: GROUP,
            key,
            hash,
        }
    }

    fn lent(value: u64) -> GrantedLoan<u64> {
        GrantedLoan {
            value,
            bytes: 8,
            term_ms: 500,
        }
    }

    /// Has capacity for two values.
    fn borrowed() -> LoanCache<u64> {
        LoanCache::new(500, LoanBudget::new(2 * (OVERHEAD_BYTES as u64 + 16)))
    }

    #[test]
    fn a_value_is_cached_until_its_loan_expires_counted_from_the_request() {
        let (mut borrowed, tom) = (borrowed(), key(b"Tom"));
        let request = borrowed.ask(Millis(1_000));
        borrowed.keep(request, &tom, lent(7));
        assert_eq!(borrowed.look(&tom, Millis(1_499)), LoanLookup::Borrowed(&7));
        assert_eq!(borrowed.look(&tom, Millis(1_500)), LoanLookup::Cold);
        let other = Key { key: b"Ada", ..tom };
        assert_eq!(
            borrowed.look(&other, Millis(1_001)),
            LoanLookup::Cold,
            "another key may have the same hash"
        );
    }

    #[test]
    fn a_recall_removes_the_entry_and_discards_in_flight_values() {
        let (mut borrowed, tom, ada) = (borrowed(), key(b"Tom"), key(b"Ada"));
        let request = borrowed.ask(Millis(0));
        borrowed.keep(request, &tom, lent(7));
        borrowed.keep(request, &ada, lent(8));
        borrowed.give_back(Some(tom.hash));
        assert_eq!(borrowed.look(&tom, Millis(1)), LoanLookup::Cold);
        assert_eq!(borrowed.look(&ada, Millis(1)), LoanLookup::Borrowed(&8));
        borrowed.keep(request, &tom, lent(7));
        assert_eq!(borrowed.look(&tom, Millis(1)), LoanLookup::Cold);
        borrowed.give_back(None);
        assert_eq!(borrowed.look(&ada, Millis(1)), LoanLookup::Cold);
        assert_eq!(borrowed.budget.bytes(), 0);
    }

    #[test]
    fn a_missed_recall_clears_the_cache() {
        let (mut recalls, hash) = (Recalls::default(), KeyHash(5));
        let results = [1, 2, 4, 5].map(|number| recalls.come(number, hash));
        assert_eq!(results, [Some(hash), Some(hash), None, Some(hash)]);
    }

    #[test]
    fn the_capacity_is_respected_and_expired_entries_free_space() {
        let mut borrowed = borrowed();
        let mut keep = |at: u64, name: &[u8]| {
            let request = borrowed.ask(Millis(at));
            borrowed.keep(request, &key(name), lent(at));
            borrowed.look(&key(name), Millis(at)) == LoanLookup::Borrowed(&at)
        };
        assert!(keep(0, b"a") && keep(0, b"b"));
        assert!(!keep(499, b"c"));
        assert!(keep(500, b"c"));
    }

    #[test]
    fn a_key_with_a_large_share_of_calls_is_hot_and_a_uniform_one_is_not() {
        let mut calls = HotKeyDetector::new(500);
        let (mut hot, mut others) = (0, 0);
        for call in 0_u64..20_000 {
            // 2% of the requests are for one key, and the rest are spread over 10,000 keys.
            let name = match call % 50 {
                0 => "hot".to_owned(),
                _ => format!("key-{}", call * 7_919 % 10_000),
            };
            let is_hot = calls.is_hot(key(name.as_bytes()).hash, Millis(0));
            match name.as_str() {
                "hot" => hot += u32::from(is_hot),
                _ => others += u32::from(is_hot),
            }
        }
        assert!(hot >= 10, "{hot}");
        assert_eq!(others, 0);
        // Infrequent requests do not accumulate across windows.
        let mut calls = HotKeyDetector::new(500);
        let mut infrequent = (0..1_000).map(|call| calls.is_hot(KeyHash(1), Millis(call * 100)));
        assert!(!infrequent.any(|is_hot| is_hot));
    }
}
