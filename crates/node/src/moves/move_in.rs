//! The receiving side of a partition move: stores entries under the new tenure, applies the sender's invalidations, and
//! queries the sender for missing keys.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::Moves;
use crate::state::throttle::TimerDelay;
use gcache_core::cache::{AckStatus, Receipt, StreamId};
use gcache_core::ownership::streams;
use gcache_core::topology::model::member::MAX_MEMBERS;
use gcache_rpc::proto::hand_over_message::What;
use gcache_rpc::proto::hand_over_reply::What as Reply;
use gcache_rpc::proto::{
    HandOverAsk, HandOverBatch, HandOverBegin, HandOverMessage, HandOverReply,
};
use gcache_rpc::transfer::{self, ReceivedEntry, ReceivedItem};
use gcache_types::hash::KeyHash;
use gcache_types::ids::{Generation, GroupId, Incarnation, NodeId, Partition, Tenure};

/// Maximum concurrent incoming streams. Each member can have a transfer, a just-finished transfer, a replication stream
/// and a replacement.
pub(super) const MAX_TRANSFERS: usize = 4 * MAX_MEMBERS;

/// Timeout for the sender's first message.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(1);

/// How long other members may take to apply a delete or expiry that this node forwards to them.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum replies queued for a slow sender.
const MAX_QUEUED_MESSAGES: usize = 256;

/// Maximum outstanding lookups per sender. Further misses go to the origin.
const MAX_PENDING_PEEKS: usize = 1_024;

/// A message with at least this many items is treated as part of a bulk scan.
const BULK: usize = 64;

/// Timeout for a lookup on the previous owner.
const PEEK_TIMEOUT: Duration = Duration::from_millis(10);

/// The link to the sender of a partition. Clones share it.
#[derive(Clone)]
pub(super) struct Link(Arc<Inner>);

struct Inner {
    tenure: Tenure,
    stream_id: StreamId,
    sender: mpsc::Sender<Result<HandOverReply, Status>>,
    next_id: AtomicU64,
    pending: Mutex<HashMap<u64, oneshot::Sender<Option<ReceivedEntry>>>>,
}

/// Unregisters a pending lookup when dropped.
struct PeekGuard<'a> {
    link: &'a Inner,
    id: u64,
}

impl Drop for PeekGuard<'_> {
    fn drop(&mut self) {
        self.link.pending.lock().remove(&self.id);
    }
}

impl Moves {
    /// Accepts an incoming transfer or replication stream, and returns its replies. Cancel-safe: once spawned, the
    /// receiving task runs independently.
    ///
    /// # Errors
    /// The first message times out, is not a `Begin`, is for another member or cluster, or names an unknown partition;
    /// or [`MAX_TRANSFERS`] streams are already open.
    pub(crate) async fn receive(
        &self,
        mut messages: Streaming<HandOverMessage>,
    ) -> Result<impl Stream<Item = Result<HandOverReply, Status>> + use<>, Status> {
        let first = timeout(BEGIN_TIMEOUT, messages.message()).await;
        let first = first.map_err(|_| {
            Status::deadline_exceeded("timed out waiting for the first message of the transfer")
        })??;
        let Some(What::Begin(begin)) = first.and_then(|message| message.what) else {
            return Err(Status::invalid_argument(
                "the first message of a transfer must list its partitions",
            ));
        };
        let permit = self.0.transfers.clone().try_acquire_owned();
        let permit = permit.map_err(|_| {
            Status::resource_exhausted(format!(
                "the limit of {MAX_TRANSFERS} incoming transfers is reached"
            ))
        })?;
        let (sender, replies) = mpsc::channel(MAX_QUEUED_MESSAGES);
        let stream_id = StreamId {
            start: Incarnation(begin.start),
            number: begin.line,
        };
        let partitions = self.prepare_import(&begin, stream_id)?;
        if begin.is_copying {
            let (moves, shutdown) = (self.clone(), self.0.context.shutdown.clone());
            self.0.context.shutdown.spawn(async move {
                tokio::select! {
                    ended = moves.receive_copies((NodeId(begin.from), stream_id), &sender, messages) => if let Err(reason) = ended {
                        tracing::debug!(from = begin.from, why = reason, "replication from owner ended");
                        let _closed = sender.try_send(Err(Status::aborted(reason)));
                    },
                    () = shutdown.begun() => {}
                }
                drop(permit);
            });
            return Ok(ReceiverStream::new(replies));
        }
        let link = Link(Arc::new(Inner {
            tenure: Tenure(begin.tenure),
            stream_id,
            sender,
            next_id: AtomicU64::new(0),
            pending: Mutex::default(),
        }));
        let mut links = self.0.links.write();
        for partition in &partitions {
            links.insert(*partition, link.clone());
        }
        self.set_has_links(&links);
        drop(links);
        let (moves, shutdown) = (self.clone(), self.0.context.shutdown.clone());
        self.0.context.shutdown.spawn(async move {
            let from = NodeId(begin.from);
            tokio::select! {
                result = moves.receive_transfer(from, &link, messages) => if let Err(reason) = result {
                    tracing::debug!(%from, why = reason, "incoming partition transfer ended");
                    let _closed = link.0.sender.try_send(Err(Status::aborted(reason)));
                },
                () = shutdown.begun() => {}
            }
            moves.remove_link(&link, &partitions);
            drop(permit);
        });
        Ok(ReceiverStream::new(replies))
    }

    /// Removes a link that has ended, and stops accepting its entries.
    fn remove_link(&self, link: &Link, partitions: &[Partition]) {
        let mut links = self.0.links.write();
        for partition in partitions {
            let is_same_link = |existing: &Link| Arc::ptr_eq(&existing.0, &link.0);
            if links.get(partition).is_some_and(is_same_link) {
                links.remove(partition);
            }
        }
        self.set_has_links(&links);
        drop(links);
        let (tenure, stream_id) = (link.0.tenure, link.0.stream_id);
        let should_stop = |partition, existing, stream| {
            (existing, stream) == (tenure, stream_id) && partitions.contains(&partition)
        };
        self.0.context.cache.expect_no_more(should_stop);
    }

    /// Validates a transfer's first message, and prepares the cache to import its partitions. Returns the partitions.
    fn prepare_import(
        &self,
        begin: &HandOverBegin,
        stream_id: StreamId,
    ) -> Result<Vec<Partition>, Status> {
        let context = &self.0.context;
        let view = context.view.clone();
        let me = context.me.get();
        let cluster = view.borrow().cluster().to_owned();
        if begin.cluster != cluster || begin.to != me.0 {
            return Err(Status::failed_precondition(format!(
                "wrong transfer target: this node is member {me} of cluster {cluster}"
            )));
        }
        let partitions: Option<Vec<Partition>> = begin
            .partitions
            .iter()
            .copied()
            .map(parse_partition)
            .collect();
        let partitions = partitions
            .ok_or_else(|| Status::invalid_argument("the transfer names an unknown partition"))?;
        // Checked against the latest view under the cache's lock, so this node cannot already have handled a delete as
        // the owner.
        let tenure = Tenure(begin.tenure);
        let may_expect = |partition| streams::may_expect(&view.borrow(), me, partition, tenure);
        let expected = partitions.iter().copied();
        context
            .cache
            .expect(expected, (tenure, stream_id), may_expect);
        Ok(partitions)
    }

    async fn receive_transfer(
        &self,
        from: NodeId,
        link: &Link,
        mut messages: Streaming<HandOverMessage>,
    ) -> Result<(), String> {
        let mut bulk_delay = None;
        while let Some(message) = messages.next().await {
            let message = message.map_err(|status| status.message().to_owned())?;
            match message.what {
                Some(What::Batch(batch)) => {
                    let items = batch.items.len();
                    self.apply_batch(from, link, batch).await?;
                    self.backoff(&mut bulk_delay, items).await;
                }
                Some(What::Found(found)) => {
                    let pending = link.0.pending.lock().remove(&found.id);
                    if let Some(pending) = pending {
                        let _timed_out = pending.send(transfer::came(found));
                    }
                }
                Some(What::Begin(_)) | None => {
                    return Err("unexpected message in the partition transfer".into());
                }
            }
        }
        Ok(())
    }

    /// Yields to lookups after a message with `items` items. `bulk_delay` holds the delay measurement during a bulk scan.
    pub(super) async fn backoff(&self, bulk_delay: &mut Option<Arc<TimerDelay>>, items: usize) {
        if items < BULK {
            *bulk_delay = None;
            return;
        }
        let measure = || self.0.throttle.measure(&self.0.context.runtimes);
        let backoff = bulk_delay.get_or_insert_with(measure).backoff();
        if !backoff.is_zero() {
            tokio::time::sleep(backoff).await;
        }
    }

    /// Applies a batch's items in order, then acknowledges its mark.
    async fn apply_batch(
        &self,
        from: NodeId,
        link: &Link,
        batch: HandOverBatch,
    ) -> Result<(), String> {
        let context = &self.0.context;
        let (mark, is_warm) = (batch.mark, batch.is_warm);
        let items = transfer::items(batch.items, batch.bytes);
        let items = items.ok_or("malformed batch in the partition transfer")?;
        let now = context.clock.now();
        let mut receipts: Vec<Receipt> = Vec::new();
        let (mut stored, mut discarded) = (0, 0);
        for item in items {
            match item {
                ReceivedItem::Void(invalidation) => {
                    context.fencing.fence_key(invalidation.hash);
                    receipts.extend(context.cache.apply_void(&invalidation, from, now));
                }
                ReceivedItem::Keep(..) => {
                    return Err("unexpected replicated entry in the partition transfer".into());
                }
                ReceivedItem::Entry(entry) => {
                    let (tenure, stream_id) = (link.0.tenure, link.0.stream_id);
                    let is_stored = {
                        let source = (stream_id, entry.usage().history);
                        context.cache.import(&entry.parts(now, tenure), source, now)
                    };
                    stored += u64::from(is_stored);
                    discarded += u64::from(!is_stored);
                }
            }
        }
        self.0.metrics.stored_entries.increment(stored);
        self.0.metrics.discarded_entries.increment(discarded);
        wait_for_receipts(receipts).await?;
        if mark > 0 {
            let done = HandOverReply {
                what: Some(Reply::Done(mark)),
            };
            let sent = link.0.sender.send(Ok(done)).await;
            sent.map_err(|_| "the sending member disconnected")?;
        }
        if is_warm {
            self.record_warmed(from, link.0.tenure);
        }
        Ok(())
    }

    /// Prepares a lookup on the previous owner, if one is allowed for this key and tenure.
    pub(crate) fn peek(&self, hash: KeyHash, tenure: Tenure) -> Option<Peek> {
        if !self.0.has_links.load(Ordering::Acquire) {
            return None;
        }
        let link = self.0.links.read().get(&hash.partition())?.clone();
        let may_peek = link.0.tenure == tenure && self.0.context.cache.is_expected(hash, tenure);
        let moves = self.clone();
        may_peek.then_some(Peek { moves, link })
    }
}

/// Waits until downstream members have applied the forwarded deletes. Only then may the sender acknowledge them.
/// Cancel-safe.
///
/// # Errors
/// A member has not applied a delete within [`FORWARD_TIMEOUT`], or its feed has ended.
pub(super) async fn wait_for_receipts(receipts: Vec<Receipt>) -> Result<(), String> {
    for mut receipt in receipts {
        match timeout(FORWARD_TIMEOUT, receipt.wait()).await {
            Ok(AckStatus::Applied) => {}
            Ok(_) | Err(_) => {
                return Err("the downstream member did not acknowledge an invalidation".into());
            }
        }
    }
    Ok(())
}

/// A lookup on the previous owner.
pub(crate) struct Peek {
    moves: Moves,
    link: Link,
}

impl Peek {
    /// Fetches the previous owner's entry. Returns `None` if there is none, or after [`PEEK_TIMEOUT`]. Cancel-safe: a
    /// late response is discarded.
    pub(crate) async fn fetch(
        self,
        group: GroupId,
        generation: Generation,
        key: Bytes,
    ) -> Option<ReceivedEntry> {
        let metrics = &self.moves.0.metrics;
        let link = &*self.link.0;
        let id = link.next_id.fetch_add(1, Ordering::Relaxed);
        let (sender, response) = oneshot::channel();
        {
            let mut pending = link.pending.lock();
            if pending.len() >= MAX_PENDING_PEEKS {
                metrics.late.increment(1);
                return None;
            }
            pending.insert(id, sender);
        }
        let _guard = PeekGuard { link, id };
        let request = HandOverAsk {
            id,
            group: group.0,
            generation: generation.0,
            key,
        };
        let message = HandOverReply {
            what: Some(Reply::Ask(request)),
        };
        if link.sender.try_send(Ok(message)).is_err() {
            metrics.late.increment(1);
            return None;
        }
        match timeout(PEEK_TIMEOUT, response).await {
            Ok(Ok(Some(entry))) => {
                metrics.found.increment(1);
                Some(entry)
            }
            Ok(Ok(None)) => {
                metrics.missing.increment(1);
                None
            }
            Ok(Err(_)) | Err(_) => {
                metrics.late.increment(1);
                None
            }
        }
    }
}

/// The partition with this number, if there is one.
fn parse_partition(number: u32) -> Option<Partition> {
    let number = u16::try_from(number).ok()?;
    (usize::from(number) < gcache_types::hash::PARTITIONS).then_some(Partition(number))
}
