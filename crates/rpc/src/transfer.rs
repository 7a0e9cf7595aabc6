//! The wire format of transfers: entries and invalidations, with their keys and values packed into one buffer.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::proto::hand_over_item::Kind as WireKind;
use crate::proto::{HandOverBatch, HandOverFound, HandOverItem};
use crate::wire::len_u32;
use gcache_core::cache::{
    Entry, EntryParts, History, Invalidation, InvalidationKind, Item, Kind, Usage,
};
use gcache_types::hash::{KeyHash, MAX_KEY_BYTES, PARTITIONS};
use gcache_types::ids::{Generation, GroupId, Millis, Partition, Tenure};

/// Approximate size of a record, excluding its key and value.
const RECORD_BYTES: usize = 48;

/// The approximate encoded size of an item.
#[must_use]
pub fn weight(item: &Item) -> usize {
    RECORD_BYTES
        + match item {
            Item::Entry(entry, _) => entry.key().len() + entry.value().len(),
            Item::Void(invalidation) => invalidation.key.len(),
            Item::Keep(partitions, _) => size_of::<u64>() + partitions.len() * size_of::<u16>(),
        }
}

/// Encodes these items as a batch that is sent at `now`.
#[must_use]
pub fn batch(items: &[Item], mark: u64, is_warm: bool, now: Millis) -> HandOverBatch {
    let mut bytes = BytesMut::with_capacity(items.iter().map(weight).sum());
    let record = |item: &Item| match item {
        Item::Entry(entry, usage) => {
            bytes.extend_from_slice(entry.key());
            bytes.extend_from_slice(entry.value());
            HandOverItem {
                is_spare: usage.is_spare,
                history: usage.history.0,
                ..record(entry, now)
            }
        }
        Item::Void(invalidation) => {
            bytes.extend_from_slice(&invalidation.key);
            let kind = match invalidation.verb {
                InvalidationKind::Delete => WireKind::Deleted,
                InvalidationKind::Expire => WireKind::Expired,
            };
            HandOverItem {
                kind: kind.into(),
                group: invalidation.group.0,
                key_bytes: len_u32(invalidation.key.len()),
                is_echo: invalidation.is_echo,
                ..HandOverItem::default()
            }
        }
        Item::Keep(partitions, stamp) => {
            let before = bytes.len();
            bytes.put_u64_le(stamp.0);
            partitions
                .iter()
                .for_each(|partition| bytes.put_u16_le(partition.0));
            HandOverItem {
                kind: WireKind::Kept.into(),
                key_bytes: len_u32(bytes.len() - before),
                ..HandOverItem::default()
            }
        }
    };
    let items = items.iter().map(record).collect();
    HandOverBatch {
        items,
        bytes: bytes.freeze(),
        mark,
        is_warm,
        used: Vec::new(),
    }
}

/// Encodes the previous owner's response to lookup `id`.
#[must_use]
pub fn found(id: u64, entry: Option<&Entry>, now: Millis) -> HandOverFound {
    let bytes = entry.map(|entry| [entry.key(), entry.value()].concat());
    HandOverFound {
        id,
        item: entry.map(|entry| record(entry, now)),
        bytes: bytes.unwrap_or_default().into(),
    }
}

/// Decodes the entry in a lookup response; `None` if it is absent or malformed.
#[must_use]
pub fn came(found: HandOverFound) -> Option<ReceivedEntry> {
    let item = found.item?;
    let mut decoded = items(vec![item], found.bytes)?;
    match decoded.next()? {
        ReceivedItem::Entry(entry) => Some(entry),
        ReceivedItem::Void(_) | ReceivedItem::Keep(..) => None,
    }
}

/// Decodes the items of a batch; `None` if the lengths are inconsistent or a key is too long.
pub fn items(
    records: Vec<HandOverItem>,
    bytes: Bytes,
) -> Option<impl Iterator<Item = ReceivedItem>> {
    let len = |item: &HandOverItem| item.key_bytes as usize + item.value_bytes as usize;
    let is_key = |item: &HandOverItem| {
        item.key_bytes as usize <= MAX_KEY_BYTES || item.kind() == WireKind::Kept
    };
    if records.iter().map(len).sum::<usize>() != bytes.len() || !records.iter().all(is_key) {
        return None;
    }
    let mut bytes = bytes;
    Some(records.into_iter().map(move |record| {
        let key = bytes.split_to(record.key_bytes as usize);
        let value = bytes.split_to(record.value_bytes as usize);
        let invalidation = |verb| {
            let group = GroupId(record.group);
            ReceivedItem::Void(Invalidation {
                group,
                hash: KeyHash::of(group, &key),
                key: key[..].into(),
                verb,
                is_echo: record.is_echo,
            })
        };
        match record.kind() {
            WireKind::Deleted => invalidation(InvalidationKind::Delete),
            WireKind::Expired => invalidation(InvalidationKind::Expire),
            WireKind::Kept => decode_announcement(&key),
            WireKind::Value | WireKind::Absent => {
                ReceivedItem::Entry(ReceivedEntry { record, key, value })
            }
        }
    }))
}

/// Decodes a replication announcement, ignoring invalid partition numbers.
fn decode_announcement(mut bytes: &[u8]) -> ReceivedItem {
    let stamp = bytes.try_get_u64_le().unwrap_or_default();
    let mut partitions = Vec::with_capacity(bytes.len() / size_of::<u16>());
    while let Ok(partition) = bytes.try_get_u16_le() {
        partitions.push(Partition(partition));
    }
    partitions.retain(|partition| usize::from(partition.0) < PARTITIONS);
    ReceivedItem::Keep(partitions, Tenure(stamp))
}

fn record(entry: &Entry, now: Millis) -> HandOverItem {
    let parts = entry.parts();
    let kind = match parts.kind {
        Kind::Negative => WireKind::Absent,
        Kind::Value | Kind::Error(_) => WireKind::Value,
    };
    HandOverItem {
        kind: kind.into(),
        group: parts.group.0,
        key_bytes: len_u32(parts.key.len()),
        value_bytes: len_u32(parts.value.len()),
        generation: parts.generation.0,
        age_ms: entry.age_ms(now),
        fresh_ms: parts.fresh_ms,
        stale_ms: parts.stale_ms,
        stale_if_error_ms: parts.stale_if_error_ms,
        is_spare: false,
        history: 0,
        is_echo: false,
    }
}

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
    record: HandOverItem,
    key: Bytes,
    value: Bytes,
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

#[cfg(test)]
mod tests {
    use super::*;
    use gcache_core::cache::{EntryParts, History, Usage};
    use gcache_types::ids::Generation;

    #[test]
    fn items_round_trip_and_keep_their_age() {
        let group = GroupId(3);
        let entry = Entry::new(&EntryParts {
            tenure: Tenure(5),
            generation: Generation(2),
            filled_at: Millis(1_000),
            fresh_ms: 100,
            stale_ms: 50,
            stale_if_error_ms: 200,
            ..EntryParts::new(group, b"Tom", b"630")
        });
        let invalidation = Invalidation {
            group,
            key: b"Ann"[..].into(),
            hash: KeyHash::of(group, b"Ann"),
            verb: InvalidationKind::Expire,
            is_echo: true,
        };
        let usage = Usage {
            history: History(0x00ab_cdef),
            is_spare: true,
        };
        let partitions: Box<[_]> = [Partition(7), Partition(4_095)].into();
        let sent = [
            Item::Void(invalidation.clone()),
            Item::Entry(entry.clone(), usage),
            Item::Keep(partitions.clone(), Tenure(1 << 40)),
        ];
        let message = batch(&sent, 7, true, Millis(1_040));
        assert_eq!((message.mark, message.is_warm), (7, true));
        let mut received = items(message.items.clone(), message.bytes.clone()).unwrap();
        assert!(
            matches!(received.next(), Some(ReceivedItem::Void(decoded)) if decoded == invalidation)
        );
        let Some(ReceivedItem::Entry(decoded)) = received.next() else {
            panic!("the second is an entry");
        };
        assert_eq!(decoded.usage(), usage);
        let last = received.next();
        assert!(
            matches!(last, Some(ReceivedItem::Keep(decoded, Tenure(stamp))) if *decoded == *partitions && stamp == 1 << 40)
        );
        // Times are relative to the receiver's clock.
        let expected = EntryParts {
            tenure: Tenure(9),
            filled_at: Millis(70_000 - 40),
            ..entry.parts()
        };
        assert_eq!(decoded.parts(Millis(70_000), Tenure(9)), expected);
        assert_ne!(expected.partition, Partition(u16::MAX));
        assert!(items(message.items, Bytes::from_static(b"short")).is_none());
        let response = super::came(found(1, Some(&entry), Millis(1_040))).unwrap();
        assert_eq!(response.parts(Millis(70_000), Tenure(9)), expected);
        assert!(super::came(found(1, None, Millis(0))).is_none());
    }

    #[test]
    fn a_transfer_preserves_every_phase_at_any_uptime_of_either_side() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..2_000 {
            let mut ms = || random.u32(..60_000) >> random.u32(..8);
            let sent = Entry::new(&EntryParts {
                partition: Partition(0),
                tenure: Tenure(5),
                generation: Generation(2),
                filled_at: Millis(ms().into()),
                fresh_ms: ms(),
                stale_ms: ms(),
                stale_if_error_ms: ms(),
                ..EntryParts::new(GroupId(3), b"Tom", b"630")
            });
            let sent_at = sent.filled_at().plus(ms().into());
            let message = came(found(1, Some(&sent), sent_at)).unwrap();
            for now in [0, ms().into(), gcache_core::cache::LIFETIME_MAX_MS].map(Millis) {
                let received = Entry::new(&message.parts(now, Tenure(9)));
                for later in [0, ms(), ms(), ms()].map(u64::from) {
                    let phase = sent.phase(sent_at.plus(later));
                    assert_eq!(
                        received.phase(now.plus(later)),
                        phase,
                        "{message:?} {now:?}"
                    );
                }
                assert_eq!(received.age_ms(now), sent.age_ms(sent_at).min(now.0));
            }
        }
    }

    #[test]
    fn an_invalid_key_causes_its_message_to_be_rejected() {
        for (bytes, is_accepted) in [(MAX_KEY_BYTES, true), (MAX_KEY_BYTES + 1, false)] {
            let record = HandOverItem {
                key_bytes: len_u32(bytes),
                ..HandOverItem::default()
            };
            let items = items(vec![record], vec![b'k'; bytes].into());
            assert_eq!(items.is_some(), is_accepted, "{bytes}");
        }
    }
}
