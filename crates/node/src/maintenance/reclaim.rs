//! Reclaims the memory of groups that were reset.
//!
//! One cache scan runs at a time and covers all resets since the previous scan began, because concurrent scans would
//! contend for the same shard locks. Invalidated entries are never served in the meantime.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::task::spawn_blocking;
use gcache_types::ids::{Generation, GroupId};

/// The groups to reclaim, each with the oldest generation to keep.
type Resets = BTreeMap<GroupId, Generation>;

/// Queues and runs reclamation scans. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct Reclaimer(Arc<ReclaimQueue>);

#[derive(Default)]
struct ReclaimQueue {
    due: Mutex<Resets>,
    is_due: Notify,
}

impl Reclaimer {
    /// Schedules the removal of `group`'s entries older than `generation`.
    pub(crate) fn add(&self, group: GroupId, generation: Generation) {
        self.0.due.lock().insert(group, generation);
        self.0.is_due.notify_one();
    }

    /// Runs `scan` for the pending resets until shutdown. It can take seconds, so it runs on a blocking thread.
    pub(crate) async fn run(self, scan: impl Fn(&Resets) + Send + Sync + 'static, stop: Shutdown) {
        let scan = Arc::new(scan);
        loop {
            tokio::select! {
                () = self.0.is_due.notified() => {}
                () = stop.begun() => return,
            }
            let due = std::mem::take(&mut *self.0.due.lock());
            let scan = Arc::clone(&scan);
            // A panic only leaves memory unreclaimed. Shutdown does not wait for the scan.
            tokio::select! {
                _result = spawn_blocking(move || scan(&due)) => {}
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
    async fn concurrent_resets_share_one_pass_after_the_current_one() {
        let (reclaimer, stop) = (Reclaimer::default(), Shutdown::new());
        let (scan_sender, mut scans) = tokio::sync::mpsc::unbounded_channel();
        let (resume, resumed) = mpsc::channel::<()>();
        let resumed = Mutex::new(resumed);
        let scan = move |due: &Resets| {
            scan_sender.send(due.clone()).unwrap();
            resumed.lock().recv().unwrap();
        };
        stop.spawn(reclaimer.clone().run(scan, stop.clone()));
        reclaimer.add(GroupId(1), Generation(2));
        assert_eq!(
            scans.recv().await,
            Some([(GroupId(1), Generation(2))].into())
        );
        for group in 1..=200 {
            reclaimer.add(GroupId(group), Generation(3));
        }
        resume.send(()).unwrap();
        let second = scans.recv().await.expect("a second scan runs");
        assert_eq!(second.len(), 200);
        assert_eq!(second[&GroupId(1)], Generation(3));
        resume.send(()).unwrap();
        stop.begin();
        assert!(stop.finish(std::time::Duration::from_secs(5)).await);
        assert!(scans.recv().await.is_none(), "no resets remain");
    }
}
