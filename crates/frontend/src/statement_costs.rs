//! Asks nodes what statements cost the database. A frontend's own measurement includes two round trips and gcache's
//! work, which together can exceed a cheap statement. A request that fails is lost, and later loads repeat it.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::nodes::Routing;
use super::payoff::{Payoff, Read};
use gcache_rpc::changes::usage::statement_cost;
use gcache_rpc::pipeline::Target;
use gcache_runtime::net::Caller;
use gcache_runtime::shutdown::Shutdown;
use gcache_runtime::task::{boxed, join_all};
use gcache_types::hash::KeyHash;
use gcache_types::ids::GroupId;

const MAX_PENDING: usize = 128;

/// The requests that have not been sent.
#[derive(Default)]
pub(super) struct CostRequests {
    /// By [`Read::statement`]: its group and name, and a result that was just loaded.
    pending: Mutex<HashMap<u64, (GroupId, String, KeyHash)>>,
    added: Notify,
}

impl CostRequests {
    /// Sends requests until shutdown, and gives the responses to `payoff`.
    pub(super) fn start(
        self: Arc<Self>,
        payoff: Arc<Mutex<Payoff>>,
        routing: watch::Receiver<Arc<Routing>>,
        caller: Caller,
        shutdown: &Shutdown,
    ) {
        shutdown.spawn_critical_loop("statement cost requests", async move {
            boxed(self.send(&payoff, routing, caller)).await;
        });
    }

    /// Asks the node that has loaded the result of `read`.
    pub(super) fn add(&self, group: GroupId, name: &str, read: &Read) {
        let mut pending = self.pending.lock();
        if pending.len() < MAX_PENDING {
            pending.insert(
                read.statement,
                (group, name.to_owned(), KeyHash(read.request)),
            );
            self.added.notify_one();
        }
    }

    async fn send(
        &self,
        payoff: &Mutex<Payoff>,
        routing: watch::Receiver<Arc<Routing>>,
        caller: Caller,
    ) {
        loop {
            self.added.notified().await;
            let pending = std::mem::take(&mut *self.pending.lock());
            let view = Arc::clone(&routing.borrow().view);
            let calls = pending.into_iter().filter_map(|(id, (group, name, hash))| {
                let target = Target::of(view.at(view.route(hash).owner?), &caller);
                Some(async move {
                    match statement_cost(&target, group, name).await {
                        Ok(Some(cost)) => payoff.lock().set_cost(id, cost),
                        Ok(None) => {}
                        Err(error) => tracing::debug!(%error, "failed to get a statement's cost"),
                    }
                })
            });
            join_all(calls).await;
        }
    }
}
