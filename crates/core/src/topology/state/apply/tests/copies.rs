//! Tests of standby copies, their epochs and their inheritance.

use super::*;
use crate::topology::commands::{Assign, CopiesRun, Run};
use crate::topology::fixtures::{set_groups, table_spec};
use crate::topology::model::group::GroupDefinition;
use crate::topology::model::partitions::Copies;
use gcache_types::ids::{NodeId, Partition, Tenure};

const P: Partition = Partition(100);

fn definition(copies: u8) -> GroupDefinition {
    GroupDefinition {
        copies,
        ..table_spec("t", 60)
    }
}

fn set(state: &mut State, upserts: &[(&str, GroupDefinition)], removed: &[&str]) {
    let command = Command::SetGroups(set_groups(state.revision(), upserts, removed));
    apply_change(state, &command);
}

fn assign_command(state: &mut State, owner: u64, standby: u64, is_inheriting: bool) -> Command {
    Command::Assign(Assign {
        expected: state.epoch(),
        runs: vec![Run {
            first: P,
            count: 1,
            owner: Some(NodeId(owner)),
            standby: Some(NodeId(standby)),
            is_inheriting,
        }],
    })
}

fn assign(state: &mut State, owner: u64, standby: u64) {
    let command = assign_command(state, owner, standby, false);
    apply_change(state, &command);
}

/// Three members and a group with `copies = 2`. Member 1 owns [`P`], and member 2 is its standby.
fn cluster_with_copies() -> State {
    let mut state = cluster(3);
    assign(&mut state, 3, 1);
    assign(&mut state, 1, 2);
    set(&mut state, &[("a", definition(2))], &[]);
    state
}

fn copies(state: &State) -> Copies {
    state.table()[P].copies
}

fn fresh_copies(state: &State) -> Copies {
    Copies {
        since: state.epoch(),
        are_kept: true,
    }
}

#[test]
fn copies_count_from_the_last_change_of_owner_standby_or_copied_groups() {
    let mut state = cluster(3);
    assign(&mut state, 3, 1);
    set(&mut state, &[("a", definition(1))], &[]);
    assert_eq!(copies(&state), Copies::default(), "no group has two copies");
    set(&mut state, &[("a", definition(2))], &[]);
    assert_eq!(copies(&state), fresh_copies(&state));
    for (owner, standby) in [(1, 2), (1, 3), (1, 2), (2, 1)] {
        assign(&mut state, owner, standby);
        assert_eq!(copies(&state), fresh_copies(&state), "{owner} {standby}");
    }
    let before = copies(&state);
    // Adding or removing a group does not affect the existing copies.
    set(
        &mut state,
        &[("b", definition(2)), ("c", definition(1))],
        &[],
    );
    assert_eq!(copies(&state), before);
    set(&mut state, &[], &["b"]);
    assert_eq!(copies(&state), before);
    set(&mut state, &[("c", definition(2))], &[]);
    assert_eq!(copies(&state), fresh_copies(&state));
    let since = |state: &State| {
        let mut groups = state.cache_groups();
        let group = groups.find(|group| group.name.as_ref() == "c");
        group.unwrap().copies_since
    };
    let enabled_epoch = state.epoch();
    assert_eq!(since(&state), enabled_epoch);
    set(&mut state, &[("d", definition(1))], &[]);
    assert_eq!(since(&state), enabled_epoch);
    set(&mut state, &[("c", definition(1))], &["a"]);
    assert_eq!(since(&state), state.epoch());
    let disabled = Copies {
        since: state.epoch(),
        are_kept: false,
    };
    assert_eq!(copies(&state), disabled);
    // Without copies, a standby change gives the owner no new epoch to wait for.
    assign(&mut state, 2, 3);
    assert_eq!(copies(&state), disabled);
}

#[test]
fn only_a_standby_with_copies_inherits_and_only_its_copies() {
    let mut state = cluster_with_copies();
    let stamp = copies(&state).stamp().unwrap();
    let to_another = assign_command(&mut state, 3, 1, true);
    let nothing_to_inherit = |id| Refusal::NothingToInherit {
        partition: P,
        id: NodeId(id),
    };
    assert_eq!(
        apply_refused(&mut state, &to_another),
        nothing_to_inherit(3)
    );
    let to_standby = assign_command(&mut state, 2, 3, true);
    apply_change(&mut state, &to_standby);
    let assignment = state.table()[P];
    assert_eq!(
        (assignment.inherits, assignment.copies),
        (Some(stamp), fresh_copies(&state))
    );
    assert!(assignment.tenure > stamp);
    let mut single = cluster(3);
    assign(&mut single, 1, 3);
    let to_standby = assign_command(&mut single, 3, 2, true);
    assert_eq!(
        apply_refused(&mut single, &to_standby),
        nothing_to_inherit(3)
    );
}

#[test]
fn a_returning_standby_inherits_no_earlier_copies() {
    let mut state = cluster_with_copies();
    let first = copies(&state).stamp().unwrap();
    assign(&mut state, 1, 3);
    assign(&mut state, 1, 2);
    let plan = state.plan_fail_over(NodeId(1)).unwrap();
    apply_change(&mut state, &plan);
    let assignment = state.table()[P];
    assert_eq!(assignment.owner, Some(NodeId(2)));
    assert!(assignment.inherits.is_some_and(|inherits| inherits > first));
}

#[test]
fn revoked_copies_are_restored_as_new_ones() {
    let mut state = cluster_with_copies();
    let since = copies(&state).since;
    let run = |since, are_kept| {
        Command::SetCopies(vec![CopiesRun {
            first: P,
            count: 1,
            since,
            are_kept,
        }])
    };
    let later = Epoch(since.0 + 1);
    let other = Refusal::OtherCopies {
        partition: P,
        expected: later,
        found: since,
    };
    assert_eq!(apply_refused(&mut state, &run(later, false)), other);
    apply_change(&mut state, &run(since, false));
    let disabled = copies(&state);
    assert_eq!((disabled.since, disabled.stamp()), (state.epoch(), None));
    let plan = state.plan_fail_over(NodeId(1)).unwrap();
    let mut failed = state.clone();
    apply_change(&mut failed, &plan);
    assert_eq!(
        failed.table()[P].inherits,
        None,
        "the standby missed invalidations"
    );
    apply_noop(&mut state, &run(disabled.since, false));
    apply_change(&mut state, &run(disabled.since, true));
    assert_eq!(copies(&state).stamp(), Some(Tenure(state.epoch().0)));
    let mut single = cluster(3);
    let refusal = Refusal::NobodyCopies(P);
    assert_eq!(apply_refused(&mut single, &run(Epoch(0), true)), refusal);
}
