//! The in-memory transport between a frontend and the node of the same process.
//!
//! A local pipeline passes the usual messages to the node's usual session, without encoding them. Batched reads first
//! call the node's fast path for hits directly, which needs no message at all.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tonic::Status;

use super::outbox::OutboxStream;
use crate::changes::sync::SyncQuery;
use crate::changes::wire::FeedRequest;
use crate::proto::{Call, PipelineReply, PipelineRequest};
use crate::wire::{Reply, ResponseItem};
use gcache_core::cache::Entry;
use gcache_core::changes::After;
use gcache_core::changes::tags::SyncPoint;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{Epoch, GroupId};

/// A node, as the frontend of its process calls it. It is a trait because neither role may import the other.
pub trait LocalService: Send + Sync {
    /// Opens a pipeline for the cluster with this ID, and returns its responses. The session runs on the caller's
    /// runtime. Cancel-safe.
    ///
    /// # Errors
    /// The node would also refuse a pipeline over gRPC, or is shutting down.
    fn open<'a>(
        &'a self,
        cluster: &'a str,
        requests: OutboxStream<PipelineRequest>,
    ) -> BoxFuture<'a, Result<OutboxStream<PipelineReply>, Status>>;

    /// Passes the [tag](LocalRead::tag) and response of each ordinary hit to `on_hit`. The other reads have no effect,
    /// and must be sent on a pipeline.
    fn serve_hits(&self, reads: LocalReads<'_>, on_hit: &mut dyn FnMut(usize, ResponseItem));

    /// Returns a version or result of a statement group, if it is an ordinary hit that needs no barrier. Otherwise the
    /// read has no effect, and must be sent on a pipeline.
    fn serve_statement_hit(&self, read: StatementEntry<'_>) -> Option<ResponseItem>;

    /// Implements `Changes.Sync`. Cancel-safe.
    fn sync<'a>(&'a self, cluster: &'a str, query: SyncQuery) -> BoxFuture<'a, Option<SyncPoint>>;

    /// Implements `Changes.Feed`. Cancel-safe.
    fn feed<'a>(&'a self, request: &'a FeedRequest) -> BoxFuture<'a, Option<Bytes>>;
}

/// The read of a statement group's version or result.
#[derive(Clone, Copy)]
pub struct StatementEntry<'a> {
    /// The cluster ID of the caller's view.
    pub cluster: &'a str,
    /// The epoch of the caller's view.
    pub epoch: Epoch,
    /// The statement group to read from.
    pub group: GroupId,
    /// The entry's key within the group.
    pub key: &'a [u8],
    /// The read's `Gcache-After` requirement.
    pub after: Option<After>,
}

/// The node of this process.
#[derive(Clone)]
pub struct LocalNode {
    /// The advertised host and gRPC port, which identify the node in a view.
    pub address: (Arc<str>, u16),
    /// Serves calls without a network round trip.
    pub service: Arc<dyn LocalService>,
}

/// Reads that differ only in their keys.
#[derive(Clone, Copy)]
pub struct LocalReads<'a> {
    /// The ID of the cluster that `call` refers to.
    pub cluster: &'a str,
    /// The parameters that all reads share.
    pub call: &'a Call,
    /// The keys of all reads, concatenated.
    pub keys: &'a [u8],
    /// One element for each key.
    pub reads: &'a [LocalRead],
}

/// One of [`LocalReads`].
pub struct LocalRead {
    /// The caller's identifier for the read.
    pub tag: usize,
    /// The key's hash, which determines its partition.
    pub hash: KeyHash,
    /// The key's range in [`LocalReads::keys`].
    pub key: Range<usize>,
}

/// Converts a hit to a reply that shares the entry's value.
#[inline]
pub fn into_reply(hit: ResponseItem) -> Reply {
    struct Value(Entry);

    impl AsRef<[u8]> for Value {
        fn as_ref(&self) -> &[u8] {
            self.0.value()
        }
    }

    let share = |entry| Bytes::from_owner(Value(entry));
    Reply {
        answer: hit.answer,
        value: hit.value.map_or_else(Bytes::new, share),
    }
}
