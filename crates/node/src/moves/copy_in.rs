//! The standby's side of replication: stores the owner's entries, stamped with the epoch in which this node became
//! their standby, and applies the owner's invalidations.

use std::collections::HashMap;

use futures_util::StreamExt;
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

use super::Moves;
use super::move_in::wait_for_receipts;
use gcache_core::cache::{Receipt, StreamId};
use gcache_core::ownership::streams::may_keep_copies;
use gcache_rpc::proto::hand_over_message::What;
use gcache_rpc::proto::hand_over_reply::What as Reply;
use gcache_rpc::proto::{HandOverBatch, HandOverMessage, HandOverMissing, HandOverReply};
use gcache_rpc::transfer::{self, ReceivedItem};
use gcache_types::hash::KeyHash;
use gcache_types::ids::{NodeId, Partition, Tenure};

/// The state of one stream from an owner.
struct ReplicaStream {
    from: NodeId,
    stream_id: StreamId,
    /// The stamps of copies, by partition.
    stamps: HashMap<Partition, Tenure>,
}

/// The channel for replies to an owner.
pub(super) type ReplySender = mpsc::Sender<Result<HandOverReply, Status>>;

impl Moves {
    /// Applies one owner's replication stream until it ends.
    pub(super) async fn receive_copies(
        &self,
        (from, stream_id): (NodeId, StreamId),
        reply_sender: &ReplySender,
        mut messages: Streaming<HandOverMessage>,
    ) -> Result<(), String> {
        let mut replica = ReplicaStream {
            from,
            stream_id,
            stamps: HashMap::new(),
        };
        let mut bulk_delay = None;
        let outcome = loop {
            let Some(message) = messages.next().await else {
                break Ok(());
            };
            let result = match message.map(|message| message.what) {
                Ok(Some(What::Batch(batch))) => {
                    let items = batch.items.len();
                    let result = self
                        .apply_copy_batch(&mut replica, reply_sender, batch)
                        .await;
                    self.backoff(&mut bulk_delay, items).await;
                    result
                }
                Ok(_) => Err("unexpected message in the replication stream".into()),
                Err(status) => Err(status.message().to_owned()),
            };
            if result.is_err() {
                break result;
            }
        };
        // Received copies stay valid, because the owner acknowledges a delete only after this node has applied it.
        let should_stop = |partition, stamp, stream| {
            stream == stream_id && replica.stamps.get(&partition) == Some(&stamp)
        };
        self.0.context.cache.expect_no_more_copies(should_stop);
        outcome
    }

    async fn apply_copy_batch(
        &self,
        replica: &mut ReplicaStream,
        reply_sender: &ReplySender,
        batch: HandOverBatch,
    ) -> Result<(), String> {
        let context = &self.0.context;
        let now = context.clock.now();
        let items = transfer::items(batch.items, batch.bytes);
        let items = items.ok_or("malformed batch in the replication stream")?;
        let mut receipts: Vec<Receipt> = Vec::new();
        let (mut stored, mut discarded) = (0, 0);
        for item in items {
            match item {
                ReceivedItem::Void(invalidation) => receipts.extend(
                    context
                        .cache
                        .apply_copied_void(&invalidation, replica.from, now),
                ),
                ReceivedItem::Keep(partitions, stamp) => {
                    self.expect_copies(replica, &partitions, stamp)
                }
                ReceivedItem::Entry(entry) => {
                    let stamp = replica.stamps.get(&entry.partition()).copied();
                    let is_stored = stamp.is_some_and(|stamp| {
                        let copy = entry.parts(now, stamp);
                        let source = (replica.stream_id, entry.usage());
                        context.cache.import_copy(&copy, source, now)
                    });
                    stored += u64::from(is_stored);
                    discarded += u64::from(!is_stored);
                }
            }
        }
        self.0.metrics.copies_stored.increment(stored);
        self.0.metrics.copies_discarded.increment(discarded);
        wait_for_receipts(receipts).await?;
        if batch.mark > 0 {
            send_reply(reply_sender, Reply::Done(batch.mark)).await?;
        }
        let used: Vec<KeyHash> = batch.used.into_iter().map(KeyHash).collect();
        let missing = context.cache.used(&used);
        if !missing.is_empty() {
            // The reply has at most as many keys as one message.
            let hashes = missing.iter().map(|hash| hash.0).collect();
            send_reply(reply_sender, Reply::Missing(HandOverMissing { hashes })).await?;
        }
        Ok(())
    }

    /// Prepares the cache to accept copies of these partitions with `stamp`.
    fn expect_copies(&self, replica: &mut ReplicaStream, partitions: &[Partition], stamp: Tenure) {
        replica
            .stamps
            .extend(partitions.iter().map(|partition| (*partition, stamp)));
        let context = &self.0.context;
        let me: NodeId = context.me.get();
        let may_expect = |partition| may_keep_copies(&context.view.borrow(), me, partition, stamp);
        let partitions = partitions.iter().copied();
        let expected = (stamp, replica.stream_id);
        context
            .cache
            .expect_copies(partitions, expected, may_expect);
    }
}

async fn send_reply(reply_sender: &ReplySender, content: Reply) -> Result<(), String> {
    let reply = HandOverReply {
        what: Some(content),
    };
    let sent = reply_sender.send(Ok(reply)).await;
    sent.map_err(|_| "the owner disconnected".to_owned())
}
