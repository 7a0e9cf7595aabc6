//! The unfinished work of committed transactions, by stream position. Pure.
//!
//! Work is tagged with its *resume LSN*: the stream's position just before the commit. A slot that is confirmed only up
//! to that LSN redelivers the transaction, and a barrier waits for all work with a resume LSN below its position.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::changes::{Lsn, PartitionSet};
use gcache_types::entry_key::{dependency_prefix, id_of};
use gcache_types::hash::{KeyHash, PARTITIONS};
use gcache_types::ids::{GroupId, Partition};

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
    pub(super) resume_lsn: Lsn,
    pub(super) group: GroupId,
    pub(super) partition: Partition,
    pub(super) bytes: Bytes,
}

/// An input of a mapping query. A statement group has no such queries: its input is the key prefix of a dependency,
/// which the driver resets by withdrawing it.
#[derive(Debug)]
pub(super) struct Input {
    pub(super) resume_lsn: Lsn,
    pub(super) group: GroupId,
    pub(super) mapping: u16,
    pub(super) bytes: Bytes,
}

impl Key {
    pub(super) fn new(resume_lsn: Lsn, group: GroupId, bytes: Bytes) -> Self {
        Self {
            resume_lsn,
            group,
            partition: KeyHash::of(group, &bytes).partition(),
            bytes,
        }
    }

    /// Whether it is a version key of a dependency with one of these prefixes.
    pub(super) fn is_version_of(&self, prefixes: &BTreeSet<Bytes>) -> bool {
        dependency_prefix(&self.bytes).is_some_and(|it| prefixes.contains(it))
    }
}

impl Input {
    /// The reset that replaces the version keys with this prefix.
    pub(super) fn dependency_reset(resume_lsn: Lsn, group: GroupId, prefix: Bytes) -> Self {
        Self {
            resume_lsn,
            group,
            mapping: 0,
            bytes: prefix,
        }
    }

    pub(super) fn is_dependency_reset(&self) -> bool {
        dependency_prefix(&self.bytes).is_some()
    }
}

/// An OID that identifies the table of each admitted dependency, by its ID.
pub type DependencyTables = BTreeMap<u64, u32>;

/// The cost of some version keys, by the prefix of their admitted dependency.
#[derive(Debug, Default)]
pub(super) struct DependencySizes {
    by_prefix: BTreeMap<Bytes, usize>,
    bytes: usize,
}

impl DependencySizes {
    pub(super) fn of<'a>(keys: impl Iterator<Item = &'a Key>) -> Self {
        let mut sizes = Self::default();
        keys.for_each(|key| sizes.add(key));
        sizes
    }

    /// Ignores any other kind of key.
    pub(super) fn add(&mut self, key: &Key) {
        let Some(prefix) = dependency_prefix(&key.bytes) else {
            return;
        };
        let bytes = cost(&key.bytes);
        self.bytes += bytes;
        if let Some(size) = self.by_prefix.get_mut(prefix) {
            *size += bytes;
        } else {
            self.by_prefix.insert(Bytes::copy_from_slice(prefix), bytes);
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The dependencies of the largest tables, which together have at least half of the bytes. A dependency that `tables`
    /// lacks counts as a table of its own.
    pub(super) fn largest(self, tables: Option<&DependencyTables>) -> BTreeSet<Bytes> {
        let mut by_table = BTreeMap::<_, (usize, Vec<Bytes>)>::new();
        for (prefix, size) in self.by_prefix {
            let table = id_of(&prefix).and_then(|id| tables?.get(&id));
            let (total, prefixes) = by_table
                .entry(table.ok_or_else(|| prefix.clone()))
                .or_default();
            *total += size;
            prefixes.push(prefix);
        }
        let (mut sizes, mut taken) = (Vec::from_iter(by_table.into_values()), 0);
        sizes.sort_unstable();
        let largest = sizes.into_iter().rev().take_while(|(size, _)| {
            let is_needed = 2 * taken < self.bytes;
            taken += size;
            is_needed
        });
        largest.flat_map(|(_, prefixes)| prefixes).collect()
    }
}

/// A multiset of resume LSNs.
#[derive(Clone, Debug, Default)]
struct LsnMultiset(BTreeMap<Lsn, usize>);

impl LsnMultiset {
    fn add(&mut self, resume_lsn: Lsn) {
        *self.0.entry(resume_lsn).or_default() += 1;
    }

    fn remove(&mut self, resume_lsn: Lsn) {
        let count = self.0.get_mut(&resume_lsn).expect("work is finished once");
        *count -= 1;
        if *count == 0 {
            self.0.remove(&resume_lsn);
        }
    }

    fn oldest(&self) -> Option<Lsn> {
        self.0.first_key_value().map(|(resume_lsn, _)| *resume_lsn)
    }

    fn has_before(&self, position: Lsn) -> bool {
        self.oldest()
            .is_some_and(|resume_lsn| resume_lsn < position)
    }
}

#[derive(Debug, Default)]
struct GroupWork {
    bytes: usize,
    inputs: LsnMultiset,
    resets: LsnMultiset,
}

impl GroupWork {
    /// The reset of a dependency blocks barriers like that of a group, because it can replace keys at any time.
    fn lsns_for(&mut self, input: &Input) -> &mut LsnMultiset {
        if input.is_dependency_reset() {
            &mut self.resets
        } else {
            &mut self.inputs
        }
    }
}

/// Tracks the memory use and resume LSNs of committed work, across all stages, until the work is finished.
#[derive(Debug)]
pub(super) struct PendingWork {
    bytes: usize,
    keys: LsnMultiset,
    /// The same keys, by partition.
    partitions: Vec<LsnMultiset>,
    groups: BTreeMap<GroupId, GroupWork>,
}

impl PendingWork {
    pub(super) fn new() -> Self {
        Self {
            bytes: 0,
            keys: LsnMultiset::default(),
            partitions: vec![LsnMultiset::default(); PARTITIONS],
            groups: BTreeMap::new(),
        }
    }

    fn group(&mut self, group: GroupId) -> &mut GroupWork {
        self.groups.entry(group).or_default()
    }

    pub(super) fn add_key(&mut self, key: &Key) {
        self.bytes += cost(&key.bytes);
        self.group(key.group).bytes += cost(&key.bytes);
        self.keys.add(key.resume_lsn);
        self.partitions[usize::from(key.partition.0)].add(key.resume_lsn);
    }

    pub(super) fn finish_key(&mut self, key: &Key) {
        self.bytes -= cost(&key.bytes);
        self.group(key.group).bytes -= cost(&key.bytes);
        self.keys.remove(key.resume_lsn);
        self.partitions[usize::from(key.partition.0)].remove(key.resume_lsn);
    }

    pub(super) fn add_input(&mut self, input: &Input) {
        self.bytes += cost(&input.bytes);
        let group = self.group(input.group);
        group.bytes += cost(&input.bytes);
        group.lsns_for(input).add(input.resume_lsn);
    }

    pub(super) fn finish_input(&mut self, input: &Input) {
        self.bytes -= cost(&input.bytes);
        let group = self.group(input.group);
        group.bytes -= cost(&input.bytes);
        group.lsns_for(input).remove(input.resume_lsn);
    }

    pub(super) fn add_reset(&mut self, group: GroupId, resume_lsn: Lsn) {
        self.group(group).resets.add(resume_lsn);
    }

    pub(super) fn finish_reset(&mut self, group: GroupId, resume_lsn: Lsn) {
        self.group(group).resets.remove(resume_lsn);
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
        self.groups
            .iter()
            .map(|(id, group)| (group.bytes, *id))
            .max()
    }

    /// The lowest resume LSN of any unfinished work.
    pub(super) fn oldest(&self) -> Option<Lsn> {
        let groups = self.groups.values();
        let inputs_and_resets =
            groups.flat_map(|group| [group.inputs.oldest(), group.resets.oldest()]);
        inputs_and_resets
            .chain([self.keys.oldest()])
            .flatten()
            .min()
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
        let pending = partitions.filter(|(lsns, _)| lsns.has_before(position));
        pending.map(|(_, index)| Partition(index)).collect()
    }
}
