//! The receive loop of a pipeline stream: delivers responses, sends pings and tracks reachability.

use std::pin::pin;
use std::sync::atomic::Ordering;

use tokio::time::{MissedTickBehavior, interval};

use super::{Shared, fail, open, when_woken};
use crate::hash::KeyHash;
use crate::ownership::borrowed::Recalls;
use crate::rpc::body::{Received, Replies};
use crate::rpc::connect::Life;
use crate::rpc::lane::Lane;
use crate::rpc::liveness::{Verdict, Watch};
use crate::rpc::outbox::Outbox;
use crate::rpc::parts::Gathering;
use crate::rpc::proto::PipelineRequest;

/// Delivers responses and sends pings until the stream ends or times out.
pub(super) struct Listener<'a> {
    shared: &'a Shared,
    watch: Watch,
    lane: Lane,
    life: Life,
    /// The node is shutting down: it completes pending calls, but is sent no new ones.
    is_draining: bool,
    gathering: Gathering,
    /// Tracks the sequence of recalls on this stream.
    recalls: Recalls,
    outbox: Outbox<PipelineRequest>,
}

impl<'a> Listener<'a> {
    pub(super) fn new(
        shared: &'a Shared,
        lane: Lane,
        outbox: Outbox<PipelineRequest>,
        life: Life,
    ) -> Self {
        Self {
            shared,
            lane,
            watch: Watch::new(&shared.settings),
            life,
            is_draining: false,
            gathering: Gathering::new(shared.settings.max_message_bytes),
            recalls: Recalls::default(),
            outbox,
        }
    }

    pub(super) async fn run(mut self, mut inbound: Replies) -> String {
        let mut ticks = interval(self.shared.settings.ping_interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let mut tick = pin!(when_woken(ticks.tick()));
            loop {
                let ended = tokio::select! {
                    // Poll responses first, so that a late tick does not time out a response that has arrived.
                    biased;
                    received = inbound.next() => received.and_then(|received| self.hear(received)),
                    _ = &mut tick => break,
                };
                if let Err(reason) = ended {
                    return reason;
                }
            }
            if let Err(reason) = self.tick() {
                return reason;
            }
        }
    }

    fn hear(&mut self, received: &mut Received) -> Result<(), String> {
        let message = &received.fields;
        self.heard();
        if message.draining {
            self.is_draining = true;
            self.shared.pending.drain();
            self.shared.lessee.reset();
            self.shared.part.reaches(false);
            tracing::info!(peer = %self.shared.target, "node is stopping");
        }
        if !self.is_draining {
            open(self.shared);
        }
        if message.recall != 0 {
            let hash = KeyHash(message.recalled);
            let hash = self.recalls.come(message.recall, hash);
            self.shared.borrowing.give_back(hash);
            self.outbox.returned(message.recall);
        }
        let bytes = received.weight();
        self.shared.metrics.received_bytes.increment(bytes as u64);
        let has_parts = self.gathering.concerns(message);
        let replies = received
            .replies()
            .map_err(|malformed| malformed.to_string())?;
        match has_parts {
            false => self.shared.pending.deliver(replies),
            // Reassemble large values before locking the table of pending calls.
            true => {
                let whole = replies.filter_map(|reply| self.gathering.take(reply).transpose());
                let whole: Result<Vec<_>, _> = whole.collect();
                let whole = whole.map_err(|malformed| malformed.to_string())?;
                self.shared.pending.deliver(whole.into_iter());
            }
        }
        self.end_if_drained();
        Ok(())
    }

    /// Records receive activity, and the round-trip time if a ping was outstanding.
    fn heard(&mut self) {
        if let Some(since) = self.watch.heard() {
            self.shared.metrics.pings.record(since);
        }
    }

    /// Half-closes the stream once a draining node has no pending calls, so that it can exit. Pings continue until
    /// then, since it can still crash.
    fn end_if_drained(&self) {
        if self.is_draining && self.shared.pending.len() == 0 {
            self.outbox.close();
        }
    }

    fn tick(&mut self) -> Result<(), String> {
        if !self.is_draining && self.outbox.is_closed() {
            // This stream was replaced, and its successor tracks liveness.
            return Ok(());
        }
        let waiting = self.shared.pending.len();
        self.shared.part.waits(waiting);
        if self.life.has_shown() {
            self.heard();
        }
        let lives = self.lane.has_answered();
        if self.watch.is_in_doubt() {
            if lives {
                self.watch.vouch();
            }
            self.lane.ask();
        }
        let verdict = self.watch.tick();
        if verdict != Verdict::Alive {
            self.shared.is_silent.store(true, Ordering::Relaxed);
        }
        match verdict {
            Verdict::Alive => {}
            Verdict::Silent => {
                let silent = &self.shared.metrics.silent;
                fail(self.shared, "ping timed out", silent);
            }
            Verdict::Dead => return Err("repeated pings timed out".into()),
        }
        if self.watch.wants_ping(waiting > 0) {
            self.outbox.ping(self.watch.asked());
        }
        self.end_if_drained();
        Ok(())
    }
}
