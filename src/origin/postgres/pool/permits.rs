//! A resizable semaphore that limits the connections to one server.
//!
//! A connection holds its permit from before the login until the server has closed its end, because only then is the
//! server's connection slot free. The pool, by contrast, counts only usable connections.

use std::sync::Arc;

use tokio::sync::watch;

/// The connection permits for one server. Clones share state.
#[derive(Clone)]
pub(in crate::origin::postgres) struct Places(Arc<watch::Sender<Known>>);

#[derive(Clone, Copy)]
struct Known {
    most: usize,
    taken: usize,
}

impl Places {
    pub(in crate::origin::postgres) fn new(most: usize) -> Self {
        Self(Arc::new(watch::Sender::new(Known { most, taken: 0 })))
    }

    /// Sets the limit. If it is already exceeded, no permit is issued until enough are released.
    pub(in crate::origin::postgres) fn allow(&self, most: usize) {
        self.0.send_modify(|known| known.most = most);
    }

    pub(in crate::origin::postgres) fn most(&self) -> usize {
        self.0.borrow().most
    }

    /// The number of permits in use.
    pub(in crate::origin::postgres) fn taken(&self) -> usize {
        self.0.borrow().taken
    }

    /// Waits for a permit. Cancel-safe.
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
            // Cannot fail: the sender lives as long as `self`.
            let _free = known.wait_for(|known| known.taken < known.most).await;
        }
    }

    /// Waits until the permits in use are within the limit. Cancel-safe.
    pub(in crate::origin::postgres) async fn are_kept(&self) {
        let mut known = self.0.subscribe();
        let _kept = known.wait_for(|known| known.taken <= known.most).await;
    }
}

/// A connection permit, released when dropped.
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
