//! Chooses between the database and gcache for the reads of one shape. Pure.
//!
//! A read is looked up if its execution takes longer than a hit, unless gcache has declined it. Both times are measured,
//! and an occasional trial of the other route keeps them current. A *heavy* read costs the database much more than a
//! hit, so it accepts a somewhat slower one. No decision here affects a result.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use super::credit::Credit;
use crate::client::commands::Skip;
use gcache_sql::usage::Outcome;

/// One execution of this time is enough evidence, and is never repeated for a trial.
const SLOW: Duration = Duration::from_millis(50);

/// Trials get rarer for as long as they confirm the choice. In reads.
const FIRST_TRIAL_INTERVAL: u32 = 8;
const MAX_TRIAL_INTERVAL: u32 = 4_096;

/// A statement gets a full trial on gcache if a hit takes less than this many executions.
const MAX_TRIAL_RATIO: u32 = 2;

/// The time of a hit until some are measured. It is low, so that they are. Any slower statement keeps getting trials,
/// because the last hits may have been measured during a fault.
pub(super) const FIRST_HIT_TIME: Duration = Duration::from_micros(600);

/// The samples that the long-term mean follows, and the multiple of it that one of them can count as.
const MEAN_SAMPLES: usize = 64;
const MAX_MEAN_RATIO: u32 = 4;

/// A trial of gcache has this many reads, because the first are slowed by cold caches.
const TRIAL_LOOKUPS: u32 = 4;

/// From this execution time on, so many misses do not count toward a trial. Results expire while they are not looked up,
/// and a miss shows nothing about a hit's time.
const THOROUGH_TRIAL_TIME: Duration = Duration::from_millis(2);
const TRIAL_MISSES: u32 = 16;

/// The fast hits that extend a trial: enough to replace the earlier samples.
const TRIAL_EXTENSIONS: u32 = 2 * RECENT_SAMPLES as u32;

/// How long a heavy read's hit may take, in percent of an execution.
const HEAVY_HIT_PERCENT: u32 = 150;

/// More consecutive declines than these skip the statement, whatever its arguments.
const TOLERATED_DECLINES: u32 = 3;

/// A skip ends after a number of reads or a time. Both double with each decline.
const FIRST_SKIP_READS: u32 = 16;
const FIRST_SKIP: Duration = Duration::from_millis(250);
const MAX_DOUBLINGS: u32 = 5;

/// A table of arguments starts over at this size.
const MAX_KEYS: usize = 256;

/// The samples of a time that its estimate uses, and the most that one merge passes on.
const RECENT_SAMPLES: usize = 8;

/// The last few measurements of a time.
#[derive(Debug, Default)]
pub(crate) struct Samples {
    values: [Duration; RECENT_SAMPLES],
    count: usize,
    /// Of more samples than the recent ones, several of which can have waited for a CPU on a busy host.
    pub(super) mean: Duration,
    /// This worker's own samples since the last merge.
    new: VecDeque<Duration>,
}

impl Samples {
    pub(crate) fn add(&mut self, value: Duration) {
        if self.new.len() == RECENT_SAMPLES {
            self.new.pop_front();
        }
        self.new.push_back(value);
        self.push(value);
    }

    pub(super) fn take_new(&mut self) -> Vec<Duration> {
        self.new.drain(..).collect()
    }

    /// Takes another worker's samples.
    pub(super) fn merge(&mut self, values: &[Duration]) {
        values.iter().for_each(|it| self.push(*it));
    }

    /// The last two samples, oldest first. Two are enough for an estimate.
    pub(super) fn last_two(&self) -> Vec<Duration> {
        let indexes = self.count.saturating_sub(2)..self.count;
        indexes.map(|it| self.values[it % RECENT_SAMPLES]).collect()
    }

    /// The least of the recent samples.
    pub(super) fn least(&self) -> Option<Duration> {
        self.values[..self.count.min(RECENT_SAMPLES)]
            .iter()
            .copied()
            .min()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    fn push(&mut self, value: Duration) {
        self.values[self.count % self.values.len()] = value;
        self.count += 1;
        self.mean = match self.count.min(MEAN_SAMPLES) as u32 {
            1 => value,
            count => (self.mean * (count - 1) + value.min(self.mean * MAX_MEAN_RATIO)) / count,
        };
    }

    /// The mean without the largest, which is often a cold cache or a wait for a CPU. `None` below `min_count` samples.
    pub(super) fn estimate(&self, min_count: usize) -> Option<Duration> {
        let values = &self.values[..self.count.min(self.values.len())];
        let largest = *values.iter().max().filter(|_| values.len() >= min_count)?;
        let others = values.iter().sum::<Duration>() - largest;
        Some(
            others
                .checked_div(values.len() as u32 - 1)
                .unwrap_or(largest),
        )
    }
}

/// What a lookup has to beat.
#[derive(Clone, Copy, Debug)]
pub(super) enum Price {
    Measured {
        /// The time of other statements' hits.
        typical: Duration,
        /// What this connection needs in addition.
        setup: Duration,
        /// The execution time from which a read is heavy.
        heavy: Duration,
    },
    /// The operator's threshold.
    Fixed(Duration),
}

/// The latest trial of gcache.
#[derive(Debug, Default)]
struct Trial {
    remaining_lookups: u32,
    remaining_misses: u32,
    remaining_extensions: u32,
    /// A faster hit extends the trial.
    extends_below: Duration,
    /// A slower hit ends a trial that is expected to lose.
    ends_from: Option<Duration>,
}

#[derive(Debug, Default)]
pub(super) struct Route {
    pub(super) executions: Samples,
    pub(super) hits: Samples,
    pub(super) credit: Credit,
    paid: bool,
    trials: u32,
    reads_since_trial: u32,
    trial: Trial,
    /// When the skip of each declined set of arguments ends, and its doublings.
    declined: HashMap<u64, (Duration, u32)>,
    /// Arguments that are sent during a skip, until this many declines. gcache could not see any reuse otherwise.
    sampled: HashMap<u64, u8>,
    declines: u32,
    skipped_reads: u32,
    skip_until: Duration,
    /// The outcome of the last lookup without a result.
    cause: Option<Outcome>,
}

impl Route {
    /// Takes the time of an execution. Returns whether it is the first, and shows that the statement is slow.
    pub(super) fn record_execution(&mut self, time: Duration) -> bool {
        let is_new = self.executions.is_empty() && time >= SLOW;
        if is_new {
            // The caller publishes it at once, so a merge must not repeat it.
            self.executions.push(time);
        } else {
            self.executions.add(time);
        }
        is_new
    }

    /// Zero without enough evidence.
    pub(super) fn execution_time(&self) -> Duration {
        match self.executions.estimate(1) {
            Some(recent) if recent >= SLOW => recent,
            Some(recent) if self.executions.count > 1 => recent.min(self.executions.mean),
            _ => Duration::ZERO,
        }
    }

    /// Like [`Self::pays`], without a trial of the other path.
    pub(super) fn usually_pays(&self, price: Price) -> bool {
        let execution = self.execution_time();
        match price {
            Price::Fixed(threshold) => execution >= threshold,
            Price::Measured {
                typical,
                setup,
                heavy,
            } => {
                execution >= setup
                    && hit_limit(execution, heavy) > self.hits.estimate(3).unwrap_or(typical)
            }
        }
    }

    fn note_choice(&mut self, pays: bool) {
        if pays != std::mem::replace(&mut self.paid, pays) {
            (self.trials, self.reads_since_trial) = (0, 0);
            self.trial = Trial {
                remaining_lookups: self.trial.remaining_lookups,
                ..Trial::default()
            };
        }
    }

    /// Whether a read that could be prepared is left for [`Self::pays`]. Otherwise, it counts toward the next trial.
    pub(super) fn prefers_lookup(&mut self, price: Price) -> bool {
        let pays = self.usually_pays(price);
        if pays || matches!(price, Price::Fixed(_)) || self.execution_time() < THOROUGH_TRIAL_TIME {
            return pays;
        }
        self.note_choice(false);
        let is_due = self.trial.remaining_lookups > 0
            || self.reads_since_trial + 1 >= FIRST_TRIAL_INTERVAL << self.trials;
        self.reads_since_trial += u32::from(!is_due);
        is_due
    }

    /// Whether this read is worth a lookup.
    pub(super) fn pays(&mut self, price: Price) -> bool {
        let (execution, pays) = (self.execution_time(), self.usually_pays(price));
        let (hit, heavy) = match price {
            Price::Measured {
                typical,
                setup,
                heavy,
            } if execution >= setup => (self.hits.estimate(3).unwrap_or(typical), heavy),
            _ => return pays,
        };
        self.note_choice(pays);
        if self.trial.remaining_lookups > 0 {
            self.trial.remaining_lookups -= 1;
            return true;
        }
        self.reads_since_trial += 1;
        if self.reads_since_trial < FIRST_TRIAL_INTERVAL << self.trials {
            return pays;
        }
        self.reads_since_trial = 0;
        self.trials += u32::from(FIRST_TRIAL_INTERVAL << self.trials < MAX_TRIAL_INTERVAL);
        if pays {
            return execution >= SLOW;
        }
        let is_unlikely = execution * MAX_TRIAL_RATIO <= hit;
        let is_thorough = execution >= THOROUGH_TRIAL_TIME;
        let is_tried = !is_unlikely || execution > FIRST_HIT_TIME;
        self.trial = Trial {
            remaining_lookups: (TRIAL_LOOKUPS - 1) * u32::from(is_tried),
            remaining_misses: TRIAL_MISSES * u32::from(is_thorough),
            remaining_extensions: TRIAL_EXTENSIONS * u32::from(is_unlikely || is_thorough),
            extends_below: hit_limit(execution, heavy),
            ends_from: is_unlikely.then_some(execution * MAX_TRIAL_RATIO),
        };
        is_tried
    }

    /// The outcome of a read with these arguments, if an earlier decline still applies to it.
    pub(super) fn skips(&mut self, key: u64, now: Duration) -> Option<Outcome> {
        let cause = self.cause.unwrap_or(Outcome::Declined);
        if self
            .declined
            .get(&key)
            .is_some_and(|(until, _)| now < *until)
        {
            return Some(cause);
        }
        if self.skipped_reads == 0 || now >= self.skip_until || self.sampled.contains_key(&key) {
            return None;
        }
        self.skipped_reads -= 1;
        Some(cause)
    }

    pub(super) fn record_hit_time(&mut self, time: Duration) {
        self.hits.add(time);
        if time < self.trial.extends_below && self.trial.remaining_extensions > 0 {
            self.trial.remaining_extensions -= 1;
            self.trial.remaining_lookups = TRIAL_LOOKUPS;
        } else if self.trial.ends_from.is_some_and(|it| time >= it) {
            self.trial = Trial::default();
        }
    }

    /// Takes the end of a lookup.
    pub(super) fn record(&mut self, key: u64, outcome: Outcome, skip: Option<Skip>, now: Duration) {
        let is_served = matches!(outcome, Outcome::Hit | Outcome::Miss | Outcome::Invalidated);
        self.cause = (!is_served).then_some(outcome);
        if is_served && outcome != Outcome::Hit && self.trial.remaining_misses > 0 {
            self.trial.remaining_misses -= 1;
            self.trial.remaining_lookups += 1;
        }
        let (declined, chances) = (self.declined.remove(&key), self.sampled.remove(&key));
        match skip {
            None => return (self.declines, self.skipped_reads) = (0, 0),
            Some(Skip::Arguments) => {
                let doublings = declined.map_or(0, |(_, it)| MAX_DOUBLINGS.min(it + 1));
                insert(
                    &mut self.declined,
                    key,
                    (now + FIRST_SKIP * (1 << doublings), doublings),
                );
                if declined.is_some() {
                    return;
                }
            }
            Some(Skip::Statement) => {
                if is_served || chances != Some(1) {
                    insert(&mut self.sampled, key, 1 + u8::from(is_served));
                }
                if is_served || chances.is_some() {
                    return;
                }
                self.declines = self.declines.max(TOLERATED_DECLINES);
            }
            Some(Skip::Briefly) => {}
        }
        if let Some(excess) = self.declines.checked_sub(TOLERATED_DECLINES) {
            let doublings = excess.min(MAX_DOUBLINGS);
            let factor = if skip == Some(Skip::Briefly) {
                1
            } else {
                1 << doublings
            };
            (self.skipped_reads, self.skip_until) =
                (FIRST_SKIP_READS << doublings, now + FIRST_SKIP * factor);
        }
        self.declines = self.declines.saturating_add(1);
    }
}

/// The time that a hit has to beat.
fn hit_limit(execution: Duration, heavy: Duration) -> Duration {
    if execution >= heavy {
        execution * HEAVY_HIT_PERCENT / 100
    } else {
        execution
    }
}

fn insert<T>(table: &mut HashMap<u64, T>, key: u64, value: T) {
    if table.len() == MAX_KEYS {
        table.clear();
    }
    table.insert(key, value);
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn price(typical: Duration) -> Price {
        Price::Measured {
            typical,
            setup: Duration::ZERO,
            heavy: 4 * MS,
        }
    }

    /// The lookups among 2,000 reads, whose executions take `execution(index)`.
    fn lookups(hit: Duration, execution: impl Fn(u32) -> Duration) -> usize {
        let mut route = Route::default();
        let is_looked_up = |index: &u32| {
            let pays = route.pays(price(MS));
            if pays {
                route.record_hit_time(hit);
            } else {
                route.record_execution(execution(*index));
            }
            pays
        };
        (0..2_000).filter(is_looked_up).count()
    }

    #[test]
    fn only_statements_that_are_slower_than_their_hits_are_looked_up() {
        assert_eq!(lookups(MS, |_| MS / 5), 0);
        assert_eq!(lookups(MS, |_| SLOW), 1_999);
        assert!(lookups(MS, |_| 3 * MS) > 1_980);
        assert!(lookups(5 * MS, |_| 2 * MS) < 15, "a large result");
    }

    #[test]
    fn only_a_heavy_read_accepts_a_somewhat_slower_hit() {
        assert!(lookups(8 * MS, |_| 7 * MS) > 1_980);
        assert!(lookups(12 * MS, |_| 7 * MS) < 40);
        assert!(lookups(3 * MS, |_| 5 * MS / 2) < 40);
    }

    #[test]
    fn a_heavy_read_returns_to_gcache_although_its_results_have_expired() {
        // The reads for which a fault lasts, and the time of its hits. One of 20 results expires with every tenth read.
        for (fault, slow_hit) in [(20, 12 * MS), (60, 12 * MS), (20, 40 * MS), (60, 40 * MS)] {
            for seed in 0..50 {
                let (mut route, mut rng) = (Route::default(), fastrand::Rng::with_seed(seed));
                let mut is_cached = [false; 20];
                let is_looked_up = |index: &u32| {
                    is_cached[rng.usize(..20)] &= !index.is_multiple_of(10);
                    if *index == 100 + fault {
                        is_cached.fill(false);
                    }
                    let (key, pays) = (
                        rng.usize(..20),
                        route.prefers_lookup(price(MS)) && route.pays(price(MS)),
                    );
                    if !pays {
                        route.record_execution(7 * MS);
                    } else if std::mem::replace(&mut is_cached[key], true) {
                        route.record(key as u64, Outcome::Hit, None, Duration::ZERO);
                        let is_slow = (100..100 + fault).contains(index);
                        route.record_hit_time(if is_slow { slow_hit } else { 4 * MS });
                    } else {
                        route.record(key as u64, Outcome::Miss, None, Duration::ZERO);
                    }
                    pays
                };
                let later = (0..400).filter(is_looked_up).filter(|it| *it >= 300);
                assert!(later.count() > 95, "{fault}, {slow_hit:?}, {seed}");
            }
        }
    }

    #[test]
    fn a_trial_ends_although_some_of_its_hits_are_fast() {
        let mut route = Route::default();
        let is_looked_up = |index: &u32| {
            let pays = route.pays(price(5 * MS));
            if pays {
                route.record_hit_time(MS * if index.is_multiple_of(2) { 28 } else { 58 } / 10);
            } else {
                route.record_execution(3 * MS);
            }
            pays
        };
        assert!((0..10_000).filter(is_looked_up).count() < 500);
    }

    #[test]
    fn outliers_do_not_count_but_slow_arguments_do() {
        let with_slow = |period| move |index| if index % period == 2 { 20 * MS } else { MS / 5 };
        assert_eq!(lookups(MS, with_slow(10)), 0);
        assert!(lookups(MS, with_slow(3)) > 1_900);
        let with_stalls = |index| if index % 200 > 196 { 20 * MS } else { MS / 5 };
        assert_eq!(lookups(MS, with_stalls), 0);
        let slower = |index| if index < 1_000 { MS / 5 } else { 20 * MS };
        assert!(lookups(MS, slower) > 950);
    }

    #[test]
    fn lookups_resume_after_a_period_of_slow_hits() {
        for slow_reads in [0..20, 100..102, 100..200] {
            // With 0, every lookup hits. Otherwise, a result is invalidated while it is not looked up.
            for misses in [0, 2] {
                let (mut route, mut all_hits) = (Route::default(), Samples::default());
                let mut consecutive = 0;
                let is_looked_up = |index: &u32| {
                    let pays = route.pays(price(all_hits.estimate(3).unwrap_or(MS)));
                    consecutive = if pays { consecutive + 1 } else { 0 };
                    if !pays {
                        route.record_execution(4 * MS);
                    } else if consecutive > misses {
                        let usual = if consecutive == 1 { 5 } else { 1 };
                        let time = MS
                            * if slow_reads.contains(index) {
                                200
                            } else {
                                usual
                            };
                        route.record_hit_time(time);
                        all_hits.add(time);
                    }
                    pays
                };
                let later = (0..400).filter(is_looked_up).filter(|it| *it >= 300);
                assert!(later.count() > 95, "{slow_reads:?}, {misses}");
            }
        }
    }

    #[test]
    fn a_new_statement_is_tried_although_the_last_hits_of_others_were_slow() {
        let mut route = Route::default();
        assert!((0..FIRST_TRIAL_INTERVAL).any(|_| {
            route.record_execution(4 * MS);
            route.pays(price(200 * MS))
        }));
    }

    #[test]
    fn a_declined_statement_still_sends_the_arguments_that_could_recur() {
        let (mut route, now) = (Route::default(), Duration::ZERO);
        route.record(1, Outcome::Declined, Some(Skip::Statement), now);
        assert_eq!(
            [1, 2].map(|key| route.skips(key, now)),
            [None, Some(Outcome::Declined)]
        );
        assert_eq!(route.skips(2, FIRST_SKIP), None);
    }
}
