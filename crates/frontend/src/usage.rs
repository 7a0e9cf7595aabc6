//! Sums the reports of driver hooks, and forwards those of a group to one node. A report that fails is lost.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use super::nodes::Routing;
use gcache_rpc::changes::usage;
use gcache_rpc::pipeline::Target;
use gcache_runtime::net::Caller;
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::task::{boxed, join_all};
use gcache_sql::usage::Usage;
use gcache_types::hash::KeyHash;
use gcache_types::ids::GroupId;

/// The pause after forwarding, in which further reports are summed.
const PAUSE: Duration = Duration::from_secs(2);

/// The owner of this key receives a group's reports.
const KEY: &[u8] = b"usage";

/// The reports that have not been forwarded.
#[derive(Default)]
pub(super) struct Reports {
    pending: Mutex<HashMap<GroupId, Usage>>,
    added: Notify,
}

impl Reports {
    /// Forwards reports until shutdown.
    pub(super) fn start(
        routing: watch::Receiver<Arc<Routing>>,
        caller: Caller,
        shutdown: &Shutdown,
    ) -> Arc<Self> {
        let reports = Arc::<Self>::default();
        let forwarded = Arc::clone(&reports);
        shutdown.spawn_critical_loop("usage forwarder", async move {
            boxed(forwarded.forward(routing, caller)).await;
        });
        reports
    }

    pub(super) fn add(&self, group: GroupId, usage: Usage) {
        self.pending.lock().entry(group).or_default().merge(usage);
        self.added.notify_one();
    }

    async fn forward(&self, routing: watch::Receiver<Arc<Routing>>, caller: Caller) {
        loop {
            self.added.notified().await;
            let pending = std::mem::take(&mut *self.pending.lock());
            let view = Arc::clone(&routing.borrow().view);
            let calls = pending.into_iter().filter_map(|(group, usage)| {
                let target =
                    Target::of(view.at(view.route(KeyHash::of(group, KEY)).owner?), &caller);
                Some(async move { usage::add(&target, group, usage).await })
            });
            for error in join_all(calls).await.into_iter().filter_map(Result::err) {
                tracing::debug!(%error, "failed to forward the usage of a statement group");
            }
            sleep(PAUSE).await;
        }
    }
}
