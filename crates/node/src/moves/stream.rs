//! Code shared by transfer and replication streams: opening a stream, batching a feed into messages, and scanning
//! existing entries into the feed.

use std::sync::Arc;
use std::time::Duration;

use metrics::Counter;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::Moves;
use crate::state::throttle::TimerDelay;
use gcache_core::cache::{Entry, ExportProgress, Feed, Item, Retention, Role, StampValidity};
use gcache_core::ownership::streams::CopyStamps;
use gcache_rpc::proto::cache_client::CacheClient;
use gcache_rpc::proto::hand_over_message::What;
use gcache_rpc::proto::hand_over_reply::What as Reply;
use gcache_rpc::proto::{HandOverBegin, HandOverMessage, HandOverReply};
use gcache_rpc::transfer;
use gcache_runtime::net::Connection;

/// How long connecting and the receiver's first reply may take together.
pub(super) const BEGIN_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the receiver may leave a delete or expiry unacknowledged.
pub(super) const ACK_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum messages queued for a slow receiver.
const MAX_QUEUED_MESSAGES: usize = 4;

/// Maximum message size, unless a single item is larger. It limits the memory buffered across all streams.
const MESSAGE_BYTES: usize = 256 << 10;

/// Maximum items per message.
const MAX_ITEMS: usize = 256;

/// Burst allowance of the rate limit, as time at the configured rate.
const BURST: Duration = Duration::from_millis(50);

/// The reason why a stream ended.
pub(super) type StreamError = String;

/// The channel for messages to the receiver.
pub(super) type Sender = mpsc::Sender<HandOverMessage>;

/// Counters of sent entries and bytes.
pub(super) struct SentCounters {
    pub(super) entries: Counter,
    pub(super) bytes: Counter,
}

/// Begins a stream on `connection` with `first` and the next stream number. It has no timeout. Cancel-safe.
///
/// # Errors
/// The receiver has disconnected, or refuses the stream.
pub(super) async fn begin(
    moves: &Moves,
    connection: Connection,
    first: &HandOverBegin,
) -> Result<(Sender, Streaming<HandOverReply>), StreamError> {
    let (sender, messages) = mpsc::channel(MAX_QUEUED_MESSAGES);
    let first = message(What::Begin(HandOverBegin {
        line: moves.next_stream_number(),
        ..first.clone()
    }));
    sender.try_send(first).expect("the channel is new");
    let replies = CacheClient::new(connection)
        .hand_over(ReceiverStream::new(messages))
        .await
        .map_err(|status| status.message().to_owned())?;
    Ok((sender, replies.into_inner()))
}

/// The content of a receiver's reply; an error if the stream has ended or the reply is unknown.
pub(super) fn decode_reply(
    reply: Option<Result<HandOverReply, tonic::Status>>,
) -> Result<Reply, StreamError> {
    match reply {
        Some(Ok(HandOverReply {
            what: Some(content),
        })) => Ok(content),
        Some(Ok(_)) => Err("unrecognized response from the receiving member".into()),
        Some(Err(status)) => Err(status.message().to_owned()),
        None => Err("the receiving member closed the stream".into()),
    }
}

/// Sends the items queued in a feed. Returns their highest mark, and whether they complete the scan. Records
/// replication stamps in `announced`. Not cancel-safe: dequeued but unsent items are lost.
///
/// # Errors
/// The receiver has disconnected, or has accepted no message for [`ACK_TIMEOUT`].
pub(super) async fn send_batch(
    moves: &Moves,
    feed: &Feed,
    sender: &Sender,
    announced: &mut CopyStamps,
    is_scan_done: bool,
    sent: &SentCounters,
) -> Result<(u64, bool), StreamError> {
    let taken = feed.take(MAX_ITEMS);
    let now = moves.0.context.clock.now();
    let is_last = is_scan_done && taken.items.len() < MAX_ITEMS;
    let max = moves.settings().max_message;
    let mut items = Vec::with_capacity(taken.items.len());
    let mut bytes = 0;
    let (mut entries, mut entry_bytes) = (0, 0);
    for item in taken.items {
        let weight = transfer::weight(&item);
        if let Item::Keep(partitions, stamp) = &item {
            announced.extend(partitions.iter().map(|partition| (*partition, *stamp)));
        }
        if let Item::Entry(entry, _) = &item {
            // An entry of this size cannot be sent to a client either.
            if weight > max {
                continue;
            }
            entries += 1;
            entry_bytes += entry.key().len() + entry.value().len();
        }
        if bytes > 0 && bytes + weight > MESSAGE_BYTES {
            // Only the last part carries the mark.
            let part = transfer::batch(&items, 0, false, now);
            enqueue(sender, message(What::Batch(part))).await?;
            items.clear();
            bytes = 0;
        }
        bytes += weight;
        items.push(item);
    }
    sent.entries.increment(entries);
    sent.bytes.increment(entry_bytes as u64);
    let mut batch = transfer::batch(&items, taken.mark, is_last, now);
    batch.used = taken.used.iter().map(|hash| hash.0).collect();
    enqueue(sender, message(What::Batch(batch))).await?;
    Ok((taken.mark, is_last))
}

/// Queues a message, within [`ACK_TIMEOUT`].
pub(super) async fn enqueue(sender: &Sender, message: HandOverMessage) -> Result<(), StreamError> {
    let result = timeout(ACK_TIMEOUT, sender.send(message)).await;
    match result {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) => Err("the receiving member disconnected".into()),
        Err(_) => Err(format!(
            "the receiving member accepted no data for {ACK_TIMEOUT:?}"
        )),
    }
}

pub(super) fn message(content: What) -> HandOverMessage {
    HandOverMessage {
        what: Some(content),
    }
}

/// Scans existing entries into a feed, subject to the rate limit and to CPU throttling.
pub(super) struct Scanner {
    pub(super) walk: ExportProgress,
    rate: u64,
    /// `None` once the scan has finished.
    delay: Option<Arc<TimerDelay>>,
    /// Earliest time of the next step.
    pub(super) next: Instant,
}

impl Scanner {
    pub(super) fn new(moves: &Moves, walk: ExportProgress) -> Self {
        let context = &moves.0.context;
        Self {
            walk,
            rate: context.settings.max_rate,
            delay: Some(moves.0.throttle.measure(&context.runtimes)),
            next: Instant::now(),
        }
    }

    /// If a step is due, queues the next batch of owned entries that match `is_selected`.
    pub(super) fn advance(
        &mut self,
        moves: &Moves,
        feed: &Feed,
        is_selected: impl Fn(&Entry) -> bool,
    ) {
        let now = Instant::now();
        if self.walk.is_over() || now < self.next {
            return;
        }
        let context = &moves.0.context;
        let is_owned = moves.is_owned();
        let is_selected = |entry: &Entry| is_selected(entry) && is_owned(entry);
        let bytes =
            context
                .cache
                .walk_batch(&mut self.walk, feed, context.clock.now(), is_selected);
        let cost = Duration::from_secs_f64(bytes as f64 / self.rate as f64);
        let is_full = !feed.has_room();
        // Retry shortly if the feed is full.
        let pause = if is_full { BURST / 10 } else { cost };
        let backoff = self.delay.as_ref().map(|delay| delay.backoff());
        self.next = (self.next.max(now - BURST) + pause).max(now + backoff.unwrap_or_default());
        if self.walk.is_over() {
            self.delay = None;
        }
    }
}

impl Moves {
    /// Returns a predicate for entries that an owner may serve (valid or retained) under the current view.
    pub(super) fn is_owned(&self) -> impl Fn(&Entry) -> bool + use<> {
        let view = Arc::clone(&self.0.context.view.borrow());
        let now = self.0.context.clock.now();
        move |entry| {
            view.cache_group(entry.group()).is_some_and(|group| {
                let stamps = view.stamps_of(entry.partition(), group);
                let retained =
                    Retention::for_group(&view, group.id).stamps_for(entry, &stamps, now);
                entry.worth(&retained.unwrap_or(stamps), Some(Role::Owner)) == StampValidity::Valid
            })
        }
    }
}

/// The highest unacknowledged mark, and the start of the wait for an acknowledgment.
#[derive(Default)]
pub(super) struct AckTimer(Option<(u64, Instant)>);

impl AckTimer {
    /// Records that everything up to `mark` was sent.
    pub(super) fn record_sent(&mut self, mark: u64) {
        if self.0.is_none_or(|(last, _)| last < mark) && mark > 0 {
            let since = self.0.map_or_else(Instant::now, |(_, since)| since);
            self.0 = Some((mark, since));
        }
    }

    /// Records that the receiver has applied everything up to `mark`.
    pub(super) fn record_ack(&mut self, mark: u64) {
        let pending = self.0.filter(|(last, _)| *last > mark);
        self.0 = pending.map(|(last, _)| (last, Instant::now()));
    }

    /// Resolves when an acknowledgment is overdue; never, if none is outstanding. Cancel-safe.
    pub(super) async fn expired(&self) {
        match self.0 {
            Some((_, since)) => tokio::time::sleep_until(since + ACK_TIMEOUT).await,
            None => std::future::pending().await,
        }
    }
}
