//! Merges the concurrent syncs of a group into one request to the change reader.
//!
//! A sync may only use a request that starts after it has arrived. So one request is in flight, and the syncs that
//! arrive meanwhile share the next. Proxies that wait at the same cursor of the feed share any request.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, WeakShared};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout, timeout_at};

use super::nodes::Routing;
use gcache_core::changes::Lsn;
use gcache_core::changes::tags::{Cursor, SyncPoint};
use gcache_rpc::changes::sync::{SyncClient, SyncQuery};
use gcache_rpc::changes::wire::FeedRequest;
use gcache_rpc::pipeline::Target;
use gcache_rpc::pipeline::local::LocalService;
use gcache_runtime::net::Caller;
use gcache_runtime::task::spawn;
use gcache_types::ids::GroupId;

/// The most syncs of a group that wait for the next request.
const MAX_WAITING: usize = 16_384;

/// The most idle connections to the reader. Each group with a request in flight uses one.
const MAX_IDLE_CLIENTS: usize = 16;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the reader holds a request for the feed without news, and the limit of the whole request.
const FEED_WAIT_MS: u32 = 500;
const FEED_TIMEOUT: Duration = Duration::from_secs(2);

/// The most requests for the feed in flight. Each has a connection to the reader.
const MAX_FEEDS: usize = 64;

type Feed = WeakShared<BoxFuture<'static, Option<Bytes>>>;

/// Where the reader runs.
enum Reader<'a> {
    Local(&'a dyn LocalService),
    Remote(Target),
}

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
    /// By group and cursor.
    feeds: Mutex<HashMap<(GroupId, String), Feed>>,
    idle: Mutex<Vec<SyncClient>>,
}

impl Syncs {
    pub(super) fn new(caller: Caller) -> Self {
        Self {
            caller,
            waiting: Mutex::default(),
            feeds: Mutex::default(),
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
        let cluster = routing.view.cluster();
        let target = match self.reader(routing)? {
            Reader::Local(node) => return node.sync(cluster, query).await,
            Reader::Remote(target) => target,
        };
        let mut client = self.idle.lock().pop().unwrap_or_default();
        let result = client.sync(&target, cluster, query, CONNECT_TIMEOUT).await;
        self.finish(client, result)
    }

    /// Returns the reader's next update after `cursor`, or `None` if there is no reader. Cancel-safe.
    pub(super) async fn feed(
        self: &Arc<Self>,
        routing: &watch::Receiver<Arc<Routing>>,
        group: GroupId,
        cursor: &[u8],
    ) -> Option<Bytes> {
        let key = (group, String::from_utf8_lossy(cursor).into_owned());
        let request = {
            let mut feeds = self.feeds.lock();
            feeds.retain(|_, it| it.upgrade().is_some_and(|it| it.peek().is_none()));
            match feeds.get(&key).and_then(WeakShared::upgrade) {
                Some(request) => request,
                None if feeds.len() == MAX_FEEDS => return None,
                None => {
                    let (syncs, routing) = (Arc::clone(self), Arc::clone(&routing.borrow()));
                    let request = syncs.request_feed(routing, key.clone()).boxed().shared();
                    feeds.insert(key, request.downgrade()?);
                    request
                }
            }
        };
        request.await
    }

    async fn request_feed(
        self: Arc<Self>,
        routing: Arc<Routing>,
        (group, cursor): (GroupId, String),
    ) -> Option<Bytes> {
        let request = FeedRequest {
            cluster: routing.view.cluster().to_owned(),
            group: group.0,
            cursor,
            wait_ms: FEED_WAIT_MS,
        };
        let target = match self.reader(&routing)? {
            Reader::Local(node) => return node.feed(&request).await,
            Reader::Remote(target) => target,
        };
        let mut client = self.idle.lock().pop().unwrap_or_default();
        let call = client.feed(&target, request, CONNECT_TIMEOUT);
        let result = timeout(FEED_TIMEOUT, call).await.ok()?;
        self.finish(client, result)
    }

    fn reader<'a>(&self, routing: &'a Routing) -> Option<Reader<'a>> {
        let reader = routing.view.changes().reader?.node;
        if let Some((member, node)) = routing.local()
            && routing.view.at(member).id == reader
        {
            return Some(Reader::Local(node));
        }
        let member = routing.reachable_members().find(|it| it.id == reader)?;
        Some(Reader::Remote(Target::of(member, &self.caller)))
    }

    fn finish<T>(&self, client: SyncClient, result: Result<Option<T>, String>) -> Option<T> {
        let mut idle = self.idle.lock();
        if idle.len() < MAX_IDLE_CLIENTS {
            idle.push(client);
        }
        result.unwrap_or_else(|error| {
            tracing::debug!(%error, "failed to reach the change reader");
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
