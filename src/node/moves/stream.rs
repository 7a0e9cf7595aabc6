//! The parts that all ordered streams from an owner share: how a stream begins, how a feed is put into
//! messages, and how entries from before the feed are put into the feed.

use std::sync::Arc;
use std::time::Duration;

use metrics::Counter;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::Moves;
use crate::cache::{Entry, Feed, Item, Retention, Role, Walk, Worth};
use crate::net::Connection;
use crate::node::maintenance::yielding::Lateness;
use crate::ownership::streams::CopyStamps;
use crate::rpc::proto::cache_client::CacheClient;
use crate::rpc::proto::hand_over_message::What;
use crate::rpc::proto::hand_over_reply::What as Reply;
use crate::rpc::proto::{HandOverBegin, HandOverMessage, HandOverReply};
use crate::rpc::transfer;

/// How long connecting and the receiver's first reply may take together.
pub(super) const BEGIN_PATIENCE: Duration = Duration::from_secs(1);

/// How long the receiver may leave a delete or expiry unacknowledged.
pub(super) const DONE_PATIENCE: Duration = Duration::from_secs(1);

/// The most messages that wait for a slow receiver.
const UNSENT_MAX: usize = 4;

/// A message has no more bytes than this, unless a single item has: so little waits in all streams together.
const MESSAGE_BYTES: usize = 256 << 10;

/// The most items of one message.
const ITEMS_MAX: usize = 256;

/// How much a giver may send at once, as the time that this takes at its rate.
const BURST: Duration = Duration::from_millis(50);

/// The reason why a stream ended.
pub(super) type Why = String;

/// The channel for messages to the receiver.
pub(super) type Sender = mpsc::Sender<HandOverMessage>;

/// The counters of what was sent.
pub(super) struct Sent {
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
) -> Result<(Sender, Streaming<HandOverReply>), Why> {
    let (sender, messages) = mpsc::channel(UNSENT_MAX);
    let first = message(What::Begin(HandOverBegin {
        line: moves.next_line(),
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
pub(super) fn understood(
    reply: Option<Result<HandOverReply, tonic::Status>>,
) -> Result<Reply, Why> {
    match reply {
        Some(Ok(HandOverReply { what: Some(what) })) => Ok(what),
        Some(Ok(_)) => Err("unrecognized response from the receiving member".into()),
        Some(Err(status)) => Err(status.message().to_owned()),
        None => Err("the receiving member closed the stream".into()),
    }
}

/// Sends the items that wait in a feed. Returns the mark up to which they go, and whether they were the last.
/// Records replication stamps in `announced`. Not cancel-safe: items that were taken from the feed and not sent are lost.
///
/// # Errors
/// The receiver has gone, or has taken no message for [`DONE_PATIENCE`].
pub(super) async fn send_batch(
    moves: &Moves,
    feed: &Feed,
    sender: &Sender,
    announced: &mut CopyStamps,
    has_walked: bool,
    sent: &Sent,
) -> Result<(u64, bool), Why> {
    let taken = feed.take(ITEMS_MAX);
    let now = moves.0.parts.clock.now();
    let is_last = has_walked && taken.items.len() < ITEMS_MAX;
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
            // The mark goes with the last part.
            let part = transfer::batch(&items, 0, false, now);
            pass(sender, message(What::Batch(part))).await?;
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
    pass(sender, message(What::Batch(batch))).await?;
    Ok((taken.mark, is_last))
}

/// Queues a message, within [`DONE_PATIENCE`].
pub(super) async fn pass(sender: &Sender, message: HandOverMessage) -> Result<(), Why> {
    let passed = timeout(DONE_PATIENCE, sender.send(message)).await;
    match passed {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) => Err("the receiving member disconnected".into()),
        Err(_) => Err(format!(
            "the receiving member accepted no data for {DONE_PATIENCE:?}"
        )),
    }
}

pub(super) fn message(what: What) -> HandOverMessage {
    HandOverMessage { what: Some(what) }
}

/// Gives the entries from before a feed to it, no faster than they may be sent, and gives way to look-ups.
pub(super) struct Walker {
    pub(super) walk: Walk,
    rate: u64,
    /// Until the walk is over.
    lateness: Option<Arc<Lateness>>,
    /// When the walk may go on.
    pub(super) next: Instant,
}

impl Walker {
    pub(super) fn new(moves: &Moves, walk: Walk) -> Self {
        let parts = &moves.0.parts;
        Self {
            walk,
            rate: parts.settings.max_rate,
            lateness: Some(moves.0.yielding.watched(&parts.felt)),
            next: Instant::now(),
        }
    }

    /// If it is time, gives the feed some more of the entries that `is_meant` selects and that this node has
    /// as their owner.
    pub(super) fn go_on(&mut self, moves: &Moves, feed: &Feed, is_meant: impl Fn(&Entry) -> bool) {
        let now = Instant::now();
        if self.walk.is_over() || now < self.next {
            return;
        }
        let parts = &moves.0.parts;
        let is_ours = moves.is_ours();
        let is_meant = |entry: &Entry| is_meant(entry) && is_ours(entry);
        let bytes = parts
            .cache
            .walk_batch(&mut self.walk, feed, parts.clock.now(), is_meant);
        let cost = Duration::from_secs_f64(bytes as f64 / self.rate as f64);
        let is_stuck = !feed.has_room();
        // A full feed is tried again in a moment.
        let pause = if is_stuck { BURST / 10 } else { cost };
        let rest = self.lateness.as_ref().map(|lateness| lateness.rest());
        self.next = (self.next.max(now - BURST) + pause).max(now + rest.unwrap_or_default());
        if self.walk.is_over() {
            self.lateness = None;
        }
    }
}

impl Moves {
    /// Tests whether an entry is valid or retained for its owner, by the view at the time of this call.
    pub(super) fn is_ours(&self) -> impl Fn(&Entry) -> bool + use<> {
        let view = Arc::clone(&self.0.parts.view.borrow());
        let now = self.0.parts.clock.now();
        move |entry| {
            view.group(entry.group()).is_some_and(|group| {
                let stamps = view.stamps(entry.partition(), group);
                let retained = Retention::of(&view, group.id).stamps_for(entry, &stamps, now);
                entry.worth(&retained.unwrap_or(stamps), Some(Role::Owner)) == Worth::Valid
            })
        }
    }
}

/// The last mark that was sent and is not acknowledged yet, and how long it is so.
#[derive(Default)]
pub(super) struct Undone(Option<(u64, Instant)>);

impl Undone {
    /// Notes that everything up to `mark` was sent.
    pub(super) fn sent(&mut self, mark: u64) {
        if self.0.is_none_or(|(last, _)| last < mark) && mark > 0 {
            let since = self.0.map_or_else(Instant::now, |(_, since)| since);
            self.0 = Some((mark, since));
        }
    }

    /// Notes that the receiver has applied everything up to `mark`.
    pub(super) fn done(&mut self, mark: u64) {
        let rest = self.0.filter(|(last, _)| *last > mark);
        self.0 = rest.map(|(last, _)| (last, Instant::now()));
    }

    /// Waits until the receiver has taken too long; for ever, if nothing is unacknowledged. Cancel-safe.
    pub(super) async fn is_late(&self) {
        match self.0 {
            Some((_, since)) => tokio::time::sleep_until(since + DONE_PATIENCE).await,
            None => std::future::pending().await,
        }
    }
}
