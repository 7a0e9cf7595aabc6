//! Turns two scrapes of each process into rates, and aggregates series. Pure.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use super::roster::{Address, address};
use crate::cli::scrape::{Sample, Scrape};

const LOOKUPS: &str = "gcache_node_calls_total";
pub(super) const STATEMENT_READS: &str = "gcache_frontend_statement_reads_total";

/// Outcomes of lookups that did not wait for the origin.
const HITS: [&str; 4] = ["hit", "negative-hit", "stale", "stale-if-error"];

/// Outcomes of invalidations, and of lookups that the node did not serve.
const NOT_SERVED: [&str; 4] = ["deleted", "expired", "not-owner", "refused"];

/// A series with its latest value, and its increase per second if it is a counter.
#[derive(Clone, Copy)]
pub(super) struct Series<'a> {
    pub(super) sample: &'a Sample,
    rate: f64,
}

/// Series to aggregate.
#[derive(Default)]
pub(super) struct Selection<'a>(pub(super) Vec<Series<'a>>);

/// The reads of keys and statements.
#[derive(Clone, Copy)]
pub(super) struct Reads {
    pub(super) per_second: f64,
    hits_per_second: f64,
}

impl Reads {
    /// `None` without reads.
    pub(super) fn hit_ratio(self) -> Option<f64> {
        (self.per_second > 0.0).then(|| self.hits_per_second / self.per_second)
    }
}

/// Returns the series at each address of `after`. Rates are 0 where there is no earlier scrape to compare with.
pub(super) fn rates<'a>(
    before: &[Scrape],
    after: &'a [Scrape],
    elapsed: Duration,
) -> BTreeMap<Address, Selection<'a>> {
    let seconds = elapsed.as_secs_f64().max(f64::EPSILON);
    let mut by_address = BTreeMap::new();
    for scrape in after {
        let process_address = address(&scrape.process);
        let earlier: HashMap<_, f64> = before
            .iter()
            .filter(|earlier| address(&earlier.process) == process_address)
            .flat_map(|earlier| &earlier.samples)
            .map(|sample| ((&sample.name, &sample.labels), sample.value))
            .collect();
        let mut series = Vec::new();
        for sample in &scrape.samples {
            let increase = match earlier.get(&(&sample.name, &sample.labels)) {
                Some(&value) if value <= sample.value => sample.value - value,
                None if earlier.is_empty() => 0.0,
                // The series is new, or a restart has reset it.
                _ => sample.value,
            };
            let rate = increase / seconds;
            series.push(Series { sample, rate });
        }
        by_address.insert(process_address, Selection(series));
    }
    by_address
}

/// Sums the values. Unlike `Iterator::sum`, returns 0.0 and not -0.0 for an empty iterator.
fn total(values: impl Iterator<Item = f64>) -> f64 {
    values.fold(0.0, |sum, value| sum + value)
}

impl Selection<'_> {
    /// Sums a gauge.
    pub(super) fn value(&self, name: &str) -> f64 {
        let selected = self.0.iter().filter(|series| series.sample.name == name);
        total(selected.map(|series| series.sample.value))
    }

    /// Returns the series of `group`, with each counter's total as its rate.
    pub(super) fn totals_of(&self, group: &str) -> Self {
        let selected = self
            .0
            .iter()
            .filter(|series| series.sample.label("group") == group);
        Self(
            selected
                .map(|&Series { sample, .. }| Series {
                    sample,
                    rate: sample.value,
                })
                .collect(),
        )
    }

    /// Sums the rates of a counter.
    pub(super) fn rate(&self, name: &str) -> f64 {
        self.rate_where(name, "", |_| true)
    }

    /// Sums the rates of the counter's series whose value of `label` matches.
    pub(super) fn rate_where(
        &self,
        name: &str,
        label: &str,
        matches: impl Fn(&str) -> bool,
    ) -> f64 {
        let selected = self.0.iter().filter(|series| series.sample.name == name);
        let matching = selected.filter(|series| matches(series.sample.label(label)));
        total(matching.map(|series| series.rate))
    }

    /// Returns the lookups per second that nodes served.
    pub(super) fn lookups(&self) -> f64 {
        self.rate_where(LOOKUPS, "outcome", |outcome| !NOT_SERVED.contains(&outcome))
    }

    /// Returns the node calls per second with this outcome.
    pub(super) fn calls(&self, expected: &str) -> f64 {
        self.rate_where(LOOKUPS, "outcome", |outcome| outcome == expected)
    }

    /// Returns the reads in this part of `cluster`. A statement's read also looks up its versions, so the frontends'
    /// count replaces the nodes' for such a group.
    pub(super) fn reads(&self, cluster: &Selection<'_>) -> Reads {
        // A group that no longer has statements keeps their counters, at a rate of 0.
        let statement_groups: BTreeSet<&str> = (cluster.0.iter())
            .filter(|it| it.sample.name == STATEMENT_READS && it.rate > 0.0)
            .map(|it| it.sample.label("group"))
            .collect();
        let others =
            (self.0.iter()).filter(|it| !statement_groups.contains(it.sample.label("group")));
        let others = Self(others.copied().collect());
        Reads {
            per_second: others.lookups() + self.rate(STATEMENT_READS),
            hits_per_second: others.rate_where(LOOKUPS, "outcome", |it| HITS.contains(&it))
                + self.rate_where(STATEMENT_READS, "result", |it| it == "hit"),
        }
    }

    /// Returns the upper bound of the bucket that contains the p99 read latency, or `None` if there were no reads.
    pub(super) fn p99(&self, bucket_name: &str) -> Option<f64> {
        // Positive floats sort like their bit patterns.
        let mut buckets: BTreeMap<u64, f64> = BTreeMap::new();
        for Series { sample, rate } in &self.0 {
            if sample.name == bucket_name
                && matches!(sample.label("op"), "" | "get")
                && let Ok(bound) = sample.label("le").parse::<f64>()
            {
                *buckets.entry(bound.to_bits()).or_default() += rate;
            }
        }
        let total_count = buckets
            .values()
            .next_back()
            .copied()
            .filter(|total_count| *total_count > 0.0)?;
        let (bound, _) = buckets
            .into_iter()
            .find(|(_, count)| *count >= 0.99 * total_count)?;
        Some(f64::from_bits(bound))
    }
}

#[cfg(test)]
mod tests {
    use super::super::roster::tests::scrape;
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(2);

    #[test]
    fn rates_survive_restarts_and_missed_scrapes() {
        let calls = |hits: u32, misses: u32| {
            format!("{LOOKUPS}{{outcome=\"hit\"}} {hits}\n{LOOKUPS}{{outcome=\"miss\"}} {misses}")
        };
        for (before, after, expected) in [
            (calls(100, 10), calls(160, 30), (40.0, Some(0.75))),
            (calls(100, 10), calls(6, 2), (4.0, Some(0.75))),
            ("other 1".to_owned(), calls(6, 2), (4.0, Some(0.75))),
            (String::new(), calls(9000, 1000), (0.0, None)),
        ] {
            let after = [scrape("n1", &after)];
            let rates = rates(&[scrape("n1", &before)], &after, INTERVAL);
            let node = rates.values().next().unwrap();
            let reads = node.reads(node);
            assert_eq!((reads.per_second, reads.hit_ratio()), expected, "{before}");
        }
    }

    #[test]
    fn both_client_protocols_are_added_up() {
        let text = r#"n{op="get"} 20
            n{op="get",protocol="resp"} 180
            b{le="0.1"} 20
            b{le="0.5"} 20
            b{protocol="resp",le="0.1"} 0
            b{protocol="resp",le="0.5"} 180"#;
        let after = [scrape("f1", text)];
        let rates = rates(&[scrape("f1", "other 1")], &after, INTERVAL);
        let frontend = rates.values().next().unwrap();
        assert_eq!((frontend.rate("n"), frontend.p99("b")), (100.0, Some(0.5)));
    }

    #[test]
    fn p99_is_the_first_bucket_that_holds_99_percent() {
        for ([low, middle, count], expected) in [
            ([98, 99, 100], Some(0.5)),
            ([98, 98, 100], Some(f64::INFINITY)),
            ([0, 0, 0], None),
        ] {
            let text = format!(
                "b{{le=\"0.1\"}} {low}\nb{{le=\"+Inf\"}} {count}\nb{{le=\"0.5\"}} {middle}"
            );
            let after = [scrape("f1", &text)];
            let rates = rates(&[scrape("f1", "other 1")], &after, INTERVAL);
            assert_eq!(rates.values().next().unwrap().p99("b"), expected);
        }
    }
}
