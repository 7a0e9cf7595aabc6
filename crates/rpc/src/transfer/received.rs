//! The decoded items of a transfer or copy stream.

use bytes::Bytes;

use crate::proto::HandOverItem;
use crate::proto::hand_over_item::Kind as WireKind;
use gcache_core::cache::{EntryParts, History, Invalidation, Kind, Usage};
use gcache_types::hash::KeyHash;
use gcache_types::ids::{Generation, GroupId, Millis, Partition, Tenure};

/// A received item.
#[derive(Clone, Debug)]
pub enum ReceivedItem {
    /// A cache entry.
    Entry(ReceivedEntry),
    /// An invalidation.
    Void(Invalidation),
    /// An announcement that these partitions are replicated with this stamp.
    Keep(Vec<Partition>, Tenure),
}

/// A received entry.
#[derive(Clone, Debug)]
pub struct ReceivedEntry {
    pub(super) record: HandOverItem,
    pub(super) key: Bytes,
    pub(super) value: Bytes,
}

impl ReceivedEntry {
    /// The entry's access statistics on the sender.
    #[must_use]
    pub fn usage(&self) -> Usage {
        Usage {
            history: History(self.record.history),
            is_spare: self.record.is_spare,
        }
    }

    /// The partition of the entry's key.
    #[must_use]
    pub fn partition(&self) -> Partition {
        KeyHash::of(GroupId(self.record.group), &self.key).partition()
    }

    /// Returns the fields for storing the entry under `tenure`, given that it was received at `now`.
    ///
    /// The entry keeps its remaining TTL and stale windows at any `now`. It also keeps its age if `now` is at least
    /// that age, which a node's clock ensures for every live entry.
    #[must_use]
    pub fn parts(&self, now: Millis, tenure: Tenure) -> EntryParts<'_> {
        let group = GroupId(self.record.group);
        // Any part of the age that predates the clock's origin is subtracted from the lifetimes instead.
        let excess_age_ms =
            u32::try_from(self.record.age_ms.saturating_sub(now.0)).unwrap_or(u32::MAX);
        let stale_for_ms = excess_age_ms.saturating_sub(self.record.fresh_ms);
        let remaining = |window_ms: u32| {
            let window_ms = window_ms.min(u32::MAX - self.record.fresh_ms);
            window_ms.saturating_sub(stale_for_ms)
        };
        let (stale_ms, stale_if_error_ms) = (self.record.stale_ms, self.record.stale_if_error_ms);
        let (stale_ms, stale_if_error_ms) = if excess_age_ms == 0 {
            (stale_ms, stale_if_error_ms)
        } else {
            (remaining(stale_ms), remaining(stale_if_error_ms))
        };
        EntryParts {
            partition: self.partition(),
            group,
            key: &self.key,
            value: &self.value,
            kind: match self.record.kind() {
                WireKind::Absent => Kind::Negative,
                _ => Kind::Value,
            },
            standby: false,
            tenure,
            generation: Generation(self.record.generation),
            filled_at: Millis(now.0.saturating_sub(self.record.age_ms)),
            fresh_ms: self.record.fresh_ms.saturating_sub(excess_age_ms),
            stale_ms,
            stale_if_error_ms,
        }
    }
}
