//! An insert-only map from group IDs, whose lookups write to no shared memory. Pure.

use std::iter::successors;
use std::sync::OnceLock;

use gcache_types::ids::GroupId;

/// Group IDs are consecutive, so chains stay short.
const BUCKETS: usize = 256;

type Link<T> = OnceLock<Box<Entry<T>>>;

/// A chained hash table. Entries are never removed, because that would require a lock on the hit path. The table
/// therefore has one entry for each group that the process has ever followed.
#[derive(Debug)]
pub(super) struct GroupTable<T>(Box<[Link<T>; BUCKETS]>);

#[derive(Debug)]
struct Entry<T> {
    group: GroupId,
    value: T,
    next: Link<T>,
}

impl<T> Default for GroupTable<T> {
    fn default() -> Self {
        Self(Box::new([const { OnceLock::new() }; BUCKETS]))
    }
}

impl<T: Default> GroupTable<T> {
    #[inline]
    pub(super) fn get(&self, group: GroupId) -> Option<&T> {
        let mut entry = self.bucket(group).get()?;
        while entry.group != group {
            entry = entry.next.get()?;
        }
        Some(&entry.value)
    }

    pub(super) fn get_or_default(&self, group: GroupId) -> &T {
        let mut link = self.bucket(group);
        loop {
            let entry = link.get_or_init(|| {
                Box::new(Entry {
                    group,
                    value: T::default(),
                    next: OnceLock::new(),
                })
            });
            if entry.group == group {
                return &entry.value;
            }
            link = &entry.next;
        }
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        let buckets = self.0.iter();
        let entries = buckets.flat_map(|first| successors(first.get(), |entry| entry.next.get()));
        entries.map(|entry| &entry.value)
    }

    #[inline]
    fn bucket(&self, group: GroupId) -> &Link<T> {
        &self.0[group.0 as usize % BUCKETS]
    }
}
