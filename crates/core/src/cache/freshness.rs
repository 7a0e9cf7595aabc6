//! Computes an entry's TTL and stale windows from its group's settings.

use std::time::Duration;

use super::entry::saturated;
use super::request::{Role, STANDBY_MS};
use super::shared_metadata::Kind;
use crate::topology::model::group::GroupDefinition;
use crate::topology::view::Stamps;
use gcache_types::ids::Millis;

/// A group's freshness settings. Computed once per view, not per fill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Freshness {
    /// How long a value is fresh, before jitter.
    pub ttl_ms: u32,
    /// The maximum random reduction of `ttl_ms`, in units of 1/65,536; at most half.
    pub jitter: u16,
    /// The stale-while-revalidate window, measured from the end of the TTL.
    pub stale_ms: u32,
    /// The stale-if-error window, measured from the end of the TTL.
    pub stale_if_error_ms: u32,
    /// The TTL of a negative entry.
    pub negative_ttl_ms: u32,
    /// The TTL of a cached error.
    pub error_ttl_ms: u32,
    /// The size limit for cached values. A larger value is served but not stored.
    pub max_value_bytes: u64,
}

impl Freshness {
    /// Returns a group's freshness settings. Lifetimes are capped at 49.7 days.
    #[must_use]
    pub fn for_group(definition: &GroupDefinition) -> Self {
        Self {
            ttl_ms: millis(definition.ttl),
            // A float cast saturates, and NaN becomes 0.
            jitter: (definition.ttl_jitter.clamp(0.0, 0.5) * 65_536.0) as u16,
            stale_ms: millis(definition.stale),
            stale_if_error_ms: millis(definition.stale_if_error),
            negative_ttl_ms: millis(definition.negative_ttl),
            error_ttl_ms: millis(definition.error_ttl),
            max_value_bytes: definition.max_value_bytes,
        }
    }

    /// `ttl_ms` reduced by a uniformly random fraction between 0 and `jitter`.
    fn jittered_ttl_ms(&self, random: u64) -> u32 {
        let max_jitter = (u64::from(self.ttl_ms) * u64::from(self.jitter)) >> 16;
        // Multiply-shift range reduction of a 32-bit random number to `0..=max_jitter`.
        let reduction = ((max_jitter + 1) * (random >> 32)) >> 32;
        self.ttl_ms - saturated(reduction)
    }
}

/// The context of a completed load, which determines whether and for how long its result is cached.
#[derive(Clone, Copy, Debug)]
pub struct Fill {
    /// The current stamps, from a view taken after the load completed.
    pub stamps: Stamps,
    /// The group's freshness settings.
    pub freshness: Freshness,
    /// The time at which the load completed.
    pub now: Millis,
    /// The start of the origin query, or an earlier time.
    pub load_started: Millis,
    /// 64 random bits, for the jitter.
    pub random: u64,
}

/// The lifetimes of one entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Lifetimes {
    pub(super) fresh_ms: u32,
    pub(super) stale_ms: u32,
    pub(super) stale_if_error_ms: u32,
}

impl Lifetimes {
    /// Returns the lifetimes of a `kind` entry filled in `role`.
    ///
    /// Only values have stale windows, because outdated negative entries and errors are tolerable only briefly. A last
    /// resort's result goes to its waiters and is not cached.
    pub(super) fn new(kind: Kind, role: Role, fill: &Fill) -> Self {
        let rules = &fill.freshness;
        let full = match kind {
            Kind::Value => Self {
                fresh_ms: rules.jittered_ttl_ms(fill.random),
                stale_ms: rules.stale_ms,
                stale_if_error_ms: rules.stale_if_error_ms,
            },
            Kind::Negative => Self {
                fresh_ms: rules.negative_ttl_ms,
                ..Self::default()
            },
            Kind::Error(kind) if kind.is_remembered() => Self {
                fresh_ms: rules.error_ttl_ms,
                ..Self::default()
            },
            Kind::Error(_) => Self::default(),
        };
        match role {
            Role::Owner => full,
            Role::Standby => {
                let remaining_ms = STANDBY_MS.saturating_sub(fill.now.since(fill.load_started));
                Self {
                    fresh_ms: full.fresh_ms.min(saturated(remaining_ms)),
                    ..Self::default()
                }
            }
            Role::LastResort => Self::default(),
        }
    }
}

fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::super::load::LoadErrorKind;
    use super::*;
    use crate::topology::model::group::GroupSource;
    use gcache_types::ids::{Generation, Tenure};

    fn rules() -> Freshness {
        Freshness::for_group(&GroupDefinition {
            source: GroupSource::table("t", "k", "v"),
            content_type: "text/plain".into(),
            ttl: Duration::from_secs(60),
            ttl_jitter: 0.25,
            stale: Duration::from_secs(30),
            stale_if_error: Duration::from_secs(300),
            negative_ttl: Duration::from_secs(5),
            error_ttl: Duration::from_millis(500),
            max_value_bytes: 1 << 20,
            on_isolated: crate::topology::model::group::OnIsolated::Serve,
            copies: 1,
            max_age: std::time::Duration::ZERO,
            ..crate::topology::fixtures::table_spec("t", 60)
        })
    }

    fn fill(random: u64) -> Fill {
        Fill {
            stamps: Stamps {
                tenure: Tenure(1),
                inherits: None,
                copies: None,
                generation: Generation(1),
            },
            freshness: rules(),
            now: Millis(10_000),
            load_started: Millis(9_500),
            random,
        }
    }

    #[test]
    fn jitter_only_shortens_and_by_no_more_than_its_share() {
        let (low, high) = (45_000, 60_000);
        assert_eq!(rules().jittered_ttl_ms(0), high);
        assert_eq!(rules().jittered_ttl_ms(u64::MAX), low);
        let step = u64::MAX / 1_000;
        let ttls: Vec<u32> = (0..1_000)
            .map(|i| rules().jittered_ttl_ms(i * step))
            .collect();
        assert!(ttls.iter().all(|ms| (low..=high).contains(ms)));
        let mean = ttls.iter().map(|&ms| u64::from(ms)).sum::<u64>() / 1_000;
        assert!(
            (52_400..=52_600).contains(&mean),
            "mean {mean} is not the middle"
        );
    }

    #[test]
    fn jitter_of_a_zero_or_maximum_ttl_is_in_range() {
        let no_jitter = Freshness {
            jitter: 0,
            ..rules()
        };
        assert_eq!(no_jitter.jittered_ttl_ms(u64::MAX), 60_000);
        let max_ttl = Freshness {
            ttl_ms: u32::MAX,
            jitter: 32_768,
            ..rules()
        };
        assert_eq!(max_ttl.jittered_ttl_ms(u64::MAX), u32::MAX - u32::MAX / 2);
    }

    #[test]
    fn only_values_have_stale_windows() {
        let lifetimes = |kind| Lifetimes::new(kind, Role::Owner, &fill(0));
        assert_eq!(
            lifetimes(Kind::Value),
            Lifetimes {
                fresh_ms: 60_000,
                stale_ms: 30_000,
                stale_if_error_ms: 300_000
            }
        );
        assert_eq!(
            lifetimes(Kind::Negative),
            Lifetimes {
                fresh_ms: 5_000,
                ..Lifetimes::default()
            }
        );
        assert_eq!(
            lifetimes(Kind::Error(LoadErrorKind::Timeout)),
            Lifetimes {
                fresh_ms: 500,
                ..Lifetimes::default()
            }
        );
        assert_eq!(
            lifetimes(Kind::Error(LoadErrorKind::Overloaded)),
            Lifetimes::default()
        );
    }

    #[test]
    fn a_standby_entry_expires_two_seconds_after_its_load_starts() {
        let lifetimes = |kind, fill| Lifetimes::new(kind, Role::Standby, fill);
        let soon = fill(0);
        assert_eq!(
            lifetimes(Kind::Value, &soon),
            Lifetimes {
                fresh_ms: 1_500,
                ..Lifetimes::default()
            }
        );
        assert_eq!(
            lifetimes(Kind::Error(LoadErrorKind::Timeout), &soon).fresh_ms,
            500
        );
        let late = Fill {
            now: Millis(11_500),
            ..soon
        };
        assert_eq!(lifetimes(Kind::Value, &late), Lifetimes::default());
    }

    #[test]
    fn a_last_resort_result_has_no_lifetime() {
        assert_eq!(
            Lifetimes::new(Kind::Value, Role::LastResort, &fill(0)),
            Lifetimes::default()
        );
    }

    #[test]
    fn lifetimes_are_clamped_to_32_bits() {
        assert_eq!(millis(Duration::MAX), u32::MAX);
    }
}
