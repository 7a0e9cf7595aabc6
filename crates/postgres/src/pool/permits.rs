//! A resizable semaphore that limits the connections to one server.
//!
//! A connection holds its permit from before the login until the server has closed its end, because only then is the
//! server's connection slot free. The pool, by contrast, counts only usable connections.

use std::sync::Arc;

use tokio::sync::watch;

/// The connection permits for one server. Clones share state.
#[derive(Clone)]
pub struct Permits(Arc<watch::Sender<Usage>>);

#[derive(Clone, Copy)]
struct Usage {
    limit: usize,
    taken: usize,
}

impl Permits {
    pub fn new(limit: usize) -> Self {
        Self(Arc::new(watch::Sender::new(Usage { limit, taken: 0 })))
    }

    /// Sets the limit. If it is already exceeded, no permit is issued until enough are released.
    pub fn set_limit(&self, limit: usize) {
        self.0.send_modify(|usage| usage.limit = limit);
    }

    pub fn limit(&self) -> usize {
        self.0.borrow().limit
    }

    /// The number of permits in use.
    pub fn taken(&self) -> usize {
        self.0.borrow().taken
    }

    /// Waits for a permit. Cancel-safe.
    pub async fn take(&self) -> Permit {
        let mut usage = self.0.subscribe();
        loop {
            let has_taken = self.0.send_if_modified(|usage| {
                let is_free = usage.taken < usage.limit;
                usage.taken += usize::from(is_free);
                is_free
            });
            if has_taken {
                return Permit(Arc::clone(&self.0));
            }
            // Cannot fail: the sender lives as long as `self`.
            let _free = usage.wait_for(|usage| usage.taken < usage.limit).await;
        }
    }

    /// Waits until the permits in use are within the limit. Cancel-safe.
    pub(crate) async fn wait_within_limit(&self) {
        let mut usage = self.0.subscribe();
        let _within_limit = usage.wait_for(|usage| usage.taken <= usage.limit).await;
    }
}

/// A connection permit, released when dropped.
pub struct Permit(Arc<watch::Sender<Usage>>);

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.send_modify(|usage| usage.taken -= 1);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_permit_is_released_when_its_connection_closes_and_the_limit_can_shrink_meanwhile() {
        let permits = Permits::new(2);
        let mut held: Vec<Permit> = std::iter::from_fn(|| permits.take().now_or_never()).collect();
        assert_eq!((held.len(), permits.taken()), (2, 2));
        permits.set_limit(1);
        assert!(permits.wait_within_limit().now_or_never().is_none());
        held.pop();
        assert!(permits.wait_within_limit().now_or_never().is_some());
        assert!(permits.take().now_or_never().is_none());
        held.pop();
        assert!(permits.take().now_or_never().is_some());
    }
}
