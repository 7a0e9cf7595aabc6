//! Reclaims the memory of groups that were reset.
//!
//! One cache scan runs at a time and covers all resets since the previous scan began, because concurrent scans would
//! contend for the same shard locks. Invalidated entries are never served in the meantime.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::ids::{Generation, GroupId};
use crate::shutdown::Shutdown;

/// The groups to reclaim, each with the oldest generation to keep.
type Resets = BTreeMap<GroupId, Generation>;

/// Queues and runs reclamation scans. Clones share their state.
#[derive(Clone, Default)]
pub(in crate::node) struct Reclaimer(Arc<Shared>);

#[derive(Default)]
struct Shared {
    due: Mutex<Resets>,
    is_due: Notify,
}

impl Reclaimer {
    /// Schedules the removal of `group`'s entries older than `generation`.
    pub(in crate::node) fn add(&self, group: GroupId, generation: Generation) {
        self.0.due.lock().insert(group, generation);
        self.0.is_due.notify_one();
    }

    /// Runs `walk` for the pending resets until shutdown. It can take seconds, so it runs on a blocking thread.
    pub(in crate::node) async fn run(
        self,
        walk: impl Fn(&Resets) + Send + Sync + 'static,
        stop: Shutdown,
    ) {
        let walk = Arc::new(walk);
        loop {
            tokio::select! {
                () = self.0.is_due.notified() => {}
                () = stop.begun() => return,
            }
            let due = std::mem::take(&mut *self.0.due.lock());
            let walk = Arc::clone(&walk);
            // A panic only leaves memory unreclaimed. Shutdown does not wait for the scan.
            tokio::select! {
                _ended = tokio::task::spawn_blocking(move || walk(&due)) => {}
                () = stop.begun() => return,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn many_resets_at_once_are_one_walk_after_the_one_under_way() {
        let (reclaimer, stop) = (Reclaimer::default(), Shutdown::new());
        let (began, mut begins) = tokio::sync::mpsc::unbounded_channel();
        let (go_on, may_go_on) = mpsc::channel::<()>();
        let may_go_on = Mutex::new(may_go_on);
        let walk = move |due: &Resets| {
            began.send(due.clone()).unwrap();
            may_go_on.lock().recv().unwrap();
        };
        stop.spawn(reclaimer.clone().run(walk, stop.clone()));
        reclaimer.add(GroupId(1), Generation(2));
        assert_eq!(
            begins.recv().await,
            Some([(GroupId(1), Generation(2))].into())
        );
        for group in 1..=200 {
            reclaimer.add(GroupId(group), Generation(3));
        }
        go_on.send(()).unwrap();
        let second = begins.recv().await.expect("there is more to do");
        assert_eq!(second.len(), 200);
        assert_eq!(second[&GroupId(1)], Generation(3));
        go_on.send(()).unwrap();
        stop.begin();
        assert!(stop.finish(std::time::Duration::from_secs(5)).await);
        assert!(begins.recv().await.is_none(), "nothing is left to walk for");
    }
}
