//! Tests of the comparison's statistics and reports: `cargo nextest run -E 'binary(rivals)'`. The measurements need the
//! other servers, and are in `main`.
#![expect(dead_code, reason = "main uses all of it")]

mod hits {
    pub(crate) mod cases;
    pub(crate) mod plan;
    pub(crate) mod report;
    pub(crate) mod results;
}
mod markdown;
mod rounds;
mod workload;

use std::collections::HashSet;
use std::time::Duration;

use hits::plan::{Case, Measure, Role};
use hits::results::{Comparison, Results, Sample};
use hits::{cases, report};
use rounds::{Ratio, Scale};
use tokio::time::Instant;

#[test]
fn a_ratio_is_the_median_of_the_ratios_of_rounds() {
    let ratio = Ratio {
        median: 2.0,
        lower: 1.0,
        upper: 4.0,
    };
    let comparison = compared(&[&[10.0, 10.0, 30.0], &[20.0, 40.0, 30.0]]);
    assert_eq!(comparison.outcomes().next().unwrap().ratio, ratio);
    assert_eq!(ratio.to_string(), "2.00 × (1.00 to 4.00)");
}

/// The turn numbers of three systems in two rounds with the deadline `until`.
async fn turns(until: Instant) -> Vec<Vec<usize>> {
    let scale = Scale { repeats: 2, until };
    let mut turn = 0;
    let turns = scale.in_turns(2, 3, async |_| {
        turn += 1;
        Ok(turn)
    });
    turns.await.expect("no turn fails")
}

#[tokio::test]
async fn the_order_is_reversed_in_the_next_round() {
    let later = Instant::now() + Duration::from_hours(1);
    assert_eq!(turns(later).await, [[1, 6], [2, 5], [3, 4]]);
}

#[tokio::test]
async fn no_further_round_starts_after_the_deadline() {
    assert_eq!(turns(Instant::now()).await, [[1], [2], [3]]);
}

/// One sample for each CPU time per key.
fn rounds_of(cpu_us: &[f64]) -> Vec<Sample> {
    let sample = |&cpu_us: &f64| Sample {
        keys_per_second: 1e6 / cpu_us,
        processes_cpu_us: vec![("frontend", 0.75 * cpu_us), ("node", 0.25 * cpu_us)],
        client_cpu_us: 10.0,
        ..Sample::default()
    };
    cpu_us.iter().map(sample).collect()
}

/// A case with one subject and one peer, and their CPU times.
fn compared(cpu_us: &[&[f64]; 2]) -> Comparison {
    let case = Case {
        subjects: &[Role::Serve],
        peers: &[Role::Postgres],
        measure: Measure::Throughput,
        ..cases::all().remove(0)
    };
    Comparison::new(case, cpu_us.iter().map(|it| rounds_of(it)).collect())
}

#[test]
fn a_ratio_is_stable_if_the_middle_half_of_the_rounds_is_near_the_median() {
    let outliers = Ratio::of([0.1, 0.2, 0.95, 1.0, 1.0, 1.05, 3.0, 9.0].into_iter());
    assert_eq!(outliers.to_string(), "1.00 × (0.95 to 1.05)");
    assert!(outliers.is_stable());
    assert!(!Ratio::of([0.1, 0.2, 0.8, 1.0, 1.0, 1.05, 3.0, 9.0].into_iter()).is_stable());
    assert!(!Ratio::of([0.1, 0.2, 0.95, 1.0, 1.0, 1.2, 3.0, 9.0].into_iter()).is_stable());
}

#[test]
fn the_cpu_time_of_a_round_is_that_of_all_its_keys() {
    let round = Sample::of_turns(&rounds_of(&[2.0, 6.0]));
    assert!((round.servers_cpu_us() - 3.0).abs() < 1e-9);
    assert!((round.keys_per_second - 1e6 / 3.0).abs() < 1e-3);
}

/// Every real case, with equal samples.
fn all_results() -> Results {
    let comparisons = cases::all().into_iter().map(|case| {
        let samples = vec![rounds_of(&[2.0, 4.0]); case.roles().count()];
        Comparison::new(case, samples)
    });
    Results {
        comparisons: comparisons.collect(),
        ..Results::default()
    }
}

#[test]
fn every_case_has_its_own_name_and_a_section_in_the_report() {
    let ids = cases::ids();
    assert_eq!(ids.iter().collect::<HashSet<_>>().len(), ids.len());
    let text = report::full(&all_results());
    for case in cases::all() {
        assert!(text.contains(&format!("`--case {}`", case.id)), "{text}");
    }
    assert!(text.contains("2.00 (frontend 1.50, node 0.50)"), "{text}");
}

#[test]
fn the_report_counts_the_samples_that_other_processes_disturbed() {
    let mut results = Results {
        comparisons: vec![compared(&[&[8.0, 10.0, 4.0], &[2.0, 5.0, 4.0]])],
        ..Results::default()
    };
    assert!(!report::full(&results).contains("**Unrelated"));
    results.comparisons[0].series[1].samples[2].other_cpu_percent = 50.0;
    assert!(report::full(&results).contains("in 1 of 6 samples.**"));
}

#[test]
fn a_run_replaces_only_the_generated_block_of_the_manual() {
    let page = include_str!("../../docs/reference/performance.md");
    let results = all_results();
    let updated = report::update_page(page, &results).unwrap();
    assert_eq!(report::update_page(&updated, &results).unwrap(), updated);
    let empty = Results::default();
    assert_eq!(
        report::update_page(&updated, &empty).unwrap(),
        report::update_page(page, &empty).unwrap()
    );
    assert!(updated.starts_with("# Performance reference\n"));
    assert!(updated.contains("\n## Cost of a statement hit\n"));
    assert!(updated.contains("| GET | 12 nodes, mTLS | 1.00 × (1.00 to 1.00) | 1.00 × (1.00 to 1.00) | 2.00 (frontend 1.50, node 0.50) |"));
    assert!(report::update_page("# No markers\n", &results).is_err());
}
