//! Sums node counters into monotonic totals, across restarts and membership changes. Pure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A node's gauges, and its counters since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Counters {
    /// Calls to the origin.
    pub calls: f64,
    /// Keys loaded from the origin.
    pub keys: f64,
    /// The total duration of the origin calls.
    pub call_seconds: f64,
    /// Evicted entries.
    pub evicted: f64,
    /// The current number of entries.
    pub entries: f64,
}

/// Cluster-wide totals since the first sample.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Total {
    /// The sample time, in milliseconds of Unix time.
    pub unix_ms: f64,
    /// Calls to the origin.
    pub calls: f64,
    /// Keys loaded from the origin.
    pub keys: f64,
    /// The total duration of the origin calls.
    pub call_seconds: f64,
}

/// Accumulates chronological samples over all nodes. New and restarted nodes count from 0, and the counts of removed
/// nodes stay in the total.
pub(crate) fn totals<'a, K: Ord + Clone + 'a>(
    samples: impl IntoIterator<Item = (f64, &'a BTreeMap<K, Counters>)>,
) -> Vec<Total> {
    let mut previous: Option<BTreeMap<K, Counters>> = None;
    let mut total = Total::default();
    let mut totals = Vec::new();
    for (unix_ms, nodes) in samples {
        total.unix_ms = unix_ms;
        let previous = previous.get_or_insert_with(|| nodes.clone());
        for (node, now) in nodes {
            let before = previous.insert(node.clone(), *now).unwrap_or_default();
            // A decrease indicates a restart, which resets all counters.
            let before = if now.calls < before.calls || now.keys < before.keys {
                Counters::default()
            } else {
                before
            };
            total.calls += now.calls - before.calls;
            total.keys += now.keys - before.keys;
            total.call_seconds += now.call_seconds - before.call_seconds;
        }
        totals.push(total);
    }
    totals
}

/// Interpolates the total at `unix_ms` linearly. Outside the sampled range, returns the nearest sample.
#[must_use]
pub(crate) fn at(totals: &[Total], unix_ms: f64) -> Total {
    let after = totals.partition_point(|total| total.unix_ms < unix_ms);
    let (Some(first), Some(last)) = (totals.first(), totals.last()) else {
        return Total::default();
    };
    if after == 0 {
        return *first;
    }
    let Some(right) = totals.get(after) else {
        return *last;
    };
    let left = totals[after - 1];
    let fraction = (unix_ms - left.unix_ms) / (right.unix_ms - left.unix_ms);
    let between = |a: f64, b: f64| a + (b - a) * fraction;
    Total {
        unix_ms,
        calls: between(left.calls, right.calls),
        keys: between(left.keys, right.keys),
        call_seconds: between(left.call_seconds, right.call_seconds),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_include_nodes_that_join_leave_and_restart() {
        let by_node = |nodes: &[(usize, f64)]| -> BTreeMap<usize, Counters> {
            let counters = |&(node, calls): &(usize, f64)| {
                let counters = Counters {
                    calls,
                    keys: 2.0 * calls,
                    ..Counters::default()
                };
                (node, counters)
            };
            nodes.iter().map(counters).collect()
        };
        let samples = [
            // Counts from before the first sample are ignored.
            (0.0, by_node(&[(0, 100.0), (1, 50.0)])),
            (1000.0, by_node(&[(0, 110.0), (1, 60.0)])),
            // Node 1 is unreachable, and node 2 has joined.
            (2000.0, by_node(&[(0, 120.0), (2, 5.0)])),
            // Node 0 has restarted, and node 1 is reachable again.
            (3000.0, by_node(&[(0, 3.0), (1, 61.0), (2, 5.0)])),
        ];
        let totals = totals(samples.iter().map(|(at, nodes)| (*at, nodes)));
        let calls: Vec<_> = totals.iter().map(|total| total.calls).collect();
        assert_eq!(calls, [0.0, 20.0, 35.0, 39.0]);
        assert_eq!(totals[3].keys, 78.0);
        for (unix_ms, calls) in [
            (-5.0, 0.0),
            (0.0, 0.0),
            (500.0, 10.0),
            (1500.0, 27.5),
            (9000.0, 39.0),
        ] {
            assert_eq!(at(&totals, unix_ms).calls, calls, "{unix_ms}");
        }
    }
}
