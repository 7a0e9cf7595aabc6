//! Permits for pending requests, with total and per-group limits. Pure except for a lock.
//!
//! A group gets another permit only while it holds fewer than remain free. This keeps groups with slow origins from
//! exhausting the permits: `n` such groups converge on `n / (n + 1)` of them, leaving capacity for others. It is the
//! dynamic threshold of shared-memory switches, with α = 1 (Choudhury and Hahne, IEEE/ACM Transactions on Networking
//! 6(2), 1998). It is used at both ends of a pipeline and for a frontend's lookups.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::ids::GroupId;

/// Permit limits.
#[derive(Clone, Copy, Debug)]
pub struct PermitLimits {
    /// The limit for all groups together, at least 1.
    pub in_all: usize,
    /// The limit for one group.
    pub per_group: usize,
}

/// The limit that rejected a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Full {
    /// [`PermitLimits::in_all`]: the group already holds at least as many permits as remain free.
    InAll,
    /// [`PermitLimits::per_group`].
    PerGroup,
}

/// Permit counts, in total and per group.
#[derive(Debug)]
pub struct Shares {
    limits: PermitLimits,
    taken: usize,
    by_group: HashMap<u64, usize, BuildHasherDefault<NumberHasher>>,
}

impl Shares {
    /// Starts with all permits free.
    pub fn new(limits: PermitLimits) -> Self {
        Self {
            limits,
            taken: 0,
            by_group: HashMap::default(),
        }
    }

    /// Acquires a permit for `group`. Release it with [`Shares::leave`].
    pub fn enter(&mut self, group: GroupId) -> Result<(), Full> {
        self.enter_up_to(group, 1).map(drop)
    }

    /// Acquires up to `wanted` permits, as repeated calls of [`Shares::enter`] would. Returns the number acquired.
    #[inline]
    pub fn enter_up_to(&mut self, group: GroupId, wanted: usize) -> Result<usize, Full> {
        self.enter_within(self.limits, group, wanted)
    }

    /// As [`enter_up_to`](Self::enter_up_to), under `limits` that are at most the pool's own.
    #[inline]
    fn enter_within(
        &mut self,
        limits: PermitLimits,
        group: GroupId,
        wanted: usize,
    ) -> Result<usize, Full> {
        debug_assert!(wanted > 0);
        let held = self.by_group.entry(group.0.into()).or_default();
        let free = limits.in_all.saturating_sub(self.taken);
        let full = if *held >= limits.per_group {
            Full::PerGroup
        } else if *held >= free {
            Full::InAll
        } else {
            // Each permit narrows the gap between the free count and the group's count by two.
            let granted = wanted
                .min(limits.per_group - *held)
                .min((free - *held).div_ceil(2));
            *held += granted;
            self.taken += granted;
            return Ok(granted);
        };
        if *held == 0 {
            self.by_group.remove(&group.0.into());
        }
        Err(full)
    }

    /// Releases one of the group's permits.
    pub fn leave(&mut self, group: GroupId) {
        self.leave_many(group, 1);
    }

    /// Releases `count` of the group's permits.
    #[inline]
    pub fn leave_many(&mut self, group: GroupId, count: usize) {
        let held = self.by_group.get_mut(&group.0.into());
        let held = held.expect("the group holds the permits that it releases");
        *held -= count;
        self.taken -= count;
        if *held == 0 {
            self.by_group.remove(&group.0.into());
        }
    }
}

/// A thread-safe permit pool. Clones share the permits.
#[derive(Clone, Debug)]
pub struct Gate {
    shares: Arc<Mutex<Shares>>,
}

/// A permit from a [`Gate`]. Released on drop.
#[derive(Debug)]
#[must_use = "dropping it releases the permit"]
pub struct Permit {
    gate: Gate,
    group: GroupId,
}

impl Gate {
    /// Creates a gate with all permits available.
    #[must_use]
    pub fn new(limits: PermitLimits) -> Self {
        Self {
            shares: Arc::new(Mutex::new(Shares::new(limits))),
        }
    }

    /// Acquires a permit for `group` without waiting.
    ///
    /// # Errors
    /// Returns the limit that was reached.
    pub fn enter(&self, group: GroupId) -> Result<Permit, Full> {
        self.shares.lock().enter(group)?;
        Ok(Permit {
            gate: self.clone(),
            group,
        })
    }
}

impl Gate {
    /// Acquires between one and `wanted` permits for `group` under one lock, without waiting. `limits` must be at most
    /// the gate's own.
    #[inline]
    pub fn enter_within(
        &self,
        limits: PermitLimits,
        group: GroupId,
        wanted: usize,
    ) -> Result<Permits<'_>, Full> {
        let count = self.shares.lock().enter_within(limits, group, wanted)?;
        Ok(Permits {
            gate: self,
            group,
            count,
        })
    }

    /// The number of permits in use.
    #[must_use]
    pub fn taken(&self) -> usize {
        self.shares.lock().taken
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.gate.shares.lock().leave(self.group);
    }
}

/// A batch of one group's permits. Released under one lock on drop.
#[derive(Debug)]
#[must_use = "dropping it releases the permits"]
pub struct Permits<'a> {
    gate: &'a Gate,
    group: GroupId,
    count: usize,
}

impl Permits<'_> {
    /// Splits off one permit, if any remains.
    pub fn split_one(&mut self) -> Option<Self> {
        self.split(1)
    }

    /// Splits off `count` permits, if that many remain.
    #[inline]
    pub fn split(&mut self, count: usize) -> Option<Self> {
        self.count = self.count.checked_sub(count)?;
        Some(Self { count, ..*self })
    }

    /// The number of permits that this batch holds.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Merges these permits into `released` for a batched release. Any permits of another group in `released` are
    /// released immediately. Both batches must come from the same gate.
    pub fn release_with(mut self, released: &mut Option<Self>) {
        match released {
            Some(others) if others.group == self.group => {
                others.count += std::mem::take(&mut self.count);
            }
            _ => *released = Some(self),
        }
    }
}

impl Drop for Permits<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.count > 0 {
            self.gate.shares.lock().leave_many(self.group, self.count);
        }
    }
}

/// A multiplicative hasher for integer keys. The keys are generated internally, so the default hasher's costly
/// protection against hash flooding is unnecessary.
#[derive(Default)]
pub struct NumberHasher(u64);

impl Hasher for NumberHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    fn write_u64(&mut self, number: u64) {
        /// 2⁶⁴ over the golden ratio: Knuth's multiplicative hashing.
        const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;
        self.0 = (self.0 ^ number).wrapping_mul(SPREAD);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Acquires permits until the group is rejected. Returns their number and the limit reached.
    fn acquire_all(shares: &mut Shares, group: u32) -> (usize, Full) {
        let mut acquired = 0;
        loop {
            match shares.enter(GroupId(group)) {
                Ok(()) => acquired += 1,
                Err(full) => return (acquired, full),
            }
        }
    }

    #[test]
    fn a_group_is_limited_and_released_permits_are_reusable() {
        let mut shares = Shares::new(PermitLimits {
            in_all: 100,
            per_group: 10,
        });
        assert_eq!(acquire_all(&mut shares, 1), (10, Full::PerGroup));
        assert_eq!(acquire_all(&mut shares, 2), (10, Full::PerGroup));
        shares.leave(GroupId(1));
        assert_eq!(acquire_all(&mut shares, 1), (1, Full::PerGroup));
    }

    #[test]
    fn another_group_gets_a_permit_however_many_groups_are_saturated() {
        let mut shares = Shares::new(PermitLimits {
            in_all: 1024,
            per_group: 1024,
        });
        for group in 1..=9 {
            let (acquired, full) = acquire_all(&mut shares, group);
            assert_eq!((acquired, full), (1 << (10 - group), Full::InAll));
        }
    }

    #[test]
    fn a_batch_gets_as_many_permits_as_single_calls_would() {
        for in_all in 1..12 {
            for per_group in 1..8 {
                let limits = PermitLimits { in_all, per_group };
                let (mut batched, mut single) = (Shares::new(limits), Shares::new(limits));
                for (group, wanted) in [(1, 2), (2, 3), (1, 9), (3, 1), (2, 9), (1, 1)] {
                    let group = GroupId(group);
                    let results: Vec<_> = (0..wanted).map(|_| single.enter(group)).collect();
                    let expected = results[0].map(|()| results.iter().flatten().count());
                    assert_eq!(batched.enter_up_to(group, wanted), expected, "{limits:?}");
                }
            }
        }
    }

    #[test]
    fn permits_are_released_once_however_they_are_split_and_merged() {
        let gate = Gate::new(PermitLimits {
            in_all: 100,
            per_group: 3,
        });
        let gate_limits = gate.shares.lock().limits;
        let mut first = gate.enter_within(gate_limits, GroupId(1), 5).unwrap();
        let mut second = gate.enter_within(gate_limits, GroupId(2), 2).unwrap();
        let mut released = None;
        while let Some(permit) = first.split_one() {
            permit.release_with(&mut released);
        }
        assert_eq!(gate.taken(), 5);
        second.split_one().unwrap().release_with(&mut released);
        assert_eq!(gate.taken(), 2);
        drop((first, second, released));
        assert!(gate.shares.lock().by_group.is_empty());
    }

    #[test]
    fn a_group_without_permits_is_not_tracked() {
        let gate = Gate::new(PermitLimits {
            in_all: 1,
            per_group: 1,
        });
        let permit = gate.enter(GroupId(1)).unwrap();
        assert_eq!(gate.enter(GroupId(2)).unwrap_err(), Full::InAll);
        drop(permit);
        assert!(gate.shares.lock().by_group.is_empty());
        drop(gate.enter(GroupId(2)).unwrap());
    }
}
