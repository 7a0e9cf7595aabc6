//! Cluster-wide lease timing and its constraints. Pure.
//!
//! The state has one [`Timing`]; `topology/lease` explains why it is safe to change at any time.

use gcache_types::ids::Epoch;

/// The default lease duration.
pub const LEASE_MS: u64 = 2_000;
/// The minimum lease duration, which survives three lost renewals at 250 ms each.
pub(crate) const LEASE_MIN_MS: u64 = 1_000;
/// The maximum lease duration.
pub(crate) const LEASE_MAX_MS: u64 = 60_000;

/// The default down timeout: the time from a member's last granted renewal until it is marked down.
pub const DOWN_MS: u64 = 3_000;
/// The minimum down timeout.
pub const DOWN_MIN_MS: u64 = 2_000;
/// The maximum down timeout.
pub(crate) const DOWN_MAX_MS: u64 = 120_000;

/// The down timeout's allowance for clock drift, as a percentage of the lease duration. Two clocks that each drift by
/// 1% require 2.03%.
pub(crate) const SKEW_PERCENT: u64 = 3;
/// An additional margin, in which operations started before the lease expired can finish.
pub(crate) const MARGIN_MS: u64 = 500;

/// The name, default and valid range of a timing setting.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// The user-facing name.
    pub name: &'static str,
    /// The default value.
    pub default_ms: u64,
    /// The minimum value.
    pub min_ms: u64,
    /// The maximum value.
    pub max_ms: u64,
}

/// The lease duration setting.
pub const LEASE: Setting = Setting {
    name: "lease",
    default_ms: LEASE_MS,
    min_ms: LEASE_MIN_MS,
    max_ms: LEASE_MAX_MS,
};

/// The down timeout setting.
pub const DOWN_AFTER: Setting = Setting {
    name: "down_after",
    default_ms: DOWN_MS,
    min_ms: DOWN_MIN_MS,
    max_ms: DOWN_MAX_MS,
};

impl Setting {
    /// Returns an error message if `ms` is out of range.
    #[must_use]
    pub fn mistake(&self, ms: u64) -> Option<String> {
        let is_in_range = (self.min_ms..=self.max_ms).contains(&ms);
        (!is_in_range).then(|| {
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

/// A cluster's lease timing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The lease duration.
    pub lease_ms: u64,
    /// The down timeout: the time from a member's last granted renewal until it is marked down.
    pub down_ms: u64,
    /// A pending shorter down timeout. The leader activates it once all leases from before `since` have expired.
    pub lowers_to: Option<u64>,
    /// The epoch in which an operator last set the timing; 0 if it was never set.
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
    /// The configured down timeout, whether active or pending.
    #[must_use]
    pub fn wanted_down_ms(&self) -> u64 {
        self.lowers_to.unwrap_or(self.down_ms)
    }

    /// Returns the timing after a change in epoch `since`. The lease duration and a longer down timeout apply
    /// immediately; a shorter down timeout becomes pending.
    #[must_use]
    pub fn set(&self, lease_ms: u64, down_ms: u64, since: Epoch) -> Self {
        Self {
            lease_ms,
            down_ms: down_ms.max(self.down_ms),
            lowers_to: (down_ms < self.down_ms).then_some(down_ms),
            since,
        }
    }

    /// Returns the timing with the pending down timeout activated.
    #[must_use]
    pub fn lowered(&self) -> Self {
        Self {
            down_ms: self.wanted_down_ms(),
            lowers_to: None,
            ..*self
        }
    }
}

/// The minimum safe down timeout for this lease duration.
#[must_use]
pub fn least_down_ms(lease_ms: u64) -> u64 {
    let skew_ms = lease_ms.saturating_mul(SKEW_PERCENT).div_ceil(100);
    lease_ms.saturating_add(skew_ms).saturating_add(MARGIN_MS)
}

/// Validates a timing. Returns one error message per violation.
#[must_use]
pub fn mistakes(lease_ms: u64, down_ms: u64) -> Vec<String> {
    let mut errors = Vec::new();
    errors.extend(LEASE.mistake(lease_ms));
    errors.extend(DOWN_AFTER.mistake(down_ms));
    let min_down_ms = least_down_ms(lease_ms);
    if down_ms < min_down_ms {
        errors.push(format!(
            "down_after {} is less than {}: {}",
            shown(down_ms),
            shown(min_down_ms),
            rule()
        ));
    }
    errors
}

/// Describes the constraint between the lease duration and the down timeout, for operators.
#[must_use]
pub fn rule() -> String {
    format!(
        "a lease must expire before its member is marked down, so down_after must be at least lease + \
         {SKEW_PERCENT}% of lease + {MARGIN_MS}ms"
    )
}

/// Formats milliseconds in the configuration's duration syntax.
#[must_use]
pub fn shown(ms: u64) -> String {
    if ms.is_multiple_of(1_000) {
        format!("{}s", ms / 1_000)
    } else {
        format!("{ms}ms")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_timing_reports_all_violated_rules_at_once() {
        // (lease duration, down timeout, expected error count)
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
            let errors = mistakes(lease_ms, down_ms);
            assert_eq!(errors.len(), count, "{lease_ms} {down_ms} {errors:?}");
        }
        assert_eq!(
            mistakes(5_000, 3_500),
            [
                "down_after 3500ms is less than 5650ms: a lease must expire before its member is marked down, so \
                 down_after must be at least lease + 3% of lease + 500ms"
            ]
        );
    }

    /// Holds even if the member's clock is 1% slow and the leader's is 1% fast.
    #[test]
    fn every_valid_lease_expires_before_its_member_is_down() {
        for lease_ms in (LEASE_MIN_MS..=LEASE_MAX_MS).step_by(97) {
            let down_ms = least_down_ms(lease_ms).max(DOWN_MIN_MS);
            assert_eq!(mistakes(lease_ms, down_ms), [""; 0]);
            let lease_real = lease_ms * 1_000 / 990 + 1;
            let down_real = down_ms * 1_000 / 1_010;
            assert!(lease_real + MARGIN_MS / 2 < down_real, "{lease_ms}");
        }
    }

    #[test]
    fn a_longer_down_time_applies_with_the_lease_and_a_shorter_one_after_it() {
        let timing = |lease_ms, down_ms, lowers_to, since| Timing {
            lease_ms,
            down_ms,
            lowers_to,
            since: Epoch(since),
        };
        let first = Timing::default();
        let raised = first.set(10_000, 12_000, Epoch(5));
        assert_eq!(raised, timing(10_000, 12_000, None, 5));
        let lowered = raised.set(1_000, 2_000, Epoch(6));
        assert_eq!(lowered, timing(1_000, 12_000, Some(2_000), 6));
        assert_eq!(lowered.lowered(), timing(1_000, 2_000, None, 6));
        // A second change replaces the pending timeout.
        let replaced = lowered.set(3_000, 5_000, Epoch(7));
        assert_eq!(replaced, timing(3_000, 12_000, Some(5_000), 7));
        let raised_again = lowered.set(10_000, 13_000, Epoch(8));
        assert_eq!(raised_again, timing(10_000, 13_000, None, 8));
        assert_eq!(raised_again.lowered(), raised_again);
    }
}
