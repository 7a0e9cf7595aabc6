//! Tests of the measures that span a whole run.

use super::*;
use crate::experiments::analysis::sample::tests::sample;

/// 30 s before and 60 s after the first command. Each second is one window, with 90 % hits and 1 ms of latency.
fn steady() -> Vec<Point> {
    let point = |at: i32| Point {
        at: at.into(),
        requests: WINDOW_REQUESTS,
        hits: 18_000,
        origin_calls: 100.0,
        origin_keys: 200.0,
        latency_counts: vec![(1_000, WINDOW_REQUESTS)],
        ..Point::default()
    };
    (-30..60).map(point).collect()
}

/// The second of [`steady`] that starts at `at`.
fn second(points: &mut [Point], at: i32) -> &mut Point {
    let found = points.iter_mut().find(|point| point.at == f64::from(at));
    found.expect("the run has this second")
}

fn members(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(ToString::to_string).collect()
}

fn change(at: f64, converged_seconds: Option<f64>) -> Change {
    Change {
        unix_ms: 1e6 + at * 1e3,
        members: members(&["n1", "n2"]),
        converged_seconds,
        ..Change::default()
    }
}

fn measure(changes: &[Change], points: &[Point], measure: RunMeasure) -> Option<f64> {
    let disruption = Disruption::new(changes.to_vec(), points, &sample(&[2048, 2048]));
    disruption
        .measure(measure)
        .map(|(value, _)| (value * 1e6).round() / 1e6)
}

/// The measure after one command that converged in 2 s.
fn value(points: &[Point], kind: RunMeasure) -> Option<f64> {
    measure(&[change(0.0, Some(2.0))], points, kind)
}

#[test]
fn failures_and_timeouts_count_from_the_first_command_to_the_end() {
    let mut points = steady();
    second(&mut points, -5).failed = 1_000;
    assert_eq!(value(&points, RunMeasure::FailedPercent), Some(0.0));
    assert_eq!(value(&points, RunMeasure::LastFailureSeconds), Some(0.0));
    second(&mut points, 2).failed = 61;
    second(&mut points, 59).latency_counts = vec![(TIMEOUT_US, 100), (TIMEOUT_US + 1, 61)];
    assert_eq!(value(&points, RunMeasure::FailedPercent), Some(0.01));
    assert_eq!(value(&points, RunMeasure::LastFailureSeconds), Some(60.0));
}

#[test]
fn a_smaller_cluster_lowers_the_reference_for_the_hit_drop_but_not_for_the_floor() {
    let mut points = steady();
    second(&mut points, 3).hits = 16_200;
    assert_eq!(value(&points, RunMeasure::HitDropPoints), Some(9.0));
    for at in 40..60 {
        second(&mut points, at).hits = 17_000;
    }
    assert_eq!(value(&points, RunMeasure::HitDropPoints), Some(4.0));
    assert_eq!(value(&points, RunMeasure::HitFloorPercent), Some(90.0));
}

#[test]
fn origin_queries_and_keys_are_compared_with_the_higher_steady_rate() {
    let mut points = steady();
    second(&mut points, 1).origin_calls = 150.0;
    second(&mut points, 9).origin_keys = 800.0;
    for at in 40..60 {
        second(&mut points, at).origin_keys = 400.0;
    }
    assert_eq!(value(&points, RunMeasure::OriginQueriesRatio), Some(1.5));
    assert_eq!(value(&points, RunMeasure::OriginKeysRatio), Some(2.0));
}

#[test]
fn each_latency_measure_covers_its_own_period() {
    let ratios = |slow_at| {
        let mut points = steady();
        second(&mut points, slow_at).latency_counts = vec![(4_000, WINDOW_REQUESTS)];
        let changes = [change(0.0, Some(1.0)), change(10.0, Some(2.0))];
        [RunMeasure::P999Ratio, RunMeasure::LateP99Ratio]
            .map(|kind| measure(&changes, &points, kind).unwrap())
    };
    assert_eq!(ratios(-26), [1.0, 1.0]);
    assert_eq!(ratios(4), [4.0, 1.0]);
    assert_eq!(ratios(5), [4.0, 4.0]);
    assert_eq!(ratios(16), [4.0, 4.0]);
    assert_eq!(ratios(17), [1.0, 4.0]);
}

#[test]
fn convergence_is_that_of_the_slowest_awaited_command_and_must_last() {
    let seconds = |changes: &[Change]| measure(changes, &steady(), RunMeasure::ConvergenceSeconds);
    let (slow, fast) = (change(0.0, Some(7.0)), change(9.0, Some(1.0)));
    assert_eq!(seconds(&[Change::default(), slow, fast.clone()]), Some(7.0));
    assert_eq!(
        seconds(&[change(0.0, None), fast.clone()]),
        Some(f64::INFINITY)
    );
    assert_eq!(seconds(&[Change::default()]), None);
    let third_member_lost_later = Change {
        members: members(&["n1", "n2", "n3"]),
        ..fast
    };
    assert_eq!(seconds(&[third_member_lost_later]), Some(f64::INFINITY));
}

#[test]
fn a_converged_cluster_has_the_expected_members_with_exact_shares() {
    let both = members(&["n1", "n2"]);
    assert!(is_converged(&sample(&[2048, 2047]), &both));
    assert!(!is_converged(&sample(&[2049, 2047]), &both));
    assert!(!is_converged(&sample(&[2048, 2048]), &members(&["n1"])));
    let moving = ClusterSample {
        is_moving: true,
        ..sample(&[2048, 2048])
    };
    assert!(!is_converged(&moving, &both));
}

#[test]
fn moves_beyond_the_net_gains_are_surplus() {
    let owners = |ids: [u16; 4]| ids.map(|id| Some(NodeId(id.into())));
    let surplus = |after| {
        let moves = Moves::between(&owners([1, 1, 2, 2]), &owners(after));
        let changes = [
            Change {
                moves,
                ..change(0.0, Some(1.0))
            },
            change(9.0, Some(1.0)),
        ];
        (
            moves.moved,
            measure(&changes, &steady(), RunMeasure::SurplusMoves),
        )
    };
    assert_eq!(surplus([1, 3, 2, 2]), (1, Some(0.0)));
    assert_eq!(surplus([2, 3, 1, 2]), (3, Some(2.0)));
}

#[test]
fn a_measure_without_data_has_no_value() {
    let no_baseline = &steady()[30..];
    let mut no_window = steady();
    no_window.iter_mut().for_each(|point| point.requests = 1);
    for kind in [
        RunMeasure::HitDropPoints,
        RunMeasure::HitFloorPercent,
        RunMeasure::LateP99Ratio,
    ] {
        assert_eq!(value(no_baseline, kind), None, "{kind:?}");
        assert_eq!(value(&no_window, kind), None, "{kind:?}");
    }
    assert_eq!(value(&[], RunMeasure::FailedPercent), None);
    assert_eq!(value(&[], RunMeasure::LastFailureSeconds), None);
}
