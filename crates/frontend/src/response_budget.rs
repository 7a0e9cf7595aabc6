//! The memory budget for responses that are being assembled or wait for their clients (`frontend.max_unread`).
//!
//! Small reservations have a spare pool in addition to the limit, so that large responses cannot starve them. A finished
//! HTTP response of up to 64 KiB is not counted: a connection holds at most one, even if its client pipelines requests. A
//! RESP connection counts all its replies in one reservation.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

/// The largest finished response that is not counted.
const UNCOUNTED_MAX: usize = 64 << 10;

/// The spare pool is 1/N of the limit.
const SPARE_DIVISOR: u64 = 4;

/// A reservation may take 1/N of the spare pool's free bytes, which leaves memory for smaller reservations.
const FREE_DIVISOR: u64 = 4;

/// The largest reservation in the spare pool.
const SMALL_MAX: u64 = 1 << 20;

/// Estimates may use 1/N of the limit, so that an overestimate leaves memory for values that have already arrived.
const ESTIMATE_DIVISOR: u64 = 2;

/// Reservations grow in multiples of this, so that small values rarely take the lock.
const STEP_BYTES: u64 = 4 << 10;

/// Bytes in each pool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Usage {
    main: u64,
    spare: u64,
}

impl Usage {
    fn total(self) -> u64 {
        self.main + self.spare
    }

    fn plus(self, other: Self) -> Self {
        Self {
            main: self.main + other.main,
            spare: self.spare + other.spare,
        }
    }

    fn minus(self, other: Self) -> Self {
        Self {
            main: self.main - other.main,
            spare: self.spare - other.spare,
        }
    }
}

/// Allocates `bytes` from one pool, if they fit alongside the `others`. Any size fits if the main pool is otherwise
/// empty.
fn allocate(bytes: u64, others: Usage, max: u64) -> Option<Usage> {
    let free = (max / SPARE_DIVISOR).saturating_sub(others.spare);
    let mut usage = Usage::default();
    if bytes <= SMALL_MAX.min(free / FREE_DIVISOR) {
        usage.spare = bytes;
    } else if others.main == 0 || others.main + bytes <= max {
        usage.main = bytes;
    } else {
        return None;
    }
    Some(usage)
}

/// The budget of one frontend. Clones share it.
#[derive(Clone, Debug)]
pub(super) struct ResponseBudget {
    max: u64,
    used: Arc<Mutex<Usage>>,
}

impl ResponseBudget {
    /// An unused budget with a limit of `max` bytes.
    pub(super) fn new(max: u64) -> Self {
        Self {
            max,
            used: Arc::default(),
        }
    }

    /// Returns the reserved bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.used.lock().total()
    }

    /// Returns an empty reservation.
    pub(super) fn reserve(&self) -> Reservation {
        Reservation {
            budget: self.clone(),
            reserved: Usage::default(),
            needed: 0,
        }
    }

    /// Counts a finished response body until it is dropped. Returns `None` if it does not fit.
    pub(super) fn hold(&self, body: Bytes) -> Option<Bytes> {
        if body.len() <= UNCOUNTED_MAX {
            return Some(body);
        }
        let mut reservation = self.reserve();
        let fits = reservation.grow(body.len());
        fits.then(|| reservation.attach(body))
    }
}

/// The memory of one response, counted until it is dropped.
pub(super) struct Reservation {
    budget: ResponseBudget,
    reserved: Usage,
    needed: u64,
}

impl Reservation {
    /// Reserves `bytes` more. If they do not fit, releases the whole reservation and returns false. The caller must
    /// then drop its buffered data.
    ///
    /// Refusal and release are atomic. When several requests compete for the budget, the last remaining request
    /// therefore has it to itself, and completes.
    pub(super) fn grow(&mut self, bytes: usize) -> bool {
        self.needed += bytes as u64;
        if self.needed <= self.reserved.total() {
            return true;
        }
        let target_bytes = self.needed.next_multiple_of(STEP_BYTES);
        let mut used = self.budget.used.lock();
        let others = used.minus(self.reserved);
        let granted = allocate(target_bytes, others, self.budget.max);
        self.reserved = granted.unwrap_or_default();
        *used = others.plus(self.reserved);
        granted.is_some()
    }

    /// Reserves an estimate of the `bytes` that are still expected, replacing the previous estimate, so that later
    /// requests cannot take them. Returns false and changes nothing if it does not fit. A small estimate is not
    /// reserved.
    pub(super) fn set_estimate(&mut self, bytes: u64) -> bool {
        let target_bytes = (self.needed + bytes).next_multiple_of(STEP_BYTES);
        if target_bytes < self.reserved.total() {
            self.shrink_to(target_bytes);
        }
        if target_bytes == self.reserved.total() || bytes <= SMALL_MAX {
            return true;
        }
        let mut used = self.budget.used.lock();
        let others = used.minus(self.reserved);
        if others.main > 0 && others.main + target_bytes > self.budget.max / ESTIMATE_DIVISOR {
            return false;
        }
        self.reserved = Usage {
            main: target_bytes,
            spare: 0,
        };
        *used = others.plus(self.reserved);
        true
    }

    /// Returns the reserved bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.reserved.total()
    }

    /// Returns the budget not used by other reservations.
    pub(super) fn available(&self) -> u64 {
        let others = self.budget.used.lock().minus(self.reserved);
        self.budget.max.saturating_sub(others.total())
    }

    /// Returns the budget for estimates that is not used by other reservations.
    pub(super) fn available_for_estimates(&self) -> u64 {
        let excluded = self.budget.max - self.budget.max / ESTIMATE_DIVISOR;
        self.available().saturating_sub(excluded)
    }

    /// Changes the reservation to `bytes`, or returns false and changes nothing. Only a single response
    /// (`is_indivisible`) may exceed the limit, as with [`grow`](Self::grow).
    pub(super) fn try_resize(&mut self, bytes: u64, is_indivisible: bool) -> bool {
        if bytes > self.budget.max && !is_indivisible {
            return false;
        }
        let mut used = self.budget.used.lock();
        let others = used.minus(self.reserved);
        let granted = allocate(bytes, others, self.budget.max);
        self.reserved = granted.unwrap_or(self.reserved);
        *used = others.plus(self.reserved);
        granted.is_some()
    }

    /// Changes the reservation to `bytes` that are already in memory, and returns whether they fit.
    pub(super) fn force_resize(&mut self, bytes: u64) -> bool {
        let mut used = self.budget.used.lock();
        let others = used.minus(self.reserved);
        let granted = allocate(bytes, others, self.budget.max);
        self.reserved = granted.unwrap_or(Usage {
            main: bytes,
            spare: 0,
        });
        *used = others.plus(self.reserved);
        bytes == 0 || granted.is_some()
    }

    /// Shrinks the reservation to the size of the finished `body`, and transfers its ownership to the body.
    pub(super) fn finish(self, mut body: Vec<u8>) -> Bytes {
        if body.capacity() > UNCOUNTED_MAX {
            body.shrink_to_fit();
        }
        if body.len() <= UNCOUNTED_MAX {
            return body.into();
        }
        self.attach(body.into())
    }

    fn attach(mut self, body: Bytes) -> Bytes {
        let bytes = body.len() as u64;
        self.shrink_to(bytes);
        Bytes::from_owner(CountedBody {
            body,
            _reservation: self,
        })
    }

    fn shrink_to(&mut self, bytes: u64) {
        let retained = Usage {
            main: self.reserved.main.min(bytes),
            spare: self.reserved.spare.min(bytes),
        };
        let mut used = self.budget.used.lock();
        *used = used.minus(self.reserved).plus(retained);
        self.reserved = retained;
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

struct CountedBody {
    body: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for CountedBody {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn a_large_body_counts_until_its_last_byte_is_dropped() {
        let budget = ResponseBudget::new(200 << 10);
        let large = Bytes::from(vec![7; 100 << 10]);
        let hold = |body: &Bytes| budget.hold(body.clone());
        let (first, second) = (hold(&large).unwrap(), hold(&large).unwrap());
        assert_eq!(first, large);
        assert!(hold(&large).is_none());
        assert!(hold(&large.slice(..UNCOUNTED_MAX)).is_some());
        let rest = first.slice(1..);
        drop(first);
        assert!(hold(&large).is_none());
        drop((rest, second));
        assert!(hold(&vec![7; 300 << 10].into()).is_some(), "alone");
        assert_eq!(budget.bytes(), 0);
    }

    #[test]
    fn one_of_many_competing_reservations_completes() {
        for size_mib in [3, 30] {
            let budget = ResponseBudget::new(8 << 20);
            let mut running: Vec<_> = (0..20).map(|_| budget.reserve()).collect();
            // Keep the refused reservations, as if their requests ran on another core that has not dropped them yet.
            let mut refused = Vec::new();
            for _ in 0..size_mib * 16 {
                refused.extend(running.extract_if(.., |reservation| !reservation.grow(MIB / 16)));
                assert!(budget.bytes() <= 10 << 20 || running.len() == 1);
            }
            assert_eq!(running.len(), (8 / size_mib).max(1));
            drop((running, refused));
            assert_eq!(budget.bytes(), 0);
        }
    }

    #[test]
    fn a_request_with_an_estimate_completes_although_others_keep_arriving() {
        let budget = ResponseBudget::new(32 << 20);
        let mut first = budget.reserve();
        assert!(first.set_estimate(30 << 20));
        for remaining_mib in (0..30).rev() {
            let mut later = budget.reserve();
            assert!(!later.set_estimate(30 << 20));
            assert!(later.grow(2 * MIB));
            assert!(first.grow(MIB) && first.set_estimate(remaining_mib << 20));
            assert!(!later.grow(MIB));
        }
        drop(first);
        assert_eq!(budget.bytes(), 0);
    }

    #[test]
    fn estimates_take_at_most_half_of_the_limit_and_can_be_lowered() {
        let budget = ResponseBudget::new(32 << 20);
        let [mut first, mut second, mut actual] = std::array::from_fn(|_| budget.reserve());
        assert!(first.set_estimate(10 << 20));
        assert!(!second.set_estimate(10 << 20));
        assert!(actual.grow(22 * MIB));
        assert!(second.set_estimate(SMALL_MAX));
        assert!(first.set_estimate(0));
        assert_eq!(budget.bytes(), 22 << 20);
    }

    #[test]
    fn small_reservations_fit_beside_large_ones_up_to_a_limit() {
        let budget = ResponseBudget::new(4 << 20);
        let mut large = budget.reserve();
        assert!(large.grow(40 * MIB));
        let mut reserved = Vec::new();
        for bytes in [100_000, 10_000, 1_000] {
            let before = reserved.len();
            let next = || {
                let mut small = budget.reserve();
                small.grow(bytes).then_some(small)
            };
            reserved.extend(std::iter::from_fn(next).take(1_000));
            assert!(reserved.len() > before, "{bytes}");
            assert!(budget.bytes() <= 41 << 20);
        }
        assert!(large.grow(MIB), "small reservations do not compete with it");
    }

    #[test]
    fn a_finished_body_takes_over_its_reservation() {
        let budget = ResponseBudget::new(4 << 20);
        for (bytes, counted) in [(MIB, MIB), (UNCOUNTED_MAX, 0)] {
            let mut reservation = budget.reserve();
            assert!(reservation.grow(3 * MIB));
            let body = reservation.finish(vec![7; bytes]);
            assert_eq!((body.len(), budget.bytes()), (bytes, counted as u64));
        }
        assert_eq!(budget.bytes(), 0);
    }
}
