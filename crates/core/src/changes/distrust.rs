//! Decides when the checker's mismatches mean that the change stream cannot be trusted. Pure.
//!
//! A node counts the mismatches of each start of a group, and reports the start to the reader. The reader acts only if
//! the group's values depend on nothing but its table, so that a missed change is the only explanation.

use std::collections::BTreeMap;
use std::time::Duration;

use super::GroupStart;
use gcache_types::ids::{GroupId, Millis};

/// The number of wrong entries on one node that make a start untrustworthy.
const MAX_MISMATCHES: usize = 3;

/// Mismatches further apart than this are unrelated. It exceeds [`MAX_BACKOFF`], so that the backoff keeps growing.
const MEMORY_MS: u64 = 10 * 60 * 1000;

/// The range of the pause before the group restarts.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_mins(5);

/// A start that has left wrong entries repeatedly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Distrust {
    /// The start whose entries were found to be wrong.
    pub start: GroupStart,
    /// The number of starts before it that left wrong entries too.
    pub earlier_starts: u32,
}

impl Distrust {
    /// How long the group stays behind. Each restart empties it, so repeated restarts would load the database.
    pub fn backoff(self) -> Duration {
        let factor = 2_u32.saturating_pow(self.earlier_starts);
        MIN_BACKOFF.saturating_mul(factor).min(MAX_BACKOFF)
    }
}

/// One node's recent mismatches.
#[derive(Debug, Default)]
pub struct Mismatches(BTreeMap<GroupId, Record>);

#[derive(Debug)]
struct Record {
    suspect: Distrust,
    count: usize,
    last_at: Millis,
}

impl Mismatches {
    /// Records `count` wrong entries that `start` should have invalidated.
    pub fn record(&mut self, start: GroupStart, count: usize, now: Millis) {
        self.forget_old(now);
        let record = self.0.entry(start.group).or_insert(Record {
            suspect: Distrust {
                start,
                earlier_starts: 0,
            },
            count: 0,
            last_at: now,
        });
        if record.suspect.start != start {
            record.suspect.start = start;
            record.suspect.earlier_starts = record.suspect.earlier_starts.saturating_add(1);
            record.count = 0;
        }
        (record.count, record.last_at) = (record.count.saturating_add(count), now);
    }

    /// The starts to report. They may have ended.
    pub fn distrusted(&mut self, now: Millis) -> Vec<Distrust> {
        self.forget_old(now);
        let records = self.0.values();
        let records = records.filter(|record| record.count >= MAX_MISMATCHES);
        records.map(|record| record.suspect).collect()
    }

    fn forget_old(&mut self, now: Millis) {
        (self.0).retain(|_, record| now.since(record.last_at) <= MEMORY_MS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(start: u64) -> GroupStart {
        let group = GroupId(1);
        GroupStart { group, start }
    }

    #[test]
    fn only_repeated_mismatches_of_one_start_count() {
        let mut mismatches = Mismatches::default();
        mismatches.record(start(1), 2, Millis(0));
        mismatches.record(start(2), 2, Millis(1));
        assert_eq!(mismatches.distrusted(Millis(1)), []);
        let later = Millis(MEMORY_MS + 2);
        mismatches.record(start(2), 2, later);
        assert_eq!(mismatches.distrusted(later), []);
        mismatches.record(start(2), 1, later);
        assert_eq!(mismatches.distrusted(later)[0].start, start(2));
    }

    #[test]
    fn the_backoff_doubles_to_its_limit_and_a_quiet_period_resets_it() {
        let (mut mismatches, mut now) = (Mismatches::default(), Millis(0));
        let mut fail = |id: u64, quiet_ms: u64| {
            now = now.plus(quiet_ms);
            mismatches.record(start(id), MAX_MISMATCHES, now);
            let backoff = mismatches.distrusted(now)[0].backoff().as_secs();
            now = now.plus(backoff * 1000);
            backoff
        };
        let backoffs: Vec<u64> = (1..=40).map(|id| fail(id, 5000)).collect();
        assert_eq!(backoffs[..4], [1, 2, 4, 8]);
        assert_eq!(backoffs[39], MAX_BACKOFF.as_secs());
        assert_eq!(fail(41, MEMORY_MS), 1);
    }
}
