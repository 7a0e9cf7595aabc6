//! The sending side of a partition move: streams existing entries, interleaved with changes, until the move ends. If
//! entries remain unsent, it then serves the new owner's lookups for a limited time.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep_until};

use super::outgoing::{Event, Outgoing};
use super::stream::{Scanner, Sender, SentCounters, StreamError, message};
use super::{Moves, PEEK_WINDOW};
use gcache_core::cache::{Entry, ExportProgress, Feed, FeedEndReason, Item, PartitionSet, Usage};
use gcache_core::ownership::streams::{CopyStamps, may_give};
use gcache_rpc::pipeline::Target;
use gcache_rpc::proto::hand_over_message::What;
use gcache_rpc::proto::hand_over_reply::What as Reply;
use gcache_rpc::proto::{HandOverAsk, HandOverBegin};
use gcache_rpc::transfer;
use gcache_types::hash::KeyHash;
use gcache_types::ids::{Generation, GroupId, NodeId, Partition, Tenure};

/// Each moved partition's own and inherited tenure at the time of the move. Entries with these tenures were valid then.
#[derive(Default)]
pub(super) struct MovedPartitions(pub(super) HashMap<Partition, (Tenure, Option<Tenure>)>);

/// One transfer. Clones share it.
#[derive(Clone)]
pub(super) struct Source(Arc<Inner>);

struct Inner {
    to: NodeId,
    tenure: Tenure,
    partitions: PartitionSet,
    feed: Feed,
    /// Set once the move has completed or been aborted.
    moved: Mutex<Option<MovedPartitions>>,
    ended: Notify,
}

impl Source {
    pub(super) fn new(to: NodeId, tenure: Tenure, partitions: PartitionSet) -> Self {
        Self(Arc::new(Inner {
            to,
            tenure,
            partitions,
            feed: Feed::new(),
            moved: Mutex::new(None),
            ended: Notify::new(),
        }))
    }

    pub(super) fn partitions(&self) -> &PartitionSet {
        &self.0.partitions
    }

    pub(super) fn feed(&self) -> &Feed {
        &self.0.feed
    }

    /// Ends the move: the partitions in `moved` belong to the receiver now.
    pub(super) fn end(&self, moved: MovedPartitions) {
        // Finish the feed first, so that the sending task sees the count of skipped entries and keeps serving lookups.
        self.0.feed.finish(FeedEndReason::Over);
        *self.0.moved.lock() = Some(moved);
        self.0.ended.notify_one();
    }

    /// Sends until the move ends, then serves lookups. If the receiver does not acknowledge, the feed fails, and no
    /// delete in these partitions is acknowledged until the leader aborts the move.
    pub(super) async fn run(self, moves: Moves, target: Target, sent: SentCounters) {
        let shutdown = moves.0.context.shutdown.clone();
        let result = tokio::select! {
            result = self.send(&moves, &target, &sent) => result,
            () = shutdown.begun() => Err("this node is shutting down".into()),
        };
        let (to, tenure) = (self.0.to, self.0.tenure);
        match result {
            Ok(()) => moves.0.metrics.completed.increment(1),
            // The move has already ended, so nothing depends on this stream.
            Err(_) if self.0.moved.lock().is_some() => moves.0.metrics.completed.increment(1),
            Err(reason) => {
                tracing::warn!(%to, %tenure, why = reason, "partition transfer failed");
                self.0.feed.finish(FeedEndReason::Broken);
                moves.0.metrics.broken.increment(1);
                moves.report_failure(tenure);
            }
        }
    }

    async fn send(
        &self,
        moves: &Moves,
        target: &Target,
        sent: &SentCounters,
    ) -> Result<(), StreamError> {
        let mut stream = self.begin(moves, target).await?;
        let walk = ExportProgress::over(self.0.partitions.clone());
        let mut scanner = Scanner::new(moves, walk);
        let mut is_warm = false;
        loop {
            if self.0.moved.lock().is_some() {
                break;
            }
            scanner.advance(moves, &self.0.feed, |_| true);
            let has_sent_all = scanner.walk.is_over() && !is_warm;
            let (mut event, mut is_filled) = (None, false);
            tokio::select! {
                () = self.0.ended.notified() => break,
                next = stream.event() => event = Some(next?),
                filled = self.0.feed.filled() => is_filled = filled,
                () = sleep_until(scanner.next), if !scanner.walk.is_over() => {}
                () = std::future::ready(()), if has_sent_all => {}
            }
            if let Some(event) = event {
                self.handle(moves, &mut stream, event).await?;
            }
            if is_filled || has_sent_all {
                is_warm |= stream.send_batch(has_sent_all, sent).await?;
            }
            if self.0.feed.end() == Some(FeedEndReason::Broken) {
                return Err("too many unacknowledged invalidations".into());
            }
        }
        if is_warm && self.0.feed.left_out() == 0 {
            // The new owner has all entries, so it needs no lookups.
            return Ok(());
        }
        self.serve_peeks(moves, &mut stream).await
    }

    async fn handle(
        &self,
        moves: &Moves,
        stream: &mut Outgoing,
        event: Event,
    ) -> Result<(), StreamError> {
        match event {
            Event::Reply(Reply::Done(_) | Reply::Missing(_)) => Ok(()),
            Event::Reply(Reply::Ask(request)) => self.serve_peek(moves, stream.sender(), request),
            Event::Expiring(replacement) => stream.replace(replacement, &CopyStamps::new()).await,
        }
    }

    async fn begin(&self, moves: &Moves, target: &Target) -> Result<Outgoing, StreamError> {
        let view = Arc::clone(&moves.0.context.view.borrow());
        let partitions = self.0.partitions.iter();
        let message = HandOverBegin {
            cluster: view.cluster().to_owned(),
            from: moves.0.context.me.get().0,
            to: self.0.to.0,
            tenure: self.0.tenure.0,
            partitions: partitions.map(|partition| partition.0.into()).collect(),
            is_copying: false,
            start: moves.0.context.renewer.incarnation().0,
            ..HandOverBegin::default()
        };
        Outgoing::open(moves, target, &self.0.feed, message).await
    }

    /// Serves the new owner's lookups for [`PEEK_WINDOW`].
    async fn serve_peeks(&self, moves: &Moves, stream: &mut Outgoing) -> Result<(), StreamError> {
        let has_moved = self
            .0
            .moved
            .lock()
            .as_ref()
            .is_some_and(|moved| !moved.0.is_empty());
        let until = Instant::now() + PEEK_WINDOW;
        if !has_moved {
            return Ok(());
        }
        loop {
            let event = tokio::select! {
                event = stream.event() => event?,
                () = sleep_until(until) => return Ok(()),
            };
            self.handle(moves, stream, event).await?;
        }
    }

    fn serve_peek(
        &self,
        moves: &Moves,
        sender: &Sender,
        request: HandOverAsk,
    ) -> Result<(), StreamError> {
        let entry = self.lookup(moves, &request);
        let now = moves.0.context.clock.now();
        let found = transfer::found(request.id, entry.as_ref(), now);
        match sender.try_send(message(What::Found(found))) {
            Ok(()) => Ok(()),
            // The receiver times out quickly and loads from the origin.
            Err(mpsc::error::TrySendError::Full(_)) => Ok(()),
            Err(mpsc::error::TrySendError::Closed(_)) => {
                Err("the receiving member disconnected".into())
            }
        }
    }

    /// Looks up a key of a partition that is moving or has moved away.
    fn lookup(&self, moves: &Moves, request: &HandOverAsk) -> Option<Entry> {
        let context = &moves.0.context;
        let group = GroupId(request.group);
        let hash = KeyHash::of(group, &request.key);
        let partition = hash.partition();
        if !self.0.partitions.contains(partition) {
            return None;
        }
        let owned = match &*self.0.moved.lock() {
            Some(moved) => *moved.0.get(&partition)?,
            None => {
                let view = context.view.borrow();
                let route = view.route_of(partition);
                view.is_owner(context.me.get(), partition)
                    .then_some((route.tenure, route.inherits))?
            }
        };
        let entry = context.cache.peek(group, &request.key, hash)?;
        let generation = Generation(request.generation);
        let is_valid = may_give(&entry, owned, generation, context.clock.now());
        let fits = transfer::weight(&Item::Entry(entry.clone(), Usage::default()))
            <= moves.settings().max_message;
        (is_valid && fits).then_some(entry)
    }
}
