//! Shares a value that rarely changes between threads, without a lock.

use std::hash::{BuildHasher, Hash};
use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use foldhash::fast::RandomState;

/// A value that is replaced by a changed copy. No reader or writer waits for another.
#[derive(Debug, Default)]
pub(super) struct Snapshot<T>(ArcSwap<T>);

impl<T: Clone> Snapshot<T> {
    /// The current value, which reflects every update that has returned on any thread.
    pub(super) fn load(&self) -> Guard<Arc<T>> {
        self.0.load()
    }

    /// Applies `change` atomically. It runs again if another update completes first.
    pub(super) fn update<R>(&self, mut change: impl FnMut(&mut T) -> R) -> R {
        let mut result = None;
        self.0.rcu(|current| {
            let mut value = T::clone(current);
            result = Some(change(&mut value));
            value
        });
        result.expect("the change has run")
    }
}

/// A collection that is split by hash into `N` snapshots, so that an update copies only one of them.
pub(super) struct Buckets<T, const N: usize> {
    buckets: Vec<Snapshot<T>>,
    hasher: RandomState,
}

impl<T: Default, const N: usize> Default for Buckets<T, N> {
    fn default() -> Self {
        Self {
            buckets: (0..N).map(|_| Snapshot::default()).collect(),
            hasher: RandomState::default(),
        }
    }
}

impl<T, const N: usize> Buckets<T, N> {
    /// The hash of a key, and its bucket.
    pub(super) fn locate(&self, key: impl Hash) -> (u64, &Snapshot<T>) {
        let hash = self.hasher.hash_one(key);
        (hash, &self.buckets[hash as usize % N])
    }

    /// Every bucket.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Snapshot<T>> {
        self.buckets.iter()
    }
}
