//! How many connections there are to one server, and how many there may be.
//!
//! A connection counts from before its log-in until the server has closed its end, too: only then the server has room
//! for another one of ours. The pool counts those that can be used; here all are counted that the server knows.

use std::sync::Arc;

use tokio::sync::watch;

/// The places for connections to one server. Clones are the same.
#[derive(Clone)]
pub(in crate::origin::postgres) struct Places(Arc<watch::Sender<Known>>);

#[derive(Clone, Copy)]
struct Known {
    most: usize,
    taken: usize,
}

impl Places {
    /// Places for `most` connections.
    pub(in crate::origin::postgres) fn new(most: usize) -> Self {
        Self(Arc::new(watch::Sender::new(Known { most, taken: 0 })))
    }

    /// Allows `most` connections from now on. If there are more, none is opened until enough are closed.
    pub(in crate::origin::postgres) fn allow(&self, most: usize) {
        self.0.send_modify(|known| known.most = most);
    }

    /// Returns how many there may be.
    pub(in crate::origin::postgres) fn most(&self) -> usize {
        self.0.borrow().most
    }

    /// Returns how many there are.
    pub(in crate::origin::postgres) fn taken(&self) -> usize {
        self.0.borrow().taken
    }

    /// Waits for a place. Cancel-safe.
    pub(in crate::origin::postgres) async fn take(&self) -> Place {
        let mut known = self.0.subscribe();
        loop {
            let has_taken = self.0.send_if_modified(|known| {
                let is_free = known.taken < known.most;
                known.taken += usize::from(is_free);
                is_free
            });
            if has_taken {
                return Place(Arc::clone(&self.0));
            }
            // The sender is ours, so that it is there.
            let _free = known.wait_for(|known| known.taken < known.most).await;
        }
    }

    /// Waits until there are no more than there may be. Cancel-safe.
    pub(in crate::origin::postgres) async fn are_kept(&self) {
        let mut known = self.0.subscribe();
        let _kept = known.wait_for(|known| known.taken <= known.most).await;
    }
}

/// A place, which is free again when this is dropped.
pub(in crate::origin::postgres) struct Place(Arc<watch::Sender<Known>>);

impl Drop for Place {
    fn drop(&mut self) {
        self.0.send_modify(|known| known.taken -= 1);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_place_is_free_again_when_its_connection_is_closed_and_fewer_may_be_allowed_meanwhile() {
        let places = Places::new(2);
        let mut held: Vec<Place> = std::iter::from_fn(|| places.take().now_or_never()).collect();
        assert_eq!((held.len(), places.taken()), (2, 2));
        places.allow(1);
        assert!(places.are_kept().now_or_never().is_none());
        held.pop();
        assert!(places.are_kept().now_or_never().is_some());
        assert!(places.take().now_or_never().is_none());
        held.pop();
        assert!(places.take().now_or_never().is_some());
    }
}
