//! The times of leases, which operators set for the whole cluster, and what they must keep to. Pure.
//!
//! The state has one [`Timing`]; `topology/lease` explains why a change of it is safe at any moment.

use crate::ids::Epoch;

/// How long a lease runs, where no operator has set it.
pub const LEASE_MS: u64 = 2_000;
/// The shortest lease: it outlives three lost renewals, and each of them may take a quarter of a second.
pub const LEASE_MIN_MS: u64 = 1_000;
/// The longest lease.
pub const LEASE_MAX_MS: u64 = 60_000;

/// How long after its last answered renewal a member is down, where no operator has set it.
pub const DOWN_MS: u64 = 3_000;
/// The shortest down time.
pub const DOWN_MIN_MS: u64 = 2_000;
/// The longest down time.
pub const DOWN_MAX_MS: u64 = 120_000;

/// By how much a down time exceeds a lease for the clocks of two nodes, in percent of the lease. Rates within 1 %
/// of the right one need 2.03.
pub const SKEW_PERCENT: u64 = 3;
/// By how much it exceeds the lease beyond that: what a member began before the end of its lease ends within
/// this time.
pub const MARGIN_MS: u64 = 500;

/// One of the times, as operators name it, and its bounds.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// What operators call it.
    pub name: &'static str,
    /// What it is where no operator has set it.
    pub default_ms: u64,
    /// The least that it may be.
    pub min_ms: u64,
    /// The most that it may be.
    pub max_ms: u64,
}

/// How long a lease runs.
pub const LEASE: Setting = Setting {
    name: "lease",
    default_ms: LEASE_MS,
    min_ms: LEASE_MIN_MS,
    max_ms: LEASE_MAX_MS,
};

/// How long after its last answered renewal a member is down.
pub const DOWN_AFTER: Setting = Setting {
    name: "down_after",
    default_ms: DOWN_MS,
    min_ms: DOWN_MIN_MS,
    max_ms: DOWN_MAX_MS,
};

impl Setting {
    /// What is wrong with this value, if it is out of bounds.
    #[must_use]
    pub fn mistake(&self, ms: u64) -> Option<String> {
        let is_within = (self.min_ms..=self.max_ms).contains(&ms);
        (!is_within).then(|| {
            format!(
                "{} {} is not between {} and {}",
                self.name,
                shown(ms),
                shown(self.min_ms),
                shown(self.max_ms)
            )
        })
    }
}

/// The times of leases in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// How long a lease runs.
    pub lease_ms: u64,
    /// How long after its last answered renewal a member is down.
    pub down_ms: u64,
    /// The lower down time that the operator wants. The leader takes it into use once every lease from before
    /// `since` has run out.
    pub lowers_to: Option<u64>,
    /// The epoch in which an operator last set the times; 0 if none has.
    pub since: Epoch,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            lease_ms: LEASE_MS,
            down_ms: DOWN_MS,
            lowers_to: None,
            since: Epoch(0),
        }
    }
}

impl Timing {
    /// The down time that the operator wants: it is in use, or will be.
    #[must_use]
    pub fn wanted_down_ms(&self) -> u64 {
        self.lowers_to.unwrap_or(self.down_ms)
    }

    /// These times after an operator has set others in the epoch `since`: the lease at once, a longer down time
    /// with it, a shorter one later.
    #[must_use]
    pub fn set(&self, lease_ms: u64, down_ms: u64, since: Epoch) -> Self {
        Self {
            lease_ms,
            down_ms: down_ms.max(self.down_ms),
            lowers_to: (down_ms < self.down_ms).then_some(down_ms),
            since,
        }
    }

    /// These times once the lower down time is in use.
    #[must_use]
    pub fn lowered(&self) -> Self {
        Self {
            down_ms: self.wanted_down_ms(),
            lowers_to: None,
            ..*self
        }
    }
}

/// The shortest down time that is safe with this lease.
#[must_use]
pub fn least_down_ms(lease_ms: u64) -> u64 {
    let skew_ms = lease_ms.saturating_mul(SKEW_PERCENT).div_ceil(100);
    lease_ms.saturating_add(skew_ms).saturating_add(MARGIN_MS)
}

/// All that is wrong with these times, in words for an operator; nothing if they may be set.
#[must_use]
pub fn mistakes(lease_ms: u64, down_ms: u64) -> Vec<String> {
    let mut found = Vec::new();
    found.extend(LEASE.mistake(lease_ms));
    found.extend(DOWN_AFTER.mistake(down_ms));
    let least = least_down_ms(lease_ms);
    if down_ms < least {
        found.push(format!(
            "down_after {} is less than {}: {}",
            shown(down_ms),
            shown(least),
            rule()
        ));
    }
    found
}

/// The rule that a lease and a down time keep to, in words for an operator.
#[must_use]
pub fn rule() -> String {
    format!(
        "a lease must expire before its member is marked down, so down_after must be at least lease + \
         {SKEW_PERCENT}% of lease + {MARGIN_MS}ms"
    )
}

/// Milliseconds as an operator may write them.
#[must_use]
pub fn shown(ms: u64) -> String {
    match ms.is_multiple_of(1_000) {
        true => format!("{}s", ms / 1_000),
        false => format!("{ms}ms"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_refused_with_the_rule_and_all_mistakes_at_once() {
        // The lease, the down time, and how many mistakes there are.
        let table = [
            (LEASE_MS, DOWN_MS, 0),
            (1_000, 2_000, 0),
            (60_000, 62_300, 0),
            (60_000, 62_299, 1),
            (2_000, 2_560, 0),
            (2_000, 2_559, 1),
            (999, 2_000, 1),
            (1_000, 1_999, 1),
            (61_000, 120_001, 2),
            (999, 1_000, 3),
            (u64::MAX, u64::MAX, 2),
        ];
        for (lease_ms, down_ms, count) in table {
            let found = mistakes(lease_ms, down_ms);
            assert_eq!(found.len(), count, "{lease_ms} {down_ms} {found:?}");
        }
        assert_eq!(
            mistakes(5_000, 3_500),
            [
                "down_after 3500ms is less than 5650ms: a lease must expire before its member is marked down, so \
                 down_after must be at least lease + 3% of lease + 500ms"
            ]
        );
    }

    /// Also by a clock of the member that is 1 % slow and one of the leader that is 1 % fast.
    #[test]
    fn every_lease_that_may_be_set_is_over_before_its_member_is_down() {
        for lease_ms in (LEASE_MIN_MS..=LEASE_MAX_MS).step_by(97) {
            let down_ms = least_down_ms(lease_ms).max(DOWN_MIN_MS);
            assert_eq!(mistakes(lease_ms, down_ms), [""; 0]);
            let lease_real = lease_ms * 1_000 / 990 + 1;
            let down_real = down_ms * 1_000 / 1_010;
            assert!(lease_real + MARGIN_MS / 2 < down_real, "{lease_ms}");
        }
    }

    #[test]
    fn a_longer_down_time_comes_with_the_lease_and_a_shorter_one_after_it() {
        let at = |lease_ms, down_ms, lowers_to, since| Timing {
            lease_ms,
            down_ms,
            lowers_to,
            since: Epoch(since),
        };
        let first = Timing::default();
        let raised = first.set(10_000, 12_000, Epoch(5));
        assert_eq!(raised, at(10_000, 12_000, None, 5));
        let lowered = raised.set(1_000, 2_000, Epoch(6));
        assert_eq!(lowered, at(1_000, 12_000, Some(2_000), 6));
        assert_eq!(lowered.lowered(), at(1_000, 2_000, None, 6));
        // Set again before that: what was pending is replaced.
        let between = lowered.set(3_000, 5_000, Epoch(7));
        assert_eq!(between, at(3_000, 12_000, Some(5_000), 7));
        let again = lowered.set(10_000, 13_000, Epoch(8));
        assert_eq!(again, at(10_000, 13_000, None, 8));
        assert_eq!(again.lowered(), again);
    }
}
