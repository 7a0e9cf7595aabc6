//! Mapping queries are retried, split, and run in turns.

use super::*;
use crate::changes::reader::mappings::{MAX_BATCH_INPUTS, RETRY_TIMEOUT_MS};

const RESET: Action = Action::Reset {
    group: MAPPED,
    reason: ResetReason::MappingFailed,
};

fn commit_inputs(f: &mut Fixture, group: GroupId, count: u32) {
    f.commit((0..count).map(|number| Work::Map {
        group,
        mapping: 0,
        input: key(number),
    }));
}

/// The group and the number of inputs of the only action.
#[track_caller]
fn query(actions: &[Action]) -> (GroupId, usize) {
    match actions {
        [Action::Map { group, inputs, .. }] => (*group, inputs.len()),
        _ => panic!("expected one query: {actions:?}"),
    }
}

#[test]
fn a_backlog_takes_turns_with_other_groups() {
    let mut f = Fixture::new(1 << 20);
    commit_inputs(&mut f, MAPPED, 1000);
    assert_eq!(query(&f.run()), (MAPPED, MAX_BATCH_INPUTS));
    commit_inputs(&mut f, GROUP, 1);
    assert_eq!(f.run(), []);
    for next in [(GROUP, 1), (MAPPED, MAX_BATCH_INPUTS)] {
        f.reader.mapping_finished(f.now, Ok(Vec::new()));
        assert_eq!(query(&f.run()), next);
    }
}

#[test]
fn a_large_batch_is_split_until_it_has_one_input() {
    let mut f = Fixture::new(1 << 20);
    commit_inputs(&mut f, MAPPED, 256);
    for size in [256, 64, 16, 4, 1] {
        assert_eq!(query(&f.run()), (MAPPED, size));
        f.reader
            .mapping_finished(f.now, Err(MappingFailure::TooLarge));
    }
    assert_eq!(f.run(), [RESET]);
    assert_eq!(f.reader.pending_bytes(), 0);
}

#[test]
fn a_locked_mapping_is_retried_for_a_limited_time_while_other_groups_proceed() {
    let mut f = Fixture::new(1 << 20);
    commit_inputs(&mut f, MAPPED, 2);
    assert_eq!(query(&f.run()), (MAPPED, 2));
    f.reader
        .mapping_finished(f.now, Err(MappingFailure::Transient));
    commit_inputs(&mut f, GROUP, 1);
    assert_eq!(query(&f.run()), (GROUP, 1));
    f.reader.mapping_finished(f.now, Ok(Vec::new()));
    while f.now.0 < RETRY_TIMEOUT_MS {
        assert_eq!((f.run(), f.reader.confirmed()), (vec![], Lsn(10)));
        assert_eq!(query(&f.run_at_deadline()), (MAPPED, 2));
        f.reader
            .mapping_finished(f.now, Err(MappingFailure::Transient));
    }
    assert_eq!(f.run(), [RESET]);
}

#[test]
fn a_mapping_that_is_slow_for_every_input_resets_its_group_in_time() {
    let mut f = Fixture::new(16 << 20);
    commit_inputs(&mut f, MAPPED, 50_000);
    let mut actions = f.run();
    while actions != [RESET] {
        assert!(f.now.0 < 2 * RETRY_TIMEOUT_MS);
        // Each input takes a second, and the query times out after five.
        let seconds = query(&actions).1 as u64;
        f.now = f.now.plus(1000 * seconds.min(5));
        let result = (seconds < 5).then(Vec::new).ok_or(MappingFailure::TooLarge);
        f.reader.mapping_finished(f.now, result);
        actions = f.run();
    }
}
