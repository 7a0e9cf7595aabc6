//! Tests of the comparison with the baseline, which need no valgrind.
#![expect(dead_code, reason = "main uses all of it")]

mod baseline;

use std::collections::BTreeMap;

use baseline::{Baseline, Count, Finding, compare};

const COUNT: Count = Count {
    instructions: Some(10_000.0),
    allocations: 3.0,
    bytes: 400.0,
};

fn baseline() -> Baseline {
    Baseline {
        counted_with: "rustc 1.0, \"valgrind\"".to_owned(),
        paths: BTreeMap::from([("node.hit".to_owned(), COUNT)]),
    }
}

/// The findings if `node.hit` costs `now`.
fn found(now: Count) -> Vec<Finding> {
    compare(
        &baseline(),
        &BTreeMap::from([("node.hit".to_owned(), now)]),
        true,
    )
}

#[test]
fn unchanged_counts_produce_no_finding() {
    assert_eq!(found(COUNT), []);
}

#[test]
fn only_more_instructions_or_allocations_fail() {
    let instructions = |n| Count {
        instructions: Some(n),
        ..COUNT
    };
    let allocations = |allocations| Count {
        allocations,
        ..COUNT
    };
    let bytes = |bytes| Count { bytes, ..COUNT };
    for (count, failures) in [
        (instructions(10_990.0), &[][..]),
        (instructions(11_010.0), &[true]),
        (instructions(8_990.0), &[false]),
        (allocations(3.01), &[]),
        (allocations(3.02), &[true]),
        (allocations(2.0), &[false]),
        (bytes(411.0), &[]),
        (bytes(800.0), &[false]),
        (bytes(380.0), &[false]),
    ] {
        let findings = Vec::from_iter(found(count).iter().map(Finding::is_failure));
        assert_eq!(findings, failures, "{count:?}");
    }
}

#[test]
fn all_three_counts_are_compared() {
    let findings = found(Count {
        instructions: Some(20_000.0),
        allocations: 6.0,
        bytes: 800.0,
    });
    assert_eq!(findings.len(), 3, "{findings:?}");
}

#[test]
fn a_path_without_a_baseline_or_a_count_fails() {
    let other = BTreeMap::from([("node.batch".to_owned(), COUNT)]);
    let findings = compare(&baseline(), &other, true);
    assert_eq!(findings.len(), 2, "{findings:?}");
    assert!(findings.iter().all(Finding::is_failure));
    // A run of selected paths may omit others.
    assert_eq!(compare(&baseline(), &other, false).len(), 1);
}

#[test]
fn allocations_are_compared_without_instruction_counts() {
    let findings = found(Count {
        instructions: None,
        allocations: 4.0,
        ..COUNT
    });
    assert!(
        matches!(&findings[..], [Finding::Regression(_)]),
        "{findings:?}"
    );
}

#[test]
fn a_very_short_path_has_an_absolute_tolerance() {
    let few = |instructions| Count {
        instructions: Some(instructions),
        ..COUNT
    };
    let mut baseline = baseline();
    baseline.paths.insert("node.hit".to_owned(), few(30.0));
    let found = |n| {
        compare(
            &baseline,
            &BTreeMap::from([("node.hit".to_owned(), few(n))]),
            true,
        )
    };
    assert_eq!(found(35.0), []);
    assert_eq!(found(36.0).len(), 1);
}

#[test]
fn a_baseline_round_trips() {
    assert_eq!(Baseline::read(&baseline().write()).unwrap(), baseline());
    let text = baseline().write().replace("bytes", "octets");
    assert!(
        Baseline::read(&text).is_err(),
        "a mistyped name is not skipped"
    );
}
