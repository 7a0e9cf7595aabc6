//! Counts a node's own queries, and estimates from elapsed times what a load costs the database. Pure.
//!
//! An elapsed time includes a round trip and waits for a CPU. Both are removed as the hooks remove them from the
//! application's statements, so that the figures are comparable: the fastest query gives the round trip, and the
//! variation of repeated queries gives the delay. Durations are in microseconds.

use std::collections::{HashMap, VecDeque};

use super::ledger::{KEPT_MINUTES, minute_of};
use super::{MAX_STATEMENTS, Tally};
use gcache_types::ids::{GroupId, Millis};

/// The database's time for the cheapest query, as in the hooks. The rest of the fastest one is the round trip.
const CHEAPEST_MICROS: u64 = 100;

/// A query's fastest time grows by this much with each execution, so that it follows a lasting change.
const FASTEST_GROWTH_MICROS: u64 = CHEAPEST_MICROS / 20;

/// The number of recent delays, and of each statement's recent loads, that are kept.
const SAMPLES: usize = 128;

/// PostgreSQL plans this many executions of a prepared statement.
const PLANNED_EXECUTIONS: u64 = 5;

/// One execution of a group's statement.
pub struct Load<'a> {
    /// The group that has the statement.
    pub group: GroupId,
    /// The statement's name in that group.
    pub name: &'a str,
    /// Changes with the statement's SQL or schema.
    pub id: Option<u64>,
    /// Whether it ran as a prepared statement, whose plan PostgreSQL can reuse.
    pub is_prepared: bool,
}

#[derive(Debug, Default)]
struct LoadTimes {
    id: Option<u64>,
    /// The executions that PostgreSQL has planned, as it would for the application.
    planned: VecDeque<u64>,
    count: u64,
    /// The fastest of the [first executions](PLANNED_EXECUTIONS).
    fastest_early: Option<u64>,
    /// Set once it is prepared, which shows that no arguments make it slow.
    fastest_prepared: Option<u64>,
}

impl LoadTimes {
    /// The median time of a planned execution without delays, but with the round trip.
    fn median(&self, delay: u64) -> Option<u64> {
        let mut planned = Vec::from(self.planned.clone());
        planned.sort_unstable();
        let Some(median) = planned.get(planned.len() / 2) else {
            return self.fastest_early;
        };
        Some(planned[0].max(median.saturating_sub(delay)))
    }
}

#[derive(Debug)]
struct Minute {
    number: u64,
    /// The queries that answered no read.
    own_queries: u64,
    /// The least elapsed time of any query.
    fastest: Option<u64>,
}

/// The last hour of a node's own queries, and its recent loads. Each map is cleared at `MAX_STATEMENTS`.
#[derive(Debug, Default)]
pub struct CostEstimator {
    minutes: VecDeque<Minute>,
    /// By the hash of an own query.
    fastest: HashMap<u64, u64>,
    /// By how much repeated queries have exceeded their fastest time.
    delays: VecDeque<u64>,
    loads: HashMap<(GroupId, String), LoadTimes>,
}

fn push_sample(samples: &mut VecDeque<u64>, micros: u64) {
    if samples.len() == SAMPLES {
        samples.pop_front();
    }
    samples.push_back(micros);
}

/// Returns a query's fastest time after another execution, and records the delay if it is a repetition.
fn update_fastest(known: Option<u64>, micros: u64, delays: &mut VecDeque<u64>) -> u64 {
    let Some(known) = known else {
        return micros;
    };
    push_sample(delays, micros.saturating_sub(known));
    micros.min(known + FASTEST_GROWTH_MICROS)
}

impl CostEstimator {
    /// Adds statements that took one round trip together. Repetitions have the same `hash`.
    pub fn add_own(&mut self, hash: u64, elapsed: Tally, now: Millis) {
        if self.fastest.len() >= MAX_STATEMENTS {
            self.fastest.clear();
        }
        let known = self.fastest.get(&hash).copied();
        let fastest = update_fastest(known, elapsed.micros, &mut self.delays);
        self.fastest.insert(hash, fastest);
        let micros = fastest.max(elapsed.micros.saturating_sub(self.delay()));
        self.observe(micros, now).own_queries += elapsed.count;
    }

    /// Counts a load that answers no read.
    pub fn add_check(&mut self, now: Millis) {
        self.minute(now).own_queries += 1;
    }

    /// Records a load that took `micros` microseconds.
    pub fn add_load(&mut self, load: &Load<'_>, micros: u64, now: Millis) {
        self.observe(micros, now);
        if self.loads.len() >= MAX_STATEMENTS {
            self.loads.clear();
        }
        let key = (load.group, load.name.to_owned());
        let times = self.loads.entry(key).or_default();
        if times.id != load.id {
            *times = LoadTimes {
                id: load.id,
                ..LoadTimes::default()
            };
        }
        times.count += 1;
        if times.count <= PLANNED_EXECUTIONS {
            times.fastest_early = Some(times.fastest_early.map_or(micros, |it| it.min(micros)));
        }
        if !load.is_prepared {
            push_sample(&mut times.planned, micros);
        }
        let known = times.fastest_prepared;
        times.fastest_prepared = load
            .is_prepared
            .then(|| update_fastest(known, micros, &mut self.delays));
    }

    /// The database's time for a typical execution by the application, if this node has loaded the statement.
    pub fn statement_cost(&self, group: GroupId, name: &str) -> Option<u64> {
        let times = self.loads.get(&(group, name.to_owned()))?;
        let round_trip = self.round_trip().unwrap_or_default();
        Some(times.median(self.delay())?.saturating_sub(round_trip))
    }

    /// The number of own queries in the current minute and the `minutes` before it.
    pub fn own_queries(&self, minutes: u64, now: Millis) -> u64 {
        let first = minute_of(now).saturating_sub(minutes);
        let kept = self.minutes.iter().filter(|it| it.number >= first);
        kept.map(|it| it.own_queries).sum()
    }

    fn minute(&mut self, now: Millis) -> &mut Minute {
        let number = minute_of(now);
        if self.minutes.back().is_none_or(|it| it.number < number) {
            self.minutes.retain(|it| it.number + KEPT_MINUTES >= number);
            self.minutes.push_back(Minute {
                number,
                own_queries: 0,
                fastest: None,
            });
        }
        self.minutes.back_mut().expect("it was added")
    }

    /// Records an upper bound of the round trip, and returns the current minute.
    fn observe(&mut self, micros: u64, now: Millis) -> &mut Minute {
        let minute = self.minute(now);
        minute.fastest = Some(minute.fastest.map_or(micros, |it| it.min(micros)));
        minute
    }

    /// From the last two minutes with queries, because a failover can move the database.
    pub fn round_trip(&self) -> Option<u64> {
        let recent = self.minutes.iter().rev().filter_map(|it| it.fastest);
        Some(recent.take(2).min()?.saturating_sub(CHEAPEST_MICROS))
    }

    /// The 90th percentile, as in the hooks. Missing samples count as zero, so that a few slow queries do not matter.
    fn delay(&self) -> u64 {
        let mut delays = Vec::from(self.delays.clone());
        delays.resize(SAMPLES, 0);
        *delays.select_nth_unstable(SAMPLES * 9 / 10).1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(1);
    const ROUND_TRIP: u64 = 20_000;

    fn tally(count: u64, micros: u64) -> Tally {
        Tally { count, micros }
    }

    /// Every other probe has waited 3 ms for a CPU.
    fn busy_node() -> CostEstimator {
        let mut node = CostEstimator::default();
        for delay in [0, 3_000].repeat(SAMPLES) {
            let probe = tally(1, ROUND_TRIP + CHEAPEST_MICROS + delay);
            node.add_own(0, probe, Millis(0));
        }
        node
    }

    #[test]
    fn a_statement_costs_what_its_planned_executions_take_in_the_database() {
        let mut node = busy_node();
        load(&mut node, "list", false, &[9_000, 3_400, 400]);
        assert_eq!(node.statement_cost(GROUP, "list"), Some(400));
        load(&mut node, "list", false, &[5_000; 4]);
        load(&mut node, "list", true, &[150]);
        assert_eq!(node.statement_cost(GROUP, "list"), Some(2_000));
        load(&mut node, "unique", true, &[1_500; 5]);
        load(&mut node, "unique", true, &[150]);
        assert_eq!(node.statement_cost(GROUP, "unique"), Some(1_500));
        assert_eq!(node.statement_cost(GROUP, "other"), None);
    }

    fn load(node: &mut CostEstimator, name: &str, is_prepared: bool, times: &[u64]) {
        let load = Load {
            group: GROUP,
            name,
            id: Some(1),
            is_prepared,
        };
        for micros in times {
            node.add_load(&load, ROUND_TRIP + micros, Millis(0));
        }
    }

    #[test]
    fn own_queries_count_until_they_expire() {
        let (mut node, now) = (busy_node(), Millis(60_000));
        node.add_own(1, tally(3, ROUND_TRIP + 5_000), now);
        node.add_check(now);
        assert_eq!(node.own_queries(0, now), 4);
        assert_eq!(node.own_queries(1, Millis(180_000)), 0);
    }
}
