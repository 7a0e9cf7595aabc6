//! The sending end of a transfer or replication stream, which moves to a new connection before a certificate expires.
//!
//! The receiver must apply a feed in order: an entry that overtook its invalidation would be served again. The switch
//! therefore has three steps, and nothing is taken from the feed during the last two:
//!
//! 1. A new connection is opened while the old stream stays in use.
//! 2. A barrier is sent on the old stream. Its acknowledgment proves that the receiver has applied everything before
//!    it.
//! 3. A new stream begins, and continues the same feed with the same marks. Nothing is sent twice.
//!
//! Invalidations wait in the feed meanwhile, and still require the receiver's acknowledgment. Receivers need no special
//! support: they echo any mark, and prefer a sender's later stream to an earlier one.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use tokio::time::timeout;
use tonic::Streaming;

use super::Moves;
use super::stream::{
    AckTimer, BEGIN_TIMEOUT, Sender, SentCounters, StreamError, begin, decode_reply, enqueue,
    message, send_batch,
};
use gcache_core::cache::{Feed, Item};
use gcache_core::ownership::streams::CopyStamps;
use gcache_rpc::control::renewal;
use gcache_rpc::pipeline::Target;
use gcache_rpc::proto::hand_over_message::What;
use gcache_rpc::proto::hand_over_reply::What as Reply;
use gcache_rpc::proto::{HandOverBatch, HandOverBegin, HandOverReply};
use gcache_rpc::transfer;
use gcache_runtime::net::{Connection, Expiry};
use gcache_types::ids::{Partition, Tenure};

/// The mark of a barrier. A feed's marks never reach this value.
const BARRIER: u64 = u64::MAX;

/// How long the receiver, which throttles bulk imports, may take to apply the entries before a barrier.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(5);

/// An open connection that carries no stream yet.
pub(super) type Replacement = Box<(Connection, Expiry)>;

/// An event that the owner of the stream must handle.
pub(super) enum Event {
    /// A reply. An acknowledgment has already been applied to the feed.
    Reply(Reply),
    /// The stream should be [replaced](Outgoing::replace).
    Expiring(Replacement),
}

/// The stream that carries one feed to its receiver.
pub(super) struct Outgoing {
    moves: Moves,
    target: Target,
    feed: Feed,
    begin: HandOverBegin,
    sender: Sender,
    replies: Streaming<HandOverReply>,
    ack_timer: AckTimer,
    /// The replication stamps that have been taken from the feed and sent.
    announced: CopyStamps,
    replacement: BoxFuture<'static, Replacement>,
}

impl Outgoing {
    /// Connects and begins a stream with `first`, whose stream number is chosen here. Takes at most [`BEGIN_TIMEOUT`].
    /// Cancel-safe.
    ///
    /// # Errors
    /// The receiver is unreachable, refuses the stream, or does not respond in time.
    pub(super) async fn open(
        moves: &Moves,
        target: &Target,
        feed: &Feed,
        first: HandOverBegin,
    ) -> Result<Self, StreamError> {
        let open = async {
            let opened = renewal::open(target, BEGIN_TIMEOUT).await;
            let (connection, expiry) = opened.map_err(|reason| format!("{target}: {reason}"))?;
            Ok::<_, StreamError>((begin(moves, connection, &first).await?, expiry))
        };
        let opened = timeout(BEGIN_TIMEOUT, open).await;
        let ((sender, replies), expiry) = opened.map_err(|_| no_response(target))??;
        Ok(Self {
            moves: moves.clone(),
            target: target.clone(),
            feed: feed.clone(),
            begin: first,
            sender,
            replies,
            ack_timer: AckTimer::default(),
            announced: CopyStamps::new(),
            replacement: reconnect(target.clone(), Ok(expiry)),
        })
    }

    /// The channel for messages that are not part of the feed.
    pub(super) fn sender(&self) -> &Sender {
        &self.sender
    }

    /// Waits for the next event. Cancel-safe.
    ///
    /// # Errors
    /// The stream has ended, or an invalidation was not acknowledged in time.
    pub(super) async fn event(&mut self) -> Result<Event, StreamError> {
        tokio::select! {
            biased;
            reply = self.replies.next() => Ok(Event::Reply(self.receive(decode_reply(reply)?))),
            () = self.ack_timer.expired() => Err(no_acknowledgment(&self.target)),
            replacement = &mut self.replacement => {
                self.replacement = Box::pin(std::future::pending());
                Ok(Event::Expiring(replacement))
            }
        }
    }

    fn receive(&mut self, reply: Reply) -> Reply {
        if let Reply::Done(mark) = reply {
            self.feed.acknowledge(mark);
            self.ack_timer.record_ack(mark);
        }
        reply
    }

    /// Sends the items queued in the feed. Returns whether they were the last of a finished scan. Not cancel-safe.
    ///
    /// # Errors
    /// The receiver has disconnected, or accepts no data.
    pub(super) async fn send_batch(
        &mut self,
        is_scan_done: bool,
        sent: &SentCounters,
    ) -> Result<bool, StreamError> {
        let (moves, feed, sender) = (&self.moves, &self.feed, &self.sender);
        let announced = &mut self.announced;
        let (mark, is_last) =
            send_batch(moves, feed, sender, announced, is_scan_done, sent).await?;
        self.ack_timer.record_sent(mark);
        Ok(is_last)
    }

    /// Continues the feed on a new connection. If no stream can begin there, the old one stays in use until the next
    /// attempt. `current` has the partitions that are replicated to the receiver. Not cancel-safe.
    ///
    /// # Errors
    /// The old stream failed, so the receiver may have missed an invalidation.
    pub(super) async fn replace(
        &mut self,
        replacement: Replacement,
        current: &CopyStamps,
    ) -> Result<(), StreamError> {
        let (connection, expiry) = *replacement;
        let drained = timeout(BARRIER_TIMEOUT, self.drain()).await;
        drained.map_err(|_| no_acknowledgment(&self.target))??;
        let result = timeout(BEGIN_TIMEOUT, begin(&self.moves, connection, &self.begin)).await;
        match result.map_err(|_| no_response(&self.target)).flatten() {
            Ok(stream) => (self.sender, self.replies) = stream,
            Err(reason) => {
                self.replacement = reconnect(self.target.clone(), Err(reason));
                return Ok(());
            }
        }
        self.replacement = reconnect(self.target.clone(), Ok(expiry));
        for item in announcements(&self.announced, current) {
            let batch = transfer::batch(&[item], 0, false, self.moves.0.context.clock.now());
            enqueue(&self.sender, message(What::Batch(batch))).await?;
        }
        tracing::debug!(peer = %self.target, "transfer stream replaced");
        Ok(())
    }

    /// Waits until the receiver has applied everything that was sent.
    ///
    /// Its requests for entries are ignored meanwhile: a response after the barrier could be overtaken by an
    /// invalidation on the new stream.
    async fn drain(&mut self) -> Result<(), StreamError> {
        let barrier = HandOverBatch {
            mark: BARRIER,
            ..HandOverBatch::default()
        };
        enqueue(&self.sender, message(What::Batch(barrier))).await?;
        while !matches!(self.event().await?, Event::Reply(Reply::Done(BARRIER))) {}
        Ok(())
    }
}

/// Opens the next connection when the previous one is due for renewal, or after a backoff if it failed. Retries until
/// cancelled.
fn reconnect(
    target: Target,
    previous: Result<Expiry, StreamError>,
) -> BoxFuture<'static, Replacement> {
    Box::pin(async move {
        match previous {
            Ok(expiry) => expiry.due().await,
            Err(reason) => renewal::back_off(&target, &reason).await,
        }
        loop {
            match renewal::open(&target, BEGIN_TIMEOUT).await {
                Ok(opened) => return Box::new(opened),
                Err(reason) => renewal::back_off(&target, &reason).await,
            }
        }
    })
}

/// The stamps to repeat on a new replication stream: those that were announced and are still current.
///
/// A later stamp is announced only from its position in the feed. The entries before it were queued under the earlier
/// stamp, and may have been invalidated while the partition was not replicated.
fn announcements(announced: &CopyStamps, current: &CopyStamps) -> Vec<Item> {
    let mut by_stamp: BTreeMap<Tenure, Vec<Partition>> = BTreeMap::new();
    for (partition, stamp) in announced {
        if current.get(partition) == Some(stamp) {
            by_stamp.entry(*stamp).or_default().push(*partition);
        }
    }
    let items = by_stamp.into_iter();
    let items = items.map(|(stamp, partitions)| Item::Keep(partitions.into(), stamp));
    items.collect()
}

fn no_response(target: &Target) -> StreamError {
    format!("{target} did not respond within {BEGIN_TIMEOUT:?}")
}

fn no_acknowledgment(target: &Target) -> StreamError {
    format!("timed out waiting for an acknowledgment from {target}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_stream_repeats_only_stamps_that_were_announced_and_are_current() {
        let stamps = |pairs: &[(u16, u64)]| -> CopyStamps {
            let pairs = pairs.iter();
            pairs
                .map(|(partition, stamp)| (Partition(*partition), Tenure(*stamp)))
                .collect()
        };
        // Partition 3 has a later stamp that is still in the feed, 4 is no longer replicated, and 5 is new.
        let announced = stamps(&[(1, 7), (2, 7), (3, 7), (4, 7)]);
        let current = stamps(&[(1, 7), (2, 7), (3, 9), (5, 9)]);
        let items = announcements(&announced, &current);
        let [Item::Keep(partitions, Tenure(7))] = &items[..] else {
            panic!("{items:?}");
        };
        assert_eq!(**partitions, [Partition(1), Partition(2)]);
    }
}
