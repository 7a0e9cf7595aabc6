//! Shares a value that rarely changes between threads, without a lock.

use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};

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
