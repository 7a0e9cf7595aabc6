//! Derives the timeline of each node join from cluster samples. Pure.

use std::collections::BTreeSet;

use super::record::Join;
use super::sample::{ClusterSample, Node};

/// Returns the timelines of the nodes that joined between `start_ms` and `end_ms`, in Unix time.
pub(super) fn joins(samples: &[ClusterSample], start_ms: f64, end_ms: f64) -> Vec<Join> {
    let before = samples
        .iter()
        .rev()
        .find(|sample| sample.unix_ms < start_ms);
    let names = |sample: &ClusterSample| -> BTreeSet<String> {
        let nodes = sample.nodes.iter();
        nodes.map(|node| node.name.clone()).collect()
    };
    let existing_nodes = before.map(names).unwrap_or_default();
    let in_phase = samples.iter().filter(|sample| sample.unix_ms >= start_ms);
    let in_phase: Vec<&ClusterSample> = in_phase
        .take_while(|sample| sample.unix_ms <= end_ms)
        .collect();
    let all_nodes: BTreeSet<String> = in_phase.iter().flat_map(|sample| names(sample)).collect();
    let new_nodes = all_nodes.difference(&existing_nodes);
    new_nodes
        .map(|name| join(name, &in_phase, start_ms))
        .collect()
}

fn join(name: &str, samples: &[&ClusterSample], start_ms: f64) -> Join {
    let seconds = |at: f64| ((at - start_ms) / 100.0).round() / 10.0;
    let find_node =
        |sample: &ClusterSample| sample.nodes.iter().find(|node| node.name == name).cloned();
    let first_time = |predicate: &dyn Fn(&ClusterSample, &Node) -> bool| {
        let found = samples
            .iter()
            .find(|sample| find_node(sample).is_some_and(|node| predicate(sample, &node)));
        found.map(|sample| seconds(sample.unix_ms))
    };
    let has_share = |sample: &ClusterSample, node: &Node| {
        node.is_up && (node.owned as f64 - node.fair).abs() <= 1.0 && !sample.is_moving
    };
    let settled = samples
        .iter()
        .position(|sample| find_node(sample).is_some_and(|node| has_share(sample, &node)));
    let applied = settled.and_then(|settled| {
        let epoch = samples[settled].epoch;
        let has_applied = |node: &Node| {
            let metrics = node.figures.as_ref();
            metrics.is_none_or(|metrics| metrics.epoch >= epoch)
        };
        let mut later = samples[settled..].iter();
        later.find(|sample| sample.nodes.iter().all(has_applied))
    });
    let started = samples.iter().find_map(|sample| find_node(sample)?.figures);
    Join {
        node: name.to_owned(),
        // The boot time has a resolution of one second, so the offset can be negative.
        started: started.map(|metrics| seconds(metrics.started * 1e3).max(0.0)),
        member: first_time(&|_, _| true),
        in_ring: first_time(&|_, node| node.is_up),
        first: first_time(&|_, node| node.owned > 0),
        share: first_time(&has_share),
        known: applied.map(|sample| seconds(sample.unix_ms)),
    }
}

#[cfg(test)]
mod tests {
    use super::super::sample::NodeMetrics;
    use super::super::sample::tests::sample;
    use super::*;

    #[test]
    fn a_join_is_timed_from_node_start_until_all_nodes_apply_it() {
        let at = |second: u32, owned: &[usize], is_moving: bool, epochs: [u64; 2]| {
            let mut sample = sample(owned);
            sample.unix_ms = f64::from(second) * 1e3;
            sample.epoch = 9;
            sample.is_moving = is_moving;
            for (node, epoch) in sample.nodes.iter_mut().zip(epochs) {
                node.figures = Some(NodeMetrics {
                    started: 11.0,
                    epoch,
                    ..NodeMetrics::default()
                });
            }
            sample
        };
        let mut joining = at(12, &[4096, 0], false, [8, 8]);
        joining.nodes[1].is_up = false;
        let samples = [
            at(9, &[4096], false, [8, 0]),
            at(11, &[4096], false, [8, 0]),
            joining,
            at(13, &[4096, 0], true, [8, 8]),
            at(14, &[3000, 1096], true, [9, 8]),
            at(15, &[2048, 2048], false, [9, 8]),
            at(16, &[2048, 2048], false, [9, 9]),
        ];
        let actual = joins(&samples, 10_000.0, 20_000.0);
        let expected = Join {
            node: "n2".into(),
            started: Some(1.0),
            member: Some(2.0),
            in_ring: Some(3.0),
            first: Some(4.0),
            share: Some(5.0),
            known: Some(6.0),
        };
        assert_eq!(actual, [expected]);
        assert!(joins(&samples, 12_500.0, 20_000.0).is_empty());
    }
}
