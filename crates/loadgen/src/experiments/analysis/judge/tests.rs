//! Tests of each measure on synthetic records.

use super::super::record::{Direct, Minority, Stage, Step, Wave};
use super::super::windows::Sums;
use super::*;
use crate::experiments::scenario::HypothesisKind;
use crate::experiments::scenario::spec::tests::MINIMAL;

fn wave(callers: usize, loaded_keys: f64) -> Wave {
    Wave {
        what: format!("{callers} callers"),
        callers,
        keys: 1,
        times: 1,
        is_answered: true,
        served: callers as u64,
        loaded_keys,
        load_ms: 100.0,
        p50_ms: 105.0,
        p99_ms: 130.0,
        warm_p99_ms: 20.0,
        connections: 30.0,
        max_connections: 60.0,
        connection_wait_ms: 1.0,
        ..Wave::default()
    }
}

fn step(action: &str, failed: u64, settled_seconds: Option<f64>) -> Step {
    let sums = |hit_ratio, failed| Sums {
        requests: 10_000,
        hit_ratio,
        failed,
        ..Sums::default()
    };
    Step {
        what: action.to_owned(),
        action: action.to_owned(),
        settled_seconds,
        before: sums(0.9, 0),
        since: sums(0.88, failed),
        after: sums(0.85, 0),
        worst_hit_ratio: 0.81,
        ..Step::default()
    }
}

fn bounded(measure: Measure, at_least: Option<f64>, at_most: Option<f64>) -> Hypothesis {
    Hypothesis {
        claim: "it holds".into(),
        of: HypothesisKind::Stricter,
        measure: Metric::Basic(measure),
        after: Vec::new(),
        at_most,
        below: None,
        at_least,
        stretch: None,
        scope: String::new(),
    }
}

fn judge(hypothesis: Hypothesis, record: &Record) -> Verdict {
    let spec = Scenario {
        hypotheses: vec![hypothesis],
        ..Scenario::default()
    };
    let mut results = Results::from(record.clone());
    evaluate_hypotheses(&spec, &mut results);
    results.record.verdicts.remove(0)
}

fn evaluate_measure(
    measure: Measure,
    limit: f64,
    record: &Record,
    after: &[&str],
) -> (Option<f64>, HypothesisOutcome) {
    let hypothesis = Hypothesis {
        after: after.iter().map(ToString::to_string).collect(),
        ..bounded(measure, None, Some(limit))
    };
    let verdict = judge(hypothesis, record);
    (verdict.value, verdict.verdict)
}

#[test]
fn waves_are_judged_by_their_worst() {
    let record = Record {
        waves: vec![wave(1, 1.0), wave(1000, 1.0), wave(200, 4.0)],
        ..Record::default()
    };
    for (measure, limit, expected) in [
        (
            Measure::SurplusQueries,
            0.0,
            (3.0, HypothesisOutcome::Refuted),
        ),
        (
            Measure::SparedQueriesPercent,
            100.0,
            (98.0, HypothesisOutcome::Held),
        ),
        (Measure::TimesDirect, 3.0, (1.238, HypothesisOutcome::Held)),
        (Measure::WaitBeyondLoad, 0.2, (0.1, HypothesisOutcome::Held)),
        (
            Measure::ConnectionsPercent,
            100.0,
            (50.0, HypothesisOutcome::Held),
        ),
    ] {
        let (value, outcome) = evaluate_measure(measure, limit, &record, &[]);
        assert_eq!(
            (value, outcome),
            (Some(expected.0), expected.1),
            "{measure:?}"
        );
    }
    let none = evaluate_measure(Measure::Unfinished, 0.0, &record, &[]);
    assert_eq!(none, (None, HypothesisOutcome::NotMeasured));
}

#[test]
fn every_case_must_satisfy_every_bound() {
    // 0 and 3 surplus queries.
    let record = Record {
        waves: vec![wave(1, 1.0), wave(200, 4.0)],
        ..Record::default()
    };
    for (at_least, at_most, expected) in [
        (Some(0.0), Some(3.0), (3.0, HypothesisOutcome::Held)),
        (Some(0.0), Some(2.0), (3.0, HypothesisOutcome::Refuted)),
        (Some(1.0), Some(3.0), (0.0, HypothesisOutcome::Refuted)),
        (Some(1.0), None, (0.0, HypothesisOutcome::Refuted)),
    ] {
        let hypothesis = bounded(Measure::SurplusQueries, at_least, at_most);
        let verdict = judge(hypothesis, &record);
        assert_eq!(
            (verdict.value, verdict.verdict),
            (Some(expected.0), expected.1),
            "{at_least:?} to {at_most:?}"
        );
    }
}

#[test]
fn a_debug_build_is_judged_on_everything_but_latency() {
    let mut record = Record {
        waves: vec![wave(1, 1.0), wave(200, 4.0)],
        ..Record::default()
    };
    let rulings = |record: &Record| {
        [Measure::TimesDirect, Measure::SurplusQueries]
            .map(|measure| evaluate_measure(measure, 0.0, record, &[]).1)
    };
    assert_eq!(rulings(&record), [HypothesisOutcome::Refuted; 2]);
    record.mark_debug_build();
    assert_eq!(
        rulings(&record),
        [HypothesisOutcome::NotMeasured, HypothesisOutcome::Refuted]
    );
}

#[test]
fn steps_are_judged_by_their_action() {
    let record = Record {
        steps: vec![
            step("", 9_999, None),
            step("kill-leader", 1, Some(3.0)),
            step("lose-zone", 5, None),
        ],
        ..Record::default()
    };
    for (measure, after, expected) in [
        (Measure::FailedPercent, "kill-leader", 0.01),
        (Measure::FailedPercent, "lose-zone", 0.05),
        (Measure::SettledSeconds, "kill-leader", 3.0),
        (Measure::HitDropPoints, "kill-leader", 4.0),
        (Measure::HitDropPercent, "kill-leader", 10.0),
    ] {
        let (value, _) = evaluate_measure(measure, 1.0, &record, &[after]);
        let value = value.unwrap();
        assert!(
            (value - expected).abs() < 1e-3,
            "{measure:?} {after}: {value}"
        );
    }
    let (_, never) = evaluate_measure(Measure::SettledSeconds, 1e9, &record, &["lose-zone"]);
    assert_eq!(never, HypothesisOutcome::Refuted);
    assert_eq!(
        evaluate_measure(Measure::FailedPercent, 1.0, &record, &["spot"]).1,
        HypothesisOutcome::NotMeasured
    );
}

fn stage(members: usize, power: f64, lookups_per_second: f64, cores_per_node: f64) -> Stage {
    Stage {
        what: format!("{members} nodes"),
        members,
        power,
        direct: Some(Direct {
            lookups_per_second,
            cpu_us: 1e6 * cores_per_node * members as f64 / lookups_per_second,
            cores_per_node,
            ..Direct::default()
        }),
        ..Stage::default()
    }
}

#[test]
fn stages_are_judged_against_the_first_unless_nodes_were_idle() {
    let first = stage(3, 3.0, 30_000.0, 0.1);
    let record = |others: &[Stage]| Record {
        stages: [std::slice::from_ref(&first), others].concat(),
        ..Record::default()
    };
    let twelve = stage(12, 12.0, 108_000.0, 0.1);
    let idle = stage(12, 12.0, 50_000.0, 0.05);
    let larger = stage(3, 12.0, 60_000.0, 0.4);
    let percent =
        |others: &[Stage]| evaluate_measure(Measure::LinearPercent, 1e9, &record(others), &[]).0;
    assert_eq!(percent(&[twelve.clone(), idle.clone()]), Some(90.0));
    assert_eq!(percent(&[twelve.clone(), larger]), Some(50.0));
    assert_eq!(percent(std::slice::from_ref(&idle)), None);
    let growth = evaluate_measure(Measure::CostGrowth, 1.1, &record(&[twelve]), &[]);
    assert_eq!(growth, (Some(1.111), HypothesisOutcome::Refuted));
}

#[test]
fn a_lost_node_and_a_minority_are_judged_by_the_other_nodes_observations() {
    let lost = Wave {
        action: "kill-follower".into(),
        keys: 40,
        ..wave(4000, 39.0)
    };
    let record = Record {
        waves: vec![wave(1000, 1.0), lost],
        ..Record::default()
    };
    let result = evaluate_measure(Measure::LoadsBesideLoss, 2.0, &record, &[]);
    assert_eq!(result, (Some(0.975), HypothesisOutcome::Held));
    assert_eq!(
        evaluate_measure(Measure::SurplusQueries, 0.0, &record, &[]).0,
        Some(0.0)
    );
    let mut cut = step("cut-zone", 0, Some(1.0));
    cut.minority = Some(Minority {
        asked: 2,
        committed: 1,
    });
    let record = Record {
        steps: vec![cut],
        ..Record::default()
    };
    let changes = evaluate_measure(Measure::MinorityChanges, 0.0, &record, &[]);
    assert_eq!(changes, (Some(1.0), HypothesisOutcome::Refuted));
    assert_eq!(
        evaluate_measure(Measure::JoinSeconds, 15.0, &record, &[]).1,
        HypothesisOutcome::NotMeasured
    );
}

/// A scenario in which a network partition is injected and then healed. `hypothesis` supplies the measure and bounds.
fn partition_spec(hypothesis: &str) -> Scenario {
    let text = MINIMAL.replace("measure='failed-percent'\nbelow=1", hypothesis);
    let text = text + "[[phase]]\nwhat='healing'\ndo='restore'\nseconds=1\nis_long=true\n";
    Scenario::read(&text).expect("a valid scenario")
}

fn partition(failed: u64) -> Step {
    Step {
        what: "partition".into(),
        ..step("cut-zone", failed, None)
    }
}

fn evaluate_steps(spec: &Scenario, steps: Vec<Step>) -> (Verdict, Detail) {
    let mut results = Results::from(Record {
        steps,
        ..Record::default()
    });
    evaluate_hypotheses(spec, &mut results);
    (results.record.verdicts.remove(0), results.details.remove(0))
}

#[test]
fn below_is_exclusive_and_a_stretch_target_does_not_affect_the_verdict() {
    let spec =
        partition_spec("measure='failed-percent'\nafter=['cut-zone']\nbelow=1\nstretch=0.01");
    for (failed, expected) in [
        (1, [HypothesisOutcome::Held, HypothesisOutcome::Held]),
        (99, [HypothesisOutcome::Held, HypothesisOutcome::Refuted]),
        (
            100,
            [HypothesisOutcome::Refuted, HypothesisOutcome::Refuted],
        ),
    ] {
        let (verdict, detail) = evaluate_steps(&spec, vec![partition(failed)]);
        assert_eq!([verdict.verdict, detail.stretch.unwrap().verdict], expected);
        assert_eq!(
            (&*verdict.threshold, &*detail.measure),
            ("< 1", "failed-percent")
        );
    }
}

#[test]
fn a_hypothesis_does_not_hold_while_a_phase_that_it_names_is_missing() {
    let spec = partition_spec("measure='failed-percent'\nafter=['cut-zone','restore']\nbelow=1");
    let (verdict, _) = evaluate_steps(&spec, vec![partition(0)]);
    assert_eq!(verdict.verdict, HypothesisOutcome::NotMeasured);
    assert_eq!(
        verdict.detail,
        "partition; missing: healing: the run ended early"
    );
    assert_eq!(
        evaluate_steps(&spec, vec![partition(500)]).0.verdict,
        HypothesisOutcome::Refuted
    );

    let idle = Step {
        what: "healing".into(),
        action: "restore".into(),
        ..Step::default()
    };
    let (verdict, detail) = evaluate_steps(&spec, vec![partition(0), idle]);
    assert_eq!(verdict.verdict, HypothesisOutcome::NotMeasured);
    assert_eq!(detail.excluded, ["healing: no requests were recorded"]);

    let (verdict, detail) = evaluate_steps(&spec.quick(), vec![partition(0)]);
    assert_eq!(
        (verdict.verdict, &*verdict.detail),
        (HypothesisOutcome::Held, "partition; cases excluded: 1")
    );
    assert_eq!(detail.excluded, ["healing: omitted by --quick"]);
}

#[test]
fn first_attempts_recovery_and_replica_reads_are_separate_measures() {
    let step = Step {
        first_attempt_failed: Some(3_000),
        recovery_seconds: Some(4.25),
        detection_floor_seconds: Some((5.0, 10.0)),
        replica_reads: Some(12),
        ..partition(1)
    };
    for (measure, value, detail) in [
        ("failed-percent", 0.01, "partition"),
        ("first-attempt-failed-percent", 30.0, "partition"),
        (
            "recovery-seconds",
            4.25,
            "partition; an ALB needs 5 to 10 s to detect it",
        ),
        ("replica-reads", 12.0, "partition"),
    ] {
        let spec = partition_spec(&format!(
            "measure='{measure}'\nafter=['cut-zone']\nbelow=99"
        ));
        let (verdict, _) = evaluate_steps(&spec, vec![step.clone()]);
        assert_eq!((verdict.value, &*verdict.detail), (Some(value), detail));
    }
}
