//! Serves the proxies' feed, on the node that is the reader.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use super::ReadPath;
use gcache_core::changes::feed::{Origin, Update};
use gcache_rpc::changes::wire::FeedRequest;
use gcache_types::ids::{GroupId, as_millis};

impl ReadPath {
    /// Returns an encoded update, once there is news or the request's wait is over. `None` unless this node is the
    /// reader of the group. Cancel-safe.
    pub(crate) async fn feed(&self, request: &FeedRequest) -> Option<Bytes> {
        let mut changes = self.context().changes.watch_feed();
        let mut update = self.update(request)?;
        if update.cursor == request.cursor {
            let wait = Duration::from_millis(request.wait_ms.into());
            let _is_quiet = timeout(wait, changes.changed()).await;
            update = self.update(request)?;
        }
        Some(update.to_bytes().into())
    }

    fn update(&self, request: &FeedRequest) -> Option<Update> {
        let (view, id, changes) = (self.view(), GroupId(request.group), &self.context().changes);
        let (group, started) = (view.cache_group(id)?, view.following(id)?.started?);
        let (tags, log) = (changes.tags(), changes.feed().borrow());
        let is_reader = [tags.term, log.term] == [view.changes().term; 2];
        let server =
            (log.origin.as_ref()).filter(|_| is_reader && view.cluster() == request.cluster)?;
        let comparison = group.derivation.as_ref()?.comparison.as_ref()?;
        let origin = || {
            let names = comparison.digests.keys();
            Origin {
                ttl_ms: as_millis(group.definition.ttl),
                settings: names.filter(|it| it.contains('.')).cloned().collect(),
                ..server.clone()
            }
        };
        let era = tags.era(id, started.id, group.generation.0);
        Some(log.update(era, &request.cursor, origin))
    }
}
