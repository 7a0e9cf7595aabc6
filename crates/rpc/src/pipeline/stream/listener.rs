//! The receive loop of a pipeline stream: delivers responses, sends pings and tracks reachability.

use std::pin::pin;
use std::sync::LazyLock;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, timeout};

use super::{PipelineState, fail, open, when_woken};
use crate::connect::Activity;
use crate::pipeline::body::{Received, Replies};
use crate::pipeline::liveness::{FailureDetector, Verdict};
use crate::pipeline::outbox::Outbox;
use crate::pipeline::parts::Reassembler;
use crate::pipeline::ping_channel::PingChannel;
use crate::proto::PipelineRequest;

/// Delivers responses and sends pings until the stream ends or times out.
pub(super) struct Listener<'a> {
    shared: &'a PipelineState,
    detector: FailureDetector,
    ping_channel: PingChannel,
    activity: Activity,
    /// The node is shutting down: it completes pending calls, but is sent no new ones.
    is_draining: bool,
    reassembler: Reassembler,
    outbox: Outbox<PipelineRequest>,
}

/// A period without ticks, which ends early with a call.
struct Idle {
    next_call: oneshot::Receiver<()>,
    time: Duration,
}

/// Shortens `time` to end at a multiple of itself, so that the idle pipelines of a process share one wakeup.
fn aligned(time: Duration) -> Duration {
    static ZERO: LazyLock<Instant> = LazyLock::new(Instant::now);
    let past = ZERO.elapsed().as_nanos().checked_rem(time.as_nanos());
    time - Duration::from_nanos_u128(past.unwrap_or(0))
}

/// Returns whether a whole idle period has passed. A call gets its first tick after one interval.
async fn next_tick(ticks: &mut Interval, idle: Option<Idle>) -> bool {
    if let Some(idle) = idle {
        let is_over = timeout(idle.time, idle.next_call).await.is_err();
        ticks.reset();
        if is_over {
            return true;
        }
    }
    ticks.tick().await;
    false
}

impl<'a> Listener<'a> {
    pub(super) fn new(
        shared: &'a PipelineState,
        ping_channel: PingChannel,
        outbox: Outbox<PipelineRequest>,
        activity: Activity,
    ) -> Self {
        Self {
            shared,
            ping_channel,
            detector: FailureDetector::new(&shared.settings),
            activity,
            is_draining: false,
            reassembler: Reassembler::new(shared.settings.max_message_bytes),
            outbox,
        }
    }

    pub(super) async fn run(mut self, mut inbound: Replies) -> String {
        let mut ticks = interval(self.shared.settings.ping_interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // The first tick sends the ping whose response opens the pipeline.
        let mut idle = None;
        'ticks: loop {
            let mut tick = pin!(when_woken(next_tick(&mut ticks, idle)));
            loop {
                let awaits_pong = self.detector.is_ping_outstanding();
                let result = tokio::select! {
                    // Poll responses first, so that a late tick does not time out a response that has arrived.
                    biased;
                    received = inbound.next() => received.and_then(|received| self.receive(received)),
                    is_ping_due = &mut tick => {
                        if is_ping_due {
                            self.detector.end_idle_time();
                        }
                        break;
                    }
                };
                if let Err(reason) = result {
                    return reason;
                }
                if awaits_pong && let Some(next) = self.idle() {
                    self.shared.gauges.set_in_flight(0);
                    idle = Some(next);
                    continue 'ticks;
                }
            }
            if let Err(reason) = self.tick() {
                return reason;
            }
            idle = self.idle();
        }
    }

    /// `None` if every tick is needed. The node of this process cannot become unreachable while idle.
    fn idle(&self) -> Option<Idle> {
        if self.is_draining || self.outbox.is_closed() {
            return None;
        }
        let time = self.detector.idle_time()?;
        Some(Idle {
            next_call: self.shared.pending.next_call()?,
            time: if self.shared.local.is_some() {
                Duration::MAX
            } else {
                aligned(time)
            },
        })
    }

    fn receive(&mut self, received: &mut Received) -> Result<(), String> {
        let message = &received.fields;
        self.record_activity();
        if message.draining {
            self.is_draining = true;
            self.shared.pending.drain();
            self.shared.lessee.reset();
            self.shared.gauges.set_reachable(false);
            tracing::info!(peer = %self.shared.target, "node is stopping");
        }
        if !self.is_draining {
            open(self.shared);
        }
        let bytes = received.weight();
        self.shared.metrics.received_bytes.increment(bytes as u64);
        let has_parts = self.reassembler.has_parts(message);
        let replies = received
            .replies()
            .map_err(|malformed| malformed.to_string())?;
        if has_parts {
            // Reassemble large values before locking the table of pending calls.
            let complete = replies.filter_map(|reply| self.reassembler.take(reply).transpose());
            let complete: Result<Vec<_>, _> = complete.collect();
            let complete = complete.map_err(|malformed| malformed.to_string())?;
            self.shared.pending.deliver(complete.into_iter());
        } else {
            self.shared.pending.deliver(replies)
        }
        self.end_if_drained();
        Ok(())
    }

    /// Records receive activity, and the round-trip time if a ping was outstanding.
    fn record_activity(&mut self) {
        if let Some(round_trip) = self.detector.record_activity() {
            self.shared.metrics.pings.record(round_trip);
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
        let in_flight = self.shared.pending.len();
        self.shared.gauges.set_in_flight(in_flight);
        if self.activity.take_received() {
            self.record_activity();
        }
        let has_pong = self.ping_channel.take_pong();
        if self.detector.is_ping_outstanding() {
            if has_pong {
                self.detector.record_out_of_band_pong();
            }
            self.ping_channel.ping();
        }
        let verdict = self.detector.tick();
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
        if self.detector.wants_ping(in_flight > 0) {
            self.outbox.ping(self.detector.ping_sent());
        }
        self.end_if_drained();
        Ok(())
    }
}
