//! Judges whether one statement's results are reused often enough to pay for their loads. Pure.
//!
//! Reads are judged in windows. A cold cache has as few hits as arguments that never repeat, but its hit ratio grows.
//! So a statement is declined after two windows that do not pay, unless the second was better. Windows then double,
//! because growth slows down.

use std::time::Duration;

use gcache_types::ids::Millis;

/// A window lasts for both a time and a number of reads.
const WINDOW_MS: u64 = 5_000;
const WINDOW_READS: u32 = 32;
const MAX_DOUBLINGS: u32 = 4;

/// The reads of a window after a retry that repeated arguments have caused. Slow growth shows only in many reads.
const WARMING_WINDOW_READS: u32 = 1_024;

/// The factor by which the hit ratio of a warming cache grows from one window to the next, at least.
const GROWTH: f64 = 1.05;

/// So many wasted loads end a window early, if they are most of its reads.
const MAX_WASTED_LOADS: u32 = 100;

/// The least duration of a decline. It doubles with each retry that fails.
const DECLINE_MS: u64 = 1_000;

/// What a load costs a client beyond its own query: the round trips, and converting the result.
const OVERHEAD_SECONDS: f64 = 500e-6;
const OVERHEAD_SECONDS_PER_BYTE: f64 = 20e-9;

/// Any statement pays at this hit ratio.
const MAX_BREAK_EVEN: f64 = 0.5;

/// A statement that takes the database this long is costly, unless converting its result takes half as long. Every lost
/// hit then costs the database more than gcache's overhead.
const COSTLY_SECONDS: f64 = 1e-3;

/// A costly statement is declined only if it has practically no hit to lose, and its loads save no time either.
const COSTLY_BREAK_EVEN: f64 = 0.01;

/// A load saves time only if the statement costs this many times as much. The cost is a median of other executions, up to a
/// minute old, so it can exceed the mean load although neither is prepared.
const MIN_SPEEDUP: f64 = 1.6;

/// A window that may not pay asks for the statement's cost after this many loads, well before it ends.
const COST_REQUEST_LOADS: u32 = WINDOW_READS / 2;

/// How long a known cost is used before it is requested again.
const COST_LIFETIME_MS: u64 = 60_000;

/// One read.
#[derive(Clone, Copy)]
pub(super) enum Sample {
    Hit,
    /// It would have been a hit if an earlier read had not been declined.
    Repeat,
    /// `is_wasted` if the earlier results for these arguments were lost before any reuse.
    Load {
        time: Duration,
        bytes: usize,
        is_wasted: bool,
    },
    Declined,
}

#[derive(Default)]
struct Window {
    started_at: Option<Millis>,
    reads: u32,
    hits: u32,
    repeats: u32,
    wasted: u32,
    loads: u32,
    load_seconds: f64,
    overhead_seconds: f64,
    has_requested_cost: bool,
}

/// Why a statement is being loaded again, until it pays.
#[derive(Clone, Copy)]
enum Retry {
    /// A few hot results may have caused the hits, so one short window decides.
    Probation,
    Warming,
}

/// The verdict on one statement, and the evidence for the next.
#[derive(Default)]
pub(super) struct Reuse {
    window: Window,
    /// The mean time and overhead of a load in the last judged window with loads, in seconds.
    means: Option<[f64; 2]>,
    /// The database's time for the application's own query, once a node has reported it.
    pub(super) cost: Option<Duration>,
    cost_requested_at: Millis,
    previous_ratio: f64,
    /// Consecutive windows that did not pay.
    unpaid_windows: u32,
    /// Declines since the last window that paid.
    declines: u32,
    /// While the statement is declined: the earliest retry.
    retry_at: Option<Millis>,
    retry: Option<Retry>,
}

impl Reuse {
    pub(super) fn is_declining(&self) -> bool {
        self.retry_at.is_some()
    }

    /// True at most once in a window, if its verdict may depend on [`cost`](Self::cost).
    pub(super) fn take_cost_request(&mut self, now: Millis) -> bool {
        let window = &mut self.window;
        let is_due = window.loads >= COST_REQUEST_LOADS
            && window.hit_ratio() < MAX_BREAK_EVEN
            && !window.has_requested_cost
            && (self.cost.is_none() || now.since(self.cost_requested_at) >= COST_LIFETIME_MS);
        if is_due {
            (window.has_requested_cost, self.cost_requested_at) = (true, now);
        }
        is_due
    }

    pub(super) fn add(&mut self, sample: Sample, now: Millis) {
        let window = &mut self.window;
        let elapsed_ms = now.since(*window.started_at.get_or_insert(now));
        window.reads += 1;
        match sample {
            Sample::Hit => window.hits += 1,
            Sample::Repeat => window.repeats += 1,
            Sample::Load {
                time,
                bytes,
                is_wasted,
            } => {
                window.loads += 1;
                window.wasted += u32::from(is_wasted);
                window.load_seconds += time.as_secs_f64();
                window.overhead_seconds +=
                    OVERHEAD_SECONDS + OVERHEAD_SECONDS_PER_BYTE * bytes as f64;
            }
            Sample::Declined => {}
        }
        let doublings = self.unpaid_windows.saturating_sub(1).min(MAX_DOUBLINGS);
        let (window_ms, window_reads) = match self.retry {
            None => (WINDOW_MS, WINDOW_READS),
            Some(Retry::Probation) => (0, WINDOW_READS),
            Some(Retry::Warming) => (WINDOW_MS, WARMING_WINDOW_READS),
        };
        let is_wasteful = window.wasted >= MAX_WASTED_LOADS.max(window.reads / 2);
        let is_complete =
            window.reads >= window_reads << doublings && elapsed_ms >= window_ms << doublings;
        match self.retry_at {
            // Clients now send few reads, so a window is short.
            Some(at) if window.reads >= WINDOW_READS / 2 => self.reconsider(now >= at),
            None if is_complete || is_wasteful => self.judge(is_wasteful, now),
            _ => {}
        }
    }

    fn judge(&mut self, is_wasteful: bool, now: Millis) {
        let window = std::mem::take(&mut self.window);
        if window.loads > 0 {
            let sums = [window.load_seconds, window.overhead_seconds];
            self.means = Some(sums.map(|it| it / f64::from(window.loads)));
        }
        let ratio = window.hit_ratio();
        let may_be_warming = self.unpaid_windows == 0 || ratio > self.previous_ratio * GROWTH;
        self.previous_ratio = ratio;
        if ratio >= self.break_even() {
            (self.unpaid_windows, self.declines, self.retry) = (0, 0, None);
        } else if may_be_warming && !is_wasteful && !matches!(self.retry, Some(Retry::Probation)) {
            self.unpaid_windows += 1;
        } else {
            self.retry_at = Some(now.plus(DECLINE_MS << self.declines));
            self.declines = (self.declines + 1).min(MAX_DOUBLINGS);
            self.unpaid_windows = 0;
        }
    }

    /// The hit ratio at which the statement pays.
    fn break_even(&self) -> f64 {
        let Some([load, overhead]) = self.means else {
            return 0.0;
        };
        // A node that has not loaded the statement reports none.
        let cost = self.cost.map_or(load - overhead, |it| it.as_secs_f64());
        if cost < COSTLY_SECONDS.max(2.0 * (overhead - OVERHEAD_SECONDS)) {
            (overhead / (overhead + load)).min(MAX_BREAK_EVEN)
        } else if cost < MIN_SPEEDUP * load + overhead {
            COSTLY_BREAK_EVEN
        } else {
            // A prepared load is faster than the application's own query, which is planned each time.
            0.0
        }
    }

    /// Clients keep sending the arguments that hit, so hits overstate the hit ratio. Repeats do not.
    fn reconsider(&mut self, is_due: bool) {
        let window = std::mem::take(&mut self.window);
        if is_due && window.hit_ratio() >= self.break_even() {
            let misses = window.reads - window.hits - window.repeats;
            self.retry = Some(if 2 * window.repeats > misses {
                Retry::Warming
            } else {
                Retry::Probation
            });
            self.retry_at = None;
        }
    }
}

impl Window {
    fn hit_ratio(&self) -> f64 {
        f64::from(self.hits + self.repeats) / f64::from(self.reads)
    }
}
