//! The unfinished work of committed transactions, by stream position. Pure.
//!
//! Work is tagged with its *resume LSN*: the stream's position just before the commit. A slot that is confirmed only up
//! to that LSN redelivers the transaction, and a barrier waits for all work with a resume LSN below its position.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::changes::{Lsn, PartitionSet};
use crate::hash::{KeyHash, PARTITIONS};
use crate::ids::{GroupId, Partition};

/// Memory overhead per key or input: its slot in a queue that may be half empty, its allocation and its entries in
/// [`PendingWork`].
const ITEM_OVERHEAD: usize = 160;

/// The size of a key or an input, as counted toward the memory limit.
pub(super) fn cost(bytes: &[u8]) -> usize {
    bytes.len() + ITEM_OVERHEAD
}

/// A key to invalidate.
#[derive(Debug)]
pub(super) struct Key {
    pub(super) origin: Lsn,
    pub(super) group: GroupId,
    pub(super) partition: Partition,
    pub(super) bytes: Bytes,
}

/// An input of a mapping query.
#[derive(Debug)]
pub(super) struct Input {
    pub(super) origin: Lsn,
    pub(super) group: GroupId,
    pub(super) mapping: u16,
    pub(super) bytes: Bytes,
}

impl Key {
    pub(super) fn new(origin: Lsn, group: GroupId, bytes: Bytes) -> Self {
        Self {
            origin,
            group,
            partition: KeyHash::of(group, &bytes).partition(),
            bytes,
        }
    }
}

/// A multiset of resume LSNs.
#[derive(Clone, Debug, Default)]
struct Origins(BTreeMap<Lsn, usize>);

impl Origins {
    fn add(&mut self, origin: Lsn) {
        *self.0.entry(origin).or_default() += 1;
    }

    fn remove(&mut self, origin: Lsn) {
        let count = self.0.get_mut(&origin).expect("work is finished once");
        *count -= 1;
        if *count == 0 {
            self.0.remove(&origin);
        }
    }

    fn oldest(&self) -> Option<Lsn> {
        self.0.first_key_value().map(|(origin, _)| *origin)
    }

    fn has_before(&self, position: Lsn) -> bool {
        self.oldest().is_some_and(|origin| origin < position)
    }
}

#[derive(Debug, Default)]
struct GroupLedger {
    bytes: usize,
    inputs: Origins,
    resets: Origins,
}

/// Tracks the memory use and resume LSNs of committed work, across all stages, until the work is finished.
#[derive(Debug)]
pub(super) struct Ledger {
    bytes: usize,
    keys: Origins,
    /// The same keys, by partition.
    partitions: Vec<Origins>,
    groups: BTreeMap<GroupId, GroupLedger>,
}

impl Ledger {
    pub(super) fn new() -> Self {
        Self {
            bytes: 0,
            keys: Origins::default(),
            partitions: vec![Origins::default(); PARTITIONS],
            groups: BTreeMap::new(),
        }
    }

    fn group(&mut self, group: GroupId) -> &mut GroupLedger {
        self.groups.entry(group).or_default()
    }

    pub(super) fn add_key(&mut self, key: &Key) {
        self.bytes += cost(&key.bytes);
        self.group(key.group).bytes += cost(&key.bytes);
        self.keys.add(key.origin);
        self.partitions[usize::from(key.partition.0)].add(key.origin);
    }

    pub(super) fn finish_key(&mut self, key: &Key) {
        self.bytes -= cost(&key.bytes);
        self.group(key.group).bytes -= cost(&key.bytes);
        self.keys.remove(key.origin);
        self.partitions[usize::from(key.partition.0)].remove(key.origin);
    }

    pub(super) fn add_input(&mut self, input: &Input) {
        self.bytes += cost(&input.bytes);
        let group = self.group(input.group);
        group.bytes += cost(&input.bytes);
        group.inputs.add(input.origin);
    }

    pub(super) fn finish_input(&mut self, input: &Input) {
        self.bytes -= cost(&input.bytes);
        let group = self.group(input.group);
        group.bytes -= cost(&input.bytes);
        group.inputs.remove(input.origin);
    }

    pub(super) fn add_reset(&mut self, group: GroupId, origin: Lsn) {
        self.group(group).resets.add(origin);
    }

    pub(super) fn finish_reset(&mut self, group: GroupId, origin: Lsn) {
        self.group(group).resets.remove(origin);
    }

    /// Removes a group and its resets. The group must have no keys or inputs left.
    pub(super) fn remove_group(&mut self, group: GroupId) {
        self.groups.remove(&group);
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the size in bytes and the ID of the group whose work uses the most memory.
    pub(super) fn largest_group(&self) -> Option<(usize, GroupId)> {
        self.groups.iter().map(|(id, it)| (it.bytes, *id)).max()
    }

    /// The lowest resume LSN of any unfinished work.
    pub(super) fn oldest(&self) -> Option<Lsn> {
        let groups = self.groups.values();
        let others = groups.flat_map(|group| [group.inputs.oldest(), group.resets.oldest()]);
        others.chain([self.keys.oldest()]).flatten().min()
    }

    pub(super) fn has_keys_before(&self, position: Lsn) -> bool {
        self.keys.has_before(position)
    }

    pub(super) fn has_inputs_before(&self, group: GroupId, position: Lsn) -> bool {
        let group = self.groups.get(&group);
        group.is_some_and(|group| group.inputs.has_before(position))
    }

    pub(super) fn has_resets_before(&self, group: GroupId, position: Lsn) -> bool {
        let group = self.groups.get(&group);
        group.is_some_and(|group| group.resets.has_before(position))
    }

    /// The partitions that have keys from before `position`.
    pub(super) fn pending(&self, position: Lsn) -> PartitionSet {
        if !self.has_keys_before(position) {
            return PartitionSet::default();
        }
        let partitions = self.partitions.iter().zip(0..);
        let pending = partitions.filter(|(origins, _)| origins.has_before(position));
        pending.map(|(_, index)| Partition(index)).collect()
    }
}
