//! Tests of complete reports, rendered from synthetic and from recorded results.

use std::path::Path;

use super::page::render_page;
use super::*;
use crate::experiments::analysis::judge::evaluate_hypotheses;
use crate::experiments::analysis::record::{ClientResults, Direct, Record, Stage, Step, Wave};
use crate::experiments::analysis::repeat::merge_results;
use crate::experiments::analysis::windows::Sums;
use crate::experiments::scenario::spec::Scenario;

const ZONE: &str = "
name = 'zone'
question = 'What fails?'
groups = ''
load = { rate = 500, keys = 1 }
phase = [{ what = 'partition', do = 'cut-zone', seconds = 1 }]

[[hypothesis]]
claim = 'Few requests fail'
of = 'literal'
measure = 'failed-percent'
scope = 'Failed requests'
below = 1
stretch = 0.01
";

/// A report in the format of the first releases.
const RELEASED: &str = r#"{
"experiment": "zone", "question": "What fails?", "skipped": ["roll: there is no --driver"],
"verdicts": [{"hypothesis": "Less than 1 % fail", "of": "literal", "value": 2.0, "interval": [1.0, 30.0],
              "threshold": "< 1", "verdict": "refuted", "detail": "partition"}],
"steps": [{"what": "partition", "action": "cut-zone", "failed_seconds": 13.0}]
}"#;

fn evaluated(spec: &Scenario, record: Record) -> Results {
    let mut results = Results::from(Record {
        experiment: spec.name.clone(),
        question: spec.question.clone(),
        ..record
    });
    evaluate_hypotheses(spec, &mut results);
    results
}

fn built_in(name: &str, record: Record) -> Results {
    evaluated(
        &Scenario::built_in(name).expect("a built-in scenario"),
        record,
    )
}

fn step(what: &str, failed: u64) -> Step {
    Step {
        what: what.into(),
        action: "cut-zone".into(),
        since: Sums {
            seconds: 20.0,
            requests: 10_000,
            failed,
            ..Sums::default()
        },
        ..Step::default()
    }
}

/// A run of [`ZONE`] with these final failures and this recovery time.
fn zone_run(failed: u64, recovery_seconds: f64) -> Results {
    let step = Step {
        client: Some("failover".into()),
        first_attempt_failed: Some(failed + 100),
        recovery_seconds: Some(recovery_seconds),
        detection_floor_seconds: Some((7.0, 12.0)),
        ..step("partition", failed)
    };
    let record = Record {
        steps: vec![step],
        ..Record::default()
    };
    evaluated(&Scenario::read(ZONE).expect("a valid scenario"), record)
}

fn wave(what: &str, callers: usize) -> Wave {
    Wave {
        what: what.into(),
        callers,
        keys: 1,
        times: 10,
        is_answered: true,
        served: 10 * callers as u64,
        loaded_keys: 10.0,
        load_ms: 100.0,
        p50_ms: 100.0,
        p99_ms: 130.0,
        max_connections: 21.0,
        ..Wave::default()
    }
}

#[track_caller]
fn assert_in_order(text: &str, parts: &[&str]) {
    let mut rest = text;
    for part in parts {
        let Some((_, after)) = rest.split_once(part) else {
            panic!("{part:?} is missing or out of order in:\n{text}");
        };
        rest = after;
    }
}

#[test]
fn a_stampede_report_leads_with_the_result_and_a_chart_and_lists_exclusions() {
    let busy = Wave {
        warm_p99_ms: 700.0,
        p99_ms: 849.0,
        ..wave("busy", 4000)
    };
    let record = Record {
        waves: vec![wave("single", 1), wave("crowd", 1000), busy],
        ..Record::default()
    };
    let results = built_in("stampede", record);
    let result = "50,010 callers of 30 keys caused 30 queries to the database.";
    let text = render_markdown(&results);
    assert!(
        text.starts_with(&format!("# stampede: {result}\n")),
        "{text}"
    );
    let rest = [
        "Hypotheses",
        "≤ 3×",
        "1.3×",
        "cases excluded: 1",
        "Excluded cases",
        "busy (8.49×)",
        "CPU-bound",
    ];
    assert_in_order(&text, &[&["█ 40,000"][..], &rest].concat());
    assert_in_order(
        &render_page(&results),
        &[&["<h1>", result, "<svg", "40,000"][..], &rest].concat(),
    );
}

#[test]
fn a_fault_report_shows_the_worst_run_of_each_figure() {
    let results = merge_results(&[zone_run(20, 1.0), zone_run(5, 4.0), zone_run(0, 0.0)]);
    assert_in_order(
        &render_markdown(&results),
        &[
            "In 3 runs of 1 step, at worst 0.2% of requests failed (20 of 10,000 in \"partition\")",
            "took 4.0 s (ALB detection floor: 7 to 12 s)",
            "Requirements: 1 of 1 held. Stretch targets: 0 of 1 held, 1 refuted.",
            "first attempt █",
            "| 1 | held | Few requests fail | < 1% | ≤ 0.01% (refuted) | 0.2% (best run: 0%) | Failed requests.",
            "measuring window",
            "| 1. partition | failover | 20 | 120 of 10,000 (1.2%) | 20 of 10,000 (0.2%) | 4.0 | 7 to 12 |",
        ],
    );
}

#[test]
fn a_scaling_report_shows_eviction_and_states_the_scope_of_node_throughput() {
    let evicting = |nodes, hit_ratio| Step {
        members: (3, nodes),
        evictions: Some(1000.0),
        after: Sums {
            hit_ratio,
            ..Sums::default()
        },
        ..step("large", 0)
    };
    let stage = |members: usize, lookups_per_second| Stage {
        what: format!("{members} nodes"),
        members,
        power: members as f64,
        direct: Some(Direct {
            lookups_per_second,
            cpu_us: 2.0,
            cores_per_node: 0.05,
            rest_cores: 0.01,
            ..Direct::default()
        }),
        cores_per_vcpu: Some(0.05),
        ..Stage::default()
    };
    let record = Record {
        environment: vec![("cores here".into(), "2".into())],
        steps: vec![evicting(3, 0.8), evicting(6, 0.9)],
        stages: vec![stage(3, 1000.0), stage(6, 1700.0)],
        ..Record::default()
    };
    let text = render_markdown(&built_in("scaling", record));
    assert_in_order(
        &text,
        &[
            "larger than memory, the hit ratio was 80% on 3 nodes and 90% on 6 nodes.",
            "| held | Node throughput scales linearly with nodes and vCPUs | ≥ 80% | ≥ 90% (refuted) | 85% |",
            "queried directly and capped at 0.05 cores per vCPU; background CPU is subtracted",
            "| not measured | End-to-end throughput scales linearly |",
            "share 2 cores",
        ],
    );
    assert_eq!(text.matches("Node throughput scales linearly").count(), 1);
}

#[test]
fn a_cost_report_names_the_cheapest_size_of_each_workload() {
    let served = |workload: &str, usd_per_hour: f64| ClientResults {
        workload: workload.into(),
        usd_per_hour,
        usd_per_million: usd_per_hour / 3.6,
        ..ClientResults::default()
    };
    let stage = |what: &str, large, small| Stage {
        what: what.into(),
        loads: vec![
            served("large: 4 KB", large),
            served("small: 32 bytes", small),
        ],
        ..Stage::default()
    };
    let record = Record {
        stages: vec![stage("3 nodes", 0.5, 0.1), stage("5 nodes", 0.4, 0.2)],
        ..Record::default()
    };
    assert_eq!(
        headline(&record.into()),
        "At 1,000 requests/s, nodes and database cost least with 5 nodes for large, 3 nodes for small: \
         at most 0.400 USD per hour."
    );
}

#[test]
fn an_event_that_never_occurred_is_not_shown_as_unmeasured() {
    let spec = Scenario::read(&ZONE.replace("failed-percent", "settled-seconds")).unwrap();
    let results = evaluated(&spec, zone_run(0, 0.0).record);
    assert_in_order(
        &render_markdown(&results),
        &["| refuted |", "| < 1 s (refuted) |", "| never |"],
    );
}

#[test]
fn a_released_report_renders_and_lines_up_with_a_new_one() {
    let old: Results = serde_json::from_str(RELEASED).unwrap();
    assert_in_order(
        &render_markdown(&old),
        &[
            "| 30 (best run: 1) |",
            "| all | roll | there is no --driver |",
            "First to last failure",
            "| 13.0 |",
        ],
    );
    let text = compare_results(&[("old".into(), old), ("new".into(), zone_run(20, 1.0))]);
    let expected = "| hypothesis | bound | old | new |\n|---|---|---|---|\n\
                    | Few requests fail | < 1% | 30 (best run: 1), refuted | 0.2%, held |\n\
                    | Few requests fail | ≤ 0.01% | – | 0.2%, refuted |\n";
    assert_eq!(text, expected);
}

#[test]
fn text_from_a_scenario_stays_text() {
    let name = "<script>|``` \n\x1b[2J";
    let mut results = built_in(
        "fault",
        Record {
            steps: vec![step(name, 1)],
            ..Record::default()
        },
    );
    results.record.command = name.into();
    let (text, page) = (render_markdown(&results), render_page(&results));
    assert_in_order(
        &text,
        &[
            "\\<script>\\|",
            "\n````text\n",
            "\n````\n",
            "- command: ```` <script>",
        ],
    );
    assert!(!text.contains('\x1b') && !page.contains('\x1b'));
    assert!(
        !page.contains("<script")
            && !page
                .replace("http://www.w3.org/2000/svg", "")
                .contains("http")
    );
}

#[test]
fn a_report_without_measurements_says_so() {
    let record = Record {
        is_interrupted: true,
        ..Record::default()
    };
    let text = render_markdown(&built_in("stampede", record));
    assert_in_order(
        &text,
        &["Nothing was measured.", "interrupted", "| not measured |"],
    );
}

#[test]
fn every_recorded_report_loads_and_has_a_chart() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../bench/results/experiments");
    let paths = std::fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let paths: Vec<_> = paths
        .filter(|path| {
            path.extension()
                .is_some_and(|extension| extension == "json")
        })
        .collect();
    assert!(!paths.is_empty());
    for path in paths {
        let text = std::fs::read_to_string(&path).unwrap();
        let results: Results =
            serde_json::from_str(&text).unwrap_or_else(|error| panic!("{path:?}: {error}"));
        assert_in_order(&render_markdown(&results), &["█", "## Hypotheses"]);
        assert_in_order(&render_page(&results), &["<svg", "<h2>Hypotheses"]);
    }
}
