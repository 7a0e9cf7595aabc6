//! Runs the policy on seeded traces, over a cache without a size limit.

use std::collections::HashSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use super::*;

const CHEAP: Duration = Duration::from_micros(400);
const READS_PER_SECOND: u64 = 500;

struct Trace {
    payoff: Payoff,
    cache: HashSet<(u64, u64)>,
    rng: fastrand::Rng,
    now: Millis,
    version: u64,
    wait: Duration,
    takes_advice: bool,
    load: fn(u64) -> Outcome,
    /// What a node reports.
    cost: Option<Duration>,
    cost_requests: u32,
}

/// Percentages of a run's reads.
#[derive(Debug, Default)]
struct Shares {
    hits: f64,
    loads: f64,
    declined: f64,
}

fn loaded(time: Duration) -> Outcome {
    Outcome::Loaded { time, bytes: 100 }
}

impl Trace {
    fn new(seed: u64) -> Self {
        Self {
            payoff: Payoff::default(),
            cache: HashSet::new(),
            rng: fastrand::Rng::with_seed(seed),
            now: Millis(0),
            version: 0,
            wait: Duration::from_secs(1),
            takes_advice: true,
            load: |_| loaded(CHEAP),
            cost: Some(CHEAP),
            cost_requests: 0,
        }
    }

    fn run(&mut self, seconds: u64, next: impl Fn(&mut Self) -> u64) -> Shares {
        let (mut shares, reads) = (Shares::default(), seconds * READS_PER_SECOND);
        for _ in 0..reads {
            self.now = self.now.plus(1_000 / READS_PER_SECOND);
            let key = next(self);
            let read = Read {
                statement: 1,
                request: BuildHasherDefault::<DefaultHasher>::default().hash_one(key),
                digest: self.version,
                wait: self.wait,
                takes_advice: self.takes_advice,
            };
            let (outcome, share) = if self.cache.contains(&(key, self.version)) {
                (Outcome::Hit, &mut shares.hits)
            } else if self.payoff.admits(&read, self.now) {
                ((self.load)(key), &mut shares.loads)
            } else {
                (Outcome::Declined, &mut shares.declined)
            };
            *share += 100.0 / reads as f64;
            if matches!(outcome, Outcome::Loaded { .. }) {
                self.cache.insert((key, self.version));
            }
            self.payoff.record(&read, outcome, self.now);
            if self.payoff.needs_cost(&read, self.now)
                && let Some(cost) = self.cost
            {
                self.cost_requests += 1;
                self.payoff.set_cost(read.statement, cost);
            }
        }
        shares
    }

    fn unique(&mut self) -> u64 {
        self.rng.u64(..)
    }

    fn few(&mut self) -> u64 {
        self.rng.u64(..20)
    }

    fn written(&mut self) -> u64 {
        self.version += 1;
        self.few()
    }

    /// Zipf's distribution over a million keys.
    fn skewed(&mut self) -> u64 {
        1e6_f64.powf(self.rng.f64()) as u64
    }

    fn rarely_repeated(&mut self) -> u64 {
        if self.rng.u8(..10) == 0 {
            0
        } else {
            self.unique()
        }
    }
}

#[test]
fn results_that_are_not_reused_are_declined_until_they_are() {
    for seed in 0..5 {
        for (seconds, next) in [
            (11, Trace::unique as fn(&mut Trace) -> u64),
            (1, Trace::written),
        ] {
            let mut trace = Trace::new(seed);
            trace.run(seconds, next);
            assert!(trace.run(30, next).declined > 99.9);
            assert!(trace.run(1, Trace::few).hits > 90.0);
            assert!(!trace.payoff.statements[&1].reuse.is_declining());
        }
    }
}

#[test]
fn a_cold_cache_warms_up_also_after_a_reset_or_a_lost_node() {
    let uniform: fn(&mut Trace) -> u64 = |trace| trace.rng.u64(..30_000);
    let scan: fn(&mut Trace) -> u64 = |trace| trace.now.0 % 8_000;
    for seed in 0..3 {
        for next in [Trace::skewed, uniform, scan] {
            let mut trace = Trace::new(seed);
            let cold = trace.run(90, next);
            trace.version += 1;
            let reset = trace.run(90, next);
            trace.cache.retain(|(key, _)| key % 3 != 0);
            for shares in [cold, reset, trace.run(30, next)] {
                assert!(shares.declined < 1.0, "seed {seed}: {shares:?}");
            }
        }
    }
}

#[test]
fn a_modest_hit_ratio_pays_only_for_an_expensive_statement() {
    for seed in 0..5 {
        let (mut cheap, mut expensive) = (Trace::new(seed), Trace::new(seed));
        expensive.load = |_| loaded(Duration::from_millis(20));
        assert!(expensive.run(60, Trace::rarely_repeated).declined < 0.01);
        cheap.run(30, Trace::rarely_repeated);
        let shares = cheap.run(60, Trace::rarely_repeated);
        assert!(shares.loads < 5.0 && shares.hits > 9.0, "{shares:?}");
    }
}

#[test]
fn a_statement_of_a_millisecond_loses_no_hit_to_a_decline() {
    // One read in ten repeats the previous arguments.
    let paired = |trace: &mut Trace| trace.now.0 - 2 * u64::from(trace.now.0.is_multiple_of(20));
    let (prepared, reported) = (|_| loaded(2 * CHEAP), Some(Duration::from_millis(1)));
    let planned: fn(u64) -> Outcome = |_| loaded(4 * CHEAP);
    for (load, cost) in [(planned, reported), (prepared, reported), (planned, None)] {
        let mut trace = Trace::new(1);
        (trace.load, trace.cost) = (load, cost);
        let shares = trace.run(60, paired);
        assert!(shares.declined < 0.01 && shares.hits > 9.9, "{shares:?}");
        assert_eq!(trace.cost_requests, u32::from(cost.is_some()));
        trace.run(30, Trace::unique);
        assert!(trace.run(10, Trace::unique).declined > 99.9);
    }
}

#[test]
fn a_load_that_is_faster_than_the_applications_query_needs_no_hit() {
    let mut trace = Trace::new(1);
    trace.cost = Some(4 * CHEAP);
    assert!(trace.run(60, Trace::unique).declined < 0.01);
    // As after a change of the statistics, for which PostgreSQL plans each execution again.
    trace.load = |_| loaded(5 * CHEAP);
    trace.run(30, Trace::unique);
    assert!(trace.run(10, Trace::unique).declined > 99.9);
}

#[test]
fn a_slow_statement_needs_hits_although_its_cost_was_measured_somewhat_higher() {
    for millis in [21, 25, 30] {
        let mut trace = Trace::new(1);
        trace.load = |_| loaded(Duration::from_millis(20));
        trace.cost = Some(Duration::from_millis(millis));
        trace.run(30, Trace::unique);
        assert!(trace.run(10, Trace::unique).declined > 99.9, "{millis}");
    }
}

#[test]
fn round_trips_do_not_make_a_statement_costly() {
    let mut trace = Trace::new(1);
    trace.load = |_| loaded(5 * CHEAP);
    trace.run(30, Trace::rarely_repeated);
    let shares = trace.run(60, Trace::rarely_repeated);
    assert!(shares.loads < 5.0, "{shares:?}");
}

#[test]
fn a_few_hot_results_cause_only_short_retries() {
    // A hook that skips a statement still sends the arguments that hit.
    let hook = |trace: &mut Trace| {
        if trace.payoff.statements[&1].reuse.is_declining() {
            0
        } else {
            trace.rarely_repeated()
        }
    };
    let mut trace = Trace::new(1);
    trace.run(30, Trace::rarely_repeated);
    let shares = trace.run(60, hook);
    assert!(shares.loads > 0.0 && shares.loads < 1.0, "{shares:?}");
}

#[test]
fn slow_loads_without_reuse_are_declined_unless_the_client_takes_no_advice() {
    let mut trace = Trace::new(1);
    trace.load = |_| loaded(Duration::from_secs(1));
    assert!(trace.run(5, Trace::written).declined > 90.0);
    trace.takes_advice = false;
    assert!(trace.run(20, Trace::written).loads > 99.99);
}

#[test]
fn a_failing_argument_is_retried_with_backoff_and_spares_the_others() {
    let mut trace = Trace::new(1);
    trace.load = |key| {
        if key == 99 {
            Outcome::TooLarge(CHEAP)
        } else {
            loaded(CHEAP)
        }
    };
    trace.run(60, |trace| {
        trace.version += 1;
        99
    });
    let totals = trace.payoff.statements[&1].totals;
    assert_eq!(
        (totals.hits, totals.loads, totals.database_time),
        (0, 5, 5 * CHEAP)
    );
    assert!(trace.run(1, Trace::few).declined < 0.01);
}

#[test]
fn a_statement_whose_new_arguments_all_fail_keeps_loading_its_proven_ones() {
    let mut trace = Trace::new(1);
    trace.load = |key| {
        if key < 20 {
            loaded(CHEAP)
        } else {
            Outcome::TooLarge(CHEAP)
        }
    };
    trace.run(1, Trace::few);
    assert!(trace.run(40, Trace::unique).loads < 0.05);
    trace.version += 1;
    assert!(trace.run(1, Trace::few).declined < 0.01);
}

#[test]
fn a_timeout_does_not_decline_a_client_that_waits_longer() {
    let mut trace = Trace::new(1);
    trace.load = |_| Outcome::TimedOut(Duration::from_secs(1));
    assert!(trace.run(1, Trace::few).declined > 99.0);
    trace.wait *= 10;
    trace.load = |_| loaded(Duration::from_secs(5));
    assert!(trace.run(1, Trace::few).declined < 0.01);
}

#[test]
fn only_one_slow_retry_runs_at_a_time_and_no_client_waits_for_it() {
    let slow = Outcome::TooLarge(Duration::from_secs(1));
    let read = |request| Read {
        statement: 1,
        request,
        digest: 0,
        wait: Duration::from_mins(1),
        takes_advice: true,
    };
    // The same arguments, and new ones of a statement whose arguments all fail.
    for (failures, retried) in [(1, read(1)), (4, read(9))] {
        let (mut payoff, due) = (Payoff::default(), Millis(10_000));
        for request in 1..=failures {
            assert!(!payoff.is_slow_retry(&read(request)));
            payoff.record(&read(request), slow, Millis(0));
        }
        assert!(payoff.admits(&retried, due) && payoff.is_slow_retry(&retried));
        payoff.begin_retry(&retried, due);
        assert!(!payoff.admits(&retried, due.plus(1_000)));
        payoff.record(&retried, loaded(CHEAP), due.plus(1_000));
        assert!(payoff.admits(&retried, due.plus(1_000)) && !payoff.is_slow_retry(&retried));
    }
}

#[test]
fn tables_are_bounded() {
    let mut payoff = Payoff::default();
    for id in 0..10_000 {
        let read = Read {
            statement: id,
            request: id,
            digest: 0,
            wait: CHEAP,
            takes_advice: true,
        };
        payoff.record(&read, Outcome::TooLarge(CHEAP), Millis(0));
    }
    assert!(
        payoff.statements.len() <= MAX_STATEMENTS && payoff.failed.len() <= MAX_FAILED_REQUESTS
    );
}
