//! Stops the reads of a statement group from waiting for barriers while the change stream lags.
//!
//! A page makes dozens of reads in a row, and each would wait for `changes.wait`. After one such timeout, reads that
//! need a barrier use the primary at once, and a task requests barriers in their place until these are prompt again.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::ReadPath;
use gcache_types::entry_key::EntryKind;
use gcache_types::ids::{GroupId, Partition};

/// The consecutive prompt barriers that end the lag. During a bulk write, the stream often catches up for a moment.
const PROMPT_BARRIERS: u32 = 3;

/// The pause before each of the task's barriers.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// The task also ends after this long without a read that needs a barrier.
const MAX_IDLE: Duration = Duration::from_secs(30);

/// The lagging groups, each with the time of its last read that needed a barrier.
#[derive(Default)]
pub(super) struct LaggingGroups(Mutex<HashMap<GroupId, Instant>>);

impl LaggingGroups {
    /// Whether a read that needs a barrier must not wait for it.
    pub(super) fn declines(&self, group: GroupId) -> bool {
        let mut groups = self.0.lock();
        groups
            .get_mut(&group)
            .map(|at| *at = Instant::now())
            .is_some()
    }

    fn is_idle(&self, group: GroupId) -> bool {
        self.0
            .lock()
            .get(&group)
            .is_none_or(|at| at.elapsed() >= MAX_IDLE)
    }
}

impl ReadPath {
    /// Records that no barrier covered `partition` within `changes.wait`.
    #[cold]
    pub(super) fn record_lag(&self, group: GroupId, kind: EntryKind, partition: Partition) {
        if kind == EntryKind::Row
            || self
                .shared
                .lagging
                .0
                .lock()
                .insert(group, Instant::now())
                .is_some()
        {
            return;
        }
        let path = self.clone();
        self.shared.loader.shutdown().spawn(async move {
            tokio::select! {
                () = path.await_prompt_barriers(group, partition) => {}
                () = path.shared.loader.shutdown().begun() => {}
            }
            path.shared.lagging.0.lock().remove(&group);
        });
    }

    async fn await_prompt_barriers(&self, group: GroupId, partition: Partition) {
        let (mut prompt, wait) = (0, self.shared.settings.barrier_wait);
        while prompt < PROMPT_BARRIERS && !self.shared.lagging.is_idle(group) {
            sleep(PROBE_INTERVAL).await;
            let request = self.context().changes.request_barrier();
            let is_prompt = self
                .is_covered_within(group, partition, request, wait)
                .await;
            prompt = if is_prompt { prompt + 1 } else { 0 };
        }
    }
}
