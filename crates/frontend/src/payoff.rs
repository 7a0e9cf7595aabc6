//! Tracks what caching each statement gains and costs, and decides which loads to decline. Pure.
//!
//! A declined read still gets a cached result, so no decision here affects freshness.

mod reuse;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::time::Duration;

use self::reuse::{Reuse, Sample};
use gcache_types::ids::{Millis, as_millis};
use gcache_types::overload::slots::SLOW;

/// A table that reaches its limit starts over.
const MAX_STATEMENTS: usize = 4_096;
const MAX_FAILED_REQUESTS: usize = 4_096;

/// The slots of the direct-mapped table of recent results, which takes 2 MiB.
const GHOSTS: usize = 1 << 16;

/// A backoff lasts this many times as long as the loads that failed, and doubles within these limits.
const BACKOFF_FACTOR: u64 = 10;
const BACKOFF_MIN_MS: u64 = 2_000;
const BACKOFF_MAX_MS: u64 = 60_000;

/// New arguments are declined once this many others have failed. Each served read forgives half a failure.
const MAX_FAILED_ARGUMENTS: u32 = 4;

/// One read of a result.
#[derive(Clone, Copy, Debug)]
pub(super) struct Read {
    /// Identifies the group and the statement's current analysis.
    pub(super) statement: u64,
    /// The hash of the statement and its arguments.
    pub(super) request: u64,
    /// The digest of the result's versions.
    pub(super) digest: u64,
    /// How long the client waits for a load.
    pub(super) wait: Duration,
    /// Whether the client follows [`Skip`]. For others, a decline costs more than a load that is never reused.
    pub(super) takes_advice: bool,
}

/// How a read ended.
#[derive(Clone, Copy, Debug)]
pub(super) enum Outcome {
    Hit,
    /// It waited this long for another read's load.
    Joined(Duration),
    Loaded {
        time: Duration,
        bytes: usize,
    },
    Declined,
    TimedOut(Duration),
    TooLarge(Duration),
}

/// The reads that a client should send to the database for a while, without asking.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Skip {
    Arguments,
    Statement,
    /// The statement, for a transient cause such as a lock or a lagging stream.
    Briefly,
}

/// What a client is told besides the result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Advice {
    pub(super) skip: Option<Skip>,
    /// How long the result takes to load, if that is known.
    pub(super) load_ms: Option<u16>,
    /// Whether a write had invalidated the previous result for these arguments.
    pub(super) is_reload: bool,
}

/// A statement's reads since this frontend first saw it.
#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    hits: u64,
    loads: u32,
    /// An upper bound, because it includes the call to the node.
    database_time: Duration,
}

#[derive(Default)]
struct Statement {
    totals: Totals,
    reuse: Reuse,
    half_failures: u32,
    backoff: Backoff,
}

#[derive(Clone, Copy, Default)]
struct Backoff {
    until: Millis,
    delay_ms: u64,
    /// A client that waits longer than this may succeed.
    futile_wait: Duration,
    /// The time of the last failed load.
    wasted: Duration,
}

impl Backoff {
    fn applies(&self, read: &Read, now: Millis) -> bool {
        now < self.until && read.wait <= self.futile_wait
    }

    fn extend(&mut self, wasted: Duration, futile_wait: Duration, now: Millis) {
        // Concurrent failures count once.
        if now >= self.until {
            self.delay_ms = (2 * self.delay_ms).clamp(BACKOFF_MIN_MS, BACKOFF_MAX_MS);
            self.futile_wait = futile_wait;
        }
        self.delay_ms = self.delay_ms.max(BACKOFF_FACTOR * as_millis(wasted));
        self.futile_wait = self.futile_wait.max(futile_wait);
        (self.until, self.wasted) = (now.plus(self.delay_ms), wasted);
    }
}

/// A recently requested result, without its value.
#[derive(Clone, Copy, Default)]
struct Ghost {
    request: u64,
    digest: u64,
    load_ms: Option<u16>,
    /// The number of consecutive loads that no read has reused.
    unused_loads: u8,
    was_declined: bool,
    /// Whether these arguments have had a result, and no failure since.
    has_succeeded: bool,
    has_failed: bool,
}

/// The statements of all groups at one frontend.
#[derive(Default)]
pub(super) struct Payoff {
    statements: HashMap<u64, Statement>,
    failed: HashMap<u64, Backoff>,
    /// Empty until the first read.
    ghosts: Vec<Ghost>,
}

impl Payoff {
    /// Whether a miss may be loaded.
    pub(super) fn admits(&self, read: &Read, now: Millis) -> bool {
        if self.has_failed(read, now) {
            return false;
        }
        self.statements.get(&read.statement).is_none_or(|it| {
            if it.backoff.applies(read, now) {
                return self.ghost(read).has_succeeded;
            }
            // A result that is requested again would have been a hit.
            !(read.takes_advice && it.reuse.is_declining())
                || self.ghost(read).digest == read.digest
        })
    }

    /// Whether an [admitted](Self::admits) load would retry a slow failure. Its client would probably wait in vain, and
    /// then as long again for the database, so the load belongs in the background.
    pub(super) fn is_slow_retry(&self, read: &Read) -> bool {
        let backoff = self.failed.get(&read.request).or_else(|| {
            let statement = self.statements.get(&read.statement)?;
            let is_failing = statement.half_failures == 2 * MAX_FAILED_ARGUMENTS;
            (is_failing && !self.ghost(read).has_succeeded).then_some(&statement.backoff)
        });
        read.takes_advice
            && backoff.is_some_and(|it| it.wasted >= SLOW && read.wait <= it.futile_wait)
    }

    /// Renews the backoff of a [slow retry](Self::is_slow_retry), so that other reads are declined while it runs.
    pub(super) fn begin_retry(&mut self, read: &Read, now: Millis) {
        let backoff = self.failed.get_mut(&read.request).or_else(|| {
            let statement = self.statements.get_mut(&read.statement)?;
            Some(&mut statement.backoff)
        });
        if let Some(backoff) = backoff {
            backoff.extend(backoff.wasted, backoff.futile_wait, now);
        }
    }

    /// Counts a read, and returns the advice for its client.
    pub(super) fn record(&mut self, read: &Read, outcome: Outcome, now: Millis) -> Advice {
        let (mut ghost, was_failing) = (self.ghost(read), self.has_failed(read, now));
        let is_reload = matches!(outcome, Outcome::Loaded { .. })
            && ghost.has_succeeded
            && ghost.digest != read.digest;
        let statement = bounded_entry(&mut self.statements, read.statement, MAX_STATEMENTS);
        statement.totals.add(outcome);
        let is_failing = match outcome {
            Outcome::TimedOut(time) | Outcome::TooLarge(time) => {
                let futile_wait = match outcome {
                    Outcome::TimedOut(_) => read.wait + read.wait / 4,
                    _ => Duration::MAX,
                };
                bounded_entry(&mut self.failed, read.request, MAX_FAILED_REQUESTS).extend(
                    time,
                    futile_wait,
                    now,
                );
                if !ghost.has_failed {
                    statement.count_failure(time, futile_wait, now);
                }
                true
            }
            Outcome::Declined => was_failing,
            Outcome::Hit | Outcome::Joined(_) | Outcome::Loaded { .. } => {
                self.failed.remove(&read.request);
                statement.half_failures = statement.half_failures.saturating_sub(1);
                false
            }
        };
        let is_backing_off = statement.backoff.applies(read, now);
        if let Some(sample) = ghost.update(read, outcome)
            && read.takes_advice
            && !(is_failing || is_backing_off)
        {
            statement.reuse.add(sample, now);
        }
        let skip = if is_failing {
            Some(Skip::Arguments)
        } else {
            (is_backing_off || statement.reuse.is_declining()).then_some(Skip::Statement)
        };
        let load_ms = ghost.load_ms.or_else(|| statement.totals.mean_load_ms());
        // New arguments must not displace those that are known to succeed.
        if !(is_backing_off && matches!(outcome, Outcome::Declined)) {
            self.ghosts.resize_with(GHOSTS, Ghost::default);
            self.ghosts[read.request as usize % GHOSTS] = ghost;
        }
        Advice {
            skip,
            load_ms,
            is_reload,
        }
    }

    /// Whether the load that was just recorded should be followed by [`set_cost`](Self::set_cost).
    pub(super) fn needs_cost(&mut self, read: &Read, now: Millis) -> bool {
        (self.statements.get_mut(&read.statement)).is_some_and(|it| it.reuse.take_cost_request(now))
    }

    /// Records what one execution costs the database, according to a node.
    pub(super) fn set_cost(&mut self, statement: u64, cost: Duration) {
        if let Some(statement) = self.statements.get_mut(&statement) {
            statement.reuse.cost = Some(cost);
        }
    }

    fn has_failed(&self, read: &Read, now: Millis) -> bool {
        let backoff = self.failed.get(&read.request);
        backoff.is_some_and(|it| it.applies(read, now))
    }

    fn ghost(&self, read: &Read) -> Ghost {
        match self.ghosts.get(read.request as usize % GHOSTS) {
            Some(ghost) if ghost.request == read.request => *ghost,
            _ => Ghost {
                request: read.request,
                digest: !read.digest,
                ..Ghost::default()
            },
        }
    }
}

impl Statement {
    fn count_failure(&mut self, time: Duration, futile_wait: Duration, now: Millis) {
        if self.half_failures == 0 {
            self.backoff = Backoff::default();
        }
        self.half_failures = (self.half_failures + 2).min(2 * MAX_FAILED_ARGUMENTS);
        if self.half_failures == 2 * MAX_FAILED_ARGUMENTS {
            self.backoff.extend(time, futile_wait, now);
        }
    }
}

impl Totals {
    fn add(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Hit | Outcome::Joined(_) => self.hits += 1,
            Outcome::Loaded { time, .. } | Outcome::TimedOut(time) | Outcome::TooLarge(time) => {
                self.loads = self.loads.saturating_add(1);
                self.database_time += time;
            }
            Outcome::Declined => {}
        }
    }

    fn mean_load_ms(&self) -> Option<u16> {
        self.database_time.checked_div(self.loads).map(short_millis)
    }
}

impl Ghost {
    /// Returns what the read says about the reuse of its statement's results.
    fn update(&mut self, read: &Read, outcome: Outcome) -> Option<Sample> {
        let is_repeat = self.was_declined && self.digest == read.digest;
        self.digest = read.digest;
        self.was_declined = matches!(outcome, Outcome::Declined);
        let unused_loads = std::mem::take(&mut self.unused_loads);
        let sample = match outcome {
            Outcome::Declined => return Some(Sample::Declined),
            Outcome::TimedOut(time) | Outcome::TooLarge(time) => {
                (self.has_succeeded, self.has_failed) = (false, true);
                self.load_ms = Some(short_millis(time));
                return None;
            }
            Outcome::Hit => Sample::Hit,
            Outcome::Joined(time) => {
                self.load_ms = self.load_ms.max(Some(short_millis(time)));
                Sample::Hit
            }
            Outcome::Loaded { time, bytes } => {
                self.load_ms = Some(short_millis(time));
                self.unused_loads = unused_loads.saturating_add(1);
                // A reset or a lost node explains one unused load.
                let is_wasted = unused_loads > 1;
                if is_repeat {
                    Sample::Repeat
                } else {
                    Sample::Load {
                        time,
                        bytes,
                        is_wasted,
                    }
                }
            }
        };
        (self.has_succeeded, self.has_failed) = (true, false);
        Some(sample)
    }
}

fn short_millis(time: Duration) -> u16 {
    u16::try_from(time.as_millis()).unwrap_or(u16::MAX)
}

fn bounded_entry<T: Default>(table: &mut HashMap<u64, T>, key: u64, limit: usize) -> &mut T {
    if table.len() >= limit && !table.contains_key(&key) {
        table.clear();
    }
    table.entry(key).or_default()
}
