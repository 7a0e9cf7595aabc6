//! What a node remembers about its slow and its joined results, and when it tries to revalidate one. Pure.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use super::key_plan::SharedPlan;
use super::outer_joins::OuterJoinCosts;
use gcache_types::hash::KeyHash;
use gcache_types::ids::Millis;

/// A faster load costs little more than a revalidation by a query.
const MIN_LOAD_TIME: Duration = Duration::from_millis(10);

/// A statement's failed attempts may take as long as this many loads, and then a part of each further load's time.
const FAILURE_BURST: u32 = 2;
const FAILURE_DIVISOR: u32 = 20;

/// The range of the timeout for a barrier or the reader. A hook gives up on a load that has not reached the database
/// after 500 ms.
const STEP_TIMEOUTS: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(150));

/// The bytes of changed rows per millisecond of a load. Text search needs about a third of that time for them.
const BYTES_PER_MS: u64 = 2_048;

/// Between this many and twice as many results are remembered.
const MAX_RECORDS: usize = 65_536;

/// A nearly full cache keeps an invalidated joined result for this many sweeps, which is half of its turnover.
const SPARED_SWEEPS: u8 = 4;

/// Beyond this many statements with failed attempts, or with a plan, all are forgotten.
const MAX_STATEMENTS: usize = 4_096;

/// How long a node keeps a statement's plan, and how long it waits after a failure to get one.
const PLAN_LIFETIME_MS: u64 = 60_000;
const PLAN_RETRY_MS: u64 = 1_000;

/// A position that a barrier of this term's reader has covered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// The reader's term.
    pub term: u64,
    /// The WAL position.
    pub lsn: u64,
}

/// The latest result of a request.
#[derive(Clone, Copy, Debug)]
pub struct Record {
    /// The digest in its key.
    pub digest: u128,
    /// The hash of its value. The entry under that key can be another load's.
    pub content: u128,
    /// The value reflects all commits up to here.
    pub checkpoint: Checkpoint,
    /// How long the load took, which bounds the effort to revalidate it.
    pub load_time: Duration,
    /// The ID of the key plan that holds for the value.
    pub key_plan: Option<u64>,
    /// The sweeps of a nearly full cache that have found it invalidated.
    pub sweeps: u8,
}

impl Record {
    /// The timeout for the barrier, and again for the reader's response.
    pub fn step_timeout(&self) -> Duration {
        self.load_time.clamp(STEP_TIMEOUTS.0, STEP_TIMEOUTS.1)
    }

    /// The size of changed rows beyond which a load is cheaper.
    pub fn max_bytes(&self) -> u64 {
        BYTES_PER_MS.saturating_mul(self.load_time.as_millis() as u64)
    }
}

/// The records of recently loaded results, and each statement's budget for failed revalidations.
#[derive(Default)]
pub struct Records {
    recent: HashMap<KeyHash, Record>,
    older: HashMap<KeyHash, Record>,
    /// By the ID of a statement, the time of failed attempts that nothing has made up for yet.
    debts: HashMap<u64, Duration>,
}

impl Records {
    /// The record of a request, if it has a key plan or [allows a query](Self::allows_query).
    pub fn candidate(&self, statement: u64, hash: KeyHash) -> Option<Record> {
        let record = self.recent.get(&hash).or_else(|| self.older.get(&hash))?;
        (record.key_plan.is_some() || self.allows_query(statement, record)).then_some(*record)
    }

    /// Whether the result is slow, and attempts for its statement have not cost too much.
    pub fn allows_query(&self, statement: u64, record: &Record) -> bool {
        let debt = self.debts.get(&statement).copied().unwrap_or_default();
        record.load_time >= MIN_LOAD_TIME && debt < record.load_time * FAILURE_BURST
    }

    /// Records a load, which repays a fraction of its time from the statement's debt.
    pub fn loaded(&mut self, statement: u64, hash: KeyHash, record: Record) {
        self.repay(statement, record.load_time / FAILURE_DIVISOR);
        self.insert(hash, record);
    }

    /// Records a successful revalidation, which repays the saved load time from the statement's debt.
    pub fn revalidated(&mut self, statement: u64, hash: KeyHash, record: Record) {
        self.repay(statement, record.load_time);
        let sweeps = 0;
        self.insert(hash, Record { sweeps, ..record });
    }

    /// Whether a sweep keeps an invalidated result. A joined one is invalidated by most writes, and affected by few.
    pub fn survives_sweep(&mut self, hash: KeyHash, is_nearly_full: bool) -> bool {
        let record = (self.recent.get_mut(&hash)).or_else(|| self.older.get_mut(&hash));
        record.is_some_and(|record| {
            record.sweeps = record.sweeps.saturating_add(is_nearly_full.into());
            record.key_plan.is_some() && record.sweeps <= SPARED_SWEEPS
        })
    }

    /// Counts an attempt that took this long, and was followed by a load.
    pub fn failed(&mut self, statement: u64, time: Duration) {
        if self.debts.len() >= MAX_STATEMENTS {
            self.debts.clear();
        }
        *self.debts.entry(statement).or_default() += time;
    }

    fn repay(&mut self, statement: u64, time: Duration) {
        if let Some(debt) = self.debts.get_mut(&statement) {
            *debt = debt.saturating_sub(time);
        }
    }

    fn insert(&mut self, hash: KeyHash, record: Record) {
        self.older.remove(&hash);
        if record.load_time < MIN_LOAD_TIME && record.key_plan.is_none() {
            self.recent.remove(&hash);
            return;
        }
        if self.recent.len() >= MAX_RECORDS {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(hash, record);
    }
}

/// The key plans that a node has fetched from the reader, by the ID of their statement.
#[derive(Default)]
pub struct KeyPlans(HashMap<u64, KnownPlan>);

#[derive(Default)]
struct KnownPlan {
    plan: Option<Arc<SharedPlan>>,
    expires_at: Millis,
    costs: OuterJoinCosts,
}

impl KeyPlans {
    /// The last fetched plan of the statement with this ID, even if it is due.
    pub fn get(&self, statement: u64) -> Option<Arc<SharedPlan>> {
        self.0.get(&statement)?.plan.clone()
    }

    /// Whether the plan must be fetched. A new analysis can change it without changing the ID.
    pub fn is_due(&self, statement: u64, now: Millis) -> bool {
        self.0.get(&statement).is_none_or(|it| now >= it.expires_at)
    }

    /// Stores what the reader has responded, if it has.
    pub fn update(&mut self, statement: u64, plan: Option<Option<SharedPlan>>, now: Millis) {
        if self.0.len() >= MAX_STATEMENTS {
            self.0.clear();
        }
        let known = self.0.entry(statement).or_default();
        known.expires_at = now.plus(PLAN_RETRY_MS);
        if let Some(plan) = plan {
            (known.plan, known.expires_at) = (plan.map(Arc::new), now.plus(PLAN_LIFETIME_MS));
        }
    }

    /// The measured costs of a statement's outer joins. `None` for an unknown statement.
    pub fn costs(&mut self, statement: u64) -> Option<&mut OuterJoinCosts> {
        Some(&mut self.0.get_mut(&statement)?.costs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(load_ms: u64) -> Record {
        Record {
            digest: 0,
            content: 0,
            checkpoint: Checkpoint { term: 1, lsn: 1 },
            load_time: Duration::from_millis(load_ms),
            key_plan: None,
            sweeps: 0,
        }
    }

    #[test]
    fn a_joined_result_survives_sweeps_until_it_stays_unread_in_a_nearly_full_cache() {
        let (mut records, [joined, slow, unknown]) = (Records::default(), [1, 2, 3].map(KeyHash));
        let key_plan = Some(7);
        records.loaded(
            1,
            joined,
            Record {
                key_plan,
                ..record(1)
            },
        );
        records.loaded(1, slow, record(20));
        assert!(!records.survives_sweep(slow, false) && !records.survives_sweep(unknown, false));
        assert!((0..1_000).all(|_| records.survives_sweep(joined, false)));
        for _ in 0..2 {
            let survived = (0..1_000).filter(|_| records.survives_sweep(joined, true));
            assert_eq!(survived.count(), usize::from(SPARED_SWEEPS));
            let record = records.candidate(1, joined).unwrap();
            records.revalidated(1, joined, record);
        }
    }

    #[test]
    fn failed_attempts_add_a_small_part_to_the_time_of_loads() {
        // Of 1,000 reloads of 20 ms, for ten requests.
        let attempts = |failure_ms, succeeds: fn(u64) -> bool| {
            let (mut records, mut attempts) = (Records::default(), 0);
            for number in 0..1_010 {
                let hash = KeyHash(number % 10);
                if let Some(record) = records.candidate(1, hash) {
                    attempts += 1;
                    if succeeds(number) {
                        records.revalidated(1, hash, record);
                        continue;
                    }
                    records.failed(1, Duration::from_millis(failure_ms));
                }
                records.loaded(1, hash, record(20));
            }
            attempts
        };
        assert_eq!(attempts(1, |_| false), 1_000);
        assert_eq!(attempts(40, |_| false), 26);
        assert_eq!(attempts(4, |number| number % 4 == 0), 1_000);
    }

    #[test]
    fn only_recent_results_that_are_slow_or_joined_are_remembered() {
        let mut records = Records::default();
        for hash in 0..=2 * MAX_RECORDS as u64 {
            records.loaded(1, KeyHash(hash), record(10));
        }
        let slow = KeyHash(MAX_RECORDS as u64);
        assert!(records.candidate(1, KeyHash(0)).is_none() && records.candidate(1, slow).is_some());
        records.loaded(1, slow, record(9));
        assert!(records.candidate(1, slow).is_none());
        let joined = Record {
            key_plan: Some(7),
            ..record(1)
        };
        records.loaded(1, slow, joined);
        assert!(records.candidate(1, slow).is_some() && !records.allows_query(1, &joined));
    }
}
