//! The failure detector of a pipeline, without I/O.
//!
//! The connection task drives it with one tick per `ping_interval`. It uses `tokio::time`, so tests can pause the
//! clock.

use std::time::Duration;

use tokio::time::Instant;

use super::settings::Settings;

/// An unresponsive stream is closed after this many ping timeouts. Until then it is only unused, so that a briefly
/// frozen node recovers with its first response.
const ABANDON_AFTER_TIMEOUTS: u32 = 10;

/// Ticks between pings on an idle pipeline, since pings dominate an idle process's CPU time. Once a call is pending, a
/// frozen node is detected within one tick and one timeout.
const IDLE_PING_TICKS: u32 = 5;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Alive,
    Silent,
    Dead,
}

/// A tick delayed by more than this indicates that this process is starved of CPU, so a response may be waiting unread.
/// Shorter delays are normal scheduling jitter.
const MAX_TICK_DELAY: Duration = Duration::from_millis(25);

/// Tracks an outstanding ping, by elapsed time and by punctual ticks.
///
/// A CPU-starved process can reach its timeout while the response is waiting to be read. A node is therefore suspected
/// only after a full timeout of consecutive punctual ticks. A permanently starved frontend still closes the stream
/// after enough ticks of any kind.
///
/// A starved node is also late on the pipeline, but responds to out-of-band pings
/// ([`PingChannel`](super::ping_channel::PingChannel)). While it does, it counts as reachable until the stream is closed.
pub(crate) struct FailureDetector {
    /// The number of pings sent.
    pings_sent: u64,
    /// Send time of the outstanding ping. One is enough, because the stream is reliable.
    ping_sent: Option<Instant>,
    /// Time of the last out-of-band pong while the stream was silent.
    out_of_band_pong_at: Option<Instant>,
    last_tick: Instant,
    /// Ticks since the outstanding ping, or since the last response.
    ticks: u32,
    /// Consecutive punctual ticks.
    punctual_ticks: u32,
    interval: Duration,
    timeout: Duration,
    ticks_needed: u32,
}

impl FailureDetector {
    pub(crate) fn new(settings: &Settings) -> Self {
        let ticks = settings
            .ping_timeout
            .div_duration_f64(settings.ping_interval)
            .ceil();
        Self {
            pings_sent: 0,
            ping_sent: None,
            out_of_band_pong_at: None,
            last_tick: Instant::now(),
            // The first tick sends the first ping.
            ticks: IDLE_PING_TICKS,
            punctual_ticks: 0,
            interval: settings.ping_interval,
            timeout: settings.ping_timeout,
            ticks_needed: ticks as u32,
        }
    }

    /// Records received data; any byte counts as a pong. Returns the round-trip time of the outstanding ping, if any.
    pub(crate) fn record_activity(&mut self) -> Option<Duration> {
        let ping_sent = self.ping_sent.take()?;
        self.out_of_band_pong_at = None;
        self.ticks = 0;
        Some(ping_sent.elapsed())
    }

    /// Whether a ping is outstanding, so that an out-of-band ping is due.
    pub(crate) fn is_ping_outstanding(&self) -> bool {
        self.ping_sent.is_some()
    }

    /// Records an out-of-band pong.
    pub(crate) fn record_out_of_band_pong(&mut self) {
        self.out_of_band_pong_at = Some(Instant::now());
    }

    pub(crate) fn wants_ping(&self, has_pending_calls: bool) -> bool {
        self.ping_sent.is_none() && (has_pending_calls || self.ticks >= IDLE_PING_TICKS)
    }

    /// The time until the next ping, if none is outstanding. Without a call, the ticks before it can be skipped.
    pub(crate) fn idle_time(&self) -> Option<Duration> {
        let ticks = IDLE_PING_TICKS.saturating_sub(self.ticks);
        self.ping_sent.is_none().then(|| self.interval * ticks)
    }

    /// Records that the [idle time](Self::idle_time) has passed.
    pub(crate) fn end_idle_time(&mut self) {
        self.ticks = IDLE_PING_TICKS;
    }

    /// Records that a ping is being sent, and returns its sequence number.
    pub(crate) fn ping_sent(&mut self) -> u64 {
        self.ping_sent = Some(Instant::now());
        self.ticks = 0;
        self.punctual_ticks = 0;
        self.pings_sent += 1;
        self.pings_sent
    }

    pub(crate) fn tick(&mut self) -> Verdict {
        let now = Instant::now();
        let is_late = now - self.last_tick > self.interval + MAX_TICK_DELAY;
        self.last_tick = now;
        self.ticks = self.ticks.saturating_add(1);
        self.punctual_ticks = if is_late { 0 } else { self.punctual_ticks + 1 };
        let Some(ping_sent) = self.ping_sent else {
            return Verdict::Alive;
        };
        let silent_for = now - ping_sent;
        let abandon = ABANDON_AFTER_TIMEOUTS;
        if silent_for >= self.timeout * abandon && self.ticks >= self.ticks_needed * abandon {
            Verdict::Dead
        } else if now - self.out_of_band_pong_at.unwrap_or(ping_sent) >= self.timeout
            && self.punctual_ticks >= self.ticks_needed
        {
            Verdict::Silent
        } else {
            Verdict::Alive
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use gcache_types::overload::permits::PermitLimits;

    fn settings() -> Settings {
        Settings {
            ping_interval: Duration::from_millis(100),
            ping_timeout: Duration::from_millis(300),
            connect_timeout: Duration::from_secs(1),
            reconnect_min: Duration::from_millis(50),
            reconnect_max: Duration::from_secs(1),
            max_in_flight: PermitLimits {
                in_all: 1,
                per_group: 1,
            },
            max_batch: 1,
            max_message_bytes: 1 << 20,
        }
    }

    async fn after_100_ms(detector: &mut FailureDetector) -> Verdict {
        tokio::time::advance(Duration::from_millis(100)).await;
        detector.tick()
    }

    #[tokio::test(start_paused = true)]
    async fn a_ping_unanswered_for_the_timeout_is_silence_until_the_answer() {
        let mut detector = FailureDetector::new(&settings());
        assert!(detector.wants_ping(false), "a new stream is pinged at once");
        detector.ping_sent();
        let mut verdicts = Vec::new();
        for _ in 0..4 {
            verdicts.push(after_100_ms(&mut detector).await);
            assert!(!detector.wants_ping(true), "one outstanding ping is enough");
        }
        use Verdict::{Alive, Silent};
        assert_eq!(verdicts, [Alive, Alive, Silent, Silent]);
        assert_eq!(detector.record_activity(), Some(Duration::from_millis(400)));
        assert_eq!(detector.record_activity(), None);
        assert_eq!(detector.tick(), Alive);
    }

    #[tokio::test(start_paused = true)]
    async fn a_quiet_pipeline_is_pinged_rarely_and_an_awaited_one_at_every_tick() {
        let mut detector = FailureDetector::new(&settings());
        let mut pings = 0;
        for _ in 0..50 {
            if detector.wants_ping(false) {
                detector.ping_sent();
                detector.record_activity();
                pings += 1;
            }
            assert_eq!(after_100_ms(&mut detector).await, Verdict::Alive);
        }
        assert_eq!(pings, 10);
        assert!(detector.wants_ping(true));
    }

    #[tokio::test(start_paused = true)]
    async fn a_starved_process_does_not_blame_its_peer() {
        let mut detector = FailureDetector::new(&settings());
        detector.ping_sent();
        tokio::time::advance(Duration::from_secs(20)).await;
        assert_eq!(detector.tick(), Verdict::Alive);
        for delay_ms in [100, 140, 100, 160, 100, 100, 130] {
            tokio::time::advance(Duration::from_millis(delay_ms)).await;
            assert_eq!(detector.tick(), Verdict::Alive);
        }
        let mut detector = FailureDetector::new(&settings());
        detector.ping_sent();
        let mut ticks = 0;
        while detector.tick() != Verdict::Dead {
            tokio::time::advance(Duration::from_millis(200)).await;
            ticks += 1;
            assert!(ticks < 40, "a starved process never closed the stream");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_out_of_band_pong_keeps_a_node_alive_until_the_stream_times_out() {
        let mut detector = FailureDetector::new(&settings());
        detector.ping_sent();
        for _ in 0..9 {
            assert_eq!(after_100_ms(&mut detector).await, Verdict::Alive);
            assert!(detector.is_ping_outstanding());
            detector.record_out_of_band_pong();
        }
        let mut verdicts = Vec::new();
        for _ in 0..3 {
            verdicts.push(after_100_ms(&mut detector).await);
        }
        use Verdict::{Alive, Dead, Silent};
        assert_eq!(
            verdicts,
            [Alive, Alive, Silent],
            "the normal timeout applies"
        );
        detector.record_activity();
        assert!(!detector.is_ping_outstanding());
        detector.ping_sent();
        let mut ticks = 1;
        while after_100_ms(&mut detector).await != Dead {
            detector.record_out_of_band_pong();
            ticks += 1;
        }
        assert_eq!(ticks, 30);
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_silence_ends_the_stream() {
        let mut detector = FailureDetector::new(&settings());
        detector.ping_sent();
        let mut ticks = 0;
        while after_100_ms(&mut detector).await != Verdict::Dead {
            ticks += 1;
            assert!(ticks < 40);
        }
        assert!(ticks >= 29, "{ticks} ticks");
    }
}
