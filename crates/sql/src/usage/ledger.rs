//! The last hour of one group's usage, by minute. Pure.

use std::collections::{BTreeMap, HashMap, VecDeque};

use super::bypasses::Bypasses;
use super::{MAX_SQL_BYTES, MAX_STATEMENTS, OTHER, Outcome, Outcomes, Usage};
use gcache_types::ids::Millis;

/// How long a ledger keeps reports.
pub const KEPT_MINUTES: u64 = 60;

/// The recent share of unmatched reads averages about this many minutes of reads, and at least this many reads.
const RECENT_MINUTES: u64 = 5;
const MIN_RECENT_READS: u64 = 500;

/// The microseconds that clients have reported since the ledger began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// For the application's statements, including loads.
    pub spent: u64,
    /// For the hooks' own token queries.
    pub tokens: u64,
}

/// The usage reports of the last [`KEPT_MINUTES`] minutes.
#[derive(Default)]
pub struct Ledger {
    /// The outcomes by SQL and minute.
    statements: HashMap<String, VecDeque<(u64, Outcomes)>>,
    sql_bytes: usize,
    /// By minute.
    bypasses: BTreeMap<u64, Bypasses>,
    /// The minute of the last report.
    minute: u64,
    /// Unlike the reports, these never expire.
    pub totals: Totals,
    reads: f64,
    unmatched: f64,
    recent_unmatched_share: f64,
}

pub(super) fn minute_of(time: Millis) -> u64 {
    time.0 / 60_000
}

impl Ledger {
    /// Adds a report to the current minute, and drops expired minutes.
    pub fn add(&mut self, usage: Usage, now: Millis) {
        self.expire(now);
        self.minute = minute_of(now);
        let bypasses = self.bypasses.entry(self.minute).or_default();
        bypasses.add(usage.bypasses.to_vec());
        let (mut reads, mut unmatched) = (0.0, 0.0);
        for (sql, outcomes) in usage.into_statements() {
            let counts = outcomes.iter().filter(|(outcome, _)| outcome.is_read());
            reads += counts.map(|(_, it)| it.count as f64).sum::<f64>();
            unmatched += outcomes
                .get(&Outcome::Unmatched)
                .map_or(0.0, |it| it.count as f64);
            self.add_statement(sql, &outcomes);
        }
        if reads > 0.0 {
            let horizon =
                (self.kept_reads() / (KEPT_MINUTES / RECENT_MINUTES)).max(MIN_RECENT_READS);
            (self.reads, self.unmatched) = (self.reads + reads, self.unmatched + unmatched);
            let weight = (1.0 - (-reads / horizon as f64).exp()).max(reads / self.reads);
            self.recent_unmatched_share +=
                weight * (unmatched / reads - self.recent_unmatched_share);
        }
    }

    fn add_statement(&mut self, mut sql: String, outcomes: &Outcomes) {
        if !self.statements.contains_key(&sql) {
            if self.statements.len() >= MAX_STATEMENTS || self.sql_bytes + sql.len() > MAX_SQL_BYTES
            {
                OTHER.clone_into(&mut sql);
            }
            self.sql_bytes += sql.len();
        }
        let minutes = self.statements.entry(sql).or_default();
        if minutes
            .back()
            .is_none_or(|(minute, _)| *minute != self.minute)
        {
            minutes.push_back((self.minute, Outcomes::new()));
        }
        let (_, current) = minutes.back_mut().expect("it was added");
        for (&outcome, &tally) in outcomes {
            *current.entry(outcome).or_default() += tally;
            let total = match outcome {
                Outcome::Hit => continue,
                Outcome::Token => &mut self.totals.tokens,
                _ => &mut self.totals.spent,
            };
            *total = total.saturating_add(tally.micros);
        }
    }

    /// Forgets what is older than [`KEPT_MINUTES`].
    pub fn expire(&mut self, now: Millis) {
        if self.minute == minute_of(now) {
            return;
        }
        self.bypasses
            .retain(|minute, _| minute + KEPT_MINUTES >= minute_of(now));
        self.statements.retain(|_, minutes| {
            minutes.retain(|(minute, _)| minute + KEPT_MINUTES >= minute_of(now));
            !minutes.is_empty()
        });
        self.sql_bytes = self.statements.keys().map(String::len).sum();
    }

    fn kept_reads(&self) -> u64 {
        let minutes = self.statements.values().flatten();
        let reads = minutes
            .flat_map(|(_, outcomes)| outcomes)
            .filter(|(outcome, _)| outcome.is_read());
        reads.fold(0, |sum, (_, it)| sum.saturating_add(it.count))
    }

    /// The usage of the current minute and the `minutes` before it.
    pub fn usage(&self, minutes: u64, now: Millis) -> Usage {
        let (mut usage, first) = (Usage::default(), minute_of(now).saturating_sub(minutes));
        for (_, bypasses) in self.bypasses.range(first..).rev() {
            usage.bypasses.add(bypasses.to_vec());
        }
        for (sql, minutes) in &self.statements {
            let kept = minutes.iter().filter(|(minute, _)| *minute >= first);
            let mut tallies = kept.flat_map(|(_, outcomes)| outcomes).peekable();
            if tallies.peek().is_some() {
                usage.add(
                    sql.clone(),
                    tallies.map(|(outcome, tally)| (*outcome, *tally)),
                );
            }
        }
        usage
    }

    /// By how much the recent share of unmatched reads exceeds their share of all reads, from 0 to 1.
    pub fn unmatched_rise(&self, now: Millis) -> f64 {
        if self.reads < MIN_RECENT_READS as f64 || minute_of(now) > self.minute + RECENT_MINUTES {
            return 0.0;
        }
        (self.recent_unmatched_share - self.unmatched / self.reads).max(0.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::usage::Tally;

    fn report(sql: &str, outcomes: &[(Outcome, u64, u64)]) -> Usage {
        let mut usage = Usage::default();
        usage.add(
            sql.into(),
            outcomes
                .iter()
                .map(|&(outcome, count, micros)| (outcome, Tally { count, micros })),
        );
        usage.generalized()
    }

    fn at(minute: u64) -> Millis {
        Millis(minute * 60_000)
    }

    #[test]
    fn the_reports_of_all_processes_count_until_they_expire() {
        let mut ledger = Ledger::default();
        ledger.add(report("a IN (1, 2)", &[(Outcome::Miss, 2, 600)]), at(0));
        ledger.add(report("a IN ('secret')", &[(Outcome::Hit, 10, 0)]), at(20));
        assert_eq!(
            ledger.usage(10, at(25)),
            report("a = ANY($1)", &[(Outcome::Hit, 10, 0)])
        );
        assert_eq!(ledger.totals.spent, 600);
        ledger.add(report(OTHER, &[(Outcome::Token, 1, 5)]), at(90));
        assert_eq!(
            (
                ledger.statements.len(),
                ledger.sql_bytes,
                ledger.totals.tokens
            ),
            (1, 0, 5)
        );
    }

    #[test]
    fn the_causes_of_bypasses_expire() {
        let json = br#"[{"sql":"","outcomes":{},"bypasses":[{"name":"replica","count":1}]}]"#;
        let mut ledger = Ledger::default();
        ledger.add(Usage::parse(json).unwrap(), at(0));
        let causes = [10, 11].map(|it| ledger.usage(10, at(it)).bypasses.to_vec().len());
        assert_eq!(causes, [1, 0]);
        ledger.expire(at(KEPT_MINUTES + 1));
        assert!(ledger.bypasses.is_empty());
    }

    #[test]
    fn only_a_jump_in_unmatched_reads_is_a_rise() {
        let mut ledger = Ledger::default();
        let mut run = |minutes: std::ops::Range<u64>, unmatched| {
            let outcomes = [
                (Outcome::Hit, 1_000 - unmatched, 0),
                (Outcome::Unmatched, unmatched, 9),
            ];
            minutes
                .clone()
                .for_each(|minute| ledger.add(report("a", &outcomes), at(minute)));
            [minutes.end, minutes.end + 10]
                .map(|it| (100.0 * ledger.unmatched_rise(at(it))).round())
        };
        assert_eq!(run(0..1, 400), [0.0; 2]);
        assert_eq!(run(1..600, 400), [0.0; 2]);
        assert_eq!(run(600..610, 900), [42.0, 0.0]);
        assert_eq!(run(610..640, 400), [0.0; 2]);
    }
}
