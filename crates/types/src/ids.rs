//! Newtypes for identifiers, versions and timestamps, which prevent mixing them up. Pure.

use std::fmt;
use std::num::NonZeroU64;
use std::time::Duration;

/// Defines a newtype over an unsigned integer, shown as the bare number.
macro_rules! id {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

id! {
    /// A member's ID. Never reused within a cluster, even after removal.
    NodeId(u64)
}
id! {
    /// The version of the topology, incremented by every committed change.
    Epoch(u64)
}
id! {
    /// The epoch of the command that created a partition's current ownership. Increases monotonically.
    Tenure(u64)
}
id! {
    /// A cache group's ID. Never reused within a cluster.
    GroupId(u32)
}
id! {
    /// The version of a group's content. Increases monotonically; entries of older generations are invalid.
    Generation(u32)
}
id! {
    /// One of [`PARTITIONS`](crate::hash::PARTITIONS) equal ranges of the hash space.
    Partition(u16)
}

id! {
    /// A node's start counter for its data directory. Messages from earlier incarnations are rejected.
    Incarnation(u64)
}

/// A cluster's permanent ID, generated randomly at bootstrap. Messages from other clusters are rejected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u128);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        uuid::Uuid::from_u128(self.0).hyphenated().fmt(f)
    }
}

/// The OpenTelemetry trace and span IDs of a span. Displayed as the trace ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpanContext {
    /// The 128-bit trace ID, high half first.
    pub trace: [u64; 2],
    /// The span ID; `None` in the parent context of a root span.
    pub span: Option<NonZeroU64>,
}

impl SpanContext {
    /// The parent context for a trace's root span.
    #[must_use]
    pub fn root(trace: [u64; 2]) -> Self {
        Self { trace, span: None }
    }
}

impl fmt::Display for SpanContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [high, low] = self.trace;
        write!(f, "{high:016x}{low:016x}")
    }
}

/// A time on this process's monotonic clock, in milliseconds since process start.
///
/// Pure code takes it as an argument instead of reading a clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Millis(pub u64);

impl Millis {
    /// Adds `ms` milliseconds, saturating on overflow.
    #[must_use]
    pub fn plus(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms))
    }

    /// Milliseconds elapsed since `earlier`; 0 if `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Converts a duration to milliseconds, saturating at `u64::MAX`.
#[must_use]
#[inline]
pub fn as_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
