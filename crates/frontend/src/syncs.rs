//! Merges the concurrent syncs of a group into one request to the change reader.
//!
//! A sync may only use a request that starts after it has arrived. So one request is in flight, and the syncs that
//! arrive meanwhile share the next.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout_at};

use super::nodes::Routing;
use gcache_core::changes::Lsn;
use gcache_core::changes::tags::{Cursor, SyncPoint};
use gcache_rpc::changes::sync::{SyncClient, SyncQuery};
use gcache_rpc::pipeline::Target;
use gcache_runtime::net::Caller;
use gcache_runtime::task::spawn;
use gcache_types::ids::GroupId;

/// The most syncs of a group that wait for the next request.
const MAX_WAITING: usize = 16_384;

/// The most idle connections to the reader. Each group with a request in flight uses one.
const MAX_IDLE_CLIENTS: usize = 16;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

struct Waiter {
    cursor: Option<Cursor>,
    deadline: Instant,
    response: oneshot::Sender<Arc<SyncPoint>>,
}

/// The syncs of all groups at one frontend.
pub(super) struct Syncs {
    caller: Caller,
    /// A group has an entry while a task sends its requests.
    waiting: Mutex<HashMap<GroupId, Vec<Waiter>>>,
    idle: Mutex<Vec<SyncClient>>,
}

impl Syncs {
    pub(super) fn new(caller: Caller) -> Self {
        Self {
            caller,
            waiting: Mutex::default(),
            idle: Mutex::default(),
        }
    }

    /// Returns a point that includes every commit before this call, or `None` if there is none by the deadline.
    /// Cancel-safe.
    pub(super) async fn sync(
        self: &Arc<Self>,
        routing: &watch::Receiver<Arc<Routing>>,
        group: GroupId,
        cursor: Option<Cursor>,
        deadline: Instant,
    ) -> Option<Arc<SyncPoint>> {
        let (response, received) = oneshot::channel();
        {
            let mut waiting = self.waiting.lock();
            let waiters = waiting.entry(group).or_insert_with(|| {
                // It ends once no sync waits, and each request ends by a client's deadline.
                drop(spawn(Arc::clone(self).send_all(routing.clone(), group)));
                Vec::new()
            });
            (waiters.len() < MAX_WAITING).then_some(())?;
            waiters.push(Waiter {
                cursor,
                deadline,
                response,
            });
        }
        timeout_at(deadline, received).await.ok()?.ok()
    }

    async fn send_all(self: Arc<Self>, routing: watch::Receiver<Arc<Routing>>, group: GroupId) {
        while let Some(waiters) = self.take(group) {
            let query = merge(group, waiters.iter().map(|it| it.cursor));
            let (routing, deadline) = (
                Arc::clone(&routing.borrow()),
                waiters[waiters.len() - 1].deadline,
            );
            if let Ok(Some(point)) = timeout_at(deadline, self.request(&routing, query)).await {
                let point = Arc::new(point);
                for waiter in waiters {
                    drop(waiter.response.send(Arc::clone(&point)));
                }
            }
        }
    }

    /// Takes the waiting syncs, or ends the group's task if there are none.
    fn take(&self, group: GroupId) -> Option<Vec<Waiter>> {
        let mut waiting = self.waiting.lock();
        let waiters = waiting.remove(&group).filter(|it| !it.is_empty())?;
        waiting.insert(group, Vec::new());
        Some(waiters)
    }

    async fn request(&self, routing: &Routing, query: SyncQuery) -> Option<SyncPoint> {
        let view = &routing.view;
        let reader = view.changes().reader?.node;
        if let Some((member, node)) = routing.local()
            && view.at(member).id == reader
        {
            return node.sync(view.cluster(), query).await;
        }
        let member = routing.reachable_members().find(|it| it.id == reader)?;
        let target = Target::of(member, &self.caller);
        let mut client = self.idle.lock().pop().unwrap_or_default();
        let result = (client.sync(&target, view.cluster(), query, CONNECT_TIMEOUT)).await;
        let mut idle = self.idle.lock();
        if idle.len() < MAX_IDLE_CLIENTS {
            idle.push(client);
        }
        result.unwrap_or_else(|error| {
            tracing::debug!(%error, "failed to sync with the change reader");
            None
        })
    }
}

fn merge(group: GroupId, cursors: impl Iterator<Item = Option<Cursor>> + Clone) -> SyncQuery {
    let oldest = cursors.clone().flatten().map(|it| it.lsn).min();
    let digests = cursors.map(|it| Some(it?.admitted));
    SyncQuery {
        group,
        since: oldest.unwrap_or(Lsn(u64::MAX)),
        admitted: (digests.reduce(|all, next| all.filter(|_| all == next))).flatten(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_merged_request_serves_each_of_its_cursors() {
        let cursor = |admitted, lsn| {
            Some(Cursor {
                era: 1,
                admitted,
                lsn: Lsn(lsn),
            })
        };
        for (cursors, since, admitted) in [
            (vec![cursor(5, 20), cursor(5, 10)], 10, Some(5)),
            (vec![cursor(5, 20), cursor(6, 30), cursor(6, 40)], 20, None),
            (vec![cursor(5, 20), None], 20, None),
            (vec![None], u64::MAX, None),
        ] {
            let query = merge(GroupId(1), cursors.into_iter());
            assert_eq!((query.since, query.admitted), (Lsn(since), admitted));
        }
    }
}
