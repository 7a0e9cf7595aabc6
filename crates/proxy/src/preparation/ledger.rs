//! Compares a shape's prepared executions with sampled originals, and pauses a shape that loses time. Pure.

use std::collections::VecDeque;
use std::time::Duration;

/// The originals that precede the first prepared execution.
const FIRST_ORIGINALS: u64 = 2;

/// After this many prepared executions, one is an original.
const SAMPLE_INTERVAL: u32 = 50;

/// With this lead of the samples, preparation makes a read slightly slower every time. On a busy server, a sample wins
/// half of the time by chance, so a defeat counts twice.
const MAX_LEAD: u32 = 24;

const KEPT_SAMPLES: usize = 9;

/// What prepared executions may lose before a pause, besides twice a slow original. It absorbs the machine's noise.
const ALLOWANCE: Duration = Duration::from_millis(20);

/// What the first execution on a connection may cost in addition, for parsing the statement and its guard.
const PARSE_ALLOWANCE: Duration = Duration::from_millis(2);

/// A pause is this many times the loss, or a tenth of that if the shape has gained more since its last pause.
const PAUSE_PER_LOSS: u32 = 100;

/// A wait for a lock looks like a slow plan, so a first pause has a low limit. Each further one without a gain since
/// the last is four times as long.
const MAX_FIRST_PAUSE: Duration = Duration::from_secs(30);
const MAX_REPETITIONS: u32 = 5;

/// The latest times of one path.
#[derive(Debug, Default)]
pub(super) struct Times {
    latest: [Duration; KEPT_SAMPLES],
    pub(super) count: u64,
}

impl Times {
    fn add(&mut self, time: Duration) {
        self.latest[self.count as usize % KEPT_SAMPLES] = time;
        self.count += 1;
    }

    fn last(&self) -> Option<Duration> {
        Some(self.latest[self.count.checked_sub(1)? as usize % KEPT_SAMPLES])
    }

    /// The time that this many eighths of the others do not exceed.
    fn octile(&self, eighths: usize) -> Option<Duration> {
        let mut latest = self.latest;
        let times = &mut latest[..KEPT_SAMPLES.min(self.count as usize)];
        times.sort_unstable();
        times
            .get(times.len().checked_sub(1)? * eighths / 8)
            .copied()
    }

    pub(super) fn median(&self) -> Option<Duration> {
        self.octile(4)
    }
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    pub(super) originals: Times,
    pub(super) prepared: Times,
    /// The median of the originals, and a time that they rarely exceed. On a busy server, the two are far apart.
    typical: Duration,
    high: Duration,
    /// How far the samples are ahead of the prepared executions before them.
    lead: u32,
    /// By how much prepared executions have exceeded `high`, less what later ones have stayed below it.
    loss: Duration,
    /// When the last of those ended. A stall of the server delays all running executions, but counts once.
    lost_until: Duration,
    since_sample: u32,
    is_sampling: bool,
    paused_until: Duration,
    /// What faster executions have saved since the last pause.
    gain: Duration,
    unpaid_pauses: u32,
    /// When each prepared execution that has not ended was sent.
    pub(super) running: VecDeque<Duration>,
    /// Counts the pauses. A plan from before one is not used again.
    pub(super) epoch: u32,
}

impl Ledger {
    pub(super) fn is_paused(&self, now: Duration) -> bool {
        now < self.paused_until
    }

    fn allowance(&self) -> Duration {
        ALLOWANCE + 2 * self.high
    }

    /// Whether an execution that is still running has already taken too long.
    pub(super) fn is_overdue(&self, now: Duration) -> bool {
        (self.running.front()).is_some_and(|it| now > *it + self.high + self.allowance())
    }

    pub(super) fn has_baseline(&self) -> bool {
        self.originals.count >= FIRST_ORIGINALS
    }

    /// Whether a read that could be prepared runs in its original form instead.
    pub(super) fn takes_sample(&mut self) -> bool {
        self.since_sample = (self.since_sample + 1) % (SAMPLE_INTERVAL + 1);
        self.is_sampling |= self.since_sample == 0;
        self.since_sample == 0
    }

    pub(super) fn record_original(&mut self, time: Duration, now: Duration) {
        self.originals.add(time);
        [self.typical, self.high] = [4, 7].map(|it| self.originals.octile(it).unwrap_or_default());
        if let Some(prepared) = self
            .prepared
            .last()
            .filter(|_| std::mem::take(&mut self.is_sampling))
        {
            self.lead = if time < prepared {
                self.lead + 1
            } else {
                self.lead.saturating_sub(2)
            };
            if self.lead == MAX_LEAD {
                (self.lead, self.gain) = (0, Duration::ZERO);
                self.pause(ALLOWANCE, now);
            }
        }
    }

    /// Also takes an execution that has failed, since a bad plan can end in a timeout.
    pub(super) fn record_prepared(&mut self, time: Duration, was_parsed: bool, now: Duration) {
        self.prepared.add(time);
        let time = if was_parsed {
            time.saturating_sub(PARSE_ALLOWANCE)
                .max(self.typical.min(time))
        } else {
            time
        };
        match time.checked_sub(self.high) {
            Some(excess) => {
                self.loss += excess.min(now.saturating_sub(self.lost_until));
                self.lost_until = now;
            }
            None => self.loss = (self.loss + time).saturating_sub(self.high),
        }
        self.gain += self.typical.saturating_sub(time);
        if self.loss > self.allowance() {
            self.pause(self.loss, now);
        }
    }

    fn pause(&mut self, loss: Duration, now: Duration) {
        self.loss = Duration::ZERO;
        if !self.is_paused(now) {
            let has_paid = std::mem::take(&mut self.gain) >= loss;
            self.unpaid_pauses = if has_paid { 0 } else { self.unpaid_pauses + 1 };
            self.epoch += 1;
        }
        let pause = match self.unpaid_pauses.checked_sub(1) {
            Some(earlier) => {
                (loss * PAUSE_PER_LOSS).min(MAX_FIRST_PAUSE)
                    * 4_u32.pow(earlier.min(MAX_REPETITIONS))
            }
            None => (loss * PAUSE_PER_LOSS / 10).min(MAX_FIRST_PAUSE),
        };
        self.paused_until = self.paused_until.max(now + pause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const US: Duration = Duration::from_micros(1);
    const SECOND: Duration = Duration::from_secs(1);

    fn ledger() -> Ledger {
        let mut ledger = Ledger::default();
        [5_000, 200, 200]
            .into_iter()
            .for_each(|it| ledger.record_original(it * US, SECOND));
        ledger
    }

    #[test]
    fn one_slow_execution_pauses_the_shape_for_longer_until_it_gains() {
        let mut ledger = ledger();
        let mut pause_after = |fast, slow: Duration| {
            let now = ledger.paused_until + 2 * slow;
            (0..fast).for_each(|_| ledger.record_prepared(100 * US, false, now));
            ledger.record_prepared(slow + 200 * US, false, now);
            (ledger.paused_until - now).as_secs()
        };
        assert_eq!(
            [5, 5, 5].map(|it| pause_after(it, SECOND / 10)),
            [10, 40, 160]
        );
        assert_eq!(
            [1_000, 1_000].map(|it| pause_after(it, SECOND / 10)),
            [1, 1]
        );
        assert_eq!(pause_after(1_000, 60 * SECOND), 30);
    }

    #[test]
    fn a_busy_server_is_told_from_a_small_constant_loss() {
        let is_paused = |prepared: fn(u32) -> u32, original: fn(u32) -> u32| {
            let mut ledger = ledger();
            (0..9).for_each(|it| ledger.record_original(original(it) * US, SECOND));
            for count in 0..20_000 {
                if ledger.takes_sample() {
                    ledger.record_original(original(count / 51) * US, SECOND);
                } else {
                    ledger.record_prepared(prepared(count) * US, false, SECOND);
                }
            }
            ledger.is_paused(SECOND)
        };
        assert!(!is_paused(
            |it| 100 + it % 4 / 3 * 9_000,
            |it| 200 + it % 4 / 3 * 9_000
        ));
        assert!(is_paused(|_| 220, |it| 200 + it % 4 / 3 * 9_000));
    }

    #[test]
    fn a_queue_at_the_server_causes_no_pause() {
        let (mut ledger, mut random) = (Ledger::default(), fastrand::Rng::with_seed(1));
        for count in 0..500_000 {
            // Sixteen clients each wait for a random number of the others, and sometimes all for a stall.
            let stall = if count % 5_000 > 4_983 { 10_000 } else { 0 };
            let (time, now) = (
                (random.u32(60..1_860) + stall) * US,
                SECOND + count * 60 * US + count / 4_984 * 10_000 * US,
            );
            if ledger.originals.count < 9 || ledger.takes_sample() {
                ledger.record_original(time + 20 * US, now);
            } else {
                ledger.record_prepared(time, false, now);
            }
        }
        assert_eq!(ledger.unpaid_pauses, 0);
        assert!(ledger.epoch < 5, "{} pauses", ledger.epoch);
    }

    #[test]
    fn a_slow_execution_is_noticed_before_it_ends() {
        let mut ledger = ledger();
        ledger.running.push_back(SECOND);
        assert!(
            !ledger.is_overdue(SECOND + 10_000 * US) && ledger.is_overdue(SECOND + 30_000 * US)
        );
    }

    #[test]
    fn small_losses_add_up_but_noise_and_parsing_do_not() {
        let mut ledger = ledger();
        for count in 0..10_000 {
            ledger.record_prepared(
                if count % 200 == 0 { 10_000 } else { 100 } * US,
                false,
                SECOND * count,
            );
            ledger.record_prepared(1_500 * US, true, SECOND * count);
        }
        assert!(!ledger.is_paused(SECOND));
        (0..1_000).for_each(|it| {
            ledger.record_prepared(230 * US, false, 10_000 * SECOND + it * 230 * US)
        });
        assert!(ledger.is_paused(SECOND));
    }
}
